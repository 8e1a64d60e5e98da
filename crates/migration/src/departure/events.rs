//! Rewrites a history for the target, and cuts it into the batches and calls of an import.

use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::{DataBlob, SearchAttributes};
use mainstay_api::temporal::enums::v1::{EncodingType, EventType};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_base::Knob;
use prost::Message;

/// A call has events of about this size, or a single larger one. It is well below what Temporal takes in a request or stores
/// in a transaction.
const CALL_BYTES: Knob<usize> = Knob::new("departure: bytes of an import call", 1 << 20, &[512]);

/// The search attributes with Temporal's prefix that are data. The server derives the others, and refuses some in an event.
const KEPT_ATTRIBUTES: [&str; 4] = [
    "TemporalChangeVersion",
    "TemporalNamespaceDivision",
    "TemporalScheduledById",
    "TemporalScheduledStartTime",
];

/// What differs between a run and its copy.
pub(super) struct Rewrite<'a> {
    pub(super) source_name: &'a str,
    pub(super) target_name: &'a str,
    pub(super) target_id: &'a str,
    /// Of all events. Temporal makes the run with the highest one its workflow's current run.
    pub(super) task_id: i64,
    /// The run that has replaced the parent, if that was reset.
    pub(super) parent_run_id: Option<String>,
    pub(super) is_closed: bool,
}

/// Whether users define the search attribute with this name.
pub(super) fn is_custom_attribute(name: &str) -> bool {
    let is_predefined = name.starts_with("Temporal")
        || [
            "BinaryChecksums",
            "BuildIds",
            "BatcherNamespace",
            "BatcherUser",
        ]
        .contains(&name);
    !is_predefined
}

/// The search attributes of an event that has any.
pub(super) fn search_attributes(event: &mut HistoryEvent) -> Option<&mut SearchAttributes> {
    match event.attributes.as_mut()? {
        A::WorkflowExecutionStartedEventAttributes(a) => a.search_attributes.as_mut(),
        A::UpsertWorkflowSearchAttributesEventAttributes(a) => a.search_attributes.as_mut(),
        A::WorkflowExecutionContinuedAsNewEventAttributes(a) => a.search_attributes.as_mut(),
        A::StartChildWorkflowExecutionInitiatedEventAttributes(a) => a.search_attributes.as_mut(),
        _ => None,
    }
}

/// The name and the id of the namespace of the other workflow that an event is about.
fn other_namespace(attributes: &mut A) -> Option<(&mut String, &mut String)> {
    macro_rules! of {
        ($($variant:ident),*) => {
            match attributes {
                A::WorkflowExecutionStartedEventAttributes(a) if a.parent_workflow_execution.is_some() => {
                    Some((&mut a.parent_workflow_namespace, &mut a.parent_workflow_namespace_id))
                }
                $(A::$variant(a) => Some((&mut a.namespace, &mut a.namespace_id)),)*
                _ => None,
            }
        };
    }
    of!(
        StartChildWorkflowExecutionInitiatedEventAttributes,
        StartChildWorkflowExecutionFailedEventAttributes,
        ChildWorkflowExecutionStartedEventAttributes,
        ChildWorkflowExecutionCompletedEventAttributes,
        ChildWorkflowExecutionFailedEventAttributes,
        ChildWorkflowExecutionCanceledEventAttributes,
        ChildWorkflowExecutionTimedOutEventAttributes,
        ChildWorkflowExecutionTerminatedEventAttributes,
        SignalExternalWorkflowExecutionInitiatedEventAttributes,
        SignalExternalWorkflowExecutionFailedEventAttributes,
        ExternalWorkflowExecutionSignaledEventAttributes,
        RequestCancelExternalWorkflowExecutionInitiatedEventAttributes,
        RequestCancelExternalWorkflowExecutionFailedEventAttributes,
        ExternalWorkflowExecutionCancelRequestedEventAttributes
    )
}

/// Removes the callbacks from an event. Temporal would deliver those of a closed run again.
fn remove_callbacks(attributes: &mut A) {
    let update = match attributes {
        A::WorkflowExecutionStartedEventAttributes(a) => return a.completion_callbacks.clear(),
        A::WorkflowExecutionOptionsUpdatedEventAttributes(a) => {
            a.attached_completion_callbacks.clear();
            return a.workflow_update_options.clear();
        }
        A::WorkflowExecutionUpdateAdmittedEventAttributes(a) => &mut a.request,
        A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => &mut a.accepted_request,
        _ => return,
    };
    if let Some(request) = update {
        request.completion_callbacks.clear();
    }
}

impl Rewrite<'_> {
    /// Turns an event of the source into that of the copy.
    pub(super) fn apply(&self, event: &mut HistoryEvent) {
        event.task_id = self.task_id;
        // Events that came from a replicated namespace have its failover versions.
        event.version = 0;

        if let Some(attributes) = search_attributes(event) {
            attributes.indexed_fields.retain(|name, _| {
                !name.starts_with("Temporal") || KEPT_ATTRIBUTES.contains(&name.as_str())
            });
        }

        let Some(attributes) = &mut event.attributes else {
            return;
        };
        if self.is_closed {
            remove_callbacks(attributes);
        }

        // The name decides, since events from before the way in have the id that the namespace had then.
        if let Some((name, id)) = other_namespace(attributes)
            && (name.is_empty() || name == self.source_name)
        {
            *name = self.target_name.into();
            *id = self.target_id.into();
        }

        if let A::WorkflowExecutionStartedEventAttributes(started) = attributes {
            started.parent_initiated_event_version = 0;
            // The target counts the revisions of a deployment's routing by itself.
            if let Some(inherited) = &mut started.inherited_auto_upgrade_info {
                inherited.source_deployment_revision_number = 0;
            }
            if let Some(parent) = &mut started.parent_workflow_execution
                && let Some(run_id) = &self.parent_run_id
            {
                parent.run_id.clone_from(run_id);
            }
        }
    }
}

/// Whether Temporal can reset a run to just before this event. It can only where a stored batch ends.
fn begins_batch(event: &HistoryEvent) -> bool {
    matches!(
        event.event_type(),
        EventType::WorkflowTaskStarted
            | EventType::WorkflowTaskCompleted
            | EventType::WorkflowTaskFailed
            | EventType::WorkflowTaskTimedOut
    )
}

/// The batches of the next call of an import, and the events that remain for later calls.
pub(super) fn next_call(events: &[HistoryEvent]) -> (Vec<DataBlob>, &[HistoryEvent]) {
    let mut bytes = 0;
    let fitting = events.iter().take_while(|event| {
        bytes += event.encoded_len();
        bytes <= CALL_BYTES.get()
    });
    let (sent, rest) = events.split_at(fitting.count().max(1).min(events.len()));

    let batches = sent.chunk_by(|_, next| !begins_batch(next)).map(|batch| {
        let events = batch.iter().map(|event| event.encode_to_vec().into());
        let history = RawHistory {
            events: events.collect(),
        };
        DataBlob {
            encoding_type: EncodingType::Proto3 as i32,
            data: history.encode_to_vec().into(),
        }
    });
    (batches.collect(), rest)
}
