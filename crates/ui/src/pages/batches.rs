//! Batch jobs: the list, one with its progress, and how to start and stop one.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::temporal::batch::v1::{BatchOperationCancellation, BatchOperationTermination};
use mainstay_api::temporal::enums::v1::{BatchOperationState, BatchOperationType as Type};
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkflowExecutionsRequest, DescribeBatchOperationRequest, DescribeBatchOperationResponse,
    ListBatchOperationsRequest, StartBatchOperationRequest, StopBatchOperationRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::{IDENTITY, csrf_field, selection};
use crate::api::with_timeout;
use crate::context::{CsrfToken, RequestContext};
use crate::format::{count, enum_label, time_of};
use crate::link::{Links, Segment};
use crate::problem::Problem;
use crate::rights::note;
use crate::shell::{Section, Shell};
use crate::{Ui, live};

const PAGE_SIZE: i32 = 100;

/// The fields of the forms.
#[derive(Debug, Default, Deserialize)]
pub struct Fields {
    #[serde(default)]
    query: String,
    #[serde(default)]
    operation: String,
    #[serde(default)]
    reason: String,
}

fn state(state: BatchOperationState) -> Markup {
    let class = match state {
        BatchOperationState::Running => "running",
        BatchOperationState::Completed => "completed",
        BatchOperationState::Failed => "failed",
        BatchOperationState::Unspecified => "unknown",
    };
    html! { span class={ "st " (class) } { i.dot {} (enum_label(state.as_str_name(), "BATCH_OPERATION_STATE_")) } }
}

