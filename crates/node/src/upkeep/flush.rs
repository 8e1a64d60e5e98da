//! Writes dirty rows back, flushes the state and purges the log behind it, and watches the size of the stores.
//!
//! While a store is full it is also compacted, so that deletions free space soon, and not only when the database would
//! compact by itself.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_base::{Knob, sometimes};
use mainstay_consensus::LogPin;
use mainstay_runtime::{Instant, Runtime};
use mainstay_storage::StorageError;

use crate::node::Node;
use crate::routing::full_disks;

/// How often the size of the stores is read.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Most rows of a workflow that takes less than this are overwritten or deleted before they reach the store.
const WRITE_BACK_EVERY: Knob<Duration> =
    Knob::new("write-back: time between two", Duration::from_secs(2), &[Duration::ZERO, Duration::from_secs(20)]);

/// While the stores are full, they are compacted at most this often.
const RECLAIM_EVERY: Duration = Duration::from_secs(3);

/// Logs keep their last entries, which is little unless these are large. A log of this size gives them up if the disk stays full.
const LARGE_LOG_BYTES: Knob<u64> = Knob::new("flush: bytes of a log that is purged tightly", 32 << 20, &[1_024]);

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let (mut last_flush, mut last_write_back) = (R::Instant::now(), R::Instant::now());
    let (mut is_told_full, mut was_full, mut was_tight, mut is_wanted) = (false, false, false, false);
    while !node.is_stopped() {
        if let Err(error) = look(&node, &mut is_told_full).await {
            // This happens for example when too many files are open for a moment. If the disk is gone for good, the
            // next write fails.
            tracing::warn!(component = "storage", %error, "the size of the stores cannot be read; using the last known size");
        }
        if last_write_back.elapsed() >= WRITE_BACK_EVERY.get() && !full_disks::is_exhausted(&node) {
            last_write_back = R::Instant::now();
            write_back(&node).await;
        }
        let full = full_disks::is_full(&node);
        let every = if full { RECLAIM_EVERY } else { node.config().flush_every };
        let due = R::Instant::now() >= last_flush + every;
        // A failed flush would end the process. The log has all that the state lacks.
        if (is_wanted || due) && !full_disks::is_exhausted(&node) && !node.is_stopped() {
            let flushed = flush(&node).await;
            let is_tight = full && was_full && node.0.log_bytes.load(Ordering::Relaxed) > LARGE_LOG_BYTES.get();
            // Nothing may be applied any more while the disk is full.
            if flushed || (is_tight && !was_tight) {
                sometimes!(flushed, "flush: state flushed but log not yet purged");
                purge(&node, is_tight).await;
                if full {
                    reclaim(&node).await;
                }
            }
            (was_full, was_tight) = (full, is_tight);
            // Counted from the end of the flush. A slow disk would do nothing but flush otherwise.
            last_flush = R::Instant::now();
        }
        is_wanted = node.within(R::Instant::now() + LOOK_EVERY, node.state().flush_wanted.notified()).await.is_some();
    }
}

/// Reads how much the stores may still grow. Each proposal subtracts its size from that until the next read.
async fn look<R: Runtime>(node: &Node<R>, is_told_full: &mut bool) -> Result<(), StorageError> {
    let stores = node.0.stores.clone();
    let (log, state) = R::disk(move || (stores.log.usage(), stores.state.usage())).await;
    let (log, state) = (log?, state?);
    let both = mainstay_storage::Usage {
        used: log.used.saturating_add(state.used),
        available: log.available.min(state.available),
    };
    let room = i64::try_from(node.config().budget.room(both)).unwrap_or(i64::MAX);
    node.0.room.store(room, Ordering::Relaxed);
    node.0.is_disk_exhausted.store(node.config().budget.is_exhausted(both), Ordering::Relaxed);
    node.0.opening.log.disk_reserve().set(node.config().budget.room_for_replication(both));
    let was_told_full = std::mem::replace(is_told_full, room <= 0);
    if room <= 0 && !was_told_full {
        if node.is_single_node() {
            tracing::warn!(component = "storage", used_bytes = both.used, "the disk is full: new work is refused");
        } else {
            tracing::warn!(
                component = "storage",
                used_bytes = both.used,
                "the disk is full: new work needs a majority of nodes with room"
            );
            R::spawn_supervised("full disk notice", full_disks::tell(node.clone()));
        }
    } else if room > 0 && was_told_full {
        tracing::info!(component = "storage", room_bytes = room, "there is room on the disk again");
    }
    node.0.used.store(both.used, Ordering::Relaxed);
    node.0.log_bytes.store(log.used, Ordering::Relaxed);
    Ok(())
}

async fn write_back<R: Runtime>(node: &Node<R>) {
    let cache = Arc::clone(&node.0.write_back);
    if cache.is_dirty()
        && let Err(error) = R::disk(move || cache.write_back()).await
    {
        R::fatal(&format!("the state cannot be written: {error}"));
    }
}

/// Flushes if anything was applied since the last flush. Returns whether it did.
async fn flush<R: Runtime>(node: &Node<R>) -> bool {
    if node.state().unflushed_bytes.swap(0, Ordering::AcqRel) == 0 {
        return false;
    }
    let state = Arc::clone(&node.0.stores.state);
    if let Err(error) = R::disk(move || state.flush()).await {
        R::fatal(&format!("the state cannot be flushed: {error}"));
    }
    true
}

/// Purges the logs behind the state. `is_tight`: also what is kept in case that a peer falls behind.
async fn purge<R: Runtime>(node: &Node<R>, is_tight: bool) {
    keep_log(node);
    for group in node.groups().cloned().collect::<Vec<_>>() {
        // A refused compaction is tried again after the next flush.
        let _compacted = if is_tight { group.compact_tightly().await } else { group.compact().await };
    }
}

/// Tells all groups how much of their logs is to stay for the archive. That never fills a disk: if there is not as much room as the log takes,
/// nothing stays for it.
fn keep_log<R: Runtime>(node: &Node<R>) {
    let log_bytes = i64::try_from(node.0.log_bytes.load(Ordering::Relaxed)).unwrap_or(i64::MAX);
    let is_kept = node.archive_record().is_some() && node.0.room.load(Ordering::Relaxed) > log_bytes;
    let is_writer = node.archive_to_write().is_some();
    let after = node.state().log_retention.keep_after(node.now(), node.log_ends(), is_writer);
    for (number, group) in node.groups().enumerate() {
        group.pin_log_after(LogPin::Archive, is_kept.then(|| after.get(number).copied().unwrap_or_default()));
    }
}

async fn reclaim<R: Runtime>(node: &Node<R>) {
    let stores = node.0.stores.clone();
    if let Err(error) = R::disk(move || stores.log.reclaim().and_then(|()| stores.state.reclaim())).await {
        R::fatal(&format!("the stores cannot be compacted: {error}"));
    }
}
