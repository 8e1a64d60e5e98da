//! The protocol messages with which a worker accepts, rejects or completes updates.
//!
//! A ProtocolMessage command gives a message its place among the other commands. Messages that no
//! command refers to are applied after all commands. An acceptance and a response write an event
//! and the update's row. A rejection writes no event, and the leader tells the waiting callers.
//!
//! Which updates the worker was sent is in the leader's memory, and comes with the log entry.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Updates".)

use std::collections::BTreeMap;

use mainstay_api::record::{UpdateRecord, WorkflowTaskRecord};
use mainstay_api::temporal::common::v1::Link;
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::{
    WorkflowExecutionUpdateAcceptedEventAttributes, WorkflowExecutionUpdateCompletedEventAttributes,
};
use mainstay_api::temporal::protocol::v1::Message;
pub(crate) use mainstay_api::temporal::update::v1::Request;
use mainstay_api::temporal::update::v1::{Acceptance, Rejection as UpdateRejection, Response};
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;
use mainstay_api::wire::{NamedMessage, without_later_fields};
use mainstay_base::{features, limits};
use prost::Message as _;

use super::{CommandResult, Completion, Rejection, size_of};
use crate::nexus::update_callbacks;
use crate::state::event::{Attributes, NewEvent};
use crate::state::run::Run;
use crate::state::store::Fault;
use crate::state::transaction::Transaction;
use crate::state::updates::{find, id_of, keep_context, put};

/// The protobuf package of the bodies of update messages.
const PACKAGE: &str = "temporal.api.update.v1.";

/// The decoded body of a protocol message.
enum Body {
    Acceptance(Box<Acceptance>),
    Rejection(Box<UpdateRejection>),
    Response(Box<Response>),
}

impl Body {
    /// The name of the Go type, as in Temporal's error texts.
    fn name(&self) -> &'static str {
        match self {
            Self::Acceptance(_) => "*update.Acceptance",
            Self::Rejection(_) => "*update.Rejection",
            Self::Response(_) => "*update.Response",
        }
    }
}

/// The state of an update when a message for it is applied.
enum State {
    /// It has no row, and the leader does not know of having sent it.
    Unknown,
    /// The worker was sent it, as a message or, after a reset, as an Admitted event in history.
    Sent(UpdateRecord),
    Accepted(UpdateRecord),
    Completed(UpdateRecord),
    /// An earlier message of the same completion has rejected it.
    Rejected,
}

/// The name of an update's state in Temporal's error texts.
///
/// A state is *provisional* if an earlier message of this completion caused it, since the
/// completion may yet be rejected as a whole.
fn state_name(completion: &Completion<'_, '_>, state: &State) -> &'static str {
    let is_provisional = |event_id: i64| {
        event_id > completion.completed_event_id
            && completion.tx.has(features::UPDATES_ANSWERED_ONCE)
    };

    match state {
        State::Sent(_) | State::Unknown => "Sent",
        State::Accepted(record) if is_provisional(record.accepted_event_id) => {
            "ProvisionallyAccepted"
        }
        State::Accepted(_) => "Accepted",
        State::Completed(record) if !is_provisional(record.completed_event_id) => "Completed",
        State::Completed(_) | State::Rejected => "ProvisionallyCompleted",
    }
}

fn bad<T>(text: String) -> CommandResult<T> {
    Err(Rejection::Bad(
        Cause::BadUpdateWorkflowExecutionMessage,
        text,
    ))
}

/// Handles a ProtocolMessage command, by applying the message that it refers to.
pub(super) fn apply_referenced_message(
    completion: &mut Completion<'_, '_>,
    message_id: &str,
) -> CommandResult<()> {
    if message_id.is_empty() {
        return bad("MessageID is not set on ProtocolMessageCommand.".into());
    }

    let messages = &mut completion.messages;
    // SDKs refer to their messages in order, so this is usually the first one.
    let index = messages.iter().position(|message| message.id == message_id);
    let Some(message) = index.and_then(|index| messages.remove(index)) else {
        return bad(format!(
            "ProtocolMessageCommand referenced absent message ID {message_id}"
        ));
    };
    apply_message(completion, &message)
}

/// Applies the messages that no command has referred to, unless a command has closed the run.
pub(super) fn apply_remaining_messages(completion: &mut Completion<'_, '_>) -> CommandResult<()> {
    for message in std::mem::take(&mut completion.messages) {
        if completion.run.is_open() {
            apply_message(completion, &message)?;
        }
    }
    Ok(())
}

