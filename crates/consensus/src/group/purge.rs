//! Log compaction: how much of a log stays behind the durable state, in entries and in bytes.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use mainstay_base::sometimes;
use mainstay_runtime::Runtime;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;

use crate::error::Error;
use crate::group::{Group, Inner};
use crate::state::machine::{Machine, read_position};
use crate::wire::types::Types;

/// Why a log is kept for longer than replication needs it.
#[derive(Clone, Copy, Debug)]
pub enum LogPin {
    /// The archive may lack the entries.
    Archive,
    /// The replica may have to apply the entries again, after the verdict on one that it discarded.
    Discard,
}

/// The most bytes that a log retains of entries which the state already has, by the reason for retaining them. [`crate::Config`] limits their number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogLimits {
    /// Retained in any case, since a peer may turn out to be behind.
    pub always: u64,
    /// For a peer that is known to need them. One that is further behind gets a snapshot.
    pub for_peers: u64,
    /// For a peer that gets a snapshot, until it has caught up. With too little it would get one snapshot after the other.
    pub for_recovery: u64,
    /// For a [`LogPin`].
    pub for_pins: u64,
}

impl LogLimits {
    /// Only the number of entries counts.
    pub const NONE: Self = Self {
        always: u64::MAX,
        for_peers: u64::MAX,
        for_recovery: u64::MAX,
        for_pins: u64::MAX,
    };
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Retains the entries after this index from now on, within [`LogLimits::for_pins`]. None removes the pin.
    pub fn pin_log_after(&self, pin: LogPin, index: Option<u64>) {
        self.0.pins[pin as usize].store(index.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// About how many bytes the log's entries have. Those of an earlier process count from the first compaction on.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.0.log.tail().sizes().total()
    }

    /// The bytes of the entries that are in memory.
    #[must_use]
    pub fn cached_log_bytes(&self) -> usize {
        self.0.log.tail().bytes()
    }

    /// Changes [`crate::Config::cache_bytes`]. Within them, `factor` times the usual number of entries stay in memory.
    pub fn limit_log_cache(&self, bytes: usize, factor: usize) {
        let mut tail = self.0.log.tail();
        tail.limit_bytes(bytes);
        tail.scale_entries(factor);
    }

    /// Makes a snapshot at the machine's durable position and purges the log before it. Returns when the snapshot is made and the purge is
    /// queued. A purge may have to wait for entries that are being sent, but not longer than until the next call.
    ///
    /// # Errors
    /// [`Error::Stopped`], or if the durable position cannot be read.
    pub async fn compact(&self, limits: LogLimits) -> Result<(), Error> {
        let Inner {
            raft,
            machine,
            compacting,
            log,
            ..
        } = &*self.0;
        let _one_at_a_time = compacting.lock().await;
        // The limits in bytes need the sizes of the entries that an earlier process wrote.
        log.clone().measure::<R>().await;

        // A snapshot copies nothing. It only tells openraft how far the state is durable.
        let before = raft.metrics().borrow_watched().snapshot;
        if read_position(machine.durable())?.applied > before {
            raft.trigger()
                .snapshot()
                .await
                .map_err(|_| Error::Stopped)?;
            let is_made = |metrics: &RaftMetrics<Types<R, M::Reply>>| {
                metrics.running_state.is_err() || metrics.snapshot > before
            };
            raft.wait(None)
                .metrics(is_made, "a snapshot")
                .await
                .map_err(|_| Error::Stopped)?;
        }

        let previous_snapshot = before.map_or(0, |before| before.index);
        if let Some(upto) = self.purgeable_index(limits, previous_snapshot) {
            let purged = raft
                .metrics()
                .borrow_watched()
                .purged
                .map_or(0, |purged| purged.index);
            self.0.pending_purge.ask(purged, upto);
            raft.trigger()
                .purge_log(upto)
                .await
                .map_err(|_| Error::Stopped)?;

            // openraft answers in order. So when it answers this, the purge is in the log's queue, unless it must wait
            // for a peer.
            raft.with_raft_state(|_| ())
                .await
                .map_err(|_| Error::Stopped)?;
        }
        Ok(())
    }

    /// The index up to which the log can be purged, if that is beyond the last purge.
    ///
    /// Each reason for retaining entries gives an index, which its limits may raise, and the lowest of them counts. `previous` is the
    /// snapshot of the last compaction. Most limits in bytes count only the entries up to there, so that newer ones stay until the next
    /// compaction however large they are.
    fn purgeable_index(&self, limits: LogLimits, previous: u64) -> Option<u64> {
        let Inner {
            raft,
            transfers,
            node,
            peers,
            pins,
            config,
            log,
            ..
        } = &*self.0;
        let receiver = raft.metrics();
        let metrics = receiver.borrow_watched();
        let snapshot = metrics.snapshot?.index;

        let by_entries = |more: u64| {
            snapshot
                .saturating_sub(config.keep_entries)
                .saturating_sub(more)
        };
        let by_bytes = |last: u64, bytes: u64| log.tail().sizes().cut_to(last, bytes);
        // The entries that are kept in any case, since a peer may turn out to be behind.
        let for_anyone = by_entries(0).max(by_bytes(snapshot, limits.always));

        // The entries that the slowest follower lacks.
        let followers = metrics
            .replication
            .iter()
            .flatten()
            .filter(|(id, _)| *id != node);
        let mut matched = BTreeMap::from_iter(
            followers.map(|(id, matched)| (*id, matched.map_or(0, |matched| matched.index))),
        );
        let slowest = matched.values().copied().min().unwrap_or(u64::MAX);
        let for_peers = slowest
            .max(by_entries(config.hold_entries))
            .max(by_bytes(previous, limits.for_peers));

        // The entries that are pinned: the backup archive may lack them, or the replica may have to apply them again.
        let pinned = pins
            .iter()
            .map(|pin| pin.load(Ordering::Relaxed))
            .min()
            .unwrap_or(u64::MAX);
        let for_pins = pinned.max(by_bytes(previous, limits.for_pins));

        // The entries that follow a snapshot which is on its way. A receiver that is down does not catch up, and does not count.
        matched.retain(|id, _| peers.as_ref().is_some_and(|peers| peers.has_route(*id)));
        let recovering = transfers
            .low_water_mark(&matched, for_anyone)
            .unwrap_or(u64::MAX);
        let for_recovery = recovering.max(by_bytes(previous, limits.for_recovery));
        sometimes!(
            for_recovery < for_anyone.min(for_peers),
            "log: purge held back for a snapshot's receiver"
        );

        let upto = for_anyone.min(for_peers).min(for_pins).min(for_recovery);
        assert!(
            upto <= snapshot,
            "the log was to be purged up to {upto}, and the state has {snapshot} durably"
        );
        sometimes!(
            slowest < for_anyone && upto == slowest,
            "log: purge held back for a follower"
        );
        sometimes!(upto > by_entries(0), "log: purged for its bytes");

        (metrics.purged.map_or(0, |purged| purged.index) < upto).then_some(upto)
    }
}
