//! `mainstay query`: the workflows of a running server that match a filter, as a table, as CSV or as JSON lines; or how
//! many there are.
//!
//! Pages are written as they come, so a list of any length takes no memory. Exit codes: 0 done, 1 failed, 2 the query
//! or the usage is wrong, 3 no server answers, 4 not allowed, 5 the namespace does not exist, 124 out of time.

mod error;
mod point;
pub mod rows;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use mainstay_api::admin::ExplainQueryRequest;
use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkflowExecutionsRequest, ListWorkflowExecutionsRequest,
};
use mainstay_load_generator::Connection;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use tonic::{Code, Status};

use crate::client::{ClientError, ConnectFlags, Target};
use crate::global_flags::Global;
use crate::output::tell;
pub use error::QueryError;
use rows::Writer;

const PAGE_SIZE: i32 = 500;

/// Flags of `query`.
#[derive(Clone, Debug, Args)]
pub struct QueryFlags {
    /// The visibility filter, such as WorkflowType = 'Order' AND ExecutionStatus = 'Running'. Default: all workflows.
    #[arg(value_name = "FILTER", default_value = "")]
    pub filter: String,
    /// Sorts by an attribute; add DESC for descending order.
    #[arg(long, value_name = "ATTRIBUTE [DESC]")]
    pub order_by: Option<String>,
    /// Counts by the values of an attribute instead of listing.
    #[arg(long, value_name = "ATTRIBUTE", conflicts_with_all = ["order_by", "limit"])]
    pub group_by: Option<String>,
    /// Counts instead of listing.
    #[arg(long, conflicts_with_all = ["order_by", "limit"])]
    pub count: bool,
    /// Shows the query plan instead of running the query.
    #[arg(long, conflicts_with_all = ["order_by", "limit", "export"])]
    pub explain: bool,
    /// Exports in a machine-readable format instead of a table.
    #[arg(long, value_enum)]
    pub export: Option<Export>,
    /// The maximum number of rows.
    #[arg(long, value_name = "ROWS")]
    pub limit: Option<usize>,
    /// The namespace. Also TEMPORAL_NAMESPACE.
    #[arg(long, short = 'n')]
    pub namespace: Option<String>,
    /// The timeout of each call.
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = crate::durations::seconds_or_number)]
    pub timeout: u64,
    #[command(flatten)]
    pub connect: ConnectFlags,
}

/// Forms for machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Export {
    /// A header line, then one line for each row.
    Csv,
    /// One JSON object per line.
    Jsonl,
}

/// Runs a query, and prints its result or its error.
pub fn run(global: &Global, flags: &QueryFlags) -> ExitCode {
    let mut runtime = TokioRuntime::new(1);
    match runtime.block_on(answer(global, flags)) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader has closed the pipe, as `head` does.
        Err(QueryError::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(error) => {
            tell(format_args!("mainstay: {error}"));
            ExitCode::from(error.exit_code())
        }
    }
}

/// Returns the filter with the clauses that the flags add.
fn query_of(flags: &QueryFlags) -> String {
    let mut query = flags.filter.trim().to_owned();
    for (clause, attribute) in [("GROUP BY", &flags.group_by), ("ORDER BY", &flags.order_by)] {
        if let Some(attribute) = attribute {
            let space = if query.is_empty() { "" } else { " " };
            query += &format!("{space}{clause} {attribute}");
        }
    }
    query
}

/// Returns the machine-readable format that `--export` or `-o` chooses, or `None` for a table.
fn export_format(global: &Global, flags: &QueryFlags) -> Result<Option<Export>, QueryError> {
    match (flags.export, global.ignored.output.as_deref()) {
        (Some(export), _) => Ok(Some(export)),
        (None, None | Some("table" | "text")) => Ok(None),
        (None, Some("json" | "jsonl")) => Ok(Some(Export::Jsonl)),
        (None, Some(other)) => Err(QueryError::UnknownFormat {
            format: other.to_owned(),
        }),
    }
}

