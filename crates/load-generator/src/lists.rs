//! Measures the latency of list and count calls on the server's workflows. Each query is repeated sequentially.

use std::fmt;
use std::time::{Duration, Instant};

use mainstay_api::admin::ExplainQueryRequest;
use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_api::temporal::workflowservice::v1 as api;

use crate::Options;
use crate::server::{Client, Server};

const PAGE_SIZE: i32 = 100;
/// Each query is repeated this often, unless [`TIME_PER_QUERY_MAX`] runs out first.
const REPETITIONS: usize = 200;
const TIME_PER_QUERY_MAX: Duration = Duration::from_secs(10);

/// The call that evaluates a filter.
#[derive(Clone, Copy, Debug)]
enum Call {
    /// The first page of `ListWorkflowExecutions`.
    Page,
    /// `CountWorkflowExecutions`.
    Count,
}

impl Call {
    fn name(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Count => "count",
        }
    }
}

/// The measurements of one query.
#[derive(Debug)]
struct QueryTimings {
    call: Call,
    filter: String,
    /// In ascending order.
    latencies: Vec<Duration>,
    /// The number of rows on the page, or the count.
    matches: i64,
    has_next_page: bool,
    /// The server's query plan. Empty if it does not explain queries.
    plan: String,
}

/// The latencies of list and count calls.
#[derive(Debug, Default)]
pub struct Lists(Vec<QueryTimings>);

/// Measures a fixed set of queries.
pub(crate) async fn measure(server: &Server, options: &Options) -> Result<Lists, String> {
    let mut client = server.client();
    let of_type = format!(
        "WorkflowType = '{}'",
        crate::load::workflow_type(options, 0)
    );
    let queries = [
        (
            Call::Page,
            format!("{of_type} AND ExecutionStatus = 'Completed'"),
        ),
        (
            Call::Page,
            format!("{of_type} AND ExecutionStatus = 'Running'"),
        ),
        (Call::Page, "ExecutionStatus = 'Completed'".to_string()),
        (Call::Page, "BenchKeyword = 'k7'".to_string()),
        (Call::Page, "BenchText = 'customer 77'".to_string()),
        (Call::Page, "BenchInt BETWEEN 100 AND 200".to_string()),
        (Call::Page, "TaskQueue = 'no such queue'".to_string()),
        (Call::Count, String::new()),
        (Call::Count, "ExecutionStatus = 'Completed'".to_string()),
        (Call::Count, "GROUP BY ExecutionStatus".to_string()),
        (
            Call::Count,
            format!("{of_type} AND ExecutionStatus = 'Completed'"),
        ),
        (Call::Count, "TaskQueue = 'no such queue'".to_string()),
    ];

    let mut timings = Vec::new();
    for (call, filter) in queries {
        let needs_search_attributes = filter.contains("Bench");
        if needs_search_attributes && options.search_attributes == 0 {
            continue;
        }

        let plan = explain(server, options, call, &filter)
            .await
            .unwrap_or_default();
        timings.push(time_query(&mut client, options, call, filter, plan).await?);
    }
    Ok(Lists(timings))
}

/// Repeats one list or count query, at most [`REPETITIONS`] times or for [`TIME_PER_QUERY_MAX`], and returns the sorted
/// latencies with what the last call found. `plan` is the server's query plan, which is only kept for the report.
async fn time_query(
    client: &mut Client,
    options: &Options,
    call: Call,
    filter: String,
    plan: String,
) -> Result<QueryTimings, String> {
    let mut timings = QueryTimings {
        call,
        filter,
        latencies: Vec::new(),
        matches: 0,
        has_next_page: false,
        plan,
    };

    let began = Instant::now();
    while timings.latencies.len() < REPETITIONS && began.elapsed() < TIME_PER_QUERY_MAX {
        let sent = Instant::now();
        let namespace = options.namespace.clone();
        let query = timings.filter.clone();
        if matches!(call, Call::Page) {
            let request = api::ListWorkflowExecutionsRequest {
                namespace,
                page_size: PAGE_SIZE,
                query,
                ..Default::default()
            };
            let page = client
                .list_workflow_executions(request)
                .await
                .map_err(|status| status.to_string())?
                .into_inner();
            timings.matches = page.executions.len() as i64;
            timings.has_next_page = !page.next_page_token.is_empty();
        } else {
            let request = api::CountWorkflowExecutionsRequest { namespace, query };
            let counted = client
                .count_workflow_executions(request)
                .await
                .map_err(|status| status.to_string())?;
            timings.matches = counted.into_inner().count;
        }

        timings.latencies.push(sent.elapsed());
    }
    timings.latencies.sort_unstable();
    Ok(timings)
}

/// The query plan, if the server is one that explains queries.
async fn explain(server: &Server, options: &Options, call: Call, query: &str) -> Option<String> {
    let request = ExplainQueryRequest {
        namespace: options.namespace.clone(),
        query: query.to_string(),
    };
    let plan = AdminServiceClient::new(server.connection())
        .explain_query(request)
        .await
        .ok()?
        .into_inner();
    Some(match call {
        Call::Page => plan.list,
        Call::Count => plan.count,
    })
}

impl fmt::Display for Lists {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for timings in &self.0 {
            let QueryTimings {
                call,
                filter,
                latencies,
                matches,
                has_next_page,
                plan,
            } = timings;
            let call = call.name();
            let more = if *has_next_page { "+" } else { "" };
            let [p50, p99] =
                [500, 990].map(|per_mille| crate::report::quantile_ms(latencies, per_mille));
            writeln!(
                f,
                "{call:<6} p50 {p50:8.2} ms, p99 {p99:8.2} ms, found {matches}{more}: {filter}\n       {plan}"
            )?;
        }
        Ok(())
    }
}
