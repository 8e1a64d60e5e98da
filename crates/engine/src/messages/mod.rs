//! Messages between entities: how one tells another something exactly once, wherever the two live.
//!
//! An entity never changes another in its own transition. It puts a message into its shard's outbox; the leader proposes it to
//! the destination's shard ([`deliver`]), then proposes what came of it to the source's ([`acknowledge`]), which applies the
//! outcome and removes the message. Either proposal may be lost or repeated, by leaders old and new, and messages inside one shard
//! travel the same way.
//!
//! **Why once.** A message's id is its source's hash slot and a sequence that grows with the source's log. The destination keeps the
//! outcome of each message that it executed, and answers a repeated one with it. It forgets outcomes only below the source slot's
//! *low-water mark*, which comes with a later delivery: the lowest sequence among the slot's messages to this shard that are still in the
//! outbox, or one past the last that was. Since new messages get higher sequences than all before, it only rises, also if
//! an old leader tells an old one. What is below it was acknowledged, so a late copy of it is dropped unexecuted. Outcomes thus
//! outlive the entities that they are about and end with the source's low-water mark. They are kept by source slot: a shard that is split
//! copies them to both halves, where those of the other half's entities are never asked for and end the same way.
//!
//! **A wrong mark.** The answer to such a late copy is an outcome of its own, *below the mark*. If the source still holds the message
//! when it applies that answer, the mark was wrong, and nothing says whether the message was executed. It is sent again under a new
//! id then. The receiver knows a repetition by the request id or the run that the message names, as after the loss of a majority.
//!
//! **Withdrawing.** What was sent cannot be unsent, only replaced under its id: then the one that arrives first is executed, and the
//! outcome tells which it was. A message that the same entry put into the outbox was never sent, and is just removed.
//!
//! This file knows ids and outcomes. What a message does at its destination is in `child`, `external` and `schedule`; what its sender does with
//! the outcome is in `relations` and `schedule`.

pub(crate) mod child;
mod external;

use std::collections::BTreeMap;

use mainstay_api::log::{self, Reply, reply};
use mainstay_api::record::{EntityMessage, MessageOutcome, entity_message::Body};
use mainstay_base::mark::{self, Fact};
use mainstay_base::{Limits, features, sometimes};

use crate::relations::{self, children};
use crate::state::outbox::{below_mark, done, is_below_mark};
use crate::state::store::{EntityKey, MessageId};
use crate::state::transaction::Transaction;
use crate::workflow::{early_limits, time_skipping};
use crate::{ApplyResult, Error, Note, Stop, empty, reply_of, schedule};

/// The id of a message. Refuses a source slot that is out of range.
fn id(source_slot: u32, sequence: u64) -> ApplyResult<MessageId> {
    let source_slot =
        u16::try_from(source_slot).map_err(|_| Error::invalid("there is no such slot"))?;
    Ok(MessageId {
        source_slot,
        sequence,
    })
}

