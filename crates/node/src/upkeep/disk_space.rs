//! Samples the size of the stores, and compacts them while the node is full or idle. The databases compact by themselves only
//! while they are written to.

use std::time::Duration;

use mainstay_base::Knob;
use mainstay_consensus::Group;
use mainstay_runtime::{Instant, Runtime, select2};
use mainstay_storage::{StorageError, StoreFigures};

use crate::config::Stores;
use crate::node::Node;
use crate::routing::full_disks;
use crate::state::disk_space::StoreUsage;

const SAMPLE_EVERY: Knob<Duration> =
    Knob::near("upkeep disk space: sample every", Duration::from_secs(1));
/// An idle node does not compact a store for less.
const GARBAGE_BYTES_MIN: Knob<u64> = Knob::new(
    "compaction: bytes of garbage that cause one",
    8 << 20,
    &[16 << 10],
);
/// After a compaction, a node with room pauses so many times as long as it took.
const PAUSE_FACTOR: u32 = 20;

/// Samples until the node stops.
pub(crate) async fn watch<R: Runtime>(node: Node<R>) {
    let mut was_full = false;
    while !node.is_stopped() {
        let is_full = full_disks::is_full(&node);
        if is_full != was_full {
            was_full = is_full;
            report(&node, is_full);
        }

        node.sleep_or_wake(SAMPLE_EVERY.get(), node.0.disk.changed.notified())
            .await;
        sample(&node).await;
    }
}

/// Reads how much the stores may still grow.
pub(crate) async fn sample<R: Runtime>(node: &Node<R>) {
    let stores = node.0.stores.clone();
    let budget = node.config().budget;
    match R::disk(move || usage(&stores)).await {
        Ok(mut usage) => {
            let reserve = node.0.opener.log.disk_reserve();
            usage.state.for_compaction += reserve.staged_bytes();
            node.0.disk.sampled(&budget, usage);
            reserve.set(budget.room_for_replication(usage.both()));
        }
        // For example when too many files are open for a moment. If the disk is gone for good, the next write fails.
        Err(error) => {
            tracing::warn!(component = "storage", %error, "the size of the stores cannot be read; using the last known size")
        }
    }
}

fn usage(stores: &Stores) -> Result<StoreUsage, StorageError> {
    Ok(StoreUsage {
        log: stores.log.usage()?,
        state: stores.state.usage()?,
    })
}

/// Logs that the disk has become full or has room again. If it is full, the other nodes are told from now on.
fn report<R: Runtime>(node: &Node<R>, is_full: bool) {
    if !is_full {
        return tracing::info!(
            component = "storage",
            room_bytes = node.0.disk.room(),
            "there is room on the disk again"
        );
    }

    let usage = node.0.disk.usage().both();
    let consequence = if node.is_single_node() {
        "is refused"
    } else {
        "needs a majority of nodes with room"
    };
    tracing::warn!(
        component = "storage",
        used_bytes = usage.used,
        free_bytes = usage.available,
        reserved_bytes = node.config().budget.reserve_bytes + usage.for_compaction,
        "the disk is full: new work {consequence}"
    );
    R::spawn_supervised("full disk notice", full_disks::tell(node.clone()));
}

/// The bytes of the entries that are not purged.
pub(crate) fn log_bytes<R: Runtime>(node: &Node<R>) -> u64 {
    node.groups().map(Group::log_bytes).sum()
}

/// Compacts when that is asked for, until the node stops.
pub(crate) async fn reclaim<R: Runtime>(node: Node<R>) {
    loop {
        select2(node.0.disk.reclaim_wanted.notified(), node.stopping()).await;
        // Purges may still wait in the log's queue, and a compaction frees their space only once they are written.
        if node.is_stopped() || node.0.opener.log.barrier().await.is_err() {
            return;
        }

        let stores = node.0.stores.clone();
        let live_log_bytes = log_bytes(&node);
        let is_full = full_disks::is_full(&node);
        let begun = R::Instant::now();
        let compacted = R::disk(move || {
            compact(&stores, live_log_bytes, is_full).map(|()| stores.state.figures())
        });
        match compacted.await {
            // One compaction frees only so much, so it is asked for again even if nothing more is deleted.
            Ok(state) if state.reclaimable_blob_bytes > 0 => {
                node.0.opener.log.disk_reserve().note_garbage();
            }
            Ok(_) => {}
            Err(error) => R::fatal(&format!("the stores cannot be compacted: {error}")),
        }
        node.0.disk.changed.notify_one();

        // Pause for a multiple of the time that the compaction took, or until the disk is full or the node stops.
        let next = R::Instant::now() + begun.elapsed() * PAUSE_FACTOR;
        while R::Instant::now() < next
            && !full_disks::is_full(&node)
            && node.every(SAMPLE_EVERY.get()).await
        {}
    }
}

/// Compacts each store that has enough garbage, or both if the disk is full. It leaves out a store whose compaction may not fit, since
/// another program has taken the space that was kept for it.
fn compact(stores: &Stores, live_log_bytes: u64, is_full: bool) -> Result<(), StorageError> {
    if let Ok(log) = stores.log.usage()
        && (is_full || log.used > 2 * live_log_bytes + GARBAGE_BYTES_MIN.get())
        && log.for_compaction.min(live_log_bytes) < log.available
    {
        stores.log.reclaim()?;
    }

    if let Ok(state) = stores.state.usage()
        && (is_full || is_worth_compacting(&stores.state.figures()))
        && state.for_compaction < state.available
    {
        stores.state.reclaim()?;
    }
    Ok(())
}

/// Whether what may be freed is large against the tables that are written again.
fn is_worth_compacting(state: &StoreFigures) -> bool {
    let frees_blobs =
        state.tombstones > 0 && state.blob_bytes > state.table_bytes.max(GARBAGE_BYTES_MIN.get());
    let frees_tables =
        state.table_bytes > GARBAGE_BYTES_MIN.get() && 2 * state.tombstones > state.keys;
    frees_blobs || frees_tables || state.reclaimable_blob_bytes > 0
}