/// Connects, and then explains, counts or lists.
async fn answer(global: &Global, flags: &QueryFlags) -> Result<(), QueryError> {
    let export = export_format(global, flags)?;
    let target = Target::new(&flags.connect, flags.namespace.as_deref())
        .map_err(QueryError::ConnectionFlags)?;
    let namespace = target.namespace().to_owned();
    let query = query_of(flags);

    let connection = match target
        .connect(Some(Duration::from_secs(flags.timeout)))
        .await
    {
        Ok(connection) => connection,
        Err(ClientError::GreetingTimedOut(_)) => return Err(QueryError::ConnectTimedOut),
        Err(error) => return Err(QueryError::Unreachable(error)),
    };
    let client =
        WorkflowServiceClient::new(connection.clone()).max_decoding_message_size(usize::MAX);

    let mut result = if flags.explain {
        explain(AdminServiceClient::new(connection), namespace, query).await
    } else if flags.count || flags.group_by.is_some() {
        count(client, namespace, query, export).await
    } else {
        list(client, namespace, query, export, flags.limit).await
    };

    // The server may deny a call without a reason. Then the client explains it by the credentials that it has sent.
    if let Err(QueryError::Refused { status, .. }) = &mut result
        && matches!(
            status.code(),
            Code::PermissionDenied | Code::Unauthenticated
        )
    {
        *status = Status::new(status.code(), target.explain(status));
    }
    result
}

/// Prints how the server would run the query, as a list and as a count.
async fn explain(
    mut client: AdminServiceClient<Connection>,
    namespace: String,
    query: String,
) -> Result<(), QueryError> {
    let request = ExplainQueryRequest {
        namespace,
        query: query.clone(),
    };
    let response = client.explain_query(request).await;
    let plans = response
        .map_err(|status| QueryError::Refused { status, query })?
        .into_inner();

    let mut out = io::stdout().lock();
    writeln!(out, "list:  {}\ncount: {}", plans.list, plans.count)?;
    Ok(())
}

/// Prints the matching workflows page by page, up to `limit`.
async fn list(
    mut client: WorkflowServiceClient<Connection>,
    namespace: String,
    query: String,
    export: Option<Export>,
    limit: Option<usize>,
) -> Result<(), QueryError> {
    let mut writer = Writer::new(io::stdout().lock(), export);
    let mut rows_left = limit.unwrap_or(usize::MAX);
    let mut next_page_token = Vec::new();

    while rows_left > 0 {
        let request = ListWorkflowExecutionsRequest {
            namespace: namespace.clone(),
            page_size: i32::try_from(rows_left).unwrap_or(PAGE_SIZE).min(PAGE_SIZE),
            next_page_token: next_page_token.into(),
            query: query.clone(),
        };
        let page = client.list_workflow_executions(request).await;
        let page = page
            .map_err(|status| QueryError::Refused {
                status,
                query: query.clone(),
            })?
            .into_inner();

        let count = page.executions.len().min(rows_left);
        writer.page(&page.executions[..count])?;
        rows_left -= count;

        next_page_token = page.next_page_token.into();
        if next_page_token.is_empty() {
            break;
        }
    }

    writer.end()?;
    Ok(())
}

/// Prints the number of matching workflows, by group if the query has `GROUP BY`.
async fn count(
    mut client: WorkflowServiceClient<Connection>,
    namespace: String,
    query: String,
    export: Option<Export>,
) -> Result<(), QueryError> {
    let request = CountWorkflowExecutionsRequest {
        namespace,
        query: query.clone(),
    };
    let counted = client.count_workflow_executions(request).await;
    let counted = counted
        .map_err(|status| QueryError::Refused { status, query })?
        .into_inner();

    let mut out = io::stdout().lock();
    out.write_all(rows::counts(&counted, export).as_bytes())?;
    out.flush()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_add_clauses() {
        let flags = |filter: &str, order_by: Option<&str>, group_by: Option<&str>| QueryFlags {
            filter: filter.into(),
            order_by: order_by.map(Into::into),
            group_by: group_by.map(Into::into),
            count: false,
            explain: false,
            export: None,
            limit: None,
            namespace: None,
            timeout: 1,
            connect: ConnectFlags::default(),
        };
        assert_eq!(
            query_of(&flags("A = 1 ", Some("B DESC"), None)),
            "A = 1 ORDER BY B DESC"
        );
        assert_eq!(query_of(&flags("", None, Some("B"))), "GROUP BY B");
    }
}
