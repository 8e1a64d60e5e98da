//! What every finished history looks like, whatever the workflow did.
//!
//! Ids count up without a gap, time does not go back, every event follows from the event that it names, nothing ends
//! twice, and nothing fires early. The evidence is the history alone.
//!
//! Buffered events are excused from the order of times. What came while a worker held a task is written after the
//! task's end, with the time when it came. So is an activity's start, which is written with its end.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;

/// Converts a protobuf timestamp or duration to nanoseconds.
fn nanos(seconds: i64, nanos: i32) -> i64 {
    seconds
        .saturating_mul(1_000_000_000)
        .saturating_add(nanos.into())
}

fn time(event: &HistoryEvent) -> i64 {
    event
        .event_time
        .as_ref()
        .map_or(0, |time| nanos(time.seconds, time.nanos))
}

/// Whether an event of this type may be buffered, so that its position does not tell its time.
fn may_be_buffered(kind: EventType) -> bool {
    matches!(
        kind,
        EventType::ActivityTaskStarted
            | EventType::ActivityTaskCompleted
            | EventType::ActivityTaskFailed
            | EventType::ActivityTaskTimedOut
            | EventType::ActivityTaskCanceled
            | EventType::TimerFired
            | EventType::WorkflowExecutionSignaled
            | EventType::WorkflowExecutionCancelRequested
            | EventType::WorkflowExecutionPaused
            | EventType::WorkflowExecutionUnpaused
            | EventType::StartChildWorkflowExecutionFailed
            | EventType::ChildWorkflowExecutionStarted
            | EventType::ChildWorkflowExecutionCompleted
            | EventType::ChildWorkflowExecutionFailed
            | EventType::ChildWorkflowExecutionCanceled
            | EventType::ChildWorkflowExecutionTimedOut
            | EventType::ChildWorkflowExecutionTerminated
            | EventType::ExternalWorkflowExecutionSignaled
            | EventType::SignalExternalWorkflowExecutionFailed
            | EventType::ExternalWorkflowExecutionCancelRequested
            | EventType::RequestCancelExternalWorkflowExecutionFailed
            | EventType::WorkflowExecutionUpdateAdmitted
            | EventType::WorkflowExecutionOptionsUpdated
            | EventType::WorkflowExecutionTimeSkippingTransitioned
            | EventType::NexusOperationStarted
            | EventType::NexusOperationCompleted
            | EventType::NexusOperationFailed
            | EventType::NexusOperationCanceled
            | EventType::NexusOperationTimedOut
            | EventType::NexusOperationCancelRequestCompleted
            | EventType::NexusOperationCancelRequestFailed
    )
}

/// The request id of a task that a reset starts only to fail it at once.
const NO_REQUEST: &str = "emptyUuid";

/// Checks a closed run's history.
///
/// # Errors
/// The first offence.
pub fn check(events: &[HistoryEvent]) -> Result<(), String> {
    let mut walk = Walk::default();
    for (expected, event) in (1..).zip(events) {
        if event.event_id != expected {
            return Err(format!("event {expected} has id {}", event.event_id));
        }

        if !may_be_buffered(event.event_type()) {
            if time(event) < walk.now {
                return Err(format!("event {expected} is earlier than one before"));
            }
            walk.now = time(event);
        }

        if walk.closed {
            return Err(format!(
                "event {expected} ({:?}) comes after the end",
                event.event_type()
            ));
        }

        walk.event_time = time(event);
        // Open timers and activities must have distinct ids. But a task may reuse an id whose holder has ended, and
        // that buffered end is written after the task's commands. So ids are checked only once those events are past.
        if event.event_type() == EventType::WorkflowTaskScheduled
            || walk.event_time > walk.completed_at
            || expected == events.len() as i64
        {
            walk.check_ids()
                .map_err(|offence| format!("before event {expected}: {offence}"))?;
        }

        if event.event_type() == EventType::WorkflowTaskCompleted {
            walk.completed_at = walk.event_time;
        }
        walk.take(event)
            .map_err(|offence| format!("event {expected} ({:?}): {offence}", event.event_type()))?;
    }

    if walk.closed {
        Ok(())
    } else {
        Err("the last event closes nothing".into())
    }
}

