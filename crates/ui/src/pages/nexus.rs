//! Nexus: the cluster's endpoints, and the operations and callbacks that a run waits for.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::Response;
use futures_util::future::join_all;
use mainstay_api::admin::GetNexusCallersRequest;
use mainstay_api::temporal::common::v1::callback::Variant as Callback;
use mainstay_api::temporal::enums::v1::{CallbackState, TaskQueueType};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::nexus::v1::Endpoint;
use mainstay_api::temporal::nexus::v1::endpoint_target::Variant as Target;
use mainstay_api::temporal::operatorservice::v1::ListNexusEndpointsRequest;
use mainstay_api::temporal::workflow::v1::{CallbackInfo, PendingNexusOperationInfo};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use maud::{Markup, html};
use serde::Deserialize;

use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::events::Page;
use crate::format::{enum_label, time_of};
use crate::link::{Links, parameters};
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::{Ui, json, payload};

/// The most rows that a table shows.
const ROWS_MAX: usize = 100;
/// How long the list waits for a task queue, whose node may be down.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The query parameters of the list's address.
#[derive(Debug, Default, Deserialize)]
pub struct PageQuery {
    /// The page token; empty for the first page.
    #[serde(default)]
    from: String,
}

/// The list of endpoints.
pub async fn endpoints(
    State(ui): State<Arc<Ui>>,
    Query(params): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let request = ListNexusEndpointsRequest {
        page_size: ROWS_MAX as i32,
        next_page_token: params.from.into(),
        name: String::new(),
    };
    let listed = with_timeout(ui.api.operator().list_nexus_endpoints(request)).await?;
    let rows = join_all(
        listed
            .endpoints
            .iter()
            .map(|endpoint| endpoint_row(&ui, endpoint)),
    )
    .await;

    let body = html! {
        h1 { "Nexus endpoints" }
        @if listed.endpoints.is_empty() {
            p.muted { "There are none. Through an endpoint, workflows call services in other namespaces or clusters. Create one with:" }
            p { code { "temporal operator nexus endpoint create --name NAME --target-namespace NAMESPACE --target-task-queue QUEUE" } }
        } @else {
            table.list.pending {
                caption.sr { "Nexus endpoints" }
                thead { tr { @for name in ["Endpoint", "Target", "Pollers", "Callers", "Description", "Changed"] { th scope="col" { (name) } } } }
                tbody { @for row in rows { (row) } }
            }
        }
        @if !listed.next_page_token.is_empty() {
            p { a href=(parameters(&[("from", &String::from_utf8_lossy(&listed.next_page_token))])) { "More endpoints" } }
        }
    };

    let shell = Shell {
        section: Section::Nexus,
        namespace: None,
        title: "Nexus endpoints",
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The number of pollers of an endpoint's task queue. It is "unknown" after a timeout or if the user may not read it.
async fn pollers(ui: &Ui, target: Option<&Target>) -> Markup {
    let Some(Target::Worker(worker)) = target else {
        return html! { span.muted { "external" } };
    };

    let queue = super::task_queues::describe(
        ui,
        &worker.namespace,
        &worker.task_queue,
        TaskQueueType::Nexus,
    );
    match tokio::time::timeout(DESCRIBE_TIMEOUT, queue).await {
        Ok(Ok(queue)) if queue.pollers.is_empty() => html! { span.bad { "no worker polls" } },
        Ok(Ok(queue)) => html! { (queue.pollers.len()) " polling" },
        _ => html! { span.muted { "unknown" } },
    }
}

/// The namespaces that may call an endpoint.
async fn callers(ui: &Ui, endpoint: String) -> Markup {
    match with_timeout(
        ui.api
            .admin()
            .get_nexus_callers(GetNexusCallersRequest { endpoint }),
    )
    .await
    {
        Ok(callers) if callers.all => html! { "all namespaces" },
        Ok(callers) if callers.namespaces.is_empty() => html! { span.bad { "no namespace" } },
        Ok(callers) => html! { (callers.namespaces.join(", ")) },
        Err(problem) => html! { span.muted title=(problem.message) { "unknown" } },
    }
}

/// The table row of a Nexus endpoint. Its pollers and callers are fetched from the API.
async fn endpoint_row(ui: &Ui, endpoint: &Endpoint) -> Markup {
    let spec = endpoint.spec.clone().unwrap_or_default();
    let pollers = pollers(
        ui,
        spec.target
            .as_ref()
            .and_then(|target| target.variant.as_ref()),
    )
    .await;
    let callers = callers(ui, spec.name.clone()).await;

    html! {
        tr {
            td { b { (spec.name) } br; span.muted.mono { (endpoint.id) } }
            td data-label="Target" {
                @match spec.target.and_then(|target| target.variant) {
                    Some(Target::Worker(worker)) => {
                        @let links = Links { base: &ui.config.public_path, namespace: &worker.namespace };
                        "task queue " a href=(links.task_queue(&worker.task_queue)) { (worker.task_queue) } " in " (worker.namespace)
                    }
                    Some(Target::External(external)) => span.mono { (external.url) },
                    None => {}
                }
            }
            td data-label="Pollers" { (pollers) }
            td data-label="Callers" { (callers) }
            td { @if let Some(description) = &spec.description { (payload::of(description).line()) } }
            td data-label="Changed" { (time_of(endpoint.last_modified_time.as_ref().or(endpoint.created_time.as_ref()))) }
        }
    }
}

/// The workflows that have called a run, and those that handle its operations, as far as a page of events names them.
pub fn linked(ui: &Ui, history: &Page) -> Markup {
    // A link on an event that begins a group names a caller. A link on a later event of an operation names its handler.
    let linked_runs = history.events.iter().flat_map(|event| {
        event
            .links()
            .map(move |run| (event.group() == event.id, run))
    });
    let mut linked_runs: Vec<_> = linked_runs.take(ROWS_MAX).collect();
    linked_runs.dedup();

    html! {
        section #linked data-region {
            @if !linked_runs.is_empty() {
                h2 { "Linked workflows" }
                ul { @for (is_caller, run) in &linked_runs {
                    li {
                        @if *is_caller { "Called by " } @else { "Calls " }
                        a.mono href=(run.address(&ui.config.public_path)) { (run.workflow_id) } " in " (run.namespace)
                    }
                } }
            }
        }
    }
}

/// A row in the table of pending operations or of callbacks.
struct Call<'a> {
    target: Markup,
    state: String,
    /// Why the state does not change.
    blocked_reason: &'a str,
    attempts: i32,
    /// When the next attempt is due.
    next: Option<&'a prost_types::Timestamp>,
    failure: Option<&'a Failure>,
}

