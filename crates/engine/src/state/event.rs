//! History events: their encoding, their types, and which of them are buffered while a workflow
//! task is started.

use mainstay_api::temporal::common::v1::{Link, Principal};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
pub(crate) use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_api::temporal::sdk::v1::{EventGroupMarker, UserMetadata};
use prost::Message;
use prost::encoding::WireType;

/// The identity in events that the server causes itself. It is the name of Temporal's component.
pub const HISTORY_SERVICE: &str = "history-service";

/// An event that has no id yet.
#[derive(Clone, Debug)]
pub(crate) struct NewEvent {
    pub(crate) attributes: Attributes,
    pub(crate) user_metadata: Option<UserMetadata>,
    pub(crate) links: Vec<Link>,
    pub(crate) group_markers: Vec<EventGroupMarker>,
    /// The authenticated caller that caused the event.
    pub(crate) principal: Option<Principal>,
}

impl From<Attributes> for NewEvent {
    fn from(attributes: Attributes) -> Self {
        Self {
            attributes,
            user_metadata: None,
            links: Vec::new(),
            group_markers: Vec::new(),
            principal: None,
        }
    }
}

impl NewEvent {
    pub(crate) fn with_metadata(mut self, metadata: Option<UserMetadata>) -> Self {
        self.user_metadata = metadata;
        self
    }

    pub(crate) fn with_links(mut self, links: Vec<Link>) -> Self {
        self.links = links;
        self
    }

    /// Attributes the event to an authenticated caller.
    pub(crate) fn by(mut self, principal: Option<&Principal>) -> Self {
        self.principal = principal.cloned();
        self
    }

    /// Appends the event to an encoded `History`, and returns the event's size. Call it only once:
    /// it takes the metadata, links, markers and principal out of `self`.
    pub(crate) fn append(
        &mut self,
        history: &mut Vec<u8>,
        event_id: i64,
        now_ns: i64,
        task_id: i64,
    ) -> usize {
        let kind = event_type(&self.attributes);
        debug_assert!(
            kind != EventType::Unspecified,
            "no worker knows what an event without a type means"
        );

        // Concatenated protobuf encodings decode as one message. So the attributes are encoded in
        // place, between the other fields, and need not be moved into a `HistoryEvent`.
        let head = HistoryEvent {
            event_id,
            event_time: crate::state::convert::time(now_ns),
            event_type: kind as i32,
            task_id,
            ..HistoryEvent::default()
        };
        let tail = HistoryEvent {
            worker_may_ignore: may_be_ignored(kind),
            user_metadata: self.user_metadata.take(),
            links: std::mem::take(&mut self.links),
            principal: self.principal.take(),
            event_group_markers: std::mem::take(&mut self.group_markers),
            ..HistoryEvent::default()
        };

        let size = head.encoded_len() + self.attributes.encoded_len() + tail.encoded_len();
        encode_event_header(history, size);

        let start = history.len();
        head.encode_raw(history);
        self.attributes.encode(history);
        tail.encode_raw(history);
        debug_assert_eq!(
            history.len() - start,
            size,
            "no event behind this one could be read"
        );
        size
    }

    /// Converts to a complete `HistoryEvent`. A buffered event gets the id 0.
    pub(crate) fn into_event(self, event_id: i64, now_ns: i64, task_id: i64) -> HistoryEvent {
        let event_type = event_type(&self.attributes);
        debug_assert!(
            event_type != EventType::Unspecified,
            "it would be in history without a type when its turn comes"
        );

        HistoryEvent {
            event_id,
            event_time: crate::state::convert::time(now_ns),
            event_type: event_type as i32,
            task_id,
            worker_may_ignore: may_be_ignored(event_type),
            user_metadata: self.user_metadata,
            links: self.links,
            principal: self.principal,
            event_group_markers: self.group_markers,
            attributes: Some(self.attributes),
            ..HistoryEvent::default()
        }
    }
}

/// Appends a complete event to an encoded `History`, and returns the event's size.
pub(crate) fn append(history: &mut Vec<u8>, event: &HistoryEvent) -> usize {
    let size = event.encoded_len();
    encode_event_header(history, size);

    let start = history.len();
    event.encode_raw(history);
    debug_assert_eq!(
        history.len() - start,
        size,
        "no event behind this one could be read"
    );
    size
}