/// The state of a run after the events that have been read so far.
#[derive(Default)]
struct Walk<'a> {
    /// The time of the last event that cannot have been buffered.
    now: i64,
    /// The time of the current event.
    event_time: i64,
    /// Time of the last completion of a workflow task.
    completed_at: i64,
    closed: bool,
    /// The events so far, by id.
    events: BTreeMap<i64, &'a HistoryEvent>,
    /// The scheduled events of open activities, with their activity ids.
    activities: BTreeMap<i64, &'a str>,
    started_activities: BTreeSet<i64>,
    /// Open timers, by the event that began them: their id, and when they are due.
    timers: BTreeMap<i64, (&'a str, i64)>,
    /// Initiated events of children that did not end, with their started events.
    children: BTreeMap<i64, Option<i64>>,
    /// Initiated events of signals and cancel requests to other workflows that were not answered.
    externals: BTreeSet<i64>,
    /// Updates: the event of their acceptance, and whether they are completed.
    updates: BTreeMap<&'a str, (i64, bool)>,
    /// The pending workflow task: its scheduled and started events.
    task: Option<(i64, Option<i64>)>,
    /// Since when the workflow is paused.
    paused: Option<i64>,
}

fn expect(holds: bool, offence: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(offence.into()) }
}

impl<'a> Walk<'a> {
    /// Checks that no two open timers, and no two open activities, share an id.
    fn check_ids(&self) -> Result<(), String> {
        let timers: BTreeSet<&str> = self.timers.values().map(|(id, _)| *id).collect();
        expect(
            timers.len() == self.timers.len(),
            "two open timers have one id",
        )?;
        expect(
            BTreeSet::from_iter(self.activities.values()).len() == self.activities.len(),
            "two open activities have one id",
        )
    }

    /// Checks the next event against the state, and applies it.
    fn take(&mut self, event: &'a HistoryEvent) -> Result<(), String> {
        let id = event.event_id;
        let attributes = event.attributes.as_ref().ok_or("no attributes")?;
        match attributes {
            Event::WorkflowExecutionStartedEventAttributes(_) => {
                expect(id == 1, "not the first event")
            }
            Event::WorkflowTaskScheduledEventAttributes(_)
            | Event::WorkflowTaskStartedEventAttributes(_)
            | Event::WorkflowTaskCompletedEventAttributes(_)
            | Event::WorkflowTaskFailedEventAttributes(_)
            | Event::WorkflowTaskTimedOutEventAttributes(_) => self.task(id, attributes),
            Event::TimerStartedEventAttributes(_)
            | Event::TimerFiredEventAttributes(_)
            | Event::TimerCanceledEventAttributes(_) => self.timer(id, attributes),
            Event::WorkflowExecutionCompletedEventAttributes(fields) => {
                self.close(fields.workflow_task_completed_event_id)
            }
            Event::WorkflowExecutionFailedEventAttributes(fields) => {
                self.close(fields.workflow_task_completed_event_id)
            }
            Event::WorkflowExecutionCanceledEventAttributes(fields) => {
                self.close(fields.workflow_task_completed_event_id)
            }
            Event::WorkflowExecutionContinuedAsNewEventAttributes(fields) => {
                self.close(fields.workflow_task_completed_event_id)
            }
            Event::WorkflowExecutionTerminatedEventAttributes(_)
            | Event::WorkflowExecutionTimedOutEventAttributes(_) => {
                self.closed = true;
                Ok(())
            }
            Event::WorkflowExecutionPausedEventAttributes(_) => expect(
                self.paused.replace(self.event_time).is_none(),
                "it is paused already",
            ),
            Event::WorkflowExecutionUnpausedEventAttributes(_) => {
                expect(self.paused.take().is_some(), "it is not paused")
            }
            Event::MarkerRecordedEventAttributes(fields) => self.expect_type(
                fields.workflow_task_completed_event_id,
                EventType::WorkflowTaskCompleted,
            ),
            Event::WorkflowPropertiesModifiedEventAttributes(fields) => self.expect_type(
                fields.workflow_task_completed_event_id,
                EventType::WorkflowTaskCompleted,
            ),
            Event::WorkflowExecutionUpdateAcceptedEventAttributes(_)
            | Event::WorkflowExecutionUpdateCompletedEventAttributes(_) => {
                self.update(id, attributes)
            }
            _ => self
                .activity(id, attributes)
                .and_then(|()| self.other_workflow(id, attributes)),
        }?;

        self.events.insert(id, event);
        expect(
            id == 1 || self.events.contains_key(&1),
            "the run has no beginning",
        )
    }

    /// Closes the run by a command of the task whose completion is the event `completed`.
    fn close(&mut self, completed: i64) -> Result<(), String> {
        self.closed = true;
        self.expect_type(completed, EventType::WorkflowTaskCompleted)
    }

    /// Checks that an earlier event has this type.
    fn expect_type(&self, id: i64, kind: EventType) -> Result<(), String> {
        let actual = self.events.get(&id).map(|event| event.event_type());
        expect(
            actual == Some(kind),
            &format!("names event {id} as {kind:?}, which is {actual:?}"),
        )
    }

