//! Standalone activities: the list, one with its input and outcome, and how to stop it.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstay_api::temporal::activity::v1::activity_execution_outcome::Value;
use mainstay_api::temporal::activity::v1::{ActivityExecutionInfo, ActivityExecutionListInfo};
use mainstay_api::temporal::enums::v1::ActivityExecutionStatus as Status;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeActivityExecutionRequest, DescribeActivityExecutionResponse,
    ListActivityExecutionsRequest, RequestCancelActivityExecutionRequest,
    TerminateActivityExecutionRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::{IDENTITY, csrf_field, request_id, trouble};
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::failure::FailureView;
use crate::format::{enum_label, time_of};
use crate::link::{Links, Segment, parameters, unsegment};
use crate::problem::Problem;
use crate::rights::note;
use crate::shell::{Section, Shell};
use crate::{Ui, live, payload};

const PAGE_SIZE: i32 = 50;
/// The predefined views, each with its name and its filter.
const VIEWS: [(&str, &str); 4] = [
    ("All", ""),
    ("Running", "ExecutionStatus = 'Running'"),
    ("Stuck", super::STUCK_FILTER),
    (
        "Failed or timed out",
        "ExecutionStatus IN ('Failed', 'TimedOut', 'Terminated')",
    ),
];

/// The query parameters of the list's address.
#[derive(Debug, Default, Deserialize)]
pub struct PageQuery {
    #[serde(default)]
    query: String,
    #[serde(default)]
    token: String,
}

fn status(status: Status) -> Markup {
    let label = enum_label(status.as_str_name(), "ACTIVITY_EXECUTION_STATUS_");
    html! { span class={ "st " (label.to_lowercase().replace(' ', "")) } { i.dot {} (label) } }
}