/// Applies one message to its update, or rejects the completion if the update's state does not
/// allow the message. `Sent` means that the worker was given the update and has not answered yet. `Unknown` means
/// that the update has no row, and that the leader does not know of having sent it.
fn apply_message(completion: &mut Completion<'_, '_>, message: &Message) -> CommandResult<()> {
    let id = message.protocol_instance_id.as_str();
    let body = decode_body(completion.tx, message)?;
    let state = state_of(completion, id)?;

    match (body, state) {
        (Body::Acceptance(acceptance), State::Sent(record)) => {
            // An update that a reset has reapplied has an Admitted event, which holds its request already.
            let request = if record.admitted_event_id == 0 {
                sent_request(completion, id).cloned()
            } else {
                None
            };
            accept(completion, id, *acceptance, request, record);
        }
        // The leader has forgotten the update, but the worker's message quotes its request.
        (Body::Acceptance(mut acceptance), State::Unknown)
            if acceptance.accepted_request.is_some() =>
        {
            check_room_for_update(completion)?;
            let request = acceptance.accepted_request.take();
            accept(
                completion,
                id,
                *acceptance,
                request,
                UpdateRecord::default(),
            );
        }

        (Body::Response(response), State::Accepted(record)) => {
            complete(completion, id, *response, record);
            // Schedule the delivery of the update's completion callbacks.
            update_callbacks::completed(completion.tx, completion.run, id)?;
        }

        (Body::Rejection(rejection), State::Sent(record)) => {
            // An update that a reset has reapplied may have callbacks from its earlier acceptance.
            if record.admitted_event_id != 0 {
                let failure = rejection.failure.unwrap_or_default();
                update_callbacks::fail(completion.tx, completion.run, id, &failure)?;
            }
            completion.rejected_updates.insert(id.to_string());
        }
        // As for an acceptance, the quoted request stands in for an update that the leader has forgotten.
        (Body::Rejection(rejection), State::Unknown) if rejection.rejected_request.is_some() => {
            completion.rejected_updates.insert(id.to_string());
        }

        (_, State::Unknown) => {
            let hint = "This is most likely a transient error which will be resolved automatically by retries";
            return bad(format!("update {id} wasn't found on the server. {hint}"));
        }
        (body, state) => {
            let state = state_name(completion, &state);
            let text = format!("invalid state transition attempted for Update {id}");
            return bad(format!(
                "{text}: received {} message while in state {state}",
                body.name()
            ));
        }
    }
    Ok(())
}

/// Rejects the acceptance of an update that the leader has not counted, if the run has all the updates that it may have.
/// The next attempt of the task does not carry the update, and its caller is refused when it asks again.
fn check_room_for_update(completion: &Completion<'_, '_>) -> CommandResult<()> {
    let limit = completion.tx.context.limits.run.updates;
    let is_full = completion.run.record.update_count >= i64::from(limit);
    if is_full && completion.tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        return bad(format!(
            "limit on number of total updates has been reached ({limit})"
        ));
    }
    Ok(())
}

/// The request of an update, if the worker was sent it as a message with this task.
fn sent_request<'c>(completion: &Completion<'c, '_>, id: &str) -> Option<&'c Request> {
    completion.sent_updates.get(id).copied()
}

/// Indexes the requests of updates by their ids. Of two with one id, the first counts.
pub(super) fn by_id(requests: &[Request]) -> BTreeMap<&str, &Request> {
    let mut by_id = BTreeMap::new();
    for request in requests {
        by_id.entry(id_of(Some(request))).or_insert(request);
    }
    by_id
}

/// Decodes the body of a message, and checks its size.
fn decode_body(tx: &Transaction<'_>, message: &Message) -> CommandResult<Body> {
    let encoded = message.body.clone().unwrap_or_default();
    let type_name = encoded.type_url.rsplit('/').next().unwrap_or_default();
    let check_size = |size: usize| {
        let cause = Cause::BadUpdateWorkflowExecutionMessage;
        super::check_size(tx, cause, size, &format!("Message type {type_name}"))
    };
    // At older feature levels the whole message counts against the limit.
    if !tx.has(features::LIMITS_SPARE_RECEIVERS) {
        check_size(encoded.encoded_len())?;
    }

    let value = encoded.value.as_slice();
    let decoded = match type_name.strip_prefix(PACKAGE) {
        Some("Acceptance") => decode_at_level(tx, value)
            .map(Box::new)
            .map(Body::Acceptance),
        Some("Rejection") => decode_at_level(tx, value)
            .map(Box::new)
            .map(Body::Rejection),
        Some("Response") => Response::decode(value).map(Box::new).map(Body::Response),
        _ => return bad(format!("unsupported protocol message {type_name}")),
    };
    let body = match decoded {
        Ok(body) => body,
        Err(error) => return bad(format!("message {} does not decode: {error}", message.id)),
    };

    // A message may quote the update's request. That came from a client, so it does not count
    // against the worker's limit.
    let quoted_bytes = match &body {
        Body::Acceptance(acceptance) => size_of(acceptance.accepted_request.as_ref()),
        Body::Rejection(rejection) => size_of(rejection.rejected_request.as_ref()),
        Body::Response(_) => 0,
    };
    check_size(encoded.encoded_len().saturating_sub(quoted_bytes))?;
    Ok(body)
}

/// Decodes a body without the fields that the entry's feature level does not know. The request that it quotes may have some.
fn decode_at_level<M: NamedMessage>(
    tx: &Transaction<'_>,
    encoded: &[u8],
) -> Result<M, prost::DecodeError> {
    let known = without_later_fields::<M>(tx.context.version, encoded);
    M::decode(known.as_deref().unwrap_or(encoded))
}

