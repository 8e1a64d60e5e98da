//! Rows of tasks and timers, and messages, as scripts show them.

use mainstay_api::record::entity_message::Body;
use mainstay_api::record::{EntityMessage, TaskRow, TaskVersioning, TimerRow};

use super::machine::EPOCH_NS;
use super::text::since_start;

pub fn task_name(row: &TaskRow) -> String {
    let kind = row
        .kind()
        .as_str_name()
        .trim_start_matches("KIND_")
        .to_ascii_lowercase();
    let versioning = row.versioning.as_ref().map(of_version).unwrap_or_default();
    format!(
        "{kind} {} event:{} attempt:{}{versioning}",
        row.task_queue, row.scheduled_event_id, row.attempt
    )
}

/// What a task says of the workers that may have it.
fn of_version(v: &TaskVersioning) -> String {
    let how = if v.pinned { " pinned to" } else { " was on" };
    let version = v
        .version
        .as_ref()
        .map(|version| format!("{how} {}:{}", version.deployment_name, version.build_id));
    let revision = if v.revision == 0 {
        String::new()
    } else {
        format!(" by {}", v.revision)
    };
    let ramps = if v.ramps { " ramps" } else { "" };
    version.unwrap_or_default() + &revision + ramps
}

pub fn timer_name(row: &TimerRow) -> String {
    let kind = row
        .kind()
        .as_str_name()
        .trim_start_matches("KIND_")
        .to_ascii_lowercase();
    let id = if row.id == 0 {
        String::new()
    } else {
        format!(" {}", row.id)
    };
    let due = if row.due_ns >= EPOCH_NS {
        since_start(row.due_ns)
    } else {
        row.due_ns.to_string()
    };
    format!("{kind}{id} at {due}")
}

pub fn message_name(message: &EntityMessage) -> String {
    let what = match &message.body {
        Some(Body::StartChild(_)) => "start_child".to_string(),
        Some(Body::WithdrawStart(m)) => format!("withdraw_start {}", m.policy().as_str_name()),
        Some(Body::ReleaseChild(_)) => "release_child".to_string(),
        Some(Body::AskChild(_)) => "ask_child".to_string(),
        Some(Body::CloseChild(m)) => format!("close_child {}", m.policy().as_str_name()),
        Some(Body::ChildClosed(_)) => "child_closed".to_string(),
        Some(Body::SignalExternal(m)) => format!("signal {}", m.signal_name),
        Some(Body::CancelExternal(_)) => "cancel".to_string(),
        Some(Body::StartScheduled(m)) => format!("start_scheduled {}", m.number),
        Some(Body::StopScheduled(m)) => format!("stop_scheduled {}", m.stop().as_str_name()),
        Some(Body::ScheduledClosed(m)) => format!(
            "scheduled_closed {}",
            m.by.as_ref().map_or(0, |by| by.number)
        ),
        None => "nothing".to_string(),
    };
    format!(
        "{} to {}: {what}",
        message.source_workflow_id, message.workflow_id
    )
}
