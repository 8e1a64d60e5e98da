//! One run: what it is, the picture of its history, its events, and what can be done with it.
//!
//! Events come in pages, so a long history costs no more than a short one. The picture is of the page at hand.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus;
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeWorkflowExecutionRequest, DescribeWorkflowExecutionResponse,
};
use mainstay_base::escape::printable_json;
use maud::{Markup, html};
use serde::Deserialize;

use super::{actions, activities, execution};
use crate::api::ask;
use crate::context::RequestContext;
use crate::events::Page;
use crate::format::{self, nanos, time, time_of};
use crate::link::{Links, unsegment};
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::timeline::{self, Place, Timeline};
use crate::{Ui, json, live, payload};

mod archived;
pub mod document;
mod event_list;
mod head;
pub mod metadata;
mod unpolled;

use event_list::EventList;
pub use head::Head;
use unpolled::UnpolledQueues;

/// Each costs a page of events.
const UNFOLDED_MAX: usize = 10;

/// The query parameters of the page's address.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct PageQuery {
    /// `compact`, `full` or `json`.
    #[serde(default)]
    pub view: String,
    #[serde(default)]
    pub token: String,
    /// `new`: newest events first.
    #[serde(default)]
    pub order: String,
    /// What was just done, by name.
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
    /// The number of a run of a document.
    #[serde(default)]
    pub run: String,
}

impl PageQuery {
    /// What links and forms carry on.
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

    pub fn unfolded(&self) -> impl Iterator<Item = &str> {
        self.unfold.split_terminator('.').take(UNFOLDED_MAX)
    }
}

/// The parts of a run's address.
pub type Run = (String, String, String);

/// A run and where it is shown.
#[derive(serde::Deserialize)]
#[serde(from = "Run")]
pub struct RunAddress {
    pub namespace: String,
    pub workflow_id: String,
    pub run_id: String,
}

impl From<Run> for RunAddress {
    fn from((namespace, workflow_id, run_id): Run) -> Self {
        Self {
            namespace: unsegment(namespace),
            workflow_id: unsegment(workflow_id),
            run_id: unsegment(run_id),
        }
    }
}

impl RunAddress {
    pub fn links<'a>(&'a self, ui: &'a Ui) -> Links<'a> {
        Links {
            base: &ui.config.public_path,
            namespace: &self.namespace,
        }
    }

    pub fn address(&self, ui: &Ui) -> String {
        self.links(ui).run(&self.workflow_id, &self.run_id)
    }

    pub async fn describe(&self, ui: &Ui) -> Result<DescribeWorkflowExecutionResponse, Problem> {
        let request = DescribeWorkflowExecutionRequest {
            namespace: self.namespace.clone(),
            execution: Some(execution(&self.workflow_id, &self.run_id)),
        };
        ask(ui.api.workflows().describe_workflow_execution(request)).await
    }
}

/// The latest run of a workflow.
pub async fn latest(
    State(ui): State<Arc<Ui>>,
    Path((namespace, workflow)): Path<(String, String)>,
) -> Result<Redirect, Problem> {
    let mut shown = RunAddress::from((namespace, workflow, String::new()));
    let info = shown
        .describe(&ui)
        .await?
        .workflow_execution_info
        .unwrap_or_default();
    shown.run_id = info.execution.unwrap_or_default().run_id;
    Ok(Redirect::to(&shown.address(&ui)))
}

/// The page.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path(shown): Path<RunAddress>,
    Query(asked): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let token = URL_SAFE_NO_PAD
        .decode(&asked.token)
        .map_err(|_| Problem::invalid("The page's URL is incomplete."))?;
    let described = match shown.describe(&ui).await {
        Err(missing) if missing.status == StatusCode::NOT_FOUND => {
            return archived::page(&ui, &shown, &asked, token.into(), &context).await;
        }
        described => described?,
    };
    let newest = asked.order == "new";
    let run = execution(&shown.workflow_id, &shown.run_id);
    let history = Page::read(&ui.api, &shown.namespace, run, token.into(), newest).await?;
    let head = Head {
        ui: &ui,
        shown: &shown,
        described: &described,
        context: &context,
    };
    let unpolled = UnpolledQueues::of(&ui, &shown.namespace, &described).await;
    let picture = drawn(&ui, timeline(&history, &described, newest), &asked).await;
    let body = html! {
        (unpolled.markup(&shown.links(&ui)))
        (head.markup("history", actions::done(&asked.done)))
        (metadata::section(&head))
        (head.outcome(&history))
        (super::nexus::linked(&ui, &history))
        (pending(&head))
        (picture)
        section data-region #history { (EventList { address: &shown.address(&ui), asked: &asked, history: &history, reset: Some(context.lacks("ResetWorkflowExecution", &shown.namespace)) }.markup()) }
        (head.dialogs(&history))
    };
    let events = head.is_running().then(|| {
        live::address(
            &format!("{}/events", shown.address(&ui)),
            unpolled.print(&described),
        )
    });
    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&shown.namespace),
        title: &shown.workflow_id,
        events,
    };
    Ok(shell.answer(&ui, &context, body).await)
}

