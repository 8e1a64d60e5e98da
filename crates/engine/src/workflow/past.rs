//! Validates a history that a client supplies for an import or a migration, and cuts it into batches.
//!
//! These checks depend on no stored state, so a bad history can be refused before anything is logged.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, WorkflowTaskFailedCause as Cause};
use mainstay_api::temporal::history::v1::{
    HistoryEvent, WorkflowExecutionStartedEventAttributes as StartedAttributes,
};
use mainstay_api::temporal::sdk::v1::UserMetadata;
use mainstay_api::wire::known_at;
use mainstay_base::{features, limits};
use prost::Message;

use crate::Error;
use crate::state::event::{self, Attributes};
use crate::state::run::BATCH_SIZE_MAX;

/// A validated history, from a run's first event on.
#[derive(Default)]
pub(crate) struct Past {
    /// Each batch of events, with the id of its first event.
    ///
    /// A batch ends where a workflow task was scheduled or started, so that the run can be reset to there.
    pub(crate) batches: Vec<(i64, RawHistory)>,
    /// The events that had arrived while a workflow task was started, and have no ids yet.
    pub(crate) buffered: Vec<Bytes>,
    /// The run id as the workflow's worker knew it at the end of the history.
    pub(crate) run_id: String,
    pub(crate) user_metadata: Option<UserMetadata>,
    /// Whether a workflow task was ever scheduled.
    pub(crate) has_worked: bool,
    /// The event that closed the run. Only a copy may have one.
    pub(crate) close: Option<Attributes>,
    /// The first run of each child that has started and not closed, by initiated event id.
    children: BTreeMap<i64, WorkflowExecution>,
    /// The started event id of each activity that has started and not closed, by scheduled event id.
    started_activities: BTreeMap<i64, i64>,
}

/// What a history is read for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A new run continues from it, so it must be of an open run.
    Import,
    /// It is the exact copy of a run. That may be closed, and like its original it can be reset to every event at which a task is pending.
    Copy,
}

impl Past {
    /// Tracks the children and activities that have started and not closed.
    fn track_pending(&mut self, event_id: i64, attributes: &mut Attributes) {
        if let Attributes::ChildWorkflowExecutionStartedEventAttributes(started) = attributes {
            let first_run = started.workflow_execution.clone().unwrap_or_default();
            self.children.insert(started.initiated_event_id, first_run);
        } else if let Attributes::ActivityTaskStartedEventAttributes(started) = attributes {
            self.started_activities
                .insert(started.scheduled_event_id, event_id);
        } else if let Some((opening_event_id, _)) = event::item_close(attributes) {
            self.children.remove(&opening_event_id);
            self.started_activities.remove(&opening_event_id);
        }
    }

