//! Hides the credentials of callbacks and Nexus operations from callers that may only read. Such a caller could
//! otherwise complete an operation with its callback token, or call another server with a user's authorization header.
//!
//! Workers see everything: they get the same headers with their tasks. `tests/security/test_two_teams.py` plants a secret
//! in each such field, and fails if a reader finds one.
//!
//! The secrets of close notices are hidden from workers too. Only an admin of the namespace sees them.

use bytes::Bytes;
use mainstay_access::Rights;
use mainstay_api::RawHistory;
use mainstay_api::close_rules::{Data, SECRET, URL};
use mainstay_api::temporal::common::v1::{Callback, callback};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_api::temporal::nexus::v1::NexusOperationExecutionInfo;
use mainstay_api::temporal::update::v1::Request as UpdateRequest;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeActivityExecutionResponse, DescribeWorkflowExecutionResponse,
};
use mainstay_engine::Error;
use mainstay_nexus::redact;
use prost::Message;

use super::Call;

/// The types of the events that can hold credentials.
const EVENTS_WITH_CREDENTIALS: [EventType; 6] = [
    EventType::WorkflowExecutionStarted,
    EventType::WorkflowExecutionOptionsUpdated,
    EventType::WorkflowExecutionUpdateAdmitted,
    EventType::WorkflowExecutionUpdateAccepted,
    EventType::WorkflowExecutionUpdateRejected,
    EventType::NexusOperationScheduled,
];

/// The type of an encoded event. Decoding it skips the rest of the event.
#[derive(Clone, PartialEq, Message)]
struct EventHead {
    #[prost(int32, tag = "3")]
    event_type: i32,
}

impl<T> Call<T> {
    /// Whether the response must be redacted, because the caller may only read in this namespace.
    pub(super) fn is_read_only_in(&self, namespace: &str) -> bool {
        self.caller
            .as_ref()
            .is_some_and(|caller| !caller.rights_in(namespace).intersects(Rights::WORK))
    }

    /// Whether the caller may change this namespace, and so could replace its secrets anyway.
    pub(super) fn is_admin_in(&self, namespace: &str) -> bool {
        self.caller
            .as_ref()
            .is_none_or(|caller| caller.rights_in(namespace).intersects(Rights::ADMIN))
    }
}

/// Redacts what in a namespace's data would let a caller forge a close notice.
pub(super) fn namespace_data(data: &mut Data) {
    if let Some(url) = data.get_mut(URL) {
        *url = redact::url(url);
    }
    if let Some(secret) = data.get_mut(SECRET).filter(|secret| !secret.is_empty()) {
        redact::REDACTED.clone_into(secret);
    }
}

/// Redacts a page of a history.
///
/// # Errors
/// If an event does not decode. It might hold a secret, so it is not passed on.
pub(super) fn history(history: &mut RawHistory) -> Result<(), Error> {
    history.events.iter_mut().try_for_each(|encoded| {
        encoded_event(encoded)
            .map_err(|error| Error::Internal(format!("an event cannot be read: {error}")))
    })
}

/// Redacts one encoded event in place.
fn encoded_event(encoded: &mut Bytes) -> Result<(), prost::DecodeError> {
    let event_type = EventHead::decode(encoded.clone())?.event_type;
    let may_have_credentials = EVENTS_WITH_CREDENTIALS
        .iter()
        .any(|kind| *kind as i32 == event_type);
    if !may_have_credentials {
        return Ok(());
    }

    // Encoding drops the fields that this release does not know, so an event without credentials keeps its bytes.
    let original = HistoryEvent::decode(encoded.clone())?;
    let mut redacted = original.clone();
    if let Some(attributes) = &mut redacted.attributes {
        event_attributes(attributes);
    }
    if redacted != original {
        *encoded = redacted.encode_to_vec().into();
    }
    Ok(())
}

/// Redacts the credentials in one event's callbacks and Nexus headers, for a caller that may only read.
fn event_attributes(attributes: &mut Attributes) {
    match attributes {
        Attributes::WorkflowExecutionStartedEventAttributes(started) => {
            callbacks(&mut started.completion_callbacks);
        }
        Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(updated) => {
            callbacks(&mut updated.attached_completion_callbacks);
            for options in &mut updated.workflow_update_options {
                callbacks(&mut options.attached_completion_callbacks);
            }
        }
        Attributes::WorkflowExecutionUpdateAdmittedEventAttributes(admitted) => {
            update_request(admitted.request.as_mut());
        }
        Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(accepted) => {
            update_request(accepted.accepted_request.as_mut());
        }
        Attributes::WorkflowExecutionUpdateRejectedEventAttributes(rejected) => {
            update_request(rejected.rejected_request.as_mut());
        }
        Attributes::NexusOperationScheduledEventAttributes(scheduled) => {
            redact::headers(&mut scheduled.nexus_header);
        }
        _ => {}
    }
}

fn update_request(request: Option<&mut UpdateRequest>) {
    if let Some(request) = request {
        callbacks(&mut request.completion_callbacks);
    }
}

fn callbacks(callbacks: &mut [Callback]) {
    for callback in callbacks {
        callback_and_failure(Some(callback), None);
    }
}

/// Redacts a callback, and the failure of its last attempt, in which release 0.2.0 may have quoted the URL.
fn callback_and_failure(callback: Option<&mut Callback>, failure: Option<&mut Failure>) {
    match callback.and_then(|callback| callback.variant.as_mut()) {
        Some(callback::Variant::Nexus(target)) => {
            if let Some(failure) = failure {
                failure.message = failure
                    .message
                    .replace(&target.url, &redact::url(&target.url));
            }
            redact::callback(target);
        }
        // Only an imported history can have one. Its bytes are a token of the server that it came from.
        Some(callback::Variant::Internal(internal)) => internal.data.clear(),
        // It has neither a URL nor headers.
        Some(callback::Variant::NexusHandler(_)) | None => {}
    }
}

/// Redacts the description of a workflow.
pub(super) fn workflow(description: &mut DescribeWorkflowExecutionResponse) {
    for info in &mut description.callbacks {
        callback_and_failure(info.callback.as_mut(), info.last_attempt_failure.as_mut());
    }
}

/// Redacts the description of a standalone activity.
pub(super) fn activity(description: &mut DescribeActivityExecutionResponse) {
    let callbacks = description.callbacks.iter_mut();
    for info in callbacks.filter_map(|callback| callback.info.as_mut()) {
        callback_and_failure(info.callback.as_mut(), info.last_attempt_failure.as_mut());
    }
}

/// Redacts the description of a standalone Nexus operation, which cannot have callbacks.
pub(super) fn nexus_operation(info: &mut NexusOperationExecutionInfo) {
    redact::headers(&mut info.nexus_header);
}