/// The state of an update, including the effects of this completion's earlier messages.
fn state_of(completion: &Completion<'_, '_>, id: &str) -> Result<State, Fault> {
    if completion.rejected_updates.contains(id)
        && completion.tx.has(features::UPDATES_ANSWERED_ONCE)
    {
        return Ok(State::Rejected);
    }

    Ok(match find(completion.tx, completion.run, id)? {
        Some(record) if record.completed_event_id != 0 => State::Completed(record),
        Some(record) if record.accepted_event_id != 0 => State::Accepted(record),
        Some(record) => State::Sent(record),
        None if sent_request(completion, id).is_some() => State::Sent(UpdateRecord::default()),
        None => State::Unknown,
    })
}

/// Writes the Accepted event and the row of an update. `request` is quoted in the event, and is
/// `None` if an Admitted event already has it.
fn accept(
    completion: &mut Completion<'_, '_>,
    id: &str,
    acceptance: Acceptance,
    request: Option<Request>,
    mut record: UpdateRecord,
) {
    debug_assert!(
        record.accepted_event_id == 0,
        "the worker would run the update twice when it replays"
    );
    // The request came from a client, so its size is later subtracted from what the worker has written.
    completion.quoted_bytes += size_of(request.as_ref());
    let Completion { tx, run, .. } = completion;

    keep_context(&mut record, request.as_ref());
    let mut links = Vec::new();
    if let Some(request) = &request {
        // Store the completion callbacks that came with the request.
        update_callbacks::accepted(tx, run, id, request);
        if tx.has(features::NEXUS) {
            links = links_within_limits(request);
        }
    }

    let attributes = WorkflowExecutionUpdateAcceptedEventAttributes {
        protocol_instance_id: id.to_string(),
        accepted_request_message_id: acceptance.accepted_request_message_id,
        accepted_request_sequencing_event_id: acceptance.accepted_request_sequencing_event_id,
        accepted_request: request,
    };
    let event = NewEvent::from(Attributes::WorkflowExecutionUpdateAcceptedEventAttributes(
        attributes,
    ));
    record.accepted_event_id = run.write(tx, event.with_links(links));

    // An update that a reset brought back has a row already, and was counted then.
    if record.admitted_event_id == 0 {
        run.record.update_count += 1;
    }
    run.record.open_update_count += 1;
    put(tx, run, id, &record);
}

/// The links of an update's request that fit into an event. They lead back to the Nexus operation
/// that sent the update.
fn links_within_limits(request: &Request) -> Vec<Link> {
    request
        .links
        .iter()
        .filter(|link| link.encoded_len() <= limits::LINK_SIZE_MAX)
        .take(limits::LINKS_MAX)
        .cloned()
        .collect()
}

/// Writes the Completed event of an accepted update, and records in its row where that event is.
fn complete(
    completion: &mut Completion<'_, '_>,
    id: &str,
    response: Response,
    mut record: UpdateRecord,
) {
    debug_assert!(
        record.accepted_event_id != 0 && record.completed_event_id == 0,
        "an update is completed once, after it was accepted"
    );
    let Completion { tx, run, .. } = completion;

    let attributes = WorkflowExecutionUpdateCompletedEventAttributes {
        meta: response.meta,
        accepted_event_id: record.accepted_event_id,
        outcome: response.outcome,
    };
    record.completed_event_id = run.write(
        tx,
        Attributes::WorkflowExecutionUpdateCompletedEventAttributes(attributes),
    );
    record.completed_batch_event_id = run.batch_event_id();

    run.record.open_update_count -= 1;
    put(tx, run, id, &record);
}

/// Whether `task` is speculative and can be dropped without writing its events. A speculative task only carries
/// updates, and its events are not in history yet.
///
/// The worker must have done nothing but reject updates. It must also have seen no new events with
/// the task, or only a few and be able to process them again.
pub(super) fn leaves_no_trace(
    tx: &Transaction<'_>,
    run: &Run,
    task: &WorkflowTaskRecord,
    request: &RespondWorkflowTaskCompletedRequest,
) -> Result<bool, Fault> {
    if task.speculative_id == 0 {
        return Ok(false);
    }

    for message in &request.messages {
        let record = find(tx, run, &message.protocol_instance_id)?;
        let was_accepted = record.is_some_and(|record| record.accepted_event_id != 0);
        if was_accepted || !matches!(decode_body(tx, message), Ok(Body::Rejection(_))) {
            return Ok(false);
        }
    }
    if !request.commands.is_empty() || request.force_create_new_workflow_task {
        return Ok(false);
    }

    // Count the events between the previous task's Completed event, which follows its Started
    // event, and this task. As in Temporal, the events of that task's commands count as new.
    let new_event_count = task.scheduled_event_id - run.record.last_completed_started_event_id - 2;
    let can_rewind = request
        .capabilities
        .as_ref()
        .is_some_and(|capabilities| capabilities.discard_speculative_workflow_task_with_events);
    Ok(new_event_count <= 0 || (can_rewind && new_event_count <= limits::SPECULATIVE_EVENTS_MAX))
}
