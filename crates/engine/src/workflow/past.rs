//! A history that somebody brings, of a workflow that was open when it was written down: whether it can go on.
//!
//! What is looked at here depends on nothing else, so that it can be refused before anything is logged.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, WorkflowTaskFailedCause as Cause};
use mainstay_api::temporal::history::v1::{
    HistoryEvent, WorkflowExecutionStartedEventAttributes as StartedAttributes,
};
use mainstay_api::temporal::sdk::v1::UserMetadata;
use mainstay_base::{features, limits};
use prost::Message;

use crate::Error;
use crate::state::event::{self, Attributes};
use crate::state::run::BATCH_SIZE_MAX;

/// A history that begins a run.
#[derive(Default)]
pub(crate) struct Past {
    /// First event id and events of each batch. A run can be reset to wherever a workflow task was scheduled or started, so a batch ends there.
    pub(crate) batches: Vec<(i64, RawHistory)>,
    /// What had arrived while a worker had a workflow task, and was to come into history behind its answer.
    pub(crate) waiting: Vec<Bytes>,
    /// The run that it is of, as its worker knew it.
    pub(crate) run_id: String,
    pub(crate) user_metadata: Option<UserMetadata>,
    /// Whether a workflow task was ever scheduled.
    pub(crate) has_worked: bool,
    /// The event that closed the run.
    pub(crate) close: Option<Attributes>,
    /// The children that were known to run, each with its first run, by Initiated event.
    children: BTreeMap<i64, WorkflowExecution>,
    /// The Started events of activities that no event ends, by Scheduled event.
    started_activities: BTreeMap<i64, i64>,
}

impl Past {
    fn note_pending(&mut self, id: i64, attributes: &mut Attributes) {
        if let Attributes::ChildWorkflowExecutionStartedEventAttributes(a) = attributes {
            self.children.insert(
                a.initiated_event_id,
                a.workflow_execution.clone().unwrap_or_default(),
            );
        } else if let Attributes::ActivityTaskStartedEventAttributes(a) = attributes {
            self.started_activities.insert(a.scheduled_event_id, id);
        } else if let Some((began, _)) = event::item_close(attributes) {
            self.children.remove(&began);
            self.started_activities.remove(&began);
        }
    }
}

/// Checks a history that a workflow is to go on from: encoded events. Returns the children that it waited for, each with its first run.
///
/// # Errors
/// If it is not whole, not of this workflow, too large, or if the workflow had ended or not begun to work.
pub fn check(workflow_id: &str, events: &[Bytes]) -> Result<Vec<WorkflowExecution>, Error> {
    let past = read(workflow_id, events, features::NEWEST)?;
    // This is not part of `read`: entries that earlier releases logged with such a history must be applied as they were.
    check_activities(&past)?;
    Ok(past.children.into_values().collect())
}

/// An activity that has a Started event would get a second one, which no SDK replays.
pub(crate) fn check_activities(past: &Past) -> Result<(), Error> {
    if let Some(&started) = past
        .started_activities
        .values()
        .min_by_key(|id| (**id == 0, **id))
    {
        let (start, rest) = match started {
            0 => (
                "a waiting event".to_owned(),
                "the waiting events".to_owned(),
            ),
            id => (format!("event {id}"), format!("the events from {id} on")),
        };
        return Err(refused(format!(
            "the history is cut off: {start} starts an activity, and the event that ends it is missing; \
             export the history again, or remove {rest} to have the activity run again"
        )));
    }
    Ok(())
}

/// Reads the history of a run that is open and has begun to work.
pub(crate) fn read(workflow_id: &str, events: &[Bytes], level: u32) -> Result<Past, Error> {
    let past = read_any(workflow_id, events, level, false)?;
    if !past.has_worked {
        return Err(refused(
            "the workflow had not begun to work by then: start it anew, and send it the signals that it had received",
        ));
    }
    Ok(past)
}

