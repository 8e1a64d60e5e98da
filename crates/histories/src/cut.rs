//! Where a history can be cut so that a copy goes on from there, and what is open at that point.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};

use crate::History;

/// What has begun and not ended, by the id of its first event.
#[derive(Default)]
pub(crate) struct Open {
    /// With their types.
    pub(crate) activities: BTreeMap<i64, String>,
    pub(crate) children: BTreeMap<i64, WorkflowExecution>,
    started_activities: BTreeSet<i64>,
    /// Requests to other workflows, and Nexus operations: their answers go to the original.
    requests: BTreeSet<i64>,
}

impl Open {
    pub(crate) fn after(events: &[HistoryEvent]) -> Self {
        let mut open = Self::default();
        events.iter().for_each(|event| open.take(event));
        open
    }

    fn take(&mut self, event: &HistoryEvent) {
        let id = event.event_id;
        match &event.attributes {
            Some(A::ActivityTaskScheduledEventAttributes(a)) => drop(
                self.activities
                    .insert(id, a.activity_type.clone().unwrap_or_default().name),
            ),
            Some(A::ActivityTaskStartedEventAttributes(a)) => {
                _ = self.started_activities.insert(a.scheduled_event_id)
            }
            Some(
                A::StartChildWorkflowExecutionInitiatedEventAttributes(_)
                | A::SignalExternalWorkflowExecutionInitiatedEventAttributes(_)
                | A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(_)
                | A::NexusOperationScheduledEventAttributes(_),
            ) => _ = self.requests.insert(id),
            Some(A::ChildWorkflowExecutionStartedEventAttributes(a)) => {
                self.requests.remove(&a.initiated_event_id);
                self.children.insert(
                    a.initiated_event_id,
                    a.workflow_execution.clone().unwrap_or_default(),
                );
            }
            other => {
                let Some(first) = other.as_ref().and_then(ended) else {
                    return;
                };
                self.activities.remove(&first);
                self.children.remove(&first);
                self.started_activities.remove(&first);
                self.requests.remove(&first);
            }
        }
    }
}

/// The first event of what an event ends.
fn ended(attributes: &A) -> Option<i64> {
    Some(match attributes {
        A::ActivityTaskCompletedEventAttributes(a) => a.scheduled_event_id,
        A::ActivityTaskFailedEventAttributes(a) => a.scheduled_event_id,
        A::ActivityTaskTimedOutEventAttributes(a) => a.scheduled_event_id,
        A::ActivityTaskCanceledEventAttributes(a) => a.scheduled_event_id,
        A::StartChildWorkflowExecutionFailedEventAttributes(a) => a.initiated_event_id,
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => a.initiated_event_id,
        A::ChildWorkflowExecutionFailedEventAttributes(a) => a.initiated_event_id,
        A::ChildWorkflowExecutionCanceledEventAttributes(a) => a.initiated_event_id,
        A::ChildWorkflowExecutionTimedOutEventAttributes(a) => a.initiated_event_id,
        A::ChildWorkflowExecutionTerminatedEventAttributes(a) => a.initiated_event_id,
        A::ExternalWorkflowExecutionSignaledEventAttributes(a) => a.initiated_event_id,
        A::SignalExternalWorkflowExecutionFailedEventAttributes(a) => a.initiated_event_id,
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => a.initiated_event_id,
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => a.initiated_event_id,
        A::NexusOperationCompletedEventAttributes(a) => a.scheduled_event_id,
        A::NexusOperationFailedEventAttributes(a) => a.scheduled_event_id,
        A::NexusOperationCanceledEventAttributes(a) => a.scheduled_event_id,
        A::NexusOperationTimedOutEventAttributes(a) => a.scheduled_event_id,
        _ => return None,
    })
}

/// The last event that a copy keeps.
#[derive(Debug, PartialEq, Eq)]
pub struct CutPoint {
    /// The last event that is kept.
    pub event: usize,
    /// Why it is not the one that was asked for.
    pub reason: Option<&'static str>,
}

impl History {
    /// The nearest possible cut at or before an event. None if the workflow never got a task.
    #[must_use]
    pub fn cut(&self, wanted: usize) -> Option<CutPoint> {
        let first = 1 + self
            .events()
            .iter()
            .position(|event| event.event_type() == EventType::WorkflowTaskScheduled)?;
        let mut cut = CutPoint {
            event: first,
            reason: Some("it comes before the first workflow task"),
        };
        let (mut open, mut is_in_commands) = (Open::default(), false);
        for (event, id) in self.events().iter().zip(1..=wanted) {
            open.take(event);
            is_in_commands = (is_in_commands || self.kind(id) == EventType::WorkflowTaskCompleted)
                && Self::is_of_command(self.kind(id + 1));
            cut.reason = match () {
                () if id < first => continue,
                () if self.ends_run(id) => Some("it ends the run"),
                () if is_in_commands => Some("it is among the commands of a workflow task"),
                () if !open.started_activities.is_empty() => {
                    Some("it is between the start and the end of an activity")
                }
                () if !open.requests.is_empty() => {
                    Some("the workflow waits there for an answer that goes to the original")
                }
                () => None,
            };
            if cut.reason.is_none() {
                cut.event = id;
            }
        }
        Some(cut)
    }

    /// Whether the run waits only for calls from outside: it is open, with no task, activity, timer, child or request.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let count = |kinds: &[EventType]| {
            self.events()
                .iter()
                .filter(|event| kinds.contains(&event.event_type()))
                .count()
        };
        let has_timers = count(&[EventType::TimerStarted])
            > count(&[EventType::TimerFired, EventType::TimerCanceled]);
        let (open, last) = (Open::after(self.events()), self.events().len());
        let has_answered = self
            .completed_tasks()
            .last()
            .is_some_and(|task| task.last == last)
            && !self.ends_run(last);
        has_answered
            && !has_timers
            && open.activities.is_empty()
            && open.children.is_empty()
            && open.requests.is_empty()
    }
}