/// A page of the standalone activities that match the filter.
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
        .map_err(|_| Problem::invalid("The address of this page is damaged."))?;
    let request = ListActivityExecutionsRequest {
        namespace: namespace.clone(),
        page_size: PAGE_SIZE,
        next_page_token: token.into(),
        query: params.query.clone(),
    };
    let (listed, error) =
        match with_timeout(ui.api.workflows().list_activity_executions(request)).await {
            Ok(listed) => (listed, None),
            // An invalid filter is reported beside its field instead of on an error page.
            Err(problem) if problem.status == StatusCode::BAD_REQUEST => {
                (Default::default(), Some(problem.message))
            }
            Err(problem) => return Err(problem),
        };

    let body = html! {
        div.head {
            h1 { "Standalone activities" }
            div.acts { a.button href=(links.operations("")) { "Standalone Nexus operations" } }
        }
        form.filter method="get" action=(links.activities("")) role="search" {
            label.sr for="filter-of-activities" { "Filter" }
            input.mono #filter-of-activities type="search" name="query" value=(params.query) spellcheck="false" autocomplete="off"
                placeholder="ActivityType = 'SendMail' AND TaskQueue = 'mail'" aria-invalid=[error.as_ref().map(|_| "true")];
            button.primary { "Filter" }
        }
        div.actions { @for (name, filter) in VIEWS { a.button href=(links.activities(filter)) { (name) } } }
        @if let Some(error) = &error {
            p.bad role="alert" { (error) }
        } @else if listed.executions.is_empty() && listed.next_page_token.is_empty() {
            div.nothing {
                p { "No standalone activity matches." }
                p.muted { "A standalone activity is a job without a workflow. Start one with " code { "temporal activity start" } "." }
            }
        } @else {
            (table(&links, &listed.executions))
        }
        @if !listed.next_page_token.is_empty() {
            p { a href=(parameters(&[("query", &params.query), ("token", &URL_SAFE_NO_PAD.encode(&listed.next_page_token))])) { "Older activities" } }
        }
    };

    let shell = Shell {
        section: Section::Activities,
        namespace: Some(&namespace),
        title: "Activities",
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The table of standalone activities. A running one that has failed twice in a row or more is shown as failing.
fn table(links: &Links<'_>, rows: &[ActivityExecutionListInfo]) -> Markup {
    html! {
        table.list.pending {
            caption.sr { "Standalone activities" }
            thead { tr { @for name in ["Activity", "Status", "Type", "Task queue", "Started", "Closed"] { th scope="col" { (name) } } } }
            tbody {
                @for row in rows {
                    tr {
                        td { a.mono href=(links.activity(&row.activity_id, &row.run_id)) { (row.activity_id) } }
                        @let failing = super::failing(row.search_attributes.as_ref()).filter(|_| row.status() == Status::Running);
                        td { (failing.unwrap_or_else(|| status(row.status()))) }
                        td { (row.activity_type.as_ref().map_or("", |kind| &kind.name)) }
                        td { a href=(links.task_queue(&row.task_queue)) { (row.task_queue) } }
                        td data-label="Started" { (time_of(row.schedule_time.as_ref())) }
                        td data-label="Closed" { (time_of(row.close_time.as_ref())) }
                    }
                }
            }
        }
    }
}

/// A namespace, an activity id and a run id.
type Ids = (String, String, String);

/// Applies [`unsegment`] to the path parameters that users choose.
fn decode_ids((namespace, activity_id, run_id): Ids) -> Ids {
    (unsegment(namespace), unsegment(activity_id), run_id)
}

/// Describes an activity. Its input, outcome, heartbeat details and last failure are included only `with_payloads`.
async fn describe(
    ui: &Ui,
    (namespace, activity_id, run_id): Ids,
    with_payloads: bool,
) -> Result<DescribeActivityExecutionResponse, Problem> {
    let request = DescribeActivityExecutionRequest {
        namespace,
        activity_id,
        run_id,
        include_input: with_payloads,
        include_outcome: with_payloads,
        include_heartbeat_details: with_payloads,
        include_last_failure: with_payloads,
        ..Default::default()
    };
    with_timeout(ui.api.workflows().describe_activity_execution(request)).await
}

/// The fingerprint of an activity. Its long-poll token differs after each change.
fn fingerprint(described: &DescribeActivityExecutionResponse) -> live::Fingerprint {
    live::fingerprint(&described.long_poll_token)
}

/// The page of one run of an activity.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path(ids): Path<Ids>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let (namespace, id, run_id) = decode_ids(ids);
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    // With `true`, the description includes the input, the outcome, the heartbeat details and the last failure.
    let described = describe(&ui, (namespace.clone(), id.clone(), run_id.clone()), true).await?;
    let info = described.info.clone().unwrap_or_default();
    let address = links.activity(&id, &run_id);
    let missing_role = context.missing_role("TerminateActivityExecution", &namespace);
    let finding = trouble::activities::of_standalone(&info);

    let body = html! {
        div #activity data-region {
            div.title {
                nav.crumbs aria-label="Breadcrumb" { a href=(links.activities("")) { "Activities" } }
                h1.mono { (id) }
                (status(info.status()))
                (trouble::badge(finding.as_slice()))
            }
            (trouble::panel(finding.as_slice()))
            section.summary { (facts(&links, &info)) }
            h2 { "Input" }
            (payload::all(described.input.as_ref()))
            @match described.outcome.as_ref().and_then(|outcome| outcome.value.as_ref()) {
                Some(Value::Result(result)) => { h2 { "Result" } (payload::all(Some(result))) }
                Some(Value::Failure(error)) => (failure("Failure", error)),
                None => @if let Some(error) = &info.last_failure { (failure("Last failure", error)) },
            }
            @if info.heartbeat_details.is_some() { h2 { "Last heartbeat" } (payload::all(info.heartbeat_details.as_ref())) }
        }
        @if info.close_time.is_none() {
            form.actions method="post" action={ (address) "/stop" } {
                (csrf_field(&context))
                label { "Reason to stop" input name="reason" required; }
                button name="operation" value="cancel" disabled[missing_role.is_some()] { "Request cancellation" }
                button.danger name="operation" value="terminate" disabled[missing_role.is_some()] { "Terminate" }
            }
            (note(&[missing_role]))
        }
    };

    let events = info
        .close_time
        .is_none()
        .then(|| live::stream_url(&format!("{address}/events"), fingerprint(&described)));
    let shell = Shell {
        section: Section::Activities,
        namespace: Some(&namespace),
        title: &id,
        events,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The summary of a standalone activity. Times that are not set are left out.
fn facts(links: &Links<'_>, info: &ActivityExecutionInfo) -> Markup {
    let fact = |name: &str, value: Markup| html! { div { dt { (name) } dd { (value) } } };
    let times = [
        ("Started", &info.schedule_time),
        ("Last heartbeat", &info.last_heartbeat_time),
        ("Next attempt", &info.next_attempt_schedule_time),
        ("Closed", &info.close_time),
    ];

    html! {
        dl.facts {
            (fact("Type", html! { (info.activity_type.as_ref().map_or("", |kind| &kind.name)) }))
            (fact("Task queue", html! { a href=(links.task_queue(&info.task_queue)) { (info.task_queue) } }))
            (fact("Run", html! { span.mono { (info.run_id) } }))
            @if info.close_time.is_none() { (fact("State", html! { (enum_label(info.run_state().as_str_name(), "PENDING_ACTIVITY_STATE_")) })) }
            (fact("Attempt", html! { (info.attempt) }))
            @if !info.last_worker_identity.is_empty() { (fact("Worker", html! { span.mono { (info.last_worker_identity) } })) }
            @for (name, time) in times { @if time.is_some() { (fact(name, time_of(time.as_ref()))) } }
        }
    }
}

fn failure(title: &str, failure: &Failure) -> Markup {
    html! {
        h2 { (title) }
        (FailureView::of(failure).markup())
    }
}

/// The event stream that tells the browser when the activity changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path(ids): Path<Ids>,
    Query(seen): Query<live::StreamQuery>,
) -> Response {
    let ids = decode_ids(ids);
    live::changes(&seen, move || {
        let ui = ui.clone();
        let ids = ids.clone();
        async move { fingerprint(&describe(&ui, ids, false).await.ok()?) }
    })
}

/// The fields of the form that stops an activity.
#[derive(Debug, Deserialize)]
pub struct Stop {
    operation: String,
    reason: String,
}

/// Cancels or terminates the activity, and redirects to its page.
pub async fn stop(
    State(ui): State<Arc<Ui>>,
    Path(ids): Path<Ids>,
    Form(Stop { operation, reason }): Form<Stop>,
) -> Result<Response, Problem> {
    let (namespace, activity_id, run_id) = decode_ids(ids);
    let address = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    }
    .activity(&activity_id, &run_id);

    let mut api = ui.api.workflows();
    let identity = IDENTITY.to_owned();
    let request_id = request_id();
    match operation.as_str() {
        "cancel" => {
            let request = RequestCancelActivityExecutionRequest {
                namespace,
                activity_id,
                run_id,
                identity,
                request_id,
                reason,
            };
            with_timeout(api.request_cancel_activity_execution(request)).await?;
        }
        "terminate" => {
            let request = TerminateActivityExecutionRequest {
                namespace,
                activity_id,
                run_id,
                identity,
                request_id,
                reason,
            };
            with_timeout(api.terminate_activity_execution(request)).await?;
        }
        _ => {
            return Err(Problem::invalid(
                "An activity can be canceled or terminated here.",
            ));
        }
    }

    Ok(Redirect::to(&address).into_response())
}
