//! Messages to other entities, as their sender writes them: into the outbox of its shard. How they travel is in `messages`.

use mainstay_api::record::{
    Done, EntityMessage, MessageOutcome, entity_message::Body, message_outcome::Outcome,
};
use mainstay_api::temporal::common::v1::WorkflowExecution;

use crate::state::run::Run;
use crate::state::store::MessageId;
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Stop};

/// Where a message goes, and why.
pub(crate) struct Address<'a> {
    pub(crate) namespace_id: &'a str,
    pub(crate) workflow_id: &'a str,
    /// The event that caused it, or 0.
    pub(crate) initiated_event_id: i64,
}

/// Which life of the entity at hand sends a message.
pub(crate) struct Sender<'a> {
    pub(crate) run_id: &'a str,
}

/// Puts a message of this run into the outbox; answers its sequence.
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

/// Takes a message of this run back: removes it if nobody can have seen it, else puts another in its place.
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
    if tx.is_own_message(id) {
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

/// The outcome that says nothing but that the message was executed.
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

/// Whether a destination could not say what came of a message, because it is below its low-water mark.
#[must_use]
pub fn is_below_mark(outcome: &MessageOutcome) -> bool {
    matches!(outcome.outcome, Some(Outcome::BelowMark(_)))
}

/// The run of the entity at hand with this id, if it exists and is open.
pub(crate) fn open_run(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Option<Run>> {
    match Run::load(tx, run_id) {
        Ok(run) => Ok(Some(run).filter(Run::is_open)),
        Err(Stop::Refused(_)) => Ok(None),
        Err(broken) => Err(broken),
    }
}

/// Whether this run is a child of the run that sent the message: as recorded, not of one that it was reset to.
pub(crate) fn is_child_of(tx: &Transaction<'_>, run: &Run, message: &EntityMessage) -> bool {
    if !run.record.is_child {
        return false;
    }
    let d = run.details(tx);
    d.parent_namespace_id == message.source_namespace_id
        && d.parent_workflow_id == message.source_workflow_id
        && d.parent_run_id == message.source_run_id
}

/// The workflow that sent a message.
pub(crate) fn sent_by(message: &EntityMessage) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: message.source_workflow_id.clone(),
        run_id: message.source_run_id.clone(),
    }
}
