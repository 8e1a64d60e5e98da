//! The shard's part in concurrency limits: it stores the lowest valid permit of each limited queue, and lists the permits that its attempts hold.
//!
//! One entry, `FencePermits`, both raises the lowest permit and makes the list. So a queue's owner learns of every attempt that has started
//! with an older permit, and no such attempt starts afterwards. A shard that a split has made has no lowest permit, and accepts none until an
//! owner has begun a session there. (Design: docs/internals/activities.md.)
//!
//! Despite its name in the log, that entry has nothing to do with the fence that stops a cluster for its standby.

use std::collections::BTreeSet;

use mainstay_api::log::{
    Command, FencePermits, FencedPermits, HeldPermit, Reply, command::Op, reply,
};
use mainstay_api::record::{Permit, TaskRow, task_row::Kind};
use mainstay_base::sometimes;
use mainstay_engine::Error;
use mainstay_storage::StorageError;
use prost::Message;

use crate::isolation::rows_below;
use crate::keys::after;
use crate::overlay::Overlay;
use crate::serving::{ServedSlots, slot_of_task};
use crate::{Shard, decode};

/// The row's name in the error if it does not decode.
const WHAT: &str = "the fence of a task queue";

/// The session of the queue's owner that granted a permit. A later session compares as greater.
fn session(permit: &Permit) -> (u64, u64) {
    (permit.term, permit.nonce)
}

/// Whether a command would start an attempt with a permit that the queue's owner may no longer count. Such a command must be refused.
///
/// A permit admits one activity attempt under a queue's concurrency limit. It is valid only if it is of the same
/// owner's session as the lowest permit that this shard has stored for the queue, and is not below that one.
pub(crate) fn is_void(overlay: &Overlay<'_>, command: &Command) -> Result<bool, StorageError> {
    let Some(Op::StartActivityTask(start)) = &command.op else {
        return Ok(false);
    };
    let Some(permit) = &start.permit else {
        return Ok(false);
    };

    let queue = start
        .poll
        .as_ref()
        .and_then(|poll| poll.task_queue.as_ref())
        .map_or("", |queue| &queue.name);
    let key = overlay.keys.lowest_permit(&command.namespace_id, queue);
    let lowest: Option<Permit> = overlay.record(&key, WHAT)?;

    let is_valid = lowest.is_some_and(|lowest| {
        session(&lowest) == session(permit) && lowest.number <= permit.number
    });
    sometimes!(!is_valid, "permits: start with a void permit");
    Ok(!is_valid)
}

/// Handles `FencePermits`: raises a queue's lowest valid permit, and replies with it and with the permits that running attempts hold.
/// A permit admits one activity attempt under the queue's concurrency limit, and the queue's owner grants them in
/// sessions.
///
/// If the command is of an outdated session, the stored permit stays, and the caller sees that from the reply.
pub(crate) fn raise_lowest(
    overlay: &mut Overlay<'_>,
    serving: &ServedSlots,
    namespace_id: &str,
    command: &FencePermits,
) -> Result<Result<Reply, Error>, StorageError> {
    // A shard is arriving while it is the target of a split that is still copying rows to it.
    if serving.0.arriving {
        return Ok(Err(Error::Unavailable(
            "the shard does not have all of its rows yet".into(),
        )));
    }
    if serving.is_retired() {
        // The caller heard of this shard while the split's source had frozen the slots. It asks the source again, which
        // kept them.
        return Ok(Err(Error::Unavailable(
            "the split that made the shard was aborted".into(),
        )));
    }

    let key = overlay
        .keys
        .lowest_permit(namespace_id, &command.task_queue);
    let stored = overlay.record::<Permit>(&key, WHAT)?.unwrap_or_default();
    let requested = command.lowest.unwrap_or_default();

    // `begins` says that the command opens a session. Without it, only a permit of the stored session can be raised.
    let raises_in_session =
        session(&stored) == session(&requested) && stored.number < requested.number;
    let begins_later_session = command.begins && session(&stored) < session(&requested);
    let lowest = if raises_in_session || begins_later_session {
        overlay.put(key, requested.encode_to_vec().into());
        requested
    } else {
        stored
    };

    // `left` lists the slots that this shard has given away in splits. Their permits are not in `held`.
    let answer = FencedPermits {
        lowest: Some(lowest),
        held: held_permits(overlay, serving, namespace_id, &command.task_queue)?,
        left: serving.0.left.clone(),
    };
    Ok(Ok(Reply {
        reply: Some(reply::Reply::FencedPermits(answer)),
        ..Reply::default()
    }))
}

/// The permits that a queue's running attempts hold in this shard.
fn held_permits(
    overlay: &Overlay<'_>,
    serving: &ServedSlots,
    namespace_id: &str,
    task_queue: &str,
) -> Result<Vec<HeldPermit>, StorageError> {
    let prefix = overlay
        .keys
        .tasks_of(Kind::Permit, namespace_id, Some(task_queue));
    let mut held = Vec::new();
    for (_, value) in rows_below(overlay, &prefix)? {
        let row: TaskRow = decode("a permit", &value)?;

        // After a split the shard may still have rows of slots that it has given away. Their new shard lists those.
        let slot = slot_of_task(&row);
        if serving.serves(slot) {
            held.push(HeldPermit {
                permit: row.permit,
                slot: slot.into(),
                fairness_key: row.fairness_key,
            });
        }
    }
    Ok(held)
}

/// Deletes the lowest valid permits of a namespace's queues, except for the queues that are still `limited`. Without that row no permit is valid.
pub(crate) fn remove_lowest<'a>(
    overlay: &mut Overlay<'_>,
    namespace_id: &str,
    limited: impl IntoIterator<Item = &'a String>,
) -> Result<(), StorageError> {
    let limited_keys: BTreeSet<_> = limited
        .into_iter()
        .map(|queue| overlay.keys.lowest_permit(namespace_id, queue))
        .collect();

    for (key, _) in rows_below(overlay, &overlay.keys.lowest_permits(namespace_id))? {
        if !limited_keys.contains(&key) {
            overlay.delete(key);
        }
    }
    Ok(())
}

impl Shard {
    /// Visits a namespace's task rows of one kind, or those of one queue, by queue and sequence, until `visit` returns false.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn tasks_of(
        &self,
        kind: Kind,
        namespace_id: &str,
        queue: Option<&str>,
        visit: &mut dyn FnMut(TaskRow) -> bool,
    ) -> Result<(), StorageError> {
        let from = self.keys().tasks_of(kind, namespace_id, queue);
        self.records("a task row", &from, &after(&from), visit)
    }
}