/// The tables of pending operations and of callbacks, if the run has any.
pub fn pending(described: &DescribeWorkflowExecutionResponse) -> Markup {
    let is_open = described
        .workflow_execution_info
        .as_ref()
        .is_none_or(|info| info.close_time.is_none());

    // A closed run no longer waits for the operations that it left behind.
    let operations = described
        .pending_nexus_operations
        .iter()
        .filter(|_| is_open)
        .map(of_operation);
    html! {
        (table("Pending Nexus operations", "Operation", &operations.collect::<Vec<_>>()))
        (table("Callbacks", "Callback", &described.callbacks.iter().map(of_callback).collect::<Vec<_>>()))
    }
}

/// The row of an operation. Once its cancellation is requested, the row shows the attempts to cancel it.
fn of_operation(operation: &PendingNexusOperationInfo) -> Call<'_> {
    let target = html! { b { (operation.service) "/" (operation.operation) } br; span.muted.mono { (operation.endpoint) } };
    match &operation.cancellation_info {
        Some(cancellation) => Call {
            target,
            state: format!(
                "Cancellation: {}",
                enum_label(
                    cancellation.state().as_str_name(),
                    "NEXUS_OPERATION_CANCELLATION_STATE_"
                )
                .to_lowercase()
            ),
            blocked_reason: &cancellation.blocked_reason,
            attempts: cancellation.attempt,
            next: cancellation.next_attempt_schedule_time.as_ref(),
            failure: cancellation.last_attempt_failure.as_ref(),
        },
        None => Call {
            target,
            state: enum_label(
                operation.state().as_str_name(),
                "PENDING_NEXUS_OPERATION_STATE_",
            ),
            blocked_reason: &operation.blocked_reason,
            attempts: operation.attempt,
            next: operation.next_attempt_schedule_time.as_ref(),
            failure: operation.last_attempt_failure.as_ref(),
        },
    }
}

/// The row of a callback. Its headers are not shown, since they hold the token.
fn of_callback(callback: &CallbackInfo) -> Call<'_> {
    let url = match callback
        .callback
        .as_ref()
        .and_then(|callback| callback.variant.as_ref())
    {
        Some(Callback::Nexus(nexus)) => nexus.url.as_str(),
        _ => "",
    };

    Call {
        target: html! { span.mono { (url) } },
        state: match callback.state() {
            CallbackState::Standby => "Waits for the workflow's end".into(),
            state => enum_label(state.as_str_name(), "CALLBACK_STATE_"),
        },
        blocked_reason: &callback.blocked_reason,
        attempts: callback.attempt,
        next: callback.next_attempt_schedule_time.as_ref(),
        failure: callback.last_attempt_failure.as_ref(),
    }
}

fn table(title: &str, first_column: &str, calls: &[Call<'_>]) -> Markup {
    html! {
        @if !calls.is_empty() {
            h2 { (title) " " small { (calls.len()) } }
            table.list.pending {
                caption.sr { (title) }
                thead { tr {
                    th scope="col" { (first_column) } th scope="col" { "State" } th.number scope="col" { "Attempts" }
                    th scope="col" { "Next attempt" } th scope="col" { "Last failure" }
                } }
                tbody { @for call in calls.iter().take(ROWS_MAX) { (row(call)) } }
            }
        }
    }
}

fn row(call: &Call<'_>) -> Markup {
    html! {
        tr {
            td { (call.target) }
            td { (call.state) @if !call.blocked_reason.is_empty() { br; span.muted { (call.blocked_reason) } } }
            td.number data-label="Attempts" { (call.attempts) }
            td data-label="Next attempt" { @if call.next.is_some() { (time_of(call.next)) } }
            td.failure {
                @match call.failure {
                    Some(failure) => details {
                        summary.bad { (message_of(failure)) }
                        (json::fields(&json::of("temporal.api.failure.v1.Failure", &prost::Message::encode_to_vec(failure))))
                    },
                    None => span.muted { "none" },
                }
            }
        }
    }
}

/// The first message in a failure's chain of causes. A handler error often has its message only in its cause.
fn message_of(failure: &Failure) -> &str {
    let mut messages = std::iter::successors(Some(failure), |failure| failure.cause.as_deref())
        .map(|failure| failure.message.as_str());
    messages
        .find(|message| !message.is_empty())
        .unwrap_or("handler error")
}