/// A copy may be closed, and can be reset to every event at which a workflow task is pending, as its original.
pub(crate) fn read_any(
    workflow_id: &str,
    events: &[Bytes],
    level: u32,
    is_copy: bool,
) -> Result<Past, Error> {
    check_size(events)?;
    let mut past = Past::default();
    let (mut next, mut size, mut ends_batch, mut has_task) = (1, 0, true, false);
    for encoded in events {
        let event = HistoryEvent::decode(encoded.clone());
        let event = event.map_err(|error| {
            refused(format!(
                "event {next} of the history cannot be read: {error}"
            ))
        })?;
        let (id, kind) = (event.event_id, event.event_type);
        let is_known = |a: &Attributes| match a {
            Attributes::WorkflowExecutionTimeSkippingTransitionedEventAttributes(_) => {
                level >= features::TIME_SKIPPING
            }
            _ => {
                level >= features::NEXUS || event::event_type_of_nexus(a) == EventType::Unspecified
            }
        };
        let is_ignorable = event.worker_may_ignore
            && event.attributes.is_none()
            && level >= features::IGNORABLE_EVENTS;
        let mut attributes = event
            .attributes
            .filter(|a| event::event_type(a) as i32 == kind && is_known(a));
        if attributes.is_none() && !is_ignorable {
            let name = EventType::try_from(kind).map_or("unknown", |kind| kind.as_str_name());
            return Err(refused(format!(
                "this server cannot go on from event {next} of the history, which is {name}"
            )));
        }
        attributes
            .iter_mut()
            .for_each(|attributes| past.note_pending(id, attributes));
        if id == 0 && next > 1 && attributes.as_ref().is_some_and(event::is_buffered) {
            past.waiting.push(encoded.clone());
            continue;
        }
        if !past.waiting.is_empty() {
            return Err(refused(format!(
                "the history is not whole: it has event {id} behind one that waits"
            )));
        }
        if id != next {
            return Err(refused(format!(
                "the history is not whole: it has event {id} where {next} should be"
            )));
        }
        match attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) if id == 1 => {
                check_workflow(workflow_id, &a)?;
                past.run_id = a.original_execution_run_id;
                past.user_metadata = event.user_metadata;
            }
            _ if id == 1 => {
                return Err(refused(
                    "the history is not whole: it does not begin with a workflow's start",
                ));
            }
            Some(Attributes::WorkflowTaskFailedEventAttributes(a))
                if a.cause() == Cause::ResetWorkflow =>
            {
                past.run_id = a.new_run_id;
            }
            Some(ended) if event::ends_run(&ended) && is_copy && id == events.len() as i64 => {
                past.close = Some(ended)
            }
            Some(ended) if event::ends_run(&ended) => {
                let text = format!(
                    "the workflow had ended by then, with event {id}: only one that was open can go on"
                );
                return Err(refused(text));
            }
            _ => {}
        }
        if ends_batch || size >= BATCH_SIZE_MAX.get() {
            past.batches.push((id, RawHistory::default()));
            size = 0;
        }
        if let Some((_, batch)) = past.batches.last_mut() {
            batch.events.push(encoded.clone());
        }
        size += encoded.len();
        ends_batch = [
            EventType::WorkflowTaskScheduled as i32,
            EventType::WorkflowTaskStarted as i32,
        ]
        .contains(&kind);
        past.has_worked |= ends_batch;
        has_task = (has_task || ends_batch) && kind != EventType::WorkflowTaskCompleted as i32;
        ends_batch |= is_copy && has_task;
        next += 1;
    }
    if next == 1 {
        return Err(refused("the history has no events"));
    }
    Ok(past)
}

fn refused(text: impl Into<String>) -> Error {
    Error::invalid(text)
}

fn check_size(events: &[Bytes]) -> Result<(), Error> {
    let (count, size) = (events.len(), events.iter().map(Bytes::len).sum::<usize>());
    if count as i64 > limits::HISTORY_COUNT_MAX {
        let max = limits::HISTORY_COUNT_MAX;
        return Err(refused(format!(
            "the history is too long: it has {count} events, and a workflow may have {max}"
        )));
    }
    if size > limits::IMPORT_SIZE_MAX {
        let max = limits::IMPORT_SIZE_MAX;
        return Err(refused(format!(
            "the history is too large: it has {size} bytes, and {max} can be brought in"
        )));
    }
    Ok(())
}

fn check_workflow(workflow_id: &str, started: &StartedAttributes) -> Result<(), Error> {
    let is_there = |name: Option<&String>| name.is_some_and(|name| !name.is_empty());
    let (kind, queue) = (started.workflow_type.as_ref(), started.task_queue.as_ref());
    if !is_there(kind.map(|kind| &kind.name)) || !is_there(queue.map(|queue| &queue.name)) {
        return Err(refused(
            "the history is not whole: its first event names no workflow type or no task queue",
        ));
    }
    if started.workflow_id != workflow_id {
        let other = &started.workflow_id;
        return Err(refused(format!(
            "the history is of workflow \"{other}\", and not of \"{workflow_id}\""
        )));
    }
    Ok(())
}
