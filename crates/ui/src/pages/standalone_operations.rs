//! Standalone Nexus operations: the list, one with its input and outcome, and how to stop it.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstay_api::temporal::common::v1::link::Variant as Link;
use mainstay_api::temporal::enums::v1::{
    NexusOperationCancellationState as CancellationState, NexusOperationExecutionStatus as Status,
    PendingNexusOperationState as OperationState,
};
use mainstay_api::temporal::nexus::v1::{
    NexusOperationExecutionInfo, NexusOperationExecutionListInfo,
};
use mainstay_api::temporal::workflow::v1::{
    NexusOperationCancellationInfo, PendingNexusOperationInfo,
};
use mainstay_api::temporal::workflowservice::v1::describe_nexus_operation_execution_response::Outcome;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeNexusOperationExecutionRequest, DescribeNexusOperationExecutionResponse,
    ListNexusOperationExecutionsRequest, RequestCancelNexusOperationExecutionRequest,
    TerminateNexusOperationExecutionRequest,
};
use maud::{Markup, html};
use serde::Deserialize;
use tonic::Code;

use super::calls::Call;
use super::{IDENTITY, csrf_field, request_id, trouble};
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::failure::FailureView;
use crate::format::{enum_label, time_of};
use crate::link::{LinkedRun, Links, Segment, parameters, unsegment};
use crate::problem::Problem;
use crate::rights::note;
use crate::shell::{Section, Shell};
use crate::{Ui, live, payload};

const TITLE: &str = "Standalone Nexus operations";
const PAGE_SIZE: i32 = 50;
/// The predefined views, each with its name and its filter.
const VIEWS: [(&str, &str); 3] = [
    ("All", ""),
    ("Running", "ExecutionStatus = 'Running'"),
    (
        "Failed or timed out",
        "ExecutionStatus IN ('Failed', 'TimedOut', 'Terminated')",
    ),
];

/// The query parameters of the list's address.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PageQuery {
    query: String,
    token: String,
}

fn status(status: Status) -> Markup {
    let label = enum_label(status.as_str_name(), "NEXUS_OPERATION_EXECUTION_STATUS_");
    html! { span class={ "st " (label.to_lowercase().replace(' ', "")) } { i.dot {} (label) } }
}

