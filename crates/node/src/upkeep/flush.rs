//! Writes dirty rows back, flushes the state, and purges the log behind it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_base::{Knob, sometimes};
use mainstay_consensus::{LogLimits, LogPin};
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::routing::full_disks;
use crate::upkeep::disk_space;

/// Most rows of a workflow that takes less than this are overwritten or deleted before they reach the store.
const WRITE_BACK_EVERY: Knob<Duration> = Knob::new(
    "write-back: time between two",
    Duration::from_secs(2),
    &[Duration::ZERO, Duration::from_secs(20)],
);
const TICK: Knob<Duration> = Knob::near("upkeep flush: tick", Duration::from_secs(1));
/// A full node flushes often, so that deletions free space soon.
const FLUSH_EVERY_WHILE_FULL: Knob<Duration> = Knob::near(
    "upkeep flush: flush every while full",
    Duration::from_secs(3),
);
/// A node that has applied less since its last flush is idle, and gives space back.
const IDLE_BYTES: Knob<u64> =
    Knob::new("flush: applied bytes of an idle node", 1 << 20, &[4 << 10]);
/// What each log keeps in any case, and on a node that is idle or full.
const KEPT_BYTES: Knob<[u64; 2]> = Knob::new(
    "log: bytes that are always kept",
    [4 << 20, 256 << 10],
    &[[16 << 10, 1_024]],
);
/// What each log keeps for a peer, at least and at most.
const PEER_BYTES: Knob<[u64; 2]> = Knob::new(
    "log: bytes kept for a peer",
    [256 << 10, 1 << 30],
    &[[32 << 10, 64 << 10]],
);

/// Until the node stops, does each of these when it is due: writes cached rows back to the state store, flushes that
/// store to disk, and purges the log entries that the flushed state contains.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut last_flush = R::Instant::now();
    let mut last_write_back = R::Instant::now();
    let mut log_bytes = 0;
    let mut may_have_garbage = true;

    loop {
        let next_tick = R::Instant::now() + TICK.get();
        // A flush is wanted before its time once many bytes have been applied.
        let is_wanted = node
            .within(next_tick, node.state().flush_wanted.notified())
            .await
            .is_some();
        if node.is_stopped() {
            return;
        }
        // With no room at all a flush would fail, which ends the process. The log has all that the state lacks.
        if full_disks::is_exhausted(&node) {
            continue;
        }

        if last_write_back.elapsed() >= WRITE_BACK_EVERY.get() {
            last_write_back = R::Instant::now();
            write_back(&node).await;
        }

        let is_full = full_disks::is_full(&node);
        let interval = if is_full {
            FLUSH_EVERY_WHILE_FULL.get()
        } else {
            node.config().flush_every
        };
        if node.is_stopped() || (!is_wanted && last_flush.elapsed() < interval) {
            continue;
        }
        let applied_bytes = flush(&node).await;
        sometimes!(
            applied_bytes > 0,
            "flush: state flushed but log not yet purged"
        );

        let is_idle = !is_wanted && applied_bytes < IDLE_BYTES.get();
        let gives_space_back = is_full || is_idle;
        purge(&node, gives_space_back).await;

        // A compaction is requested only if something may have been deleted since the last request.
        let earlier_log_bytes = std::mem::replace(&mut log_bytes, disk_space::log_bytes(&node));
        may_have_garbage |= node.0.opener.log.disk_reserve().take_garbage()
            || applied_bytes > 0
            || log_bytes < earlier_log_bytes;
        if gives_space_back && may_have_garbage {
            may_have_garbage = false;
            node.0.disk.reclaim_wanted.notify_one();
        }
        node.0.disk.changed.notify_one();

        // The interval counts from the end of the flush. A slow disk would do nothing but flush otherwise.
        last_flush = R::Instant::now();
    }
}

/// Writes the cache's dirty rows to the store. A failure ends the process.
async fn write_back<R: Runtime>(node: &Node<R>) {
    let cache = Arc::clone(&node.0.write_back);
    if cache.is_dirty()
        && let Err(error) = R::disk(move || cache.write_back()).await
    {
        R::fatal(&format!("the state cannot be written: {error}"));
    }
}

/// Flushes if anything was applied since the last flush. Returns the bytes of those entries.
async fn flush<R: Runtime>(node: &Node<R>) -> u64 {
    let bytes = node.state().unflushed_bytes.swap(0, Ordering::AcqRel);
    let state = Arc::clone(&node.0.stores.state);
    if bytes > 0
        && let Err(error) = R::disk(move || state.flush()).await
    {
        R::fatal(&format!("the state cannot be flushed: {error}"));
    }
    bytes
}

/// Purges the logs behind the state. What they keep for peers is limited to a quarter of the space that the state
/// leaves, but each group's limit is at least the minimum in `PEER_BYTES`.
///
/// `gives_space_back` is set on a node that is idle or full, whose logs then keep little that no peer is known to need.
async fn purge<R: Runtime>(node: &Node<R>, gives_space_back: bool) {
    // This pins the entries that the archive of a continuous backup still needs.
    keep_log(node);

    let [usual, little] = KEPT_BYTES.get();
    let [peer_min, peer_max] = PEER_BYTES.get();
    // The limits are bytes of entries that the state already has. `for_peers` is for a peer that lags, `for_recovery`
    // for one that gets a snapshot, `for_pins` for pinned entries, and `always` is kept in any case.
    let space = node.0.disk.room().max(0).unsigned_abs() + node.0.disk.usage().log.used;
    let for_recovery = (space / 4 / u64::from(node.group_count())).max(peer_min);
    let for_peers = for_recovery.min(peer_max);
    let always = if gives_space_back {
        little
    } else {
        usual.min(for_peers)
    };
    let limits = LogLimits {
        always,
        for_peers,
        for_recovery,
        for_pins: if full_disks::is_full(node) {
            for_peers
        } else {
            space / 2
        },
    };

    for group in node.groups().cloned().collect::<Vec<_>>() {
        // A refused compaction is tried again after the next flush.
        let _compacted = group.compact(limits).await;
    }
}

/// Tells all groups how much of their logs is to stay for the archive. That never fills a disk: if there is not as much room as the log takes,
/// nothing stays for it.
fn keep_log<R: Runtime>(node: &Node<R>) {
    let log_bytes = i64::try_from(node.0.disk.usage().log.used).unwrap_or(i64::MAX);
    let is_kept = node.archive_record().is_some() && node.0.disk.room() > log_bytes;
    let is_writer = node.archive_to_write().is_some();
    let after = node
        .state()
        .log_retention
        .keep_after(node.now(), node.log_ends(), is_writer);

    for (number, group) in node.groups().enumerate() {
        group.pin_log_after(
            LogPin::Archive,
            is_kept.then(|| after.get(number).copied().unwrap_or_default()),
        );
    }
}
