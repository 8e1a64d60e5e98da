//! Sending messages to other entities through the shard's outbox, and a few helpers for their
//! receivers. Delivery is in `messages`.

use mainstay_api::record::{
    Done, EntityMessage, MessageOutcome, entity_message::Body, message_outcome::Outcome,
};
use mainstay_api::temporal::common::v1::WorkflowExecution;

use crate::state::run::Run;
use crate::state::store::MessageId;
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Stop};

/// The destination of a message.
pub(crate) struct Address<'a> {
    pub(crate) namespace_id: &'a str,
    pub(crate) workflow_id: &'a str,
    /// The event in the sender's history that caused the message, or 0.
    pub(crate) initiated_event_id: i64,
}

/// The run of the current entity that sends a message. For a schedule, the id of its incarnation.
pub(crate) struct Sender<'a> {
    pub(crate) run_id: &'a str,
}

/// Puts a message from a workflow's run into the outbox, and returns its sequence.
pub(crate) fn send(tx: &mut Transaction<'_>, run: &Run, to: &Address<'_>, body: Body) -> u64 {
    let id = tx.next_message_id();
    let message = message(tx, &sender(run), id, to, body);
    tx.put_message(message);
    id.sequence
}

/// Puts a message of an entity that is no workflow into the outbox.
pub(crate) fn send_from(tx: &mut Transaction<'_>, from: &Sender<'_>, to: &Address<'_>, body: Body) {
    let id = tx.next_message_id();
    let message = message(tx, from, id, to, body);
    tx.put_message(message);
}

/// Withdraws the message of this run with `sequence`.
///
/// If the current entry sent it, it cannot have been delivered and is simply removed. Otherwise a
/// message with `body` takes its place, under the same id.
pub(crate) fn replace(
    tx: &mut Transaction<'_>,
    run: &Run,
    sequence: u64,
    to: &Address<'_>,
    body: Body,
) {
    let id = MessageId {
        source_slot: tx.slot(),
        sequence,
    };

    if tx.is_sent_by_this_entry(id) {
        tx.remove_message(id);
    } else {
        let message = message(tx, &sender(run), id, to, body);
        tx.put_message(message);
    }
}

fn sender(run: &Run) -> Sender<'_> {
    Sender {
        run_id: &run.record.run_id,
    }
}

fn message(
    tx: &Transaction<'_>,
    from: &Sender<'_>,
    id: MessageId,
    to: &Address<'_>,
    body: Body,
) -> EntityMessage {
    EntityMessage {
        source_slot: u32::from(id.source_slot),
        sequence: id.sequence,
        source_namespace_id: tx.entity.namespace_id.clone(),
        source_workflow_id: tx.entity.workflow_id.clone(),
        source_run_id: from.run_id.to_string(),
        namespace_id: to.namespace_id.to_string(),
        workflow_id: to.workflow_id.to_string(),
        initiated_event_id: to.initiated_event_id,
        body: Some(body),
    }
}

/// The outcome of a message that was executed and has no result.
pub(crate) fn done() -> MessageOutcome {
    MessageOutcome {
        outcome: Some(Outcome::Done(Done {})),
    }
}

/// The outcome of a message that was not executed, because it is below its low-water mark.
pub(crate) fn below_mark() -> MessageOutcome {
    MessageOutcome {
        outcome: Some(Outcome::BelowMark(Done {})),
    }
}

/// Whether the destination did not know a message's outcome, because the message is below the
/// low-water mark of its source slot.
#[must_use]
pub fn is_below_mark(outcome: &MessageOutcome) -> bool {
    matches!(outcome.outcome, Some(Outcome::BelowMark(_)))
}

/// Loads a run of the current entity, if it exists and is open. An empty `run_id` means the current
/// run.
pub(crate) fn open_run(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Option<Run>> {
    match Run::load(tx, run_id) {
        Ok(run) => Ok(Some(run).filter(Run::is_open)),
        Err(Stop::Refused(_)) => Ok(None),
        Err(broken) => Err(broken),
    }
}

/// Whether `run` is a child of the run that sent `message`. Only the recorded parent run counts,
/// not a run that was made by resetting it.
pub(crate) fn is_child_of(tx: &Transaction<'_>, run: &Run, message: &EntityMessage) -> bool {
    if !run.record.is_child {
        return false;
    }

    let details = run.details(tx);
    details.parent_namespace_id == message.source_namespace_id
        && details.parent_workflow_id == message.source_workflow_id
        && details.parent_run_id == message.source_run_id
}

/// The workflow that sent a message.
pub(crate) fn sent_by(message: &EntityMessage) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: message.source_workflow_id.clone(),
        run_id: message.source_run_id.clone(),
    }
}
