//! Repairs what two entities know of each other, after the logs of their shards have ended at different moments: one has forgotten what it told
//! the other, or what it was told.
//!
//! Nothing that both can find out by themselves is repaired here. The outcomes of messages are forgotten on both sides,
//! so a message that is still in an outbox is executed again, and recognised by its request id if it was executed
//! before. That leaves the messages that no outbox has any more: they are put there again, or their entity is marked.
//! The comparison that finds the needed repairs is not part of the engine.
//!
//! The same repairs make up for messages that were acknowledged and never executed. Those come
//! through the log of a running cluster ([`apply`]), some time after the comparison, and may come
//! twice. So each of them does nothing once its entity no longer needs it.
//!
//! The repairs of Nexus operations are the exception. No entry can ask for them: they are made offline, right after the comparison.

use std::sync::Arc;

use mainstay_api::log::{RepairRelation, Reply, repair_relation::Kind};
use mainstay_api::record::{
    ChildRecord, CloseChild, ReleaseChild, StartChild, entity_message::Body,
};
use mainstay_api::temporal::enums::v1::ParentClosePolicy as Policy;
use mainstay_base::{RunId, features};

use crate::messages::child::release;
use crate::nexus::operation::LostCall;
use crate::nexus::{callbacks, in_workflow, standalone};
use crate::relations::{children, external};
use crate::state::event::Attributes;
use crate::state::outbox::{self, Address};
use crate::state::run::Run;
use crate::state::store::{Change, EntityKey, Fault, MessageId, Store};
use crate::state::transaction::Transaction;
use crate::workflow::report;
use crate::{ApplyResult, Context, Error, Stop, empty, schedule, standalone_activity};

/// One repair, which is carried out at one entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// A child that a run knows to have started is missing: it begins again, under the run id that is known.
    StartChild {
        /// The parent.
        run: RunId,
        /// The event that asked for the child.
        initiated_event_id: i64,
    },
    /// A child does not know that it may begin. Its parent may have no row of it any more, so nothing is sent.
    Release {
        /// The child.
        run: RunId,
    },
    /// A child does not know that its parent has closed.
    CloseChild {
        /// The parent.
        run: RunId,
        /// The event that asked for the child.
        initiated_event_id: i64,
    },
    /// The chain of a run has ended, and the parent or schedule that waits for it does not know.
    TellEnd {
        /// Any run of the chain.
        run: RunId,
    },
    /// The parent of a run does not know that it has started it.
    Orphan {
        /// The child.
        run: RunId,
    },
    /// The workflow of a schedule's action is missing: it begins again, under the run id that is known.
    StartAction {
        /// The action.
        number: i64,
    },
    /// A parent waits for the answer to a start that is in no outbox.
    ResendStart {
        /// The parent.
        run: RunId,
        /// The event that asked for the child.
        initiated_event_id: i64,
    },
    /// A parent waits for a child that will not report to it by itself. If the child is gone, the
    /// parent records it as terminated.
    AskChild {
        /// The parent.
        run: RunId,
        /// The event that asked for the child.
        initiated_event_id: i64,
    },
    /// A signal or a cancel request has not reached its receiver.
    ResendRequest {
        /// The sender.
        run: RunId,
        /// The event that sent it.
        initiated_event_id: i64,
        /// The run that lacked it at the comparison. Another workflow may have taken its id since.
        receiver: RunId,
    },
    /// The workflow of a schedule's action does not know that it must make way.
    StopAction {
        /// The action.
        number: i64,
    },
    /// A schedule waits for a workflow that can no longer report its end.
    ForgetAction {
        /// The action.
        number: i64,
    },
    /// A Nexus operation still waits for the result that a completion callback has delivered.
    DeliverCallback {
        /// The workflow or standalone activity that has the callback.
        run: RunId,
        /// The callback.
        id: i64,
    },
    /// The handler of a started Nexus operation is missing: the start is sent again, with the same request id.
    StartOperation {
        /// The calling workflow, or the standalone operation.
        run: RunId,
        /// The event that scheduled the operation; 0 for a standalone one.
        scheduled_event_id: i64,
    },
    /// The handler of a Nexus operation does not know of the cancellation that it had accepted.
    CancelOperation {
        /// The calling workflow, or the standalone operation.
        run: RunId,
        /// The event that scheduled the operation; 0 for a standalone one.
        scheduled_event_id: i64,
    },
}

