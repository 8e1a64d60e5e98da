//! The page of one run: its summary, timeline, events and actions.
//!
//! Events come in pages, so a long history costs no more than a short one. The timeline covers the current page only.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use mainstay_api::SKIP_ARCHIVAL_HEADER;
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus;
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse,
};
use mainstay_base::escape::printable_json;
use maud::{Markup, html};
use serde::Deserialize;
use tonic::metadata::MetadataValue;

use super::trouble::Watch;
use super::trouble::activities::retry_interval;
use super::{actions, activities, calls, execution};
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::events::Page;
use crate::failure::FailureView;
use crate::format::{self, nanos, time, time_of};
use crate::link::{Links, unsegment};
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::timeline::{self, Place, Timeline};
use crate::{Ui, live, payload};

mod archived;
pub mod document;
mod event_list;
mod head;
pub mod metadata;
pub mod retention;

pub use archived::FoundRun;
use event_list::EventList;
pub use head::Head;

/// How many children can be unfolded in the timeline. Each costs a request for a page of events.
const UNFOLDED_MAX: usize = 10;

/// The query parameters of the page's address.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct PageQuery {
    /// `compact`, `full` or `json`.
    #[serde(default)]
    pub view: String,
    /// The page token in URL-safe base64; empty for the first page.
    #[serde(default)]
    pub token: String,
    /// `new`: newest events first.
    #[serde(default)]
    pub order: String,
    /// The name of the action that led here; see [`actions::done`].
    #[serde(default)]
    pub done: String,
    /// The filter of the timeline.
    #[serde(default)]
    pub rows: String,
    /// `show`: idle time is not folded.
    #[serde(default)]
    pub idle: String,
    /// The run ids of unfolded children, separated by dots, the latest first.
    #[serde(default)]
    pub unfold: String,
    /// The index of the run that a document shows; empty for all its runs.
    #[serde(default)]
    pub run: String,
}

impl PageQuery {
    /// The query parameters that links and forms preserve. `done` is left out, since it confirms an action only once.
    pub fn pairs(&self) -> [(&str, &str); 7] {
        let Self {
            view,
            token,
            order,
            rows,
            idle,
            unfold,
            run,
            ..
        } = self;
        [
            ("view", view),
            ("order", order),
            ("token", token),
            ("rows", rows),
            ("idle", idle),
            ("unfold", unfold),
            ("run", run),
        ]
    }

    /// The run ids of the children that are unfolded in the timeline.
    pub fn unfolded(&self) -> impl Iterator<Item = &str> {
        self.unfold.split_terminator('.').take(UNFOLDED_MAX)
    }
}

/// The path parameters of a run's page: namespace, workflow id and run id, before [`unsegment`].
pub type Run = (String, String, String);

/// Identifies the run that a page is about.
#[derive(serde::Deserialize)]
#[serde(from = "Run")]
pub struct RunRef {
    pub namespace: String,
    pub workflow_id: String,
    pub run_id: String,
}

impl From<Run> for RunRef {
    fn from((namespace, workflow_id, run_id): Run) -> Self {
        Self {
            namespace: unsegment(namespace),
            workflow_id: unsegment(workflow_id),
            run_id: unsegment(run_id),
        }
    }
}

impl RunRef {
    pub fn links<'a>(&'a self, ui: &'a Ui) -> Links<'a> {
        Links {
            base: &ui.config.public_path,
            namespace: &self.namespace,
        }
    }

    /// The URL of the run's page.
    pub fn address(&self, ui: &Ui) -> String {
        self.links(ui).run(&self.workflow_id, &self.run_id)
    }

    fn describe_request(&self) -> DescribeWorkflowExecutionRequest {
        DescribeWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            execution: Some(execution(&self.workflow_id, &self.run_id)),
        }
    }

    /// Describes the run if the cluster has it. [`Self::find`] also looks in archival.
    pub async fn describe(&self, ui: &Ui) -> Result<DescribeWorkflowExecutionResponse, Problem> {
        let mut request = tonic::Request::new(self.describe_request());
        request
            .metadata_mut()
            .insert(SKIP_ARCHIVAL_HEADER, MetadataValue::from_static("true"));
        with_timeout(ui.api.workflows().describe_workflow_execution(request)).await
    }
}

