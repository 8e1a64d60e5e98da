//! What a developer wrote about a run: its summary and details, and the current details, which only a worker knows.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, State};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use maud::{Markup, html};
use serde_json::Value;

use super::{Head, RunAddress};
use crate::Ui;
use crate::pages::{inspect, task_queues};
use crate::payload::{self, PayloadView};
use crate::problem::Problem;

const QUERY: &str = "__temporal_workflow_metadata";
/// A browser has few connections for each server.
const WITHIN: Duration = Duration::from_secs(3);

/// The page's script fetches the current details, so that the page never waits for a worker.
pub fn section(head: &Head<'_>) -> Markup {
    let written = head
        .described
        .execution_config
        .as_ref()
        .and_then(|it| it.user_metadata.clone())
        .unwrap_or_default();
    let address = head.shown.address(head.ui);
    html! {
        section #metadata {
            @if let Some(summary) = &written.summary { (text("Summary", &payload::of(summary))) }
            @if let Some(details) = &written.details { (text("Details", &payload::of(details))) }
            @if head.is_running() {
                div #current data-source={ (address) "/details" } {}
                noscript { p { a href={ (address) "/queries?name=" (QUERY) } { "Current details" } } }
            }
        }
    }
}

fn text(title: &str, value: &PayloadView) -> Markup {
    html! { @if !value.line().is_empty() { h2 { (title) } p { (value.label()) } } }
}

/// A fragment, which is empty if there are none or no worker answers.
pub async fn current_details(
    State(ui): State<Arc<Ui>>,
    Path(shown): Path<RunAddress>,
) -> Result<Markup, Problem> {
    let info = shown
        .describe(&ui)
        .await?
        .workflow_execution_info
        .unwrap_or_default();
    let asked = async {
        let queue = task_queues::describe(
            &ui,
            &shown.namespace,
            &info.task_queue,
            TaskQueueType::Workflow,
        )
        .await
        .ok()?;
        queue.pollers.first()?;
        match payload::of(
            inspect::query(&ui, &shown, QUERY, None)
                .await
                .ok()?
                .first()?,
        ) {
            PayloadView::Json(json) => Some(PayloadView::Text(
                serde_json::from_str::<Value>(&json).ok()?["currentDetails"]
                    .as_str()?
                    .into(),
            )),
            encoded => Some(encoded),
        }
    };
    let details = tokio::time::timeout(WITHIN, asked).await.ok().flatten();
    Ok(details
        .map(|details| text("Current details", &details))
        .unwrap_or_default())
}