/// An event of this size is not to be copied again when its batch grows.
const LARGE_EVENT_BYTES: usize = 4 << 10;
/// Enough for the events that schedule and start a workflow task.
const FOLLOWING_EVENTS_BYTES: usize = 1 << 10;

/// Appends the tag and length that precede an item of `repeated HistoryEvent events = 1`, and
/// reserves room for the event.
fn encode_event_header(history: &mut Vec<u8>, size: usize) {
    prost::encoding::encode_key(1, WireType::LengthDelimited, history);
    prost::encoding::encode_varint(size as u64, history);

    // Without room to spare, the next small event would double the buffer. That copies it, and the
    // row would hold twice its size in the caches.
    let spare = if size >= LARGE_EVENT_BYTES {
        FOLLOWING_EVENTS_BYTES
    } else {
        0
    };
    history.reserve(size + spare);
}

/// Whether a worker that does not know this type of event may skip it, because it means nothing to
/// workflow code.
fn may_be_ignored(kind: EventType) -> bool {
    matches!(
        kind,
        EventType::WorkflowExecutionOptionsUpdated
            | EventType::WorkflowExecutionPaused
            | EventType::WorkflowExecutionUnpaused
            | EventType::WorkflowExecutionTimeSkippingTransitioned
            | EventType::NexusOperationCancelRequestCompleted
            | EventType::NexusOperationCancelRequestFailed
    )
}

/// The event type for an event's attributes. `Unspecified` for events that the engine never writes.
pub(crate) fn event_type(attributes: &Attributes) -> EventType {
    use Attributes as A;
    match attributes {
        A::WorkflowExecutionStartedEventAttributes(_) => EventType::WorkflowExecutionStarted,
        A::WorkflowExecutionCompletedEventAttributes(_) => EventType::WorkflowExecutionCompleted,
        A::WorkflowExecutionFailedEventAttributes(_) => EventType::WorkflowExecutionFailed,
        A::WorkflowExecutionTimedOutEventAttributes(_) => EventType::WorkflowExecutionTimedOut,
        A::WorkflowExecutionCanceledEventAttributes(_) => EventType::WorkflowExecutionCanceled,
        A::WorkflowExecutionTerminatedEventAttributes(_) => EventType::WorkflowExecutionTerminated,
        A::WorkflowExecutionContinuedAsNewEventAttributes(_) => {
            EventType::WorkflowExecutionContinuedAsNew
        }
        A::WorkflowExecutionCancelRequestedEventAttributes(_) => {
            EventType::WorkflowExecutionCancelRequested
        }
        A::WorkflowExecutionSignaledEventAttributes(_) => EventType::WorkflowExecutionSignaled,
        A::WorkflowExecutionOptionsUpdatedEventAttributes(_) => {
            EventType::WorkflowExecutionOptionsUpdated
        }
        A::WorkflowExecutionPausedEventAttributes(_) => EventType::WorkflowExecutionPaused,
        A::WorkflowExecutionUnpausedEventAttributes(_) => EventType::WorkflowExecutionUnpaused,
        A::WorkflowExecutionUpdateAdmittedEventAttributes(_) => {
            EventType::WorkflowExecutionUpdateAdmitted
        }
        A::WorkflowExecutionUpdateAcceptedEventAttributes(_) => {
            EventType::WorkflowExecutionUpdateAccepted
        }
        A::WorkflowExecutionUpdateCompletedEventAttributes(_) => {
            EventType::WorkflowExecutionUpdateCompleted
        }
        A::WorkflowTaskScheduledEventAttributes(_) => EventType::WorkflowTaskScheduled,
        A::WorkflowTaskStartedEventAttributes(_) => EventType::WorkflowTaskStarted,
        A::WorkflowTaskCompletedEventAttributes(_) => EventType::WorkflowTaskCompleted,
        A::WorkflowTaskFailedEventAttributes(_) => EventType::WorkflowTaskFailed,
        A::WorkflowTaskTimedOutEventAttributes(_) => EventType::WorkflowTaskTimedOut,
        A::ActivityTaskScheduledEventAttributes(_) => EventType::ActivityTaskScheduled,
        A::ActivityTaskStartedEventAttributes(_) => EventType::ActivityTaskStarted,
        A::ActivityTaskCompletedEventAttributes(_) => EventType::ActivityTaskCompleted,
        A::ActivityTaskFailedEventAttributes(_) => EventType::ActivityTaskFailed,
        A::ActivityTaskTimedOutEventAttributes(_) => EventType::ActivityTaskTimedOut,
        A::ActivityTaskCancelRequestedEventAttributes(_) => EventType::ActivityTaskCancelRequested,
        A::ActivityTaskCanceledEventAttributes(_) => EventType::ActivityTaskCanceled,
        A::TimerStartedEventAttributes(_) => EventType::TimerStarted,
        A::TimerFiredEventAttributes(_) => EventType::TimerFired,
        A::TimerCanceledEventAttributes(_) => EventType::TimerCanceled,
        A::MarkerRecordedEventAttributes(_) => EventType::MarkerRecorded,
        A::UpsertWorkflowSearchAttributesEventAttributes(_) => {
            EventType::UpsertWorkflowSearchAttributes
        }
        A::WorkflowPropertiesModifiedEventAttributes(_) => EventType::WorkflowPropertiesModified,
        other => event_type_of_relative(other),
    }
}