/// Redirects to the page of a workflow's latest run, which may be archived.
pub async fn latest(
    State(ui): State<Arc<Ui>>,
    Path((namespace, workflow)): Path<(String, String)>,
) -> Result<Redirect, Problem> {
    let mut run_ref = RunRef::from((namespace, workflow, String::new()));
    let described = match run_ref.describe(&ui).await {
        Err(missing) if missing.status == StatusCode::NOT_FOUND => {
            let address = run_ref.latest_archived_address(&ui, missing).await?;
            return Ok(Redirect::to(&address));
        }
        described => described?,
    };

    let info = described.workflow_execution_info.unwrap_or_default();
    run_ref.run_id = info.execution.unwrap_or_default().run_id;
    Ok(Redirect::to(&run_ref.address(&ui)))
}

/// The history tab of a run. A run that the cluster no longer has is looked up in the archival store.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Query(params): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let token = URL_SAFE_NO_PAD
        .decode(&params.token)
        .map_err(|_| Problem::invalid("The page's URL is incomplete."))?;
    let found = run_ref.find(&ui).await?;

    let is_newest_first = params.order == "new";
    let run = execution(&run_ref.workflow_id, &run_ref.run_id);
    let history = Page::read(
        &ui.api,
        &run_ref.namespace,
        run,
        token.into(),
        is_newest_first,
    )
    .await?;
    let head = Head::of(&ui, &context, &run_ref, &found).await;
    let event_list = EventList {
        address: &run_ref.address(&ui),
        params: &params,
        history: &history,
        reset: (!found.is_archived)
            .then(|| context.missing_role("ResetWorkflowExecution", &run_ref.namespace)),
    };
    let timeline_section = render_timeline(
        &ui,
        timeline(&history, &found.described, is_newest_first),
        &params,
    )
    .await;

    let body = html! {
        (head.markup("history", actions::done(&params.done)))
        (metadata::section(&head))
        (head.outcome(&history))
        (super::nexus::linked(&ui, &history))
        (pending(&head))
        (timeline_section)
        section data-region #history { (event_list.markup()) }
        (head.dialogs(&history))
    };

    let events = head.is_live().then(|| {
        live::stream_url(
            &format!("{}/events", run_ref.address(&ui)),
            Watch::fingerprint(&found.described, &head.findings),
        )
    });
    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&run_ref.namespace),
        title: &run_ref.workflow_id,
        events,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The event stream that tells the browser when the run or its trouble changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Query(seen): Query<live::StreamQuery>,
    context: RequestContext,
) -> Response {
    let watch = Arc::new(Watch::new(ui, context, run_ref));
    live::changes(&seen, move || {
        let watch = watch.clone();
        async move { watch.poll().await }
    })
}

/// The whole history as proto JSON, as `temporal workflow show -o json` writes it and replayers read it.
pub async fn download(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
) -> Result<Response, Problem> {
    let mut text = String::from("{\"events\":[");
    let mut token = Bytes::new();
    let mut is_first = true;
    loop {
        let run = execution(&run_ref.workflow_id, &run_ref.run_id);
        // With `false`, the oldest events come first.
        let page = Page::read(&ui.api, &run_ref.namespace, run, token, false).await?;
        for event in &page.events {
            text += if is_first { "\n" } else { ",\n" };
            text += &printable_json(&event.json.to_string());
            is_first = false;
        }
        if page.next.is_empty() {
            break;
        }
        token = page.next;
    }

    text += "\n]}\n";
    let headers = [
        (CONTENT_TYPE, "application/json"),
        (CONTENT_DISPOSITION, "attachment; filename=\"history.json\""),
    ];
    Ok((headers, Body::from(text)).into_response())
}