    /// Takes an event of a workflow task. At most one task is pending at a time.
    fn task(&mut self, id: i64, attributes: &Event) -> Result<(), String> {
        let end = |walk: &mut Self, scheduled, started| {
            let pending = walk.task.take();
            expect(
                pending == Some((scheduled, started)),
                &format!("ends a task while {pending:?} is pending"),
            )
        };

        match attributes {
            Event::WorkflowTaskScheduledEventAttributes(_) => {
                expect(self.task.is_none(), "a task is pending already")?;
                self.task = Some((id, None));
                Ok(())
            }
            Event::WorkflowTaskStartedEventAttributes(fields) => {
                expect(
                    self.task == Some((fields.scheduled_event_id, None)),
                    "no such task waits",
                )?;
                // A reset starts a task only to fail it at once, and marks that with this request id.
                let by_reset = fields.request_id == NO_REQUEST;
                // What a worker held when the workflow was paused may be written later.
                expect(
                    by_reset || self.paused.is_none_or(|since| self.event_time <= since),
                    "the workflow is paused",
                )?;
                self.task = Some((fields.scheduled_event_id, Some(id)));
                Ok(())
            }
            Event::WorkflowTaskCompletedEventAttributes(fields) => end(
                self,
                fields.scheduled_event_id,
                Some(fields.started_event_id),
            ),
            // A task that no worker has started fails when the workflow is paused.
            Event::WorkflowTaskFailedEventAttributes(fields) => end(
                self,
                fields.scheduled_event_id,
                (fields.started_event_id != 0).then_some(fields.started_event_id),
            ),
            Event::WorkflowTaskTimedOutEventAttributes(fields) => end(
                self,
                fields.scheduled_event_id,
                (fields.started_event_id != 0).then_some(fields.started_event_id),
            ),
            _ => Ok(()),
        }
    }

    /// Takes an event of a timer.
    fn timer(&mut self, id: i64, attributes: &'a Event) -> Result<(), String> {
        match attributes {
            Event::TimerStartedEventAttributes(fields) => {
                self.expect_type(
                    fields.workflow_task_completed_event_id,
                    EventType::WorkflowTaskCompleted,
                )?;
                let span = fields
                    .start_to_fire_timeout
                    .as_ref()
                    .map_or(0, |span| nanos(span.seconds, span.nanos));
                self.timers
                    .insert(id, (&fields.timer_id, self.event_time.saturating_add(span)));
                Ok(())
            }
            Event::TimerFiredEventAttributes(fields) => {
                let (timer_id, due) = self
                    .timers
                    .remove(&fields.started_event_id)
                    .ok_or("no such timer is open")?;
                expect(
                    timer_id == fields.timer_id,
                    "it names another event as its start",
                )?;
                expect(
                    self.event_time >= due,
                    &format!("it fires {} ns early", due - self.event_time),
                )
            }
            Event::TimerCanceledEventAttributes(fields) => expect(
                self.timers
                    .remove(&fields.started_event_id)
                    .is_some_and(|(id, _)| id == fields.timer_id),
                "no such timer is open",
            ),
            _ => Ok(()),
        }
    }

    /// Takes an event of an update.
    fn update(&mut self, id: i64, attributes: &'a Event) -> Result<(), String> {
        match attributes {
            Event::WorkflowExecutionUpdateAcceptedEventAttributes(fields) => {
                let old = self
                    .updates
                    .insert(&fields.protocol_instance_id, (id, false));
                expect(old.is_none(), "it was accepted before")
            }
            Event::WorkflowExecutionUpdateCompletedEventAttributes(fields) => {
                let name = fields
                    .meta
                    .as_ref()
                    .map(|meta| meta.update_id.as_str())
                    .unwrap_or_default();
                let (accepted, completed) = self
                    .updates
                    .get_mut(name)
                    .ok_or("no such update was accepted")?;
                expect(
                    *accepted == fields.accepted_event_id,
                    "it names another event as its acceptance",
                )?;
                expect(
                    !std::mem::replace(completed, true),
                    "it was completed before",
                )
            }
            _ => Ok(()),
        }
    }