/// Continues [`event_type`] with the events about other workflows, and about time skipping.
fn event_type_of_relative(attributes: &Attributes) -> EventType {
    use Attributes as A;
    match attributes {
        A::StartChildWorkflowExecutionInitiatedEventAttributes(_) => {
            EventType::StartChildWorkflowExecutionInitiated
        }
        A::StartChildWorkflowExecutionFailedEventAttributes(_) => {
            EventType::StartChildWorkflowExecutionFailed
        }
        A::ChildWorkflowExecutionStartedEventAttributes(_) => {
            EventType::ChildWorkflowExecutionStarted
        }
        A::ChildWorkflowExecutionCompletedEventAttributes(_) => {
            EventType::ChildWorkflowExecutionCompleted
        }
        A::ChildWorkflowExecutionFailedEventAttributes(_) => {
            EventType::ChildWorkflowExecutionFailed
        }
        A::ChildWorkflowExecutionCanceledEventAttributes(_) => {
            EventType::ChildWorkflowExecutionCanceled
        }
        A::ChildWorkflowExecutionTimedOutEventAttributes(_) => {
            EventType::ChildWorkflowExecutionTimedOut
        }
        A::ChildWorkflowExecutionTerminatedEventAttributes(_) => {
            EventType::ChildWorkflowExecutionTerminated
        }
        A::SignalExternalWorkflowExecutionInitiatedEventAttributes(_) => {
            EventType::SignalExternalWorkflowExecutionInitiated
        }
        A::SignalExternalWorkflowExecutionFailedEventAttributes(_) => {
            EventType::SignalExternalWorkflowExecutionFailed
        }
        A::ExternalWorkflowExecutionSignaledEventAttributes(_) => {
            EventType::ExternalWorkflowExecutionSignaled
        }
        A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(_) => {
            EventType::RequestCancelExternalWorkflowExecutionInitiated
        }
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(_) => {
            EventType::RequestCancelExternalWorkflowExecutionFailed
        }
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(_) => {
            EventType::ExternalWorkflowExecutionCancelRequested
        }
        A::WorkflowExecutionTimeSkippingTransitionedEventAttributes(_) => {
            EventType::WorkflowExecutionTimeSkippingTransitioned
        }
        other => event_type_of_nexus(other),
    }
}