/// The list of batch jobs, and the form for a new one.
pub async fn list(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(fields): Query<Fields>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let request = ListBatchOperationsRequest {
        namespace: namespace.clone(),
        page_size: PAGE_SIZE,
        ..Default::default()
    };
    let listed = with_timeout(ui.api.workflows().list_batch_operations(request)).await?;
    let missing_role = context.missing_role("StartBatchOperation", &namespace);

    let body = html! {
        h1 { "Batches" }
        @if listed.operation_info.is_empty() {
            div.nothing { p { "No batch jobs." } p.muted { "A batch job cancels or terminates all workflows that match a filter. Start one below." } }
        } @else {
            table.list {
                caption.sr { "Batch jobs" }
                thead { tr { th scope="col" { "Job" } th scope="col" { "State" } th scope="col" { "Operation" } th scope="col" { "Started" } th scope="col" { "Closed" } } }
                tbody {
                    @for job in &listed.operation_info {
                        tr {
                            td { a.mono href=(links.batch(&job.job_id)) { (job.job_id) } }
                            td { (state(job.state())) }
                            td { (enum_label(job.operation_type().as_str_name(), "BATCH_OPERATION_TYPE_")) }
                            td { (time_of(job.start_time.as_ref())) }
                            td { (time_of(job.close_time.as_ref())) }
                        }
                    }
                }
            }
        }
        section.panel.narrow #new {
            h2 { "New batch job" }
            form method="get" action=(links.page("new-batch")) {
                label { "Workflow filter" input.mono name="query" value=(fields.query) required placeholder="WorkflowType = 'Order' AND ExecutionStatus = 'Running'"; }
                fieldset {
                    legend.sr { "Operation" }
                    label.check { input type="radio" name="operation" value="cancel" checked; "Request cancellation" }
                    label.check { input type="radio" name="operation" value="terminate"; "Terminate" }
                }
                label { "Reason" input name="reason" required; }
                button disabled[missing_role.is_some()] { "Count them first" }
                (note(&[missing_role]))
            }
        }
    };

    let shell = Shell {
        section: Section::Batches,
        namespace: Some(&namespace),
        title: "Batches",
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// A page that says how many workflows match the filter or were chosen in the list, and asks for confirmation.
pub async fn confirm(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(fields): Query<Fields>,
    Query(all_fields): Query<Vec<(String, String)>>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let verb = verb(&fields.operation)?;

    // An empty filter would count every workflow.
    let chosen = selection::filter(&all_fields)?;
    let query = chosen.as_deref().unwrap_or(&fields.query);
    if query.trim().is_empty() {
        return Err(Problem::invalid(
            "Choose workflows in the list, or enter a filter.",
        ));
    }

    let request = CountWorkflowExecutionsRequest {
        namespace: namespace.clone(),
        query: query.to_owned(),
    };
    let matching = with_timeout(ui.api.workflows().count_workflow_executions(request)).await?;
    let missing_role = context.missing_role("StartBatchOperation", &namespace);

    let body = html! {
        section.panel.narrow {
            h1 { (verb) " " (count(matching.count)) " workflows?" }
            @if chosen.is_some() {
                p { a href=(links.workflows(query)) { "The workflows that you chose" } }
            } @else {
                p { "Workflows that currently match: " a href=(links.workflows(query)) { code { (query) } } }
            }
            form method="post" action=(links.page("batches")) {
                (csrf_field(&context))
                input type="hidden" name="query" value=(query);
                input type="hidden" name="operation" value=(fields.operation);
                label { "Reason" input name="reason" value=(fields.reason) required autocomplete="off"; }
                div.buttons { a.button href=(links.page("batches")) { "No" } button.danger disabled[missing_role.is_some()] { (verb) } }
                (note(&[missing_role]))
            }
        }
    };

    let shell = Shell {
        section: Section::Batches,
        namespace: Some(&namespace),
        title: "New batch job",
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The wording of an operation on the confirmation page. It fails for an operation that the form does not offer.
fn verb(operation: &str) -> Result<&'static str, Problem> {
    match operation {
        "cancel" => Ok("Request cancellation of"),
        "terminate" => Ok("Terminate"),
        _ => Err(Problem::invalid("A batch job cancels or terminates.")),
    }
}

/// Starts a batch job with a random id, and redirects to its page.
pub async fn start(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };

    let identity = IDENTITY.to_owned();
    let operation = match fields.operation.as_str() {
        "terminate" => Operation::TerminationOperation(BatchOperationTermination {
            identity,
            ..Default::default()
        }),
        "cancel" => Operation::CancellationOperation(BatchOperationCancellation { identity }),
        // `verb` fails for any other operation, and has the message for it.
        other => return Err(verb(other).err().unwrap_or_else(|| Problem::invalid(other))),
    };

    // Only the random text is needed. It does not serve as a CSRF token here.
    let job_id = CsrfToken::random().unwrap_or_default().0;
    let request = StartBatchOperationRequest {
        namespace: namespace.clone(),
        visibility_query: fields.query,
        job_id: job_id.clone(),
        reason: fields.reason,
        operation: Some(operation),
        ..Default::default()
    };
    with_timeout(ui.api.workflows().start_batch_operation(request)).await?;
    Ok(Redirect::to(&links.batch(&job_id)).into_response())
}

async fn describe(
    ui: &Ui,
    namespace: &str,
    job_id: &str,
) -> Result<DescribeBatchOperationResponse, Problem> {
    let request = DescribeBatchOperationRequest {
        namespace: namespace.to_owned(),
        job_id: job_id.to_owned(),
    };
    with_timeout(ui.api.workflows().describe_batch_operation(request)).await
}

/// The page of one batch job, with its progress.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(id))): Path<(Segment, Segment)>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let job = describe(&ui, &namespace, &id).await?;

    let is_running = job.state() == BatchOperationState::Running;
    let done = job.complete_operation_count + job.failure_operation_count;
    let fact = |name: &str, value: Markup| html! { div { dt { (name) } dd { (value) } } };
    let missing_role = context.missing_role("StopBatchOperation", &namespace);
    let is_of_activities = matches!(
        job.operation_type(),
        Type::CancelActivity | Type::TerminateActivity | Type::DeleteActivity
    );
    let matching_url = if is_of_activities {
        links.activities(&job.query)
    } else {
        links.workflows(&job.query)
    };

    let body = html! {
        div #job data-region {
            div.title {
                nav.crumbs aria-label="Breadcrumb" { a href=(links.page("batches")) { "Batches" } }
                h1.mono { (id) }
                (state(job.state()))
            }
            section.summary {
                progress value=(done) max=(job.total_operation_count.max(1)) aria-label="Done" {}
                dl.facts {
                    (fact("Operation", html! { (enum_label(job.operation_type().as_str_name(), "BATCH_OPERATION_TYPE_")) }))
                    (fact("Done", html! { (count(done)) " of " (count(job.total_operation_count)) }))
                    (fact("Failed", html! { span.bad[job.failure_operation_count > 0] { (count(job.failure_operation_count)) } }))
                    (fact("Reason", html! { (job.reason) }))
                    (fact("Filter", html! { a.mono href=(matching_url) { (job.query) } }))
                    (fact("By", html! { (job.identity) }))
                    (fact("Started", time_of(job.start_time.as_ref())))
                    @if job.close_time.is_some() { (fact("Closed", time_of(job.close_time.as_ref()))) }
                }
            }
        }
        @if is_running {
            form.actions method="post" action={ (links.batch(&id)) "/stop" } {
                (csrf_field(&context)) label { "Reason to stop" input name="reason" required; } button.danger disabled[missing_role.is_some()] { "Stop" }
            }
            (note(&[missing_role]))
        }
    };

    // While the job runs, the browser listens to this stream and fetches the page again after each change.
    let events = is_running.then(|| {
        live::stream_url(
            &format!("{}/events", links.batch(&id)),
            live::fingerprint(&job),
        )
    });
    let shell = Shell {
        section: Section::Batches,
        namespace: Some(&namespace),
        title: &id,
        events,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The event stream that tells the browser when a job's progress changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(id))): Path<(Segment, Segment)>,
    Query(seen): Query<live::StreamQuery>,
) -> Response {
    live::changes(&seen, move || {
        let ui = ui.clone();
        let namespace = namespace.clone();
        let id = id.clone();
        async move { live::fingerprint(&describe(&ui, &namespace, &id).await.ok()?) }
    })
}

/// Stops a job.
pub async fn stop(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(id))): Path<(Segment, Segment)>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let request = StopBatchOperationRequest {
        namespace: namespace.clone(),
        job_id: id.clone(),
        reason: fields.reason,
        identity: IDENTITY.into(),
    };
    with_timeout(ui.api.workflows().stop_batch_operation(request)).await?;
    Ok(Redirect::to(&links.batch(&id)).into_response())
}