    /// Takes an event of a child, or of a request to another workflow. It ignores all others.
    fn other_workflow(&mut self, id: i64, attributes: &'a Event) -> Result<(), String> {
        let mut end = |initiated: i64, started: i64| {
            let known = self.children.remove(&initiated);
            expect(
                known == Some(Some(started)),
                &format!("the child of event {initiated} is {known:?}"),
            )
        };
        let mut answered =
            |initiated: i64| expect(self.externals.remove(&initiated), "no such request is open");

        match attributes {
            Event::StartChildWorkflowExecutionInitiatedEventAttributes(fields) => {
                self.children.insert(id, None);
                self.expect_type(
                    fields.workflow_task_completed_event_id,
                    EventType::WorkflowTaskCompleted,
                )
            }
            Event::StartChildWorkflowExecutionFailedEventAttributes(fields) => expect(
                self.children.remove(&fields.initiated_event_id) == Some(None),
                "no such child waits for its start",
            ),
            Event::ChildWorkflowExecutionStartedEventAttributes(fields) => {
                let old = self.children.insert(fields.initiated_event_id, Some(id));
                expect(old == Some(None), "no such child waits for its start")
            }
            Event::ChildWorkflowExecutionCompletedEventAttributes(fields) => {
                end(fields.initiated_event_id, fields.started_event_id)
            }
            Event::ChildWorkflowExecutionFailedEventAttributes(fields) => {
                end(fields.initiated_event_id, fields.started_event_id)
            }
            Event::ChildWorkflowExecutionCanceledEventAttributes(fields) => {
                end(fields.initiated_event_id, fields.started_event_id)
            }
            Event::ChildWorkflowExecutionTimedOutEventAttributes(fields) => {
                end(fields.initiated_event_id, fields.started_event_id)
            }
            Event::ChildWorkflowExecutionTerminatedEventAttributes(fields) => {
                end(fields.initiated_event_id, fields.started_event_id)
            }
            Event::SignalExternalWorkflowExecutionInitiatedEventAttributes(fields) => {
                self.externals.insert(id);
                self.expect_type(
                    fields.workflow_task_completed_event_id,
                    EventType::WorkflowTaskCompleted,
                )
            }
            Event::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(fields) => {
                self.externals.insert(id);
                self.expect_type(
                    fields.workflow_task_completed_event_id,
                    EventType::WorkflowTaskCompleted,
                )
            }
            Event::ExternalWorkflowExecutionSignaledEventAttributes(fields) => {
                answered(fields.initiated_event_id)
            }
            Event::SignalExternalWorkflowExecutionFailedEventAttributes(fields) => {
                answered(fields.initiated_event_id)
            }
            Event::ExternalWorkflowExecutionCancelRequestedEventAttributes(fields) => {
                answered(fields.initiated_event_id)
            }
            Event::RequestCancelExternalWorkflowExecutionFailedEventAttributes(fields) => {
                answered(fields.initiated_event_id)
            }
            _ => Ok(()),
        }
    }

    /// Takes an event of an activity. It ignores all others.
    fn activity(&mut self, id: i64, attributes: &'a Event) -> Result<(), String> {
        let event_time = self.event_time;
        let follows = |events: &BTreeMap<i64, &HistoryEvent>, cause: i64| {
            let is_before_cause = events
                .get(&cause)
                .is_some_and(|event| time(event) > event_time);
            expect(
                !is_before_cause,
                &format!("it is earlier than event {cause}, from which it follows"),
            )
        };
        let mut end = |scheduled: i64, started: i64| {
            follows(&self.events, scheduled)?;
            follows(&self.events, started)?;

            let is_open = self.activities.remove(&scheduled).is_some();
            expect(
                is_open,
                &format!("no activity scheduled by event {scheduled} is open"),
            )?;

            let start = self
                .events
                .get(&started)
                .and_then(|event| event.attributes.as_ref());
            let is_its_start = matches!(start, Some(Event::ActivityTaskStartedEventAttributes(fields))
                if fields.scheduled_event_id == scheduled);
            expect(
                started == 0 || is_its_start,
                &format!("event {started} does not start it"),
            )
        };

        match attributes {
            Event::ActivityTaskScheduledEventAttributes(fields) => {
                self.activities.insert(id, &fields.activity_id);
                self.expect_type(
                    fields.workflow_task_completed_event_id,
                    EventType::WorkflowTaskCompleted,
                )
            }
            Event::ActivityTaskCancelRequestedEventAttributes(fields) => {
                self.expect_type(fields.scheduled_event_id, EventType::ActivityTaskScheduled)
            }
            Event::ActivityTaskStartedEventAttributes(fields) => {
                follows(&self.events, fields.scheduled_event_id)?;
                expect(
                    self.activities.contains_key(&fields.scheduled_event_id),
                    "no such activity is open",
                )?;
                expect(
                    self.started_activities.insert(fields.scheduled_event_id),
                    "it is started twice",
                )
            }
            Event::ActivityTaskCompletedEventAttributes(fields) => {
                end(fields.scheduled_event_id, fields.started_event_id)
            }
            Event::ActivityTaskFailedEventAttributes(fields) => {
                end(fields.scheduled_event_id, fields.started_event_id)
            }
            Event::ActivityTaskTimedOutEventAttributes(fields) => {
                end(fields.scheduled_event_id, fields.started_event_id)
            }
            Event::ActivityTaskCanceledEventAttributes(fields) => {
                end(fields.scheduled_event_id, fields.started_event_id)
            }
            _ => Ok(()),
        }
    }
}
