//! The concurrency limits of a task queue: shown and changed on the queue's page.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::admin::{GetTaskQueueLimitsRequest, SetTaskQueueLimitsRequest, TaskQueueLimits};
use maud::{Markup, html};
use serde::Deserialize;

use super::{IDENTITY, csrf_field};
use crate::Ui;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::format::{count, time_of};
use crate::link::{Links, unsegment};
use crate::problem::Problem;
use crate::rights::note;

/// Fetches a queue's limits. That fails for a queue with a reserved name.
pub async fn fetch(ui: &Ui, namespace: &str, name: &str) -> Result<TaskQueueLimits, Problem> {
    let request = GetTaskQueueLimitsRequest {
        namespace: namespace.into(),
        task_queue: name.into(),
    };
    with_timeout(ui.api.admin().get_task_queue_limits(request)).await
}

/// The limits as a short text, such as `paused, 5 at once`; empty if there are none.
pub fn summary(limits: &TaskQueueLimits) -> String {
    let parts = [
        limits.paused.then(|| "paused".into()),
        limits.max_running.map(|limit| format!("{limit} at once")),
        limits
            .max_running_per_key
            .map(|limit| format!("{limit} per key")),
    ];
    parts
        .into_iter()
        .flatten()
        .collect::<Vec<String>>()
        .join(", ")
}

/// Renders the limits in force and how much of them is used.
pub fn usage(limits: &TaskQueueLimits) -> Markup {
    let fact = |name: &str, value: Markup| html! { div { dt { (name) } dd { (value) } } };
    html! {
        h2 { "Concurrency limits" }
        @if limits.update_time.is_none() { p.muted { "The activities of this queue are not limited." } } @else {
            dl.facts {
                (fact("In force", html! { span.bad[limits.paused] { (summary(limits)) } }))
                @if let Some(running) = limits.running { (fact("Running", html! { (count(running.into())) })) }
                @if limits.max_running_per_key.is_some() { (fact("Keys at their limit", html! { (count(limits.full_keys.into())) })) }
                (fact("Changed", html! { (time_of(limits.update_time.as_ref())) " by " (limits.identity) }))
                @if !limits.reason.is_empty() { (fact("Reason", html! { (limits.reason) })) }
            }
        }
    }
}

/// The form that changes the limits. It belongs outside the live region, so that an update does not discard typed text.
pub fn form(links: &Links<'_>, context: &RequestContext, limits: &TaskQueueLimits) -> Markup {
    let missing_role = context.missing_role("SetTaskQueueLimits", links.namespace);
    let (action, label) = if limits.paused {
        ("resume", "Resume activities")
    } else {
        ("pause", "Pause activities")
    };

    html! {
        section.panel.narrow #limits {
            form method="post" action={ (links.task_queue(&limits.task_queue)) "/limits" } {
                (csrf_field(context))
                div.pair {
                    label { "Activities at once" input type="number" min="1" name="max_running" value=[limits.max_running] placeholder="no limit"; }
                    label { "At once per fairness key" input type="number" min="1" name="max_running_per_key" value=[limits.max_running_per_key] placeholder="no limit"; }
                }
                label { "Reason" input name="reason" autocomplete="off"; }
                div.buttons {
                    button.primary name="action" value="limit" disabled[missing_role.is_some()] { "Set limits" }
                    button name="action" value=(action) disabled[missing_role.is_some()] { (label) }
                }
                (note(&[missing_role]))
            }
        }
    }
}

/// The fields of the form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Fields {
    action: String,
    max_running: String,
    max_running_per_key: String,
    reason: String,
}

/// Parses a limit from the form; `None` for an empty field.
fn parse_limit(text: &str) -> Result<Option<i32>, Problem> {
    let non_empty = Some(text.trim()).filter(|text| !text.is_empty());
    non_empty
        .map(str::parse)
        .transpose()
        .map_err(|_| Problem::invalid("A limit must be a whole number, or empty for none."))
}

/// Sets the limits, or pauses or resumes the queue.
pub async fn change(
    State(ui): State<Arc<Ui>>,
    Path((namespace, name)): Path<(String, String)>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let namespace = unsegment(namespace);
    let task_queue = unsegment(name);
    let address = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    }
    .task_queue(&task_queue);

    // An unknown queue is allowed, because the page has already shown the user whether it has workers.
    let mut request = SetTaskQueueLimitsRequest {
        namespace,
        task_queue,
        reason: fields.reason,
        identity: IDENTITY.into(),
        allow_unknown: true,
        ..Default::default()
    };
    match fields.action.as_str() {
        "limit" => {
            // Clearing first makes an empty field remove its limit.
            request.clear = true;
            request.max_running = parse_limit(&fields.max_running)?;
            request.max_running_per_key = parse_limit(&fields.max_running_per_key)?;
        }
        "pause" | "resume" => request.paused = Some(fields.action == "pause"),
        _ => {
            return Err(Problem::invalid(
                "A task queue can be limited, paused and resumed here.",
            ));
        }
    }

    with_timeout(ui.api.admin().set_task_queue_limits(request)).await?;
    Ok(Redirect::to(&address).into_response())
}