/// Carries out the repair that an operator has asked for. It makes up for a message between two entities that was lost.
pub(crate) fn apply(tx: &mut Transaction<'_>, command: &RepairRelation) -> ApplyResult<Reply> {
    let run: RunId = command
        .run_id
        .parse()
        .map_err(|_| Error::invalid("Invalid RunId."))?;
    // The number is that of a schedule's action or the id of an Initiated event, depending on the kind of repair.
    let number = command.number;
    let initiated_event_id = number;

    let repair = match command.kind() {
        Kind::ListAgain if tx.has(features::LISTS_IN_ANY_ATTRIBUTE) => return list_again(tx, run),
        // A replica of an earlier release reads a kind that it does not know as unspecified.
        Kind::Unspecified | Kind::ListAgain => {
            return Err(Error::invalid("the kind of repair is not set").into());
        }
        Kind::ResendStart => Repair::ResendStart {
            run,
            initiated_event_id,
        },
        Kind::Release => Repair::Release { run },
        Kind::CloseChild => Repair::CloseChild {
            run,
            initiated_event_id,
        },
        Kind::TellEnd => Repair::TellEnd { run },
        Kind::AskChild => Repair::AskChild {
            run,
            initiated_event_id,
        },
        Kind::ResendRequest => Repair::ResendRequest {
            run,
            initiated_event_id,
            receiver: command
                .receiver_run_id
                .parse()
                .map_err(|_| Error::invalid("receiver_run_id must be a run id"))?,
        },
        Kind::StopAction => Repair::StopAction { number },
        Kind::ForgetAction => Repair::ForgetAction { number },
    };

    // A schedule that was deleted and created again numbers its actions anew.
    let exists = match command.kind() {
        Kind::StopAction | Kind::ForgetAction => schedule::is_alive(tx, &run.to_string())?,
        _ => Run::find(tx, run)?.is_some(),
    };
    if !exists {
        return Err(Error::not_found(format!("run {run} no longer exists")).into());
    }

    carry_out(tx, repair)?;
    Ok(empty())
}

/// Writes a run's visibility record again, so that it gets the postings of the current feature level.
fn list_again(tx: &mut Transaction<'_>, id: RunId) -> ApplyResult<Reply> {
    let Some(mut run) = Run::find(tx, id)? else {
        return Err(Error::not_found(format!("run {id} no longer exists")).into());
    };
    run.mark_listed();
    run.save_uncounted(tx);

    // The run must not skip time after this command, because that would write an event.
    tx.clocked.clear();
    Ok(empty())
}