/// Executes a batch of messages to entities of this shard, and replies with their outcomes in the same order. A message
/// that was executed before gets its recorded outcome.
///
/// A message's id is its sender's slot and a sequence number. All messages below a slot's *low-water mark* were
/// acknowledged, so their outcomes are forgotten and late copies of them are not executed.
pub(crate) fn deliver(
    tx: &mut Transaction<'_>,
    command: &log::DeliverMessages,
) -> ApplyResult<Reply> {
    let marks = raise_low_water_marks(tx, &command.floors)?;
    let mut outcomes = vec![done(); command.messages.len()];

    // Answer the repeated messages, and collect the others by receiver, each with its position in the batch.
    let mut unexecuted: BTreeMap<EntityKey, BTreeMap<MessageId, usize>> = BTreeMap::new();
    for (position, message) in command.messages.iter().enumerate() {
        let id = id(message.source_slot, message.sequence)?;
        let low_water_mark = marks
            .get(&id.source_slot)
            .copied()
            .unwrap_or(0)
            .max(tx.low_water_mark(id.source_slot)?);
        if id.sequence < low_water_mark {
            sometimes!("messages: late copy below its low-water mark");
            if tx.has(features::BELOW_MARK_OUTCOME) {
                outcomes[position] = below_mark();
            }
        } else if let Some(outcome) = tx.outcome(id)? {
            sometimes!("messages: redelivery answered with the recorded outcome");
            outcomes[position] = outcome;
        } else {
            let entity = EntityKey {
                namespace_id: message.namespace_id.clone(),
                workflow_id: message.workflow_id.clone(),
            };
            unexecuted.entry(entity).or_default().insert(id, position);
        }
    }

    // Execute them, one receiver at a time.
    let oldest = unexecuted
        .values()
        .flat_map(BTreeMap::values)
        .min()
        .copied();
    let entry_limits = tx.context.limits;
    for (entity, messages) in unexecuted {
        tx.context.limits = receiver_limits(command, &entity.namespace_id, entry_limits);
        tx.switch(entity);

        // A small message can make a schedule copy its input, so the bytes that an entry writes are limited. Messages
        // that are left without an outcome are sent again. The oldest is always executed, so that delivery advances.
        let has_oldest = messages.values().any(|position| Some(*position) == oldest);
        if tx.has(features::PACED_WORK) && tx.is_full() && !has_oldest {
            sometimes!("messages: delivery cut at its byte limit");
            for position in messages.into_values() {
                // The default stands for no outcome.
                outcomes[position] = MessageOutcome::default();
            }
            continue;
        }

        for (id, position) in messages {
            let outcome = receive(tx, &command.messages[position])?;
            // This informs the simulator's checks, and does nothing in production.
            mark::tell(|| Fact::Delivered {
                slot: id.source_slot,
                sequence: id.sequence,
            });
            tx.put_outcome(id, outcome.clone());
            outcomes[position] = outcome;
        }

        // These two steps end every command, but work only on the transaction's current entity.
        early_limits::end_oversized(tx)?;
        time_skipping::skip_idle(tx)?;
    }

    debug_assert_eq!(
        outcomes.len(),
        command.messages.len(),
        "an outcome is found by the place of its message"
    );
    Ok(reply_of(reply::Reply::MessageOutcomes(
        log::MessageOutcomes { outcomes },
    )))
}

/// The limits under which a delivery's messages to one namespace are executed.
fn receiver_limits(
    command: &log::DeliverMessages,
    namespace_id: &str,
    entry_limits: Limits,
) -> Limits {
    command
        .receiver_limits
        .iter()
        .find(|limits| limits.namespace_id == namespace_id)
        .map_or(entry_limits, |limits| limits.applied_to(entry_limits))
}

/// Raises the stored low-water marks to those of a delivery; none is lowered. Returns the raised marks by source slot.
fn raise_low_water_marks(
    tx: &mut Transaction<'_>,
    marks: &[log::MessageFloor],
) -> ApplyResult<BTreeMap<u16, u64>> {
    let mut raised = BTreeMap::new();
    for mark in marks {
        let mark = id(mark.source_slot, mark.sequence)?;
        if mark.sequence > tx.low_water_mark(mark.source_slot)? {
            tx.raise_low_water_mark(mark);
            raised.insert(mark.source_slot, mark.sequence);
        }
    }
    Ok(raised)
}

/// Executes one message at its destination. A refusal is an outcome too, so that it does not stop the rest of the batch.
fn receive(tx: &mut Transaction<'_>, message: &EntityMessage) -> ApplyResult<MessageOutcome> {
    let outcome = match &message.body {
        Some(Body::StartChild(start)) => child::start(tx, message, start),
        Some(Body::ReleaseChild(release)) => child::release(tx, release),
        Some(Body::CloseChild(close)) => child::parent_closed(tx, message, close),
        Some(Body::ChildClosed(closed)) => children::closed(tx, message, closed),
        Some(Body::SignalExternal(signal)) => self::external::signal(tx, message, signal),
        Some(Body::CancelExternal(cancel)) => self::external::request_cancel(tx, message, cancel),
        Some(Body::StartScheduled(start)) => schedule::start_workflow(tx, start),
        Some(Body::StopScheduled(stop)) => schedule::stop_workflow(tx, stop),
        Some(Body::ScheduledClosed(closed)) => schedule::workflow_closed(tx, closed),
        Some(Body::WithdrawStart(_)) => child::withdrawn(tx, message),
        Some(Body::AskChild(ask)) => child::asked(tx, message, ask),
        None => Ok(done()),
    };

    match outcome {
        Err(Stop::Refused(_)) => Ok(done()),
        outcome => outcome,
    }
}

