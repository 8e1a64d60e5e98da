//! Messages that need no outcome, because they *consume* what their receiver must have for them to do anything:
//!
//! | message | needs, and ends |
//! |---|---|
//! | `ReleaseChild` | the wait of the run that it names, which only the creation of that run begins |
//! | `ChildClosed` | the child's row in the open parent run, which only that run's Initiated event adds |
//!
//! So a receiver that still has this has never executed the message, and a repetition finds nothing to do. Their senders
//! ignore outcomes. This saves each child two outcomes, and the low-water mark of its slot.
//!
//! A message that finds its receiver in another state goes the usual way: it may be a repetition, or the first close that
//! reaches a parent which has closed or was reset.

use mainstay_api::record::{EntityMessage, entity_message::Body};
use mainstay_base::{Knob, features, sometimes};

use super::child;
use crate::relations::children;
use crate::relations::loaded_parent::LoadedParent;
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Stop};

/// It must never change, since rows depend on it.
const IS_ENABLED: Knob<bool> = Knob::new("messages: consumed without an outcome", true, &[false]);

/// Whether a message is of a kind that [`try_execute`] may execute.
pub(super) fn is_candidate(tx: &Transaction<'_>, message: &EntityMessage) -> bool {
    let is_of_kind = match &message.body {
        // An empty id means the current run, which a repetition might find to be another.
        Some(Body::ReleaseChild(release)) => !release.run_id.is_empty(),
        Some(Body::ChildClosed(_)) => true,
        _ => false,
    };
    is_of_kind && tx.has(features::CONSUMED_MESSAGES) && IS_ENABLED.get()
}

/// Executes a message if its receiver still has what it consumes, and returns whether it did. Otherwise it changes nothing.
pub(super) fn try_execute(
    tx: &mut Transaction<'_>,
    parent: &mut LoadedParent,
    message: &EntityMessage,
) -> ApplyResult<bool> {
    let executed = match &message.body {
        Some(Body::ReleaseChild(release)) => {
            parent.save(tx);
            child::release(tx, release)
        }
        Some(Body::ChildClosed(closed)) => children::close_if_awaited(tx, parent, message, closed),
        _ => Ok(false),
    };

    let is_executed = match executed {
        Err(Stop::Refused(_)) => false,
        executed => executed?,
    };
    sometimes!(is_executed, "messages: executed without an outcome");
    sometimes!(!is_executed, "messages: nothing left to consume");
    Ok(is_executed)
}