/// Builds the timeline of the current page of events.
fn timeline(
    history: &Page,
    described: &DescribeWorkflowExecutionResponse,
    is_newest_first: bool,
) -> Timeline {
    let info = described
        .workflow_execution_info
        .clone()
        .unwrap_or_default();

    // With the oldest events first, the timeline ends with the page's latest event if later pages follow. In all other
    // cases it ends when the run closed, or now.
    let latest_event = if is_newest_first {
        history.events.first()
    } else {
        history.events.last()
    };
    let reaches_end = history.next.is_empty() || is_newest_first;
    let run_end = info.close_time.as_ref().map_or_else(format::now, nanos);
    let until = if reaches_end {
        run_end
    } else {
        latest_event.map_or(run_end, |event| event.at)
    };

    let mut events = history.events.clone();
    events.sort_by_key(|event| event.id);
    let mut timeline = Timeline::of(&events, &described.pending_activities, until);
    if reaches_end && info.close_time.is_none() {
        timeline.mark_retries(described);
    }
    timeline
}

/// Renders a timeline with its filter, after fetching the children that the user has unfolded.
async fn render_timeline(ui: &Ui, mut timeline: Timeline, params: &PageQuery) -> Markup {
    timeline.unfold(&ui.api, params).await;
    let place = Place {
        base: Some(&ui.config.public_path),
        events: "",
    };
    html! { section #timeline { (timeline::filter(params)) div data-region #picture { (timeline.markup(params, place)) } } }
}

/// The pending activities, Nexus operations and callbacks.
fn pending(head: &Head<'_>) -> Markup {
    let activities = &head.described.pending_activities;
    let links = |activity: &PendingActivityInfo| html! { @if !head.is_archived { (activities::links(head.ui, head.context, head.run_ref, activity)) } };

    html! {
        section #pending data-region {
            @if !activities.is_empty() {
                h2 { "Pending activities " small { (activities.len()) } }
                table.list.pending {
                    caption.sr { "Pending activities" }
                    thead { tr {
                        th scope="col" { "Activity" } th scope="col" { "State" } th.number scope="col" { "Attempt" }
                        th scope="col" { "Next attempt" } th scope="col" { "Last failure" } th scope="col" { span.sr { "Actions" } }
                    } }
                    tbody { @for activity in activities.iter().take(100) { (pending_row(activity, &links(activity))) } }
                }
            }
            (calls::tables(head.described))
        }
    }
}

/// The table row of a pending activity. `links` are its action buttons.
fn pending_row(activity: &PendingActivityInfo, links: &Markup) -> Markup {
    let state = format::enum_label(activity.state().as_str_name(), "PENDING_ACTIVITY_STATE_");
    let next_attempt = activity
        .next_attempt_schedule_time
        .as_ref()
        .or(activity.scheduled_time.as_ref());
    let attempt_limit = match activity.maximum_attempts {
        0 => String::new(),
        attempt_limit => format!(" of {attempt_limit}"),
    };

    html! {
        tr {
            td {
                b { (activity.activity_type.as_ref().map(|kind| kind.name.as_str()).unwrap_or_default()) }
                br; span.muted { "id " span.mono { (activity.activity_id) } }
            }
            td.words {
                (state)
                @if let Some(at) = &activity.last_started_time { br; span.muted { "started " (time_of(Some(at))) } }
                @if let Some(at) = &activity.last_heartbeat_time { br; span.muted { "heartbeat " (time_of(Some(at))) } }
            }
            td.number data-label="Attempt" { @if activity.attempt > 0 { (activity.attempt) (attempt_limit) } }
            td.words data-label="Next attempt" {
                @if activity.last_started_time.is_none() || activity.next_attempt_schedule_time.is_some() { (time(next_attempt.map(nanos))) }
                @if let Some(backoff) = retry_interval(activity) {
                    br; span.muted { "retry interval " (backoff) }
                }
            }
            td.failure {
                @match &activity.last_failure {
                    Some(failure) => {
                        (FailureView::of(failure).markup())
                        @if !activity.last_worker_identity.is_empty() { span.muted { "worker " span.mono { (activity.last_worker_identity) } } }
                    }
                    None => span.muted { "none" },
                }
                @if let Some(details) = &activity.heartbeat_details {
                    details { summary { "Heartbeat details" } (payload::all(Some(details))) }
                }
            }
            td { (links) }
        }
    }
}

/// Whether a run with this status has not closed yet.
pub fn is_open(status: WorkflowExecutionStatus) -> bool {
    matches!(
        status,
        WorkflowExecutionStatus::Running | WorkflowExecutionStatus::Paused
    )
}
