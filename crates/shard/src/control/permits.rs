//! The shard's part in concurrency limits: it knows the lowest valid permit of each limited queue, and lists the permits that its attempts hold.
//!
//! Both happen in one entry. So a queue's owner learns of every attempt that has started with an older permit, and no such attempt starts
//! afterwards. A shard that a split has made has no fence, and accepts no permit until an owner has begun a session there.
//! (Design: docs/internals/activities.md.)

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

const WHAT: &str = "the fence of a task queue";

fn session(permit: &Permit) -> (u64, u64) {
    (permit.term, permit.nonce)
}

/// Whether a command would start an attempt with a permit that its grantor may no longer count.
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
    let lowest: Option<Permit> = overlay.record(
        &overlay.keys.permit_fence(&command.namespace_id, queue),
        WHAT,
    )?;
    let is_valid = lowest.is_some_and(|lowest| {
        session(&lowest) == session(permit) && lowest.number <= permit.number
    });
    sometimes!(!is_valid, "permits: start with a void permit");
    Ok(!is_valid)
}

pub(crate) fn fence(
    overlay: &mut Overlay<'_>,
    serving: &ServedSlots,
    namespace_id: &str,
    command: &FencePermits,
) -> Result<Result<Reply, Error>, StorageError> {
    if serving.0.arriving {
        return Ok(Err(Error::Unavailable(
            "the shard does not have all of its rows yet".into(),
        )));
    }
    if serving.is_retired() {
        // The caller heard of this shard during a freeze. It asks the split's source again, which has the slots.
        return Ok(Err(Error::Unavailable(
            "the split that made the shard was aborted".into(),
        )));
    }
    let key = overlay.keys.permit_fence(namespace_id, &command.task_queue);
    let (stored, wanted) = (
        overlay.record::<Permit>(&key, WHAT)?.unwrap_or_default(),
        command.lowest.unwrap_or_default(),
    );
    let is_own = session(&stored) == session(&wanted);
    let lowest = if (is_own && stored.number < wanted.number)
        || (command.begins && session(&stored) < session(&wanted))
    {
        overlay.put(key, wanted.encode_to_vec().into());
        wanted
    } else {
        stored
    };
    let mut held = Vec::new();
    for (_, value) in rows_below(
        overlay,
        &overlay
            .keys
            .tasks_of(Kind::Permit, namespace_id, Some(&command.task_queue)),
    )? {
        let row: TaskRow = decode("a permit", &value)?;
        let slot = slot_of_task(&row);
        if serving.serves(slot) {
            held.push(HeldPermit {
                permit: row.permit,
                slot: slot.into(),
                fairness_key: row.fairness_key,
            });
        }
    }
    let fenced = FencedPermits {
        lowest: Some(lowest),
        held,
        left: serving.0.left.clone(),
    };
    Ok(Ok(Reply {
        reply: Some(reply::Reply::FencedPermits(fenced)),
        ..Reply::default()
    }))
}

/// Removes a namespace's fences, except those of the queues that are still `limited`. Without its fence no permit is valid.
pub(crate) fn remove_fences<'a>(
    overlay: &mut Overlay<'_>,
    namespace_id: &str,
    limited: impl IntoIterator<Item = &'a String>,
) -> Result<(), StorageError> {
    let kept: BTreeSet<_> = limited
        .into_iter()
        .map(|queue| overlay.keys.permit_fence(namespace_id, queue))
        .collect();
    let fences = rows_below(overlay, &overlay.keys.permit_fences(namespace_id))?;
    fences
        .into_iter()
        .filter(|(key, _)| !kept.contains(key))
        .for_each(|(key, _)| overlay.delete(key));
    Ok(())
}

impl Shard {
    /// Visits a namespace's task rows of one kind, or those of one queue, by queue and sequence, until `visit` answers false.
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
