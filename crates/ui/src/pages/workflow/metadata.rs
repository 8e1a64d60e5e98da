//! A run's user metadata: its static summary and details, and the current details, which only a worker knows.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use maud::{Markup, html};
use serde_json::Value;

use super::{Head, RunRef};
use crate::Ui;
use crate::pages::{inspect, task_queues};
use crate::payload::{self, PayloadView};
use crate::problem::Problem;

/// The built-in query with which SDKs report a run's current details.
const METADATA_QUERY: &str = "__temporal_workflow_metadata";
/// How long to wait for a worker. It is short because the request takes one of the browser's few connections.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// Renders the user metadata. The page's script fetches the current details, so the page never waits for a worker.
pub fn section(head: &Head<'_>) -> Markup {
    let user_metadata = head
        .described
        .execution_config
        .as_ref()
        .and_then(|config| config.user_metadata.clone())
        .unwrap_or_default();
    let address = head.run_ref.address(head.ui);

    html! {
        section #metadata {
            @if let Some(summary) = &user_metadata.summary { (titled_text("Summary", &payload::of(summary))) }
            @if let Some(details) = &user_metadata.details { (titled_text("Details", &payload::of(details))) }
            @if head.is_running() {
                div #current data-source={ (address) "/details" } {}
                noscript { p { a href={ (address) "/queries?name=" (METADATA_QUERY) } { "Current details" } } }
            }
        }
    }
}

/// Renders a heading and a text in Markdown, or nothing if the text is empty.
fn titled_text(title: &str, value: &PayloadView) -> Markup {
    html! { @if !value.line().is_empty() { h2 { (title) } (value.document()) } }
}

/// The current details as an HTML fragment, which is empty if there are none or no worker answers in time.
pub async fn current_details(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
) -> Result<Markup, Problem> {
    let info = run_ref
        .describe(&ui)
        .await?
        .workflow_execution_info
        .unwrap_or_default();

    let query = query_current_details(&ui, &run_ref, &info.task_queue);
    let details = tokio::time::timeout(QUERY_TIMEOUT, query)
        .await
        .ok()
        .flatten();
    Ok(details
        .map(|details| titled_text("Current details", &details))
        .unwrap_or_default())
}

/// Queries a worker for the current details. A result that is no JSON, such as one for a codec server, is returned
/// whole.
async fn query_current_details(ui: &Ui, run_ref: &RunRef, task_queue: &str) -> Option<PayloadView> {
    // Without a poller the query could only time out.
    let queue = task_queues::describe(ui, &run_ref.namespace, task_queue, TaskQueueType::Workflow)
        .await
        .ok()?;
    if queue.pollers.is_empty() {
        return None;
    }

    let results = inspect::query(ui, run_ref, METADATA_QUERY, None)
        .await
        .ok()?;
    match payload::of(results.first()?) {
        PayloadView::Json(json) => {
            let metadata = serde_json::from_str::<Value>(&json).ok()?;
            Some(PayloadView::Text(
                metadata["currentDetails"].as_str()?.into(),
            ))
        }
        encoded => Some(encoded),
    }
}