/// A page of the operations that match the filter.
pub async fn list(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(params): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };

    let token = URL_SAFE_NO_PAD
        .decode(&params.token)
        .map_err(|_| Problem::invalid("The page's URL is incomplete."))?;
    let request = ListNexusOperationExecutionsRequest {
        namespace: namespace.clone(),
        page_size: PAGE_SIZE,
        next_page_token: token.into(),
        query: params.query.clone(),
    };
    let listed = with_timeout(ui.api.workflows().list_nexus_operation_executions(request)).await;

    let rows = match listed {
        Ok(page) => rows(&links, &params, &page.operations, &page.next_page_token),
        // An invalid filter is reported beside its field instead of on an error page.
        Err(problem) if problem.code == Some(Code::InvalidArgument) => {
            html! { p.bad role="alert" { (problem.message) } }
        }
        Err(problem) if problem.code == Some(Code::Unimplemented) => html! {
            div.nothing {
                p { "Standalone Nexus operations are off." }
                p.muted { "The dynamic setting " code { "nexusoperation.enableStandalone" } " lets clients start operations without a workflow." }
            }
        },
        Err(problem) => return Err(problem),
    };

    let body = html! {
        h1 { (TITLE) }
        form.filter method="get" action=(links.operations("")) role="search" {
            input.mono type="search" name="query" value=(params.query) aria-label="Filter" spellcheck="false" autocomplete="off"
                placeholder="Endpoint = 'billing' AND Operation = 'charge'";
            button.primary { "Filter" }
        }
        div.actions { @for (name, filter) in VIEWS { a.button href=(links.operations(filter)) { (name) } } }
        (rows)
    };

    let shell = Shell {
        section: Section::Nexus,
        namespace: Some(&namespace),
        title: TITLE,
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The table of a page of operations, and the link to the page with the token `next`.
fn rows(
    links: &Links<'_>,
    params: &PageQuery,
    operations: &[NexusOperationExecutionListInfo],
    next: &[u8],
) -> Markup {
    html! {
        @if operations.is_empty() && next.is_empty() {
            div.nothing { p { "No standalone Nexus operation matches." } }
        } @else {
            table.list.pending {
                caption.sr { (TITLE) }
                thead { tr { @for name in ["Id", "Status", "Operation", "Endpoint", "Started", "Closed"] { th scope="col" { (name) } } } }
                tbody {
                    @for row in operations {
                        tr {
                            td { a.mono href=(links.operation(&row.operation_id, &row.run_id)) { (row.operation_id) } }
                            td { (status(row.status())) }
                            td { (row.service) "/" (row.operation) }
                            td data-label="Endpoint" { (row.endpoint) }
                            td.words data-label="Started" { (time_of(row.schedule_time.as_ref())) }
                            td.words data-label="Closed" { (time_of(row.close_time.as_ref())) }
                        }
                    }
                }
            }
        }
        @if !next.is_empty() {
            p { a href=(parameters(&[("query", &params.query), ("token", &URL_SAFE_NO_PAD.encode(next))])) { "Older operations" } }
        }
    }
}

/// Identifies the run of an operation that a page is about.
#[derive(Clone, Deserialize)]
#[serde(from = "(String, String, String)")]
pub struct OperationRef {
    namespace: String,
    operation_id: String,
    run_id: String,
}

impl From<(String, String, String)> for OperationRef {
    fn from((namespace, operation_id, run_id): (String, String, String)) -> Self {
        Self {
            namespace: unsegment(namespace),
            operation_id: unsegment(operation_id),
            run_id,
        }
    }
}

impl OperationRef {
    fn links<'a>(&'a self, ui: &'a Ui) -> Links<'a> {
        Links {
            base: &ui.config.public_path,
            namespace: &self.namespace,
        }
    }

    fn address(&self, ui: &Ui) -> String {
        self.links(ui).operation(&self.operation_id, &self.run_id)
    }

    /// Describes the operation. Its input and outcome are included only `with_payloads`.
    async fn describe(
        &self,
        ui: &Ui,
        with_payloads: bool,
    ) -> Result<DescribeNexusOperationExecutionResponse, Problem> {
        let request = DescribeNexusOperationExecutionRequest {
            namespace: self.namespace.clone(),
            operation_id: self.operation_id.clone(),
            run_id: self.run_id.clone(),
            include_input: with_payloads,
            include_outcome: with_payloads,
            ..Default::default()
        };
        with_timeout(
            ui.api
                .workflows()
                .describe_nexus_operation_execution(request),
        )
        .await
    }
}

/// The fingerprint of an operation, which does not depend on whether its payloads were asked for.
fn fingerprint(described: &DescribeNexusOperationExecutionResponse) -> live::Fingerprint {
    live::fingerprint(described.info.as_ref()?)
}

/// The page of one run of an operation.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path(operation_ref): Path<OperationRef>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let described = operation_ref.describe(&ui, true).await?;
    let info = described.info.clone().unwrap_or_default();
    let is_open = info.close_time.is_none();
    let address = operation_ref.address(&ui);
    let missing_role =
        context.missing_role("TerminateNexusOperationExecution", &operation_ref.namespace);

    let pending = as_pending(&info);
    let call = Call::of_operation(&pending);
    let finding = trouble::calls::of_call(&operation_ref.links(&ui), &call).filter(|_| is_open);

    let body = html! {
        div #operation data-region {
            div.title {
                nav.crumbs aria-label="Breadcrumb" { a href=(operation_ref.links(&ui).operations("")) { (TITLE) } }
                h1.mono { (operation_ref.operation_id) }
                (status(info.status()))
                (trouble::badge(finding.as_slice()))
            }
            (trouble::panel(finding.as_slice()))
            section.summary { (facts(&ui, &info, &call)) }
            h2 { "Input" }
            @match &described.input {
                Some(input) => { (payload::of(input).markup()) }
                None => { span.muted { "none" } }
            }
            @match &described.outcome {
                Some(Outcome::Result(result)) => { h2 { "Result" } (payload::of(result).markup()) }
                Some(Outcome::Failure(failure)) => { h2 { "Failure" } (FailureView::of(failure).markup()) }
                None => {}
            }
        }
        @if is_open {
            form.actions method="post" action={ (address) "/stop" } {
                (csrf_field(&context))
                label { "Reason to stop" input name="reason" required; }
                button name="operation" value="cancel" disabled[missing_role.is_some()] { "Request cancellation" }
                button.danger name="operation" value="terminate" disabled[missing_role.is_some()] { "Terminate" }
            }
            (note(&[missing_role]))
        }
    };

    let shell = Shell {
        section: Section::Nexus,
        namespace: Some(&operation_ref.namespace),
        title: &operation_ref.operation_id,
        events: is_open
            .then(|| live::stream_url(&format!("{address}/events"), fingerprint(&described))),
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The attempts of an operation, in the form in which a workflow's description has them. That counts an attempt when it
/// has ended, and this description as soon as it is scheduled.
fn as_pending(info: &NexusOperationExecutionInfo) -> PendingNexusOperationInfo {
    let cancellation_info =
        info.cancellation_info
            .clone()
            .map(|cancellation| NexusOperationCancellationInfo {
                requested_time: cancellation.requested_time,
                state: cancellation.state,
                attempt: cancellation.attempt
                    - i32::from(matches!(
                        cancellation.state(),
                        CancellationState::Scheduled | CancellationState::Blocked
                    )),
                last_attempt_complete_time: cancellation.last_attempt_complete_time,
                last_attempt_failure: cancellation.last_attempt_failure,
                next_attempt_schedule_time: cancellation.next_attempt_schedule_time,
                blocked_reason: cancellation.blocked_reason,
            });

    PendingNexusOperationInfo {
        endpoint: info.endpoint.clone(),
        service: info.service.clone(),
        operation: info.operation.clone(),
        scheduled_time: info.schedule_time,
        state: info.state,
        attempt: info.attempt
            - i32::from(matches!(
                info.state(),
                OperationState::Scheduled | OperationState::Blocked
            )),
        last_attempt_complete_time: info.last_attempt_complete_time,
        last_attempt_failure: info.last_attempt_failure.clone(),
        next_attempt_schedule_time: info.next_attempt_schedule_time,
        blocked_reason: info.blocked_reason.clone(),
        cancellation_info,
        ..PendingNexusOperationInfo::default()
    }
}

/// The summary of an operation. Its headers and its token are left out, since they may be credentials.
fn facts(ui: &Ui, info: &NexusOperationExecutionInfo, call: &Call<'_>) -> Markup {
    let fact = |name: &str, value: Markup| html! { div { dt { (name) } dd { (value) } } };
    let summary = info
        .user_metadata
        .as_ref()
        .and_then(|metadata| metadata.summary.as_ref());

    html! {
        dl.facts {
            (fact("Operation", html! { (call.name) }))
            (fact("Endpoint", html! { (info.endpoint) }))
            div.wide { dt { "Run" } dd.mono { (info.run_id) } }
            @if let Some(summary) = summary { (fact("Summary", payload::of(summary).label())) }
            @if info.close_time.is_none() { (fact("State", html! { (call.state) })) }
            (fact("Attempts", html! { (info.attempt) }))
            (fact("Started", time_of(info.schedule_time.as_ref())))
            @if info.close_time.is_some() { (fact("Closed", time_of(info.close_time.as_ref()))) }
            @if !info.identity.is_empty() { (fact("Started by", html! { span.mono { (info.identity) } })) }
            @for run in linked_runs(info) {
                (fact("Linked workflow", html! { a.mono href=(run.address(&ui.config.public_path)) { (run.workflow_id) } " in " (run.namespace) }))
            }
        }
    }
}

/// The workflows that an operation links to, such as the one that handles it.
fn linked_runs(info: &NexusOperationExecutionInfo) -> Vec<LinkedRun> {
    let mut runs = Vec::new();
    for link in &info.links {
        if let Some(Link::WorkflowEvent(event)) = &link.variant {
            runs.push(LinkedRun {
                namespace: event.namespace.clone(),
                workflow_id: event.workflow_id.clone(),
                run_id: event.run_id.clone(),
            });
        }
    }
    runs
}

/// The event stream that tells the browser when the operation changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path(operation_ref): Path<OperationRef>,
    Query(seen): Query<live::StreamQuery>,
) -> Response {
    live::changes(&seen, move || {
        let ui = ui.clone();
        let operation_ref = operation_ref.clone();
        async move { fingerprint(&operation_ref.describe(&ui, false).await.ok()?) }
    })
}

