//! What this node knows about a group from its replica here: who leads, and whether the replica can be trusted.

use bytes::Bytes;
use mainstay_api::peer::ReplicaDiscards;
use mainstay_consensus::applied_index;
use mainstay_consensus::is_being_replaced;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_shard::Shard;
use mainstay_storage::{StateView, StorageError};

use crate::node::Node;

/// The index of the last entry that a replica's rows contain, from a read of its position row. 0 if there is none.
pub(crate) fn applied_position(
    stored: Result<Option<Bytes>, StorageError>,
) -> Result<u64, StorageError> {
    Ok(stored?.map_or(Ok(None), applied_index)?.unwrap_or_default())
}

/// The epoch of this node's leadership of the group, or None if it does not lead.
pub(crate) fn epoch_as_leader<R: Runtime>(node: &Node<R>, group: u32) -> Option<u64> {
    node.state()
        .group(group)
        .filter(|state| state.leads())
        .map(|state| state.leadership_epoch())
}

/// Returns a future that completes when this node's current leadership of the group has ended.
///
/// A change counts from this call on, and not from the future's first poll, so that it covers work which the caller
/// polls first.
pub(crate) fn leadership_lost<R: Runtime>(
    node: &Node<R>,
    group: u32,
) -> impl Future<Output = ()> + Send {
    let began = node
        .state()
        .group(group)
        .map(|state| (state.leadership_epoch(), state));

    async move {
        let Some((epoch, state)) = began else { return };
        loop {
            let changed = state.leadership_changed.notified();
            if !state.leads() || state.leadership_epoch() != epoch {
                return;
            }
            changed.await;
        }
    }
}

/// Waits until a leader of the group is known that is not the node `than`.
pub(crate) async fn another_leader<R: Runtime>(node: &Node<R>, number: u32, than: u64) {
    let Ok(group) = node.group(number) else {
        return;
    };
    loop {
        let changed = group.leadership_changed();
        if known_leader(node, number).is_some_and(|leader| leader != than) {
            return;
        }
        changed.await;
    }
}

/// Tells whether the rows of a replica were whole during a read. They are not while a snapshot is installed, in a
/// quarantine, or once the replica has moved away.
#[derive(Clone, Copy)]
pub(crate) struct UnchangedReplica {
    group: u32,
    /// The group's count of installed snapshots when the read began.
    installs: u64,
}

impl UnchangedReplica {
    /// Begins the check. Call it before the first row is read. Fails if the rows are not whole now.
    pub(crate) fn from_now<R: Runtime>(node: &Node<R>, group: u32) -> Result<Self, Error> {
        let installs = node.group(group)?.installs().ok_or(Error::Moved)?;
        Ok(Self { group, installs })
    }

    /// Ends the check. Call it after the last row was read. If it fails, what was read must not be used.
    pub(crate) fn ensure<R: Runtime>(self, node: &Node<R>) -> Result<(), Error> {
        let is_unchanged = node.group(self.group)?.installs() == Some(self.installs);
        if is_unchanged {
            Ok(())
        } else {
            Err(Error::Moved)
        }
    }
}

/// Stops using the replica of a group here. Returns whether it can be rebuilt.
pub(crate) fn quarantine<R: Runtime>(node: &Node<R>, group: u32, reason: &str) -> bool {
    node.group(group)
        .is_ok_and(|group| group.quarantine(reason))
}

/// Whether the replica of a group here must not be used.
pub(crate) fn is_quarantined<R: Runtime>(node: &Node<R>, group: u32) -> bool {
    node.group(group)
        .is_ok_and(|group| group.quarantined().is_some())
}

/// Handles a failed read of rows without which the caller cannot go on. A damaged replica is rebuilt from another one.
/// Otherwise the process ends, unless the replica is quarantined already.
pub(crate) fn cannot_read<R: Runtime>(node: &Node<R>, group: u32, error: &StorageError) {
    let reason = format!("the rows of group {group} cannot be read: {error}");
    let can_be_rebuilt =
        matches!(error, StorageError::Corrupt(_)) && quarantine(node, group, &reason);
    if !can_be_rebuilt && !is_quarantined(node, group) {
        R::fatal(&reason);
    }
}

/// Whether this node has a replica of the group that is not quarantined. Any other may remember an old leader.
pub(crate) fn has_usable_replica<R: Runtime>(node: &Node<R>, group: u32) -> bool {
    node.has_replica(group) && !is_quarantined(node, group)
}

/// The leader of a group, as a usable replica here knows.
pub(crate) fn known_leader<R: Runtime>(node: &Node<R>, group: u32) -> Option<u64> {
    node.group(group)
        .ok()
        .filter(|_| has_usable_replica(node, group))?
        .leader()
}

/// What the replica here has applied and discarded, as of one moment. Empty if it is not usable.
pub(crate) fn discards<R: Runtime>(node: &Node<R>, group: u32) -> Result<ReplicaDiscards, Error> {
    let shard = node.shard(group)?;
    let (store, ..) = shard.range();
    let view = store.view();

    // This is checked after the view was taken: a quarantined replica counts entries as applied that it has skipped.
    if is_quarantined(node, group) {
        return Ok(ReplicaDiscards::default());
    }
    discards_in_view(shard, group, &*view).map_err(crate::unreadable)
}

/// Reads a replica's position and discards from one view of its rows.
fn discards_in_view(
    shard: &Shard,
    group: u32,
    view: &dyn StateView,
) -> Result<ReplicaDiscards, StorageError> {
    // A snapshot is installed in parts. With its position and without its discards, it would seem to have applied them.
    if is_being_replaced(view, group)? {
        return Ok(ReplicaDiscards::default());
    }

    let (.., position) = shard.range();
    Ok(ReplicaDiscards {
        applied: applied_position(view.get(&position))?,
        discards: Some(shard.discards_in(view)?),
    })
}

/// Fails while the replica here has discarded an entry without a verdict. Another replica may have applied and acknowledged
/// that entry, so the rows here must not be read, backed up or moved.
pub(crate) fn ensure_confirmed<R: Runtime>(
    node: &Node<R>,
    group: u32,
    rows: &dyn StateView,
) -> Result<(), Error> {
    if node
        .shard(group)?
        .discards_in(rows)
        .map_err(crate::unreadable)?
        .unconfirmed
        .is_empty()
    {
        return Ok(());
    }

    Err(Error::Aborted(format!(
        "the replicas of shard {group} have not agreed on a failed entry yet"
    )))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mainstay_storage::{MemoryState, StateBatch, StateStore};

    use super::*;

    #[test]
    fn a_replica_has_no_opinion_while_a_snapshot_is_installed() {
        const GROUP: u32 = 1;
        let store = Arc::new(MemoryState::default());
        let shard = Shard::new(GROUP, store.clone());
        let opinion = || discards_in_view(&shard, GROUP, &*store.view()).expect("reads");
        assert!(opinion().discards.is_some());

        // The flag that `consensus` writes before the first part, with the number of parts.
        let flag = [&[0xff; 4][..], &GROUP.to_be_bytes(), &[0; 9]].concat();
        let mut batch = StateBatch::new();
        batch.put(flag, 2_u64.to_be_bytes().to_vec());
        store.write(batch).expect("writes");

        assert_eq!(is_being_replaced(&*store.view(), GROUP), Ok(true));
        assert_eq!(opinion(), ReplicaDiscards::default());
    }
}