/// The event stream that tells the browser when the run changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path(run): Path<Run>,
    Query(seen): Query<live::StreamQuery>,
) -> Response {
    let shown = Arc::new(RunAddress::from(run));
    live::changes(&seen, move || {
        let (ui, shown) = (ui.clone(), shown.clone());
        async move {
            let described = shown.describe(&ui).await.ok()?;
            UnpolledQueues::of(&ui, &shown.namespace, &described)
                .await
                .print(&described)
        }
    })
}

/// The whole history as proto JSON, as `temporal workflow show -o json` writes it and replayers read it.
pub async fn download(
    State(ui): State<Arc<Ui>>,
    Path(shown): Path<RunAddress>,
) -> Result<Response, Problem> {
    let mut text = String::from("{\"events\":[");
    let (mut token, mut first) = (Bytes::new(), true);
    loop {
        let run = execution(&shown.workflow_id, &shown.run_id);
        let page = Page::read(&ui.api, &shown.namespace, run, token, false).await?;
        for event in &page.events {
            text += if first { "\n" } else { ",\n" };
            text += &printable_json(&event.json.to_string());
            first = false;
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

fn timeline(
    history: &Page,
    described: &DescribeWorkflowExecutionResponse,
    newest: bool,
) -> Timeline {
    let info = described
        .workflow_execution_info
        .clone()
        .unwrap_or_default();
    // A page in the middle ends with its last event; the last one with the run, or now.
    let last = if newest {
        history.events.first()
    } else {
        history.events.last()
    };
    let is_whole = history.next.is_empty() || newest;
    let closed = info.close_time.as_ref().map_or_else(format::now, nanos);
    let until = if is_whole {
        closed
    } else {
        last.map_or(closed, |event| event.at)
    };
    let mut events = history.events.clone();
    events.sort_by_key(|event| event.id);
    Timeline::of(&events, &described.pending_activities, until)
}

async fn drawn(ui: &Ui, mut picture: Timeline, asked: &PageQuery) -> Markup {
    picture.unfold(&ui.api, asked).await;
    let place = Place {
        base: Some(&ui.config.public_path),
        events: "",
    };
    html! { section #timeline { (timeline::filter(asked)) div data-region #picture { (picture.markup(asked, place)) } } }
}

/// The pending activities and Nexus operations, which are what people look for when a run is stuck.
fn pending(head: &Head<'_>) -> Markup {
    let activities = &head.described.pending_activities;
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
                    tbody { @for activity in activities.iter().take(100) { (pending_row(activity, &activities::links(head, activity))) } }
                }
            }
            (super::nexus::pending(head.described))
        }
    }
}

fn pending_row(activity: &PendingActivityInfo, links: &Markup) -> Markup {
    let state = format::enum_words(activity.state().as_str_name(), "PENDING_ACTIVITY_STATE_");
    let next = activity
        .next_attempt_schedule_time
        .as_ref()
        .or(activity.scheduled_time.as_ref());
    let most = match activity.maximum_attempts {
        0 => String::new(),
        most => format!(" of {most}"),
    };
    html! {
        tr {
            td {
                b { (activity.activity_type.as_ref().map(|kind| kind.name.as_str()).unwrap_or_default()) }
                br; span.muted.mono { (activity.activity_id) }
            }
            td {
                (state)
                @if let Some(at) = &activity.last_started_time { br; span.muted { "started " (time_of(Some(at))) } }
                @if let Some(at) = &activity.last_heartbeat_time { br; span.muted { "heartbeat " (time_of(Some(at))) } }
            }
            td.number data-label="Attempt" { (activity.attempt) (most) }
            td data-label="Next attempt" {
                @if activity.last_started_time.is_none() || activity.next_attempt_schedule_time.is_some() { (time(next.map(nanos))) }
                @if let Some(pause) = format::span_of(activity.current_retry_interval.as_ref()) {
                    br; span.muted { "pause " (pause) }
                }
            }
            td.failure {
                @match &activity.last_failure {
                    Some(failure) => {
                        details {
                            summary.bad { (failure.message) }
                            (json::fields(&json::of("temporal.api.failure.v1.Failure", &prost::Message::encode_to_vec(failure))))
                        }
                        @if !activity.last_worker_identity.is_empty() { span.muted.mono { (activity.last_worker_identity) } }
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

/// Whether a status means that the run goes on.
pub fn is_open(status: WorkflowExecutionStatus) -> bool {
    matches!(
        status,
        WorkflowExecutionStatus::Running | WorkflowExecutionStatus::Paused
    )
}