/// Carries out one repair offline, and returns the changes to write. The context must be one that no entry had and
/// none will have, since run ids and sequences are made from it.
///
/// # Errors
/// If the store fails or holds bytes that do not decode.
pub fn repair(
    context: &Context,
    store: &dyn Store,
    entity: &EntityKey,
    repair: Repair,
) -> Result<Vec<Change>, Fault> {
    let mut tx = Transaction::new(*context, store, Arc::new(entity.clone()));
    match carry_out(&mut tx, repair) {
        // A refusal means that the subject of the repair is gone, so nothing is left to do.
        Ok(()) | Err(Stop::Refused(_)) => tx.into_changes(),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}

/// Carries out a repair at the transaction's entity. A repair makes up for what one of two related entities has lost,
/// as after a quorum loss, mostly by sending a message again.
fn carry_out(tx: &mut Transaction<'_>, repair: Repair) -> ApplyResult<()> {
    match repair {
        // The parent has recorded the start, but the child is missing. It begins again under the same run id.
        Repair::StartChild {
            run,
            initiated_event_id,
        } => {
            let Some((run, child)) = child(tx, run, initiated_event_id)? else {
                return Ok(());
            };
            if let Some(mut start) = start_of(tx, &run, initiated_event_id)? {
                start.run_id.clone_from(&child.run_id);
                send(tx, &run, &child, Body::StartChild(start));
            }
        }
        // The child still waits for its parent's permission to begin. The handler of that message is called directly,
        // so its outcome has no recipient.
        Repair::Release { run } => drop(release(
            tx,
            &ReleaseChild {
                run_id: run.to_string(),
            },
        )?),
        // The child has not learnt that its parent has closed.
        Repair::CloseChild {
            run,
            initiated_event_id,
        } => {
            let Some((run, child)) = child(tx, run, initiated_event_id)? else {
                return Ok(());
            };
            // An abandoned child must get no message: the receiver terminates it unless the policy is `RequestCancel`.
            if run.is_open() || child.policy() == Policy::Abandon {
                return Ok(());
            }

            let close = CloseChild {
                first_run_id: child.run_id.clone(),
                policy: child.policy,
            };
            send(tx, &run, &child, Body::CloseChild(close));
        }
        // The parent or schedule has not learnt that the run's chain has ended.
        Repair::TellEnd { run } => {
            if let Some(run) = Run::find(tx, run)? {
                report::end_again(tx, &run)?;
            }
        }
        // The parent has forgotten this child. Its next start with that workflow id adopts the flagged run. Setting the
        // flag does not count as a state transition.
        Repair::Orphan { run } => {
            if let Some(mut run) = Run::find(tx, run)? {
                run.details_mut(tx).is_orphan = true;
                run.save_uncounted(tx);
            }
        }
        // The workflow of the schedule's action with this number is missing.
        Repair::StartAction { number } => schedule::start_again(tx, number)?,
        // The parent has not recorded the start, and waits for the answer to a message that is in no outbox.
        Repair::ResendStart {
            run,
            initiated_event_id,
        } => resend_start(tx, run, initiated_event_id)?,
        // The child is asked to report its end to this run. If it is gone, the parent records it as terminated.
        Repair::AskChild {
            run,
            initiated_event_id,
        } => {
            if let Some((run, child)) = child(tx, run, initiated_event_id)?
                && run.is_open()
                && !child.run_id.is_empty()
            {
                children::ask(tx, &run, &child);
            }
        }
        // A signal or a cancel request has not reached the other workflow.
        Repair::ResendRequest {
            run,
            initiated_event_id,
            receiver,
        } => resend_request(tx, run, initiated_event_id, receiver)?,
        // The action's workflow has not learnt that the overlap policy cancels or terminates it.
        Repair::StopAction { number } => schedule::stop_again(tx, number)?,
        // The action's workflow can no longer report its end, so the schedule stops waiting for it.
        Repair::ForgetAction { number } => schedule::forget_action(tx, number)?,
        // The Nexus operation at the other end has lost the result that this callback delivered.
        Repair::DeliverCallback { run, id } => deliver_callback(tx, &run.to_string(), id)?,
        // In the last two cases, a Nexus handler has lost the start or the cancellation that it had accepted.
        Repair::StartOperation {
            run,
            scheduled_event_id,
        } => repeat_call(tx, &run.to_string(), scheduled_event_id, LostCall::Start)?,
        Repair::CancelOperation {
            run,
            scheduled_event_id,
        } => repeat_call(
            tx,
            &run.to_string(),
            scheduled_event_id,
            LostCall::Cancellation,
        )?,
    }
    Ok(())
}

/// Delivers a callback of a workflow or a standalone activity again.
fn deliver_callback(tx: &mut Transaction<'_>, run_id: &str, id: i64) -> ApplyResult<()> {
    if standalone_activity::has_run(tx, run_id)? {
        standalone_activity::callbacks::deliver_again(tx, run_id, id)
    } else {
        callbacks::deliver_again(tx, run_id, id)
    }
}

/// Has a started Nexus operation repeat the start or the cancellation that its handler has lost. A `scheduled_event_id`
/// of 0 means a standalone operation.
fn repeat_call(
    tx: &mut Transaction<'_>,
    run_id: &str,
    scheduled_event_id: i64,
    lost: LostCall,
) -> ApplyResult<()> {
    if scheduled_event_id == 0 {
        return standalone::repeat(tx, run_id, lost);
    }

    let run = Run::load_open(tx, run_id)?;
    let Some(mut operation) = in_workflow::find(tx, run.id, scheduled_event_id)? else {
        return Ok(());
    };

    // The row has dropped its input when the operation started.
    let scheduled = report::event(tx, &run, scheduled_event_id)?.and_then(|event| event.attributes);
    if let Some(Attributes::NexusOperationScheduledEventAttributes(scheduled)) = scheduled {
        operation.input = scheduled.input;
    }

    in_workflow::repeat(tx, &run, operation, lost);
    Ok(())
}

/// Sends the start of a child again, if the parent still waits for its answer and no outbox has it.
///
/// The start has the request id of the lost one, so a child that did start is not started twice.
fn resend_start(tx: &mut Transaction<'_>, run: RunId, initiated_event_id: i64) -> ApplyResult<()> {
    let Some((run, mut child)) = child(tx, run, initiated_event_id)? else {
        return Ok(());
    };

    let message_id = MessageId {
        source_slot: tx.slot(),
        sequence: child.sequence,
    };
    let awaits_answer = run.is_open() && child.run_id.is_empty();
    if !awaits_answer || tx.message(message_id)?.is_some() {
        return Ok(());
    }
    let Some(start) = start_of(tx, &run, initiated_event_id)? else {
        return Ok(());
    };

    // The parent finds the message by this sequence if it closes before the answer comes.
    child.sequence = send(tx, &run, &child, Body::StartChild(start));
    tx.put(children::row(run.id, initiated_event_id), &child);
    Ok(())
}

/// Sends the signal or the cancel request of an Initiated event again, to the run `receiver`.
fn resend_request(
    tx: &mut Transaction<'_>,
    run: RunId,
    initiated_event_id: i64,
    receiver: RunId,
) -> ApplyResult<()> {
    let Some(run) = Run::find(tx, run)? else {
        return Ok(());
    };

    // The search for an event goes back from its id, which must not be far beyond the history.
    let is_in_history = (1..run.record.next_event_id).contains(&initiated_event_id);
    let event = if is_in_history {
        report::event(tx, &run, initiated_event_id)?
    } else {
        None
    };
    let Some(initiated) = event.and_then(|event| event.attributes) else {
        return Err(Error::invalid(format!("the run has no event {initiated_event_id}")).into());
    };

    external::resend(tx, &run, initiated_event_id, &initiated, receiver)
}

/// The message that starts the child of one of the run's Initiated events. `None` if the run has no event with that id,
/// or if it initiates no child.
fn start_of(
    tx: &Transaction<'_>,
    run: &Run,
    initiated_event_id: i64,
) -> ApplyResult<Option<StartChild>> {
    let Some(event) = report::event(tx, run, initiated_event_id)? else {
        return Ok(None);
    };
    let Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(initiated)) =
        event.attributes
    else {
        return Ok(None);
    };
    Ok(Some(children::start_of(
        tx,
        run,
        initiated_event_id,
        &initiated,
        event.user_metadata,
    )))
}

/// Finds a parent run, and its record of the child that this event has asked for.
fn child(
    tx: &Transaction<'_>,
    run: RunId,
    initiated_event_id: i64,
) -> ApplyResult<Option<(Run, ChildRecord)>> {
    let Some(run) = Run::find(tx, run)? else {
        return Ok(None);
    };
    let child = tx.get(&children::row(run.id, initiated_event_id))?;
    Ok(child.map(|child| (run, child)))
}

/// Puts a message from a parent to its child into the outbox, and returns the message's sequence.
fn send(tx: &mut Transaction<'_>, run: &Run, child: &ChildRecord, body: Body) -> u64 {
    let namespace_id = tx.entity.namespace_id.clone();
    let initiated_event_id = child.initiated_event_id;
    let to = Address {
        namespace_id: &namespace_id,
        workflow_id: &child.workflow_id,
        initiated_event_id,
    };
    outbox::send(tx, run, &to, body)
}