/// The fields of the form that stops an operation.
#[derive(Debug, Deserialize)]
pub struct Stop {
    operation: String,
    reason: String,
}

/// Cancels or terminates the operation, and redirects to its page.
pub async fn stop(
    State(ui): State<Arc<Ui>>,
    Path(operation_ref): Path<OperationRef>,
    Form(Stop { operation, reason }): Form<Stop>,
) -> Result<Response, Problem> {
    let address = operation_ref.address(&ui);
    let OperationRef {
        namespace,
        operation_id,
        run_id,
    } = operation_ref;

    let mut api = ui.api.workflows();
    let identity = IDENTITY.to_owned();
    let request_id = request_id();
    match operation.as_str() {
        "cancel" => {
            let request = RequestCancelNexusOperationExecutionRequest {
                namespace,
                operation_id,
                run_id,
                identity,
                request_id,
                reason,
            };
            with_timeout(api.request_cancel_nexus_operation_execution(request)).await?;
        }
        "terminate" => {
            let request = TerminateNexusOperationExecutionRequest {
                namespace,
                operation_id,
                run_id,
                identity,
                request_id,
                reason,
            };
            with_timeout(api.terminate_nexus_operation_execution(request)).await?;
        }
        _ => {
            return Err(Problem::invalid(
                "An operation can be canceled or terminated here.",
            ));
        }
    }

    Ok(Redirect::to(&address).into_response())
}