/// The type of an event about a Nexus operation. `Unspecified` for any other event.
pub(crate) fn event_type_of_nexus(attributes: &Attributes) -> EventType {
    use Attributes as A;
    match attributes {
        A::NexusOperationScheduledEventAttributes(_) => EventType::NexusOperationScheduled,
        A::NexusOperationStartedEventAttributes(_) => EventType::NexusOperationStarted,
        A::NexusOperationCompletedEventAttributes(_) => EventType::NexusOperationCompleted,
        A::NexusOperationFailedEventAttributes(_) => EventType::NexusOperationFailed,
        A::NexusOperationCanceledEventAttributes(_) => EventType::NexusOperationCanceled,
        A::NexusOperationTimedOutEventAttributes(_) => EventType::NexusOperationTimedOut,
        A::NexusOperationCancelRequestedEventAttributes(_) => {
            EventType::NexusOperationCancelRequested
        }
        A::NexusOperationCancelRequestCompletedEventAttributes(_) => {
            EventType::NexusOperationCancelRequestCompleted
        }
        A::NexusOperationCancelRequestFailedEventAttributes(_) => {
            EventType::NexusOperationCancelRequestFailed
        }
        _ => EventType::Unspecified,
    }
}

/// Whether an event closes its run.
#[must_use]
pub fn ends_run(attributes: &Attributes) -> bool {
    use Attributes as A;
    matches!(
        attributes,
        A::WorkflowExecutionCompletedEventAttributes(_)
            | A::WorkflowExecutionFailedEventAttributes(_)
            | A::WorkflowExecutionTimedOutEventAttributes(_)
            | A::WorkflowExecutionCanceledEventAttributes(_)
            | A::WorkflowExecutionTerminatedEventAttributes(_)
            | A::WorkflowExecutionContinuedAsNewEventAttributes(_)
    )
}

/// Whether an event is buffered while a workflow task is started. Events that commands write, and
/// those about the task or the start and close of the run, never are.
pub(crate) fn is_buffered(attributes: &Attributes) -> bool {
    use Attributes as A;
    matches!(
        attributes,
        A::WorkflowExecutionSignaledEventAttributes(_)
            | A::WorkflowExecutionCancelRequestedEventAttributes(_)
            | A::WorkflowExecutionOptionsUpdatedEventAttributes(_)
            | A::WorkflowExecutionPausedEventAttributes(_)
            | A::WorkflowExecutionUnpausedEventAttributes(_)
            | A::WorkflowExecutionTimeSkippingTransitionedEventAttributes(_)
            | A::ActivityTaskStartedEventAttributes(_)
            | A::ActivityTaskCompletedEventAttributes(_)
            | A::ActivityTaskFailedEventAttributes(_)
            | A::ActivityTaskTimedOutEventAttributes(_)
            | A::ActivityTaskCanceledEventAttributes(_)
            | A::TimerFiredEventAttributes(_)
            | A::StartChildWorkflowExecutionFailedEventAttributes(_)
            | A::ChildWorkflowExecutionStartedEventAttributes(_)
            | A::ChildWorkflowExecutionCompletedEventAttributes(_)
            | A::ChildWorkflowExecutionFailedEventAttributes(_)
            | A::ChildWorkflowExecutionCanceledEventAttributes(_)
            | A::ChildWorkflowExecutionTimedOutEventAttributes(_)
            | A::ChildWorkflowExecutionTerminatedEventAttributes(_)
            | A::SignalExternalWorkflowExecutionFailedEventAttributes(_)
            | A::ExternalWorkflowExecutionSignaledEventAttributes(_)
            | A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(_)
            | A::ExternalWorkflowExecutionCancelRequestedEventAttributes(_)
            | A::NexusOperationStartedEventAttributes(_)
            | A::NexusOperationCompletedEventAttributes(_)
            | A::NexusOperationFailedEventAttributes(_)
            | A::NexusOperationCanceledEventAttributes(_)
            | A::NexusOperationTimedOutEventAttributes(_)
            | A::NexusOperationCancelRequestCompletedEventAttributes(_)
            | A::NexusOperationCancelRequestFailedEventAttributes(_)
    )
}