    /// Checks and records the events that begin and end a run: its start, a reset, and its close, which is refused unless `may_close`.
    ///
    /// `read_any` calls it for each written event of a history that a client supplies for an import or a migration.
    fn track_run(
        &mut self,
        workflow_id: &str,
        event: HistoryEvent,
        may_close: bool,
    ) -> Result<(), Error> {
        let id = event.event_id;
        match event.attributes {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) if id == 1 => {
                check_workflow(workflow_id, &started)?;
                self.run_id = started.original_execution_run_id;
                self.user_metadata = event.user_metadata;
            }
            _ if id == 1 => {
                return Err(refused(
                    "the history is not whole: it does not begin with a workflow's start",
                ));
            }
            Some(Attributes::WorkflowTaskFailedEventAttributes(failed))
                if failed.cause() == Cause::ResetWorkflow =>
            {
                self.run_id = failed.new_run_id;
            }
            Some(close) if event::ends_run(&close) => {
                if !may_close {
                    return Err(refused(format!(
                        "the workflow had ended by then, with event {id}: only one that was open can go on"
                    )));
                }
                self.close = Some(close);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Checks the encoded events of a history for an import. Returns the first run of each child that the workflow waited for.
///
/// # Errors
/// If the history is incomplete, too large or of another workflow, or if the workflow had closed or had no workflow task yet.
pub fn check(workflow_id: &str, events: &[Bytes]) -> Result<Vec<WorkflowExecution>, Error> {
    let past = read(workflow_id, events, features::NEWEST)?;

    // This is not part of `read`: entries that earlier releases logged with such a history must be applied as they were.
    check_activities(&past)?;
    Ok(past.children.into_values().collect())
}

/// Refuses a history in which an activity has started and not closed. It would get a second Started event, which no SDK replays.
pub(crate) fn check_activities(past: &Past) -> Result<(), Error> {
    // The error names the earliest such event. A buffered one has the id 0, and comes last.
    let earliest = past
        .started_activities
        .values()
        .min_by_key(|id| (**id == 0, **id));
    let Some(&started_event_id) = earliest else {
        return Ok(());
    };

    let (start, rest) = match started_event_id {
        0 => (
            "a waiting event".to_owned(),
            "the waiting events".to_owned(),
        ),
        id => (format!("event {id}"), format!("the events from {id} on")),
    };
    Err(refused(format!(
        "the history is cut off: {start} starts an activity, and the event that ends it is missing; \
         export the history again, or remove {rest} to have the activity run again"
    )))
}

/// Reads a history for an import, at the feature level `level`. The run must be open and must have had a workflow task.
pub(crate) fn read(workflow_id: &str, events: &[Bytes], level: u32) -> Result<Past, Error> {
    let past = read_any(workflow_id, events, level, Purpose::Import)?;
    if !past.has_worked {
        return Err(refused(
            "the workflow had not begun to work by then: start it anew, and send it the signals that it had received",
        ));
    }
    Ok(past)
}

/// Validates a history at the feature level `level`, and cuts it into batches. Unlike [`read`], it accepts a run without a workflow task.
pub(crate) fn read_any(
    workflow_id: &str,
    events: &[Bytes],
    level: u32,
    purpose: Purpose,
) -> Result<Past, Error> {
    check_size(events, level)?;

    let mut past = Past::default();
    let mut batcher = Batcher::new(purpose);
    let mut next = 1;
    for encoded in events {
        let mut event = decode_event(encoded, next, level)?;
        let id = event.event_id;
        if let Some(attributes) = &mut event.attributes {
            past.track_pending(id, attributes);
        }

        // Buffered events have no ids, and follow all others.
        let is_buffered =
            id == 0 && next > 1 && event.attributes.as_ref().is_some_and(event::is_buffered);
        if is_buffered {
            past.buffered.push(encoded.clone());
            continue;
        }
        if !past.buffered.is_empty() {
            return Err(refused(format!(
                "the history is not whole: it has event {id} behind one that waits"
            )));
        }
        if id != next {
            return Err(refused(format!(
                "the history is not whole: it has event {id} where {next} should be"
            )));
        }

        let event_type = event.event_type();
        // Only a migration's copy may be of a closed run, and only its last event may close it.
        let may_close = purpose == Purpose::Copy && id == events.len() as i64;
        past.track_run(workflow_id, event, may_close)?;
        past.has_worked |= is_task_scheduled_or_started(event_type);

        batcher.add(id, event_type, encoded);
        next += 1;
    }

    if next == 1 {
        return Err(refused("the history has no events"));
    }
    past.batches = batcher.batches;
    Ok(past)
}

/// Decodes the event that should have the id `next`, and refuses one that this feature level does not know.
///
/// The result lacks attributes only if the event is unknown and workers may ignore it.
fn decode_event(encoded: &Bytes, next: i64, level: u32) -> Result<HistoryEvent, Error> {
    // An earlier release skips a field that it does not know, even if that is malformed.
    let known = known_at::<HistoryEvent>(level, encoded.clone());
    let event = HistoryEvent::decode(known).map_err(|error| {
        refused(format!(
            "event {next} of the history cannot be read: {error}"
        ))
    })?;

    let is_acceptable = match &event.attributes {
        Some(attributes) => {
            event::event_type(attributes) as i32 == event.event_type
                && is_known_at(level, attributes)
        }
        None => event.worker_may_ignore && level >= features::IGNORABLE_EVENTS,
    };
    if !is_acceptable {
        let name =
            EventType::try_from(event.event_type).map_or("unknown", |kind| kind.as_str_name());
        return Err(refused(format!(
            "this server cannot go on from event {next} of the history, which is {name}"
        )));
    }
    Ok(event)
}

/// Whether a feature level supports an event.
fn is_known_at(level: u32, attributes: &Attributes) -> bool {
    match attributes {
        Attributes::WorkflowExecutionTimeSkippingTransitionedEventAttributes(_) => {
            level >= features::TIME_SKIPPING
        }
        _ => {
            level >= features::NEXUS
                || event::event_type_of_nexus(attributes) == EventType::Unspecified
        }
    }
}

fn is_task_scheduled_or_started(event_type: EventType) -> bool {
    matches!(
        event_type,
        EventType::WorkflowTaskScheduled | EventType::WorkflowTaskStarted
    )
}

/// Cuts a history into batches, since an exported one does not have them. A run can only be reset to the end of a batch.
struct Batcher {
    purpose: Purpose,
    batches: Vec<(i64, RawHistory)>,
    /// The bytes in the last batch.
    batch_size: usize,
    /// Whether the last batch takes no further event.
    is_batch_ended: bool,
    /// Whether a workflow task was scheduled, and none has completed since.
    is_task_pending: bool,
}

impl Batcher {
    fn new(purpose: Purpose) -> Self {
        Self {
            purpose,
            batches: Vec::new(),
            batch_size: 0,
            is_batch_ended: true,
            is_task_pending: false,
        }
    }

    /// Appends the next event, to a new batch if the last one has ended or is large.
    fn add(&mut self, event_id: i64, event_type: EventType, encoded: &Bytes) {
        if self.is_batch_ended || self.batch_size >= BATCH_SIZE_MAX.get() {
            self.batches.push((event_id, RawHistory::default()));
            self.batch_size = 0;
        }
        if let Some((_, batch)) = self.batches.last_mut() {
            batch.events.push(encoded.clone());
        }
        self.batch_size += encoded.len();

        let is_task_event = is_task_scheduled_or_started(event_type);
        if is_task_event {
            self.is_task_pending = true;
        } else if event_type == EventType::WorkflowTaskCompleted {
            self.is_task_pending = false;
        }
        self.is_batch_ended =
            is_task_event || (self.purpose == Purpose::Copy && self.is_task_pending);
    }
}

fn refused(text: impl Into<String>) -> Error {
    Error::invalid(text)
}

/// Refuses a history with more events than any run may have at the feature level `level`, or with more bytes than one log
/// entry may import. `imported_limits` has the limits of the namespace.
fn check_size(events: &[Bytes], level: u32) -> Result<(), Error> {
    let count = events.len();
    let max = if level >= features::CONFIGURED_RUN_LIMITS {
        limits::HISTORY_COUNT_CEILING.into()
    } else {
        limits::HISTORY_COUNT_MAX
    };
    if count as i64 > max {
        return Err(refused(format!(
            "the history is too long: it has {count} events, and a workflow may have {max}"
        )));
    }

    let size: usize = events.iter().map(Bytes::len).sum();
    if size > limits::IMPORT_SIZE_MAX {
        let max = limits::IMPORT_SIZE_MAX;
        return Err(refused(format!(
            "the history is too large: it has {size} bytes, and {max} can be brought in"
        )));
    }
    Ok(())
}

/// Refuses a Started event that lacks a workflow type or a task queue, or that is of another workflow.
fn check_workflow(workflow_id: &str, started: &StartedAttributes) -> Result<(), Error> {
    let has_type = started
        .workflow_type
        .as_ref()
        .is_some_and(|kind| !kind.name.is_empty());
    let has_queue = started
        .task_queue
        .as_ref()
        .is_some_and(|queue| !queue.name.is_empty());
    if !has_type || !has_queue {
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

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::history::v1::WorkflowExecutionStartedEventAttributes;
    use mainstay_api::temporal::nexus::v1::PropagatedSerializationContext;

    use super::*;

    #[test]
    fn a_malformed_field_is_skipped_at_a_level_that_does_not_know_it() {
        let context = PropagatedSerializationContext {
            endpoint: "~".into(),
            ..PropagatedSerializationContext::default()
        };
        let started = WorkflowExecutionStartedEventAttributes {
            propagated_nexus_serialization_context: Some(context),
            ..WorkflowExecutionStartedEventAttributes::default()
        };
        let event = HistoryEvent {
            event_id: 1,
            event_type: EventType::WorkflowExecutionStarted.into(),
            attributes: Some(Attributes::WorkflowExecutionStartedEventAttributes(started)),
            ..HistoryEvent::default()
        };

        // The endpoint's name is the last byte, and becomes invalid UTF-8.
        let mut encoded = event.encode_to_vec();
        assert_eq!(encoded.pop(), Some(b'~'));
        encoded.push(0xff);
        let encoded = Bytes::from(encoded);

        assert!(decode_event(&encoded, 1, features::API_1_33 - 1).is_ok());
        assert!(decode_event(&encoded, 1, features::API_1_33).is_err());
    }
}