/// Applies the outcomes of messages that this shard has sent, and removes the messages from its outbox. A message that
/// is no longer there was acknowledged before, and is skipped.
pub(crate) fn acknowledge(
    tx: &mut Transaction<'_>,
    command: &log::AcknowledgeMessages,
) -> ApplyResult<Reply> {
    // Group the messages by sender, in the order of their ids.
    let mut by_sender: BTreeMap<EntityKey, BTreeMap<MessageId, (EntityMessage, MessageOutcome)>> =
        BTreeMap::new();
    for acknowledged in &command.messages {
        let id = id(acknowledged.source_slot, acknowledged.sequence)?;
        let Some(message) = tx.message(id)? else {
            continue;
        };
        let source = EntityKey {
            namespace_id: message.source_namespace_id.clone(),
            workflow_id: message.source_workflow_id.clone(),
        };
        let outcome = acknowledged.outcome.clone().unwrap_or_default();
        by_sender
            .entry(source)
            .or_default()
            .insert(id, (message, outcome));
    }

    for (source, messages) in by_sender {
        tx.switch(source);
        for (id, (message, outcome)) in messages {
            // The receiver has dropped the message as a late copy of an acknowledged one. It is still in the outbox,
            // so it may never have been executed.
            if is_below_mark(&outcome) {
                send_again(tx, id, message)?;
                continue;
            }

            // This informs the simulator's checks, and does nothing in production.
            mark::tell(|| Fact::Acknowledged {
                slot: id.source_slot,
                sequence: id.sequence,
            });
            tx.remove_message(id);
            settle(tx, &message, &outcome)?;
        }

        // These two steps end every command, but work only on the transaction's current entity.
        early_limits::end_oversized(tx)?;
        time_skipping::skip_idle(tx)?;
    }

    Ok(empty())
}

/// Puts a message back into the outbox under a new, higher sequence number. Its receiver has dropped it as a late copy,
/// because the old number was below the low-water mark, under which all messages count as acknowledged.
fn send_again(
    tx: &mut Transaction<'_>,
    id: MessageId,
    mut message: EntityMessage,
) -> ApplyResult<()> {
    tx.notes.push(Note::MessageBelowMark {
        sender: message.source_workflow_id.clone(),
        receiver: message.workflow_id.clone(),
    });

    tx.remove_message(id);
    message.sequence = tx.next_message_id().sequence;

    // A run that waits for the outcome stores the message's sequence number, to be able to withdraw the message.
    match &message.body {
        Some(Body::StartChild(_) | Body::WithdrawStart(_)) => {
            children::renumber(tx, &message, id.sequence)?
        }
        Some(Body::SignalExternal(_) | Body::CancelExternal(_)) => {
            relations::external::renumber(tx, &message)?
        }
        _ => {}
    }

    tx.put_message(message);
    Ok(())
}

/// Gives the outcome of a message to its sender. A refusal is ignored, so that it does not stop the rest of the batch.
fn settle(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    outcome: &MessageOutcome,
) -> ApplyResult<()> {
    let Some(outcome) = &outcome.outcome else {
        return Ok(());
    };

    let settled = match &message.body {
        Some(Body::StartChild(start)) => children::start_answered(tx, message, start, outcome),
        Some(Body::WithdrawStart(withdrawn)) => {
            children::withdrawal_answered(tx, message, withdrawn, outcome);
            Ok(())
        }
        Some(Body::AskChild(_)) => children::ask_answered(tx, message, outcome),
        Some(Body::SignalExternal(signal)) => {
            relations::external::signal_answered(tx, message, signal, outcome)
        }
        Some(Body::CancelExternal(cancel)) => {
            relations::external::cancel_answered(tx, message, cancel, outcome)
        }
        Some(Body::StartScheduled(start)) => schedule::start_answered(tx, message, start, outcome),
        // The senders of the remaining messages wait for no outcome.
        Some(Body::ReleaseChild(_) | Body::CloseChild(_) | Body::ChildClosed(_)) => Ok(()),
        Some(Body::StopScheduled(_) | Body::ScheduledClosed(_)) | None => Ok(()),
    };

    match settled {
        Err(Stop::Refused(_)) => Ok(()),
        settled => settled,
    }
}