/// For an event that closes an activity or a child: the id of its Scheduled or Initiated event, and
/// its field for the id of the Started event.
///
/// A flush of the buffer writes such events last, so that their Started events precede them.
pub(crate) fn item_close(attributes: &mut Attributes) -> Option<(i64, &mut i64)> {
    use Attributes as A;
    match attributes {
        A::ActivityTaskCompletedEventAttributes(a) => {
            Some((a.scheduled_event_id, &mut a.started_event_id))
        }
        A::ActivityTaskFailedEventAttributes(a) => {
            Some((a.scheduled_event_id, &mut a.started_event_id))
        }
        A::ActivityTaskTimedOutEventAttributes(a) => {
            Some((a.scheduled_event_id, &mut a.started_event_id))
        }
        A::ActivityTaskCanceledEventAttributes(a) => {
            Some((a.scheduled_event_id, &mut a.started_event_id))
        }
        A::ChildWorkflowExecutionCompletedEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        A::ChildWorkflowExecutionFailedEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        A::ChildWorkflowExecutionCanceledEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        A::ChildWorkflowExecutionTimedOutEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        A::ChildWorkflowExecutionTerminatedEventAttributes(a) => {
            Some((a.initiated_event_id, &mut a.started_event_id))
        }
        _ => None,
    }
}

/// For an event that closes a Nexus operation: the id of its Scheduled event, and its request id.
/// A flush of the buffer writes such events last, too.
pub(crate) fn nexus_close(attributes: &Attributes) -> Option<(i64, &str)> {
    use Attributes as A;
    match attributes {
        A::NexusOperationCompletedEventAttributes(a) => Some((a.scheduled_event_id, &a.request_id)),
        A::NexusOperationFailedEventAttributes(a) => Some((a.scheduled_event_id, &a.request_id)),
        A::NexusOperationCanceledEventAttributes(a) => Some((a.scheduled_event_id, &a.request_id)),
        A::NexusOperationTimedOutEventAttributes(a) => Some((a.scheduled_event_id, &a.request_id)),
        _ => None,
    }
}

/// For an event that gives the result of starting a child, or of signalling or cancelling another
/// workflow: the id of the request's Initiated event.
pub(crate) fn answers(attributes: &Attributes) -> Option<i64> {
    use Attributes as A;
    Some(match attributes {
        A::StartChildWorkflowExecutionFailedEventAttributes(a) => a.initiated_event_id,
        A::ChildWorkflowExecutionStartedEventAttributes(a) => a.initiated_event_id,
        A::SignalExternalWorkflowExecutionFailedEventAttributes(a) => a.initiated_event_id,
        A::ExternalWorkflowExecutionSignaledEventAttributes(a) => a.initiated_event_id,
        A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(a) => a.initiated_event_id,
        A::ExternalWorkflowExecutionCancelRequestedEventAttributes(a) => a.initiated_event_id,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_api::temporal::history::v1::TimerFiredEventAttributes;
    use mainstay_api::{RawHistory, temporal::common::v1::Payload};

    #[test]
    fn both_ways_to_write_an_event_give_the_same() {
        let attributes = TimerFiredEventAttributes {
            timer_id: "t".into(),
            started_event_id: 5,
        };
        let metadata = UserMetadata {
            summary: Some(Payload::default()),
            ..UserMetadata::default()
        };
        let event = NewEvent::from(Attributes::TimerFiredEventAttributes(attributes))
            .with_metadata(Some(metadata))
            .with_links(vec![Link::default()])
            .by(Some(&Principal {
                r#type: "key".into(),
                name: "billing".into(),
            }));
        let mut history = Vec::new();
        let size = event.clone().append(&mut history, 7, 1_000_000_001, 9);
        let whole = event.into_event(7, 1_000_000_001, 9);
        assert_eq!(append(&mut history, &whole), size);
        let events = RawHistory::decode(history.as_slice())
            .expect("decodes")
            .events;
        assert_eq!(events.len(), 2);
        for event in events {
            assert_eq!(HistoryEvent::decode(event).expect("decodes"), whole);
        }
    }

    #[test]
    fn small_events_behind_a_large_one_do_not_grow_the_batch() {
        let mut history = Vec::new();
        let mut capacities = Vec::new();
        for size in [50_000, 300, 300] {
            encode_event_header(&mut history, size);
            history.resize(history.len() + size, 0);
            capacities.push(history.capacity());
        }

        assert_eq!(capacities, [capacities[0]; 3]);
    }
}
