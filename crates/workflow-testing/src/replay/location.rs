//! Finds the events at which a replay fails, which most messages of the SDKs do not name.

use mainstay_api::temporal::enums::v1::EventType as E;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_histories::History;

use super::{NoAnswer, Run, StandIn, name_of};

/// How many events a location names. An ellipsis stands for the others.
const EVENTS_SHOWN: usize = 4;

impl StandIn {
    /// Finds the first task of a run that does not replay, by bisection, and describes the events that it saw and wrote.
    ///
    /// # Errors
    /// If the worker does not answer.
    pub async fn locate(&self, run: &Run) -> Result<String, NoAnswer> {
        let tasks = run.history.completed_tasks();

        let mut passed = 0;
        let mut failing = tasks.len();
        while passed < failing {
            let middle = passed.midpoint(failing);
            // The query replays the history up to this task, and returns a message if that fails.
            match self.replay_by_query(run, tasks[middle]).await? {
                Some(_) => failing = middle,
                None => passed = middle + 1,
            }
        }

        // If every query passes, the mismatch showed only with the whole history, and its place is not known exactly.
        let prefix = if failing == tasks.len() {
            "at or before"
        } else {
            "at"
        };
        let failing = failing.min(tasks.len().saturating_sub(1));

        // A task's `last` is the id of the last event that it wrote. Ids begin at 1, so as an index it is the next
        // event.
        let from = failing
            .checked_sub(1)
            .map_or(0, |previous| tasks[previous].last);
        let to = tasks.get(failing).map_or(0, |task| task.last);
        let events = run.history.events().get(from..to).unwrap_or_default();
        Ok(format!("{prefix}: {}", describe_all(&run.history, events)))
    }
}

/// Lists the first of these events, without the routine ones of tasks. The last event is listed whatever its type.
fn describe_all(history: &History, events: &[HistoryEvent]) -> String {
    let routine = [
        E::WorkflowTaskScheduled,
        E::WorkflowTaskStarted,
        E::WorkflowTaskCompleted,
        E::ActivityTaskStarted,
    ];
    let mut descriptions: Vec<String> = events
        .iter()
        .filter(|event| !routine.contains(&event.event_type()) || Some(*event) == events.last())
        .take(EVENTS_SHOWN + 1)
        .map(|event| describe(history, event))
        .collect();

    if let Some(excess) = descriptions.get_mut(EVENTS_SHOWN) {
        *excess = "…".into();
    }
    descriptions.join(", ")
}

/// An event's id, type and subject.
fn describe(history: &History, event: &HistoryEvent) -> String {
    let subject = subject(history, event)
        .map(|name| format!(" ({name})"))
        .unwrap_or_default();
    format!(
        "event {} {}{subject}",
        event.event_id,
        name_of(event.event_type())
    )
}

/// The activity type, signal, update or child workflow type that an event is about, for the description of a failed
/// replay. `None` for other kinds of events than the six below.
fn subject<'a>(history: &'a History, event: &'a HistoryEvent) -> Option<&'a str> {
    Some(match event.attributes.as_ref()? {
        A::ActivityTaskScheduledEventAttributes(a) => &a.activity_type.as_ref()?.name,
        // A completion does not name its type. The filter keeps a malformed history from causing endless recursion.
        A::ActivityTaskCompletedEventAttributes(a) => {
            let scheduled = history
                .events()
                .iter()
                .find(|event| event.event_id == a.scheduled_event_id)
                .filter(|event| {
                    matches!(
                        event.attributes,
                        Some(A::ActivityTaskScheduledEventAttributes(_))
                    )
                })?;
            subject(history, scheduled)?
        }
        A::WorkflowExecutionSignaledEventAttributes(a) => &a.signal_name,
        A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            &a.accepted_request.as_ref()?.input.as_ref()?.name
        }
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
            &a.workflow_type.as_ref()?.name
        }
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => &a.workflow_type.as_ref()?.name,
        _ => return None,
    })
}
