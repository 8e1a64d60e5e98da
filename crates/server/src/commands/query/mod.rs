//! `mainstay query`: the workflows of a running server that match a filter, as a table, as CSV or as JSON lines; or how
//! many there are.
//!
//! Pages are written as they come, so a list of any length takes no memory. Exit codes: 0 done, 1 failed, 2 the query
//! or the usage is wrong, 3 no server answers, 4 not allowed, 5 the namespace does not exist, 124 out of time.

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
use rows::Writer;

const PAGE: i32 = 500;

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

/// Why a query has no answer.
pub enum Trouble {
    Wrong(String),
    Unreachable(String),
    Refused(Status, String),
    /// Whoever read the output went away, or it cannot be written.
    Output(io::Error),
}

impl From<io::Error> for Trouble {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

/// Runs a query.
pub fn run(global: &Global, flags: &QueryFlags) -> ExitCode {
    let mut runtime = TokioRuntime::new(1);
    match runtime.block_on(answer(global, flags)) {
        Ok(()) => ExitCode::SUCCESS,
        // The reader has closed the pipe, as `head` does.
        Err(Trouble::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => {
            ExitCode::SUCCESS
        }
        Err(trouble) => {
            let (code, text) = explained(trouble);
            tell(format_args!("mainstay: {text}"));
            ExitCode::from(code)
        }
    }
}

/// The exit code, and the sentence to print.
pub fn explained(trouble: Trouble) -> (u8, String) {
    match trouble {
        Trouble::Output(error) => (1, format!("the output cannot be written: {error}")),
        Trouble::Wrong(text) => (2, text),
        Trouble::Unreachable(text) => (3, text),
        Trouble::Refused(status, query) => refused(&status, &query),
    }
}

fn refused(status: &Status, query: &str) -> (u8, String) {
    let text = status.message().to_owned();
    match status.code() {
        Code::InvalidArgument => (2, point::at_fault(&text, query)),
        Code::NotFound | Code::FailedPrecondition => (5, text),
        Code::Unauthenticated | Code::PermissionDenied => (4, text),
        Code::Unavailable => (3, text),
        Code::DeadlineExceeded | Code::Cancelled => (
            124,
            "the server did not respond in time; see --timeout".into(),
        ),
        _ => (1, text),
    }
}

/// The filter with the clauses that the flags add.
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

async fn answer(global: &Global, flags: &QueryFlags) -> Result<(), Trouble> {
    let export = match (flags.export, global.ignored.output.as_deref()) {
        (Some(export), _) => Some(export),
        (None, None | Some("table" | "text")) => None,
        (None, Some("json" | "jsonl")) => Some(Export::Jsonl),
        (None, Some(other)) => {
            return Err(Trouble::Wrong(format!(
                "-o {other} is not table, json or jsonl"
            )));
        }
    };
    let target = Target::new(&flags.connect, flags.namespace.as_deref())
        .map_err(|error| Trouble::Wrong(error.to_string()))?;
    let (namespace, query) = (target.namespace().to_owned(), query_of(flags));
    let connection = target
        .connect(Some(Duration::from_secs(flags.timeout)))
        .await
        .map_err(|problem| match problem {
            ClientError::GreetingTimedOut(error) => {
                Trouble::Refused(Status::deadline_exceeded(error.to_string()), String::new())
            }
            error => Trouble::Unreachable(error.to_string()),
        })?;
    let client =
        WorkflowServiceClient::new(connection.clone()).max_decoding_message_size(usize::MAX);
    let answered = if flags.explain {
        explain(AdminServiceClient::new(connection), namespace, query).await
    } else if flags.count || flags.group_by.is_some() {
        count(client, namespace, query, export).await
    } else {
        list(client, namespace, query, export, flags.limit).await
    };
    answered.map_err(|trouble| match trouble {
        Trouble::Refused(status, query)
            if matches!(
                status.code(),
                Code::PermissionDenied | Code::Unauthenticated
            ) =>
        {
            Trouble::Refused(Status::new(status.code(), target.explain(&status)), query)
        }
        trouble => trouble,
    })
}

async fn explain(
    mut client: AdminServiceClient<Connection>,
    namespace: String,
    query: String,
) -> Result<(), Trouble> {
    let explained = client
        .explain_query(ExplainQueryRequest {
            namespace,
            query: query.clone(),
        })
        .await;
    let explained = explained
        .map_err(|status| Trouble::Refused(status, query))?
        .into_inner();
    let mut out = io::stdout().lock();
    writeln!(out, "list:  {}\ncount: {}", explained.list, explained.count)?;
    Ok(())
}

async fn list(
    mut client: WorkflowServiceClient<Connection>,
    namespace: String,
    query: String,
    export: Option<Export>,
    limit: Option<usize>,
) -> Result<(), Trouble> {
    let mut writer = Writer::new(io::stdout().lock(), export);
    let mut left = limit.unwrap_or(usize::MAX);
    let mut next_page_token = Vec::new();
    while left > 0 {
        let request = ListWorkflowExecutionsRequest {
            namespace: namespace.clone(),
            page_size: i32::try_from(left).unwrap_or(PAGE).min(PAGE),
            next_page_token: next_page_token.into(),
            query: query.clone(),
        };
        let page = client.list_workflow_executions(request).await;
        let page = page
            .map_err(|status| Trouble::Refused(status, query.clone()))?
            .into_inner();
        let count = page.executions.len().min(left);
        writer.page(&page.executions[..count])?;
        left -= count;
        next_page_token = page.next_page_token.into();
        if next_page_token.is_empty() {
            break;
        }
    }
    writer.end()?;
    Ok(())
}

async fn count(
    mut client: WorkflowServiceClient<Connection>,
    namespace: String,
    query: String,
    export: Option<Export>,
) -> Result<(), Trouble> {
    let request = CountWorkflowExecutionsRequest {
        namespace,
        query: query.clone(),
    };
    let counted = client.count_workflow_executions(request).await;
    let counted = counted
        .map_err(|status| Trouble::Refused(status, query))?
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
