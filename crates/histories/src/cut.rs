//! Finds the events after which a history can be cut, so that a fork continues from there, and the work that is pending
//! at such a point.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};

use crate::History;

/// The work that a workflow has begun and that has not ended, by the id of the event that began it.
#[derive(Default)]
pub(crate) struct PendingWork {
    /// The scheduled activities, with the names of their types.
    pub(crate) activities: BTreeMap<i64, String>,
    /// The child workflows that have started.
    pub(crate) children: BTreeMap<i64, WorkflowExecution>,
    /// The part of `activities` that has a started event.
    started_activities: BTreeSet<i64>,
    /// Starts of children, signals and cancel requests to other workflows, and Nexus operations. Their responses go to
    /// the original workflow, so a fork would wait for ever.
    requests: BTreeSet<i64>,
}

impl PendingWork {
    /// The work that is pending after these events.
    pub(crate) fn after(events: &[HistoryEvent]) -> Self {
        let mut pending = Self::default();
        for event in events {
            pending.apply(event);
        }
        pending
    }

    /// Updates the pending work by the next event of a history. `requests` holds what awaits a response from another
    /// workflow or service; the start of a child is such a request until the child has started.
    fn apply(&mut self, event: &HistoryEvent) {
        let id = event.event_id;
        match &event.attributes {
            Some(A::ActivityTaskScheduledEventAttributes(a)) => {
                let activity_type = a.activity_type.clone().unwrap_or_default();
                self.activities.insert(id, activity_type.name);
            }
            Some(A::ActivityTaskStartedEventAttributes(a)) => {
                self.started_activities.insert(a.scheduled_event_id);
            }
            Some(
                A::StartChildWorkflowExecutionInitiatedEventAttributes(_)
                | A::SignalExternalWorkflowExecutionInitiatedEventAttributes(_)
                | A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(_)
                | A::NexusOperationScheduledEventAttributes(_),
            ) => {
                self.requests.insert(id);
            }
            Some(A::ChildWorkflowExecutionStartedEventAttributes(a)) => {
                self.requests.remove(&a.initiated_event_id);
                self.children.insert(
                    a.initiated_event_id,
                    a.workflow_execution.clone().unwrap_or_default(),
                );
            }
            other => {
                let Some(work_id) = other.as_ref().and_then(id_of_ended_work) else {
                    return;
                };
                self.activities.remove(&work_id);
                self.children.remove(&work_id);
                self.started_activities.remove(&work_id);
                self.requests.remove(&work_id);
            }
        }
    }
}

/// If an event ends pending work, returns the id of the event that began that work.
fn id_of_ended_work(attributes: &A) -> Option<i64> {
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

/// A point at which a history can be cut.
#[derive(Debug, PartialEq, Eq)]
pub struct CutPoint {
    /// The id of the last event that is kept.
    pub event: usize,
    /// Why the cut is not at the requested event, if it is not.
    pub reason: Option<&'static str>,
}

impl History {
    /// Finds the last event, at or before `requested`, after which a fork can continue the history. It is never before
    /// the first workflow task was scheduled. The result's reason says why it is not `requested`, if it is not. `None`
    /// if the workflow never got a task.
    #[must_use]
    pub fn cut(&self, requested: usize) -> Option<CutPoint> {
        let first = 1 + self
            .events()
            .iter()
            .position(|event| event.event_type() == EventType::WorkflowTaskScheduled)?;
        let mut cut = CutPoint {
            event: first,
            reason: Some("it comes before the first workflow task"),
        };

        let mut pending = PendingWork::default();
        let mut is_in_commands = false;
        for (event, id) in self.events().iter().zip(1..=requested) {
            pending.apply(event);

            // A workflow task's completion and the events of its commands are written together, and must stay together.
            let is_in_completed_task =
                is_in_commands || self.kind(id) == EventType::WorkflowTaskCompleted;
            is_in_commands = is_in_completed_task && Self::is_of_command(self.kind(id + 1));
            if id < first {
                continue;
            }

            cut.reason = self.obstacle_to_cut(id, is_in_commands, &pending);
            if cut.reason.is_none() {
                cut.event = id;
            }
        }
        Some(cut)
    }

    /// Why the history cannot be cut after the event `id`, if it cannot.
    fn obstacle_to_cut(
        &self,
        id: usize,
        is_in_commands: bool,
        pending: &PendingWork,
    ) -> Option<&'static str> {
        if self.ends_run(id) {
            Some("it ends the run")
        } else if is_in_commands {
            Some("it is among the commands of a workflow task")
        } else if !pending.started_activities.is_empty() {
            Some("it is between the start and the end of an activity")
        } else if !pending.requests.is_empty() {
            Some("the workflow waits there for an answer that goes to the original")
        } else {
            None
        }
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

        let last = self.events().len();
        let ends_with_completed_task = self
            .completed_tasks()
            .last()
            .is_some_and(|task| task.last == last);
        let pending = PendingWork::after(self.events());

        ends_with_completed_task
            && !self.ends_run(last)
            && !has_timers
            && pending.activities.is_empty()
            && pending.children.is_empty()
            && pending.requests.is_empty()
    }
}
