//! Repairs what two entities know of each other, after the logs of their shards have ended at different moments: one has forgotten what it told
//! the other, or what it was told.
//!
//! Nothing that both can find out by themselves is repaired here. Outcomes of messages are forgotten on both sides, so what is in an outbox is
//! executed again, and known by its request id if it was before. What is left is what no outbox has any more. It is put there again, or marked.
//! Who compares the entities is above the engine.

use std::sync::Arc;

use mainstay_api::record::{ChildRecord, CloseChild, ReleaseChild, entity_message::Body};
use mainstay_base::RunId;

use crate::messages::child::release;
use crate::schedule;
use crate::state::event::Attributes;
use crate::state::outbox::{self, Address};
use crate::state::run::Run;
use crate::state::store::{Change, EntityKey, Fault, Store};
use crate::state::transaction::Transaction;
use crate::workflow::report;
use crate::{ApplyResult, Context, Stop, relations::children};

/// What an entity has to do.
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
    /// The chain of a run has ended, and who waits for it does not know.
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
}

/// Repairs one thing. The context must be one that no entry had and none will have.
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
        // What it was about is gone.
        Ok(()) | Err(Stop::Refused(_)) => tx.into_changes(),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}

fn carry_out(tx: &mut Transaction<'_>, repair: Repair) -> ApplyResult<()> {
    match repair {
        Repair::StartChild {
            run,
            initiated_event_id,
        } => {
            let Some((run, child)) = child(tx, run, initiated_event_id)? else {
                return Ok(());
            };
            let Some(event) = report::event(tx, &run, initiated_event_id)? else {
                return Ok(());
            };
            let metadata = event.user_metadata;
            if let Some(Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a)) =
                event.attributes
            {
                let mut start = children::start_of(tx, &run, initiated_event_id, &a, metadata);
                start.run_id.clone_from(&child.run_id);
                send(tx, &run, &child, Body::StartChild(start));
            }
        }
        Repair::Release { run } => drop(release(
            tx,
            &ReleaseChild {
                run_id: run.to_string(),
            },
        )?),
        Repair::CloseChild {
            run,
            initiated_event_id,
        } => {
            let Some((run, child)) = child(tx, run, initiated_event_id)? else {
                return Ok(());
            };
            let close = CloseChild {
                first_run_id: child.run_id.clone(),
                policy: child.policy,
            };
            send(tx, &run, &child, Body::CloseChild(close));
        }
        Repair::TellEnd { run } => {
            if let Some(run) = Run::find(tx, run)? {
                report::end_again(tx, &run)?;
            }
        }
        Repair::Orphan { run } => {
            if let Some(mut run) = Run::find(tx, run)? {
                run.details_mut(tx).is_orphan = true;
                run.save_uncounted(tx);
            }
        }
        Repair::StartAction { number } => schedule::start_again(tx, number)?,
    }
    Ok(())
}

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

fn send(tx: &mut Transaction<'_>, run: &Run, child: &ChildRecord, body: Body) {
    let namespace_id = tx.entity.namespace_id.clone();
    let initiated_event_id = child.initiated_event_id;
    let to = Address {
        namespace_id: &namespace_id,
        workflow_id: &child.workflow_id,
        initiated_event_id,
    };
    outbox::send(tx, run, &to, body);
}
