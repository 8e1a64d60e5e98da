//! Finds the events at which a replay fails, which most messages of the SDKs do not name.

use mainstay_api::temporal::enums::v1::EventType as E;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_histories::History;

use super::{NoAnswer, Run, StandIn, name_of};

const EVENTS_SHOWN: usize = 4;

impl StandIn {
    /// Bisects the tasks of a run that does not replay. Answers what the first failing one saw and did.
    ///
    /// # Errors
    /// If the worker does not answer.
    pub async fn locate(&self, run: &Run) -> Result<String, NoAnswer> {
        let tasks = run.history.completed_tasks();
        let (mut passed, mut failing) = (0, tasks.len());
        while passed < failing {
            let middle = passed.midpoint(failing);
            match self.replay_by_query(run, tasks[middle]).await? {
                Some(_) => failing = middle,
                None => passed = middle + 1,
            }
        }
        // What no query finds was found with the whole history.
        let prefix = if failing == tasks.len() {
            "at or before"
        } else {
            "at"
        };
        let failing = failing.min(tasks.len().saturating_sub(1));
        let from = failing
            .checked_sub(1)
            .map_or(0, |before| tasks[before].last);
        let events = run
            .history
            .events()
            .get(from..tasks.get(failing).map_or(0, |task| task.last))
            .unwrap_or_default();
        let of_task = [
            E::WorkflowTaskScheduled,
            E::WorkflowTaskStarted,
            E::WorkflowTaskCompleted,
            E::ActivityTaskStarted,
        ];
        let events = events
            .iter()
            .filter(|it| !of_task.contains(&it.event_type()) || Some(*it) == events.last());
        let mut named: Vec<String> = events
            .take(EVENTS_SHOWN + 1)
            .map(|event| describe(&run.history, event))
            .collect();
        named
            .iter_mut()
            .skip(EVENTS_SHOWN)
            .for_each(|more| *more = "…".into());
        Ok(format!("{prefix}: {}", named.join(", ")))
    }
}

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

fn subject<'a>(history: &'a History, event: &'a HistoryEvent) -> Option<&'a str> {
    Some(match event.attributes.as_ref()? {
        A::ActivityTaskScheduledEventAttributes(a) => &a.activity_type.as_ref()?.name,
        A::ActivityTaskCompletedEventAttributes(a) => {
            let scheduled = history
                .events()
                .iter()
                .find(|it| it.event_id == a.scheduled_event_id);
            subject(
                history,
                scheduled.filter(|it| {
                    matches!(
                        it.attributes,
                        Some(A::ActivityTaskScheduledEventAttributes(_))
                    )
                })?,
            )?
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
