//! What a node knows of its own disk: the last sample, less what it has proposed since.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};

use mainstay_base::sync::lock;
use mainstay_storage::{Budget, Usage};
use tokio::sync::Notify;

/// For how many samples a refused result is expected again. There are one or two samples a second, and SDKs retry within 10 s.
const RESULT_RETRY_SAMPLES: u32 = 20;

/// The disk is sampled early once the entries since the last sample may have taken this fraction of the reserve. Another
/// program can take all other space at any moment, and a busy node could use up its reserve before the next second.
const RESERVE_FRACTION_PER_SAMPLE: u64 = 8;

/// One sample of the disk usage of both stores.
#[derive(Clone, Copy, Default)]
pub(crate) struct StoreUsage {
    pub(crate) log: Usage,
    pub(crate) state: Usage,
}

impl StoreUsage {
    pub(crate) fn both(self) -> Usage {
        self.log.with(self.state)
    }
}

/// How much room this node's disk has, readable without a lock on the path of every command.
pub(crate) struct DiskSpace {
    usage: Mutex<StoreUsage>,
    /// How many bytes the stores may grow before new work is refused.
    room: AtomicI64,
    /// How many bytes they may grow before the results of workers are refused too.
    room_for_results: AtomicI64,
    /// How many more bytes may be proposed before the disk is sampled early.
    bytes_until_sample: AtomicI64,
    is_exhausted: AtomicBool,
    /// For so many more samples, a worker whose result was refused may still be retrying.
    result_retries: AtomicU32,
    /// Notified when the disk is to be sampled early.
    pub(crate) changed: Notify,
    /// Notified when the stores may hold deleted data, and the node is full or idle.
    pub(crate) reclaim_wanted: Notify,
}

impl DiskSpace {
    pub(crate) fn new() -> Self {
        Self {
            usage: Mutex::default(),
            room: AtomicI64::new(i64::MAX),
            room_for_results: AtomicI64::new(i64::MAX),
            bytes_until_sample: AtomicI64::new(i64::MAX),
            is_exhausted: AtomicBool::new(false),
            result_retries: AtomicU32::new(0),
            changed: Notify::new(),
            reclaim_wanted: Notify::new(),
        }
    }

    /// Replaces all estimates by what a new sample shows.
    pub(crate) fn sampled(&self, budget: &Budget, usage: StoreUsage) {
        let signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        *lock(&self.usage) = usage;

        // Count down the samples for which a worker whose result was refused may still retry. The countdown stops at 0.
        let _was_zero =
            self.result_retries
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
                    left.checked_sub(1)
                });

        self.room
            .store(signed(budget.room(usage.both())), Ordering::Relaxed);
        self.room_for_results.store(
            signed(budget.room_for_results(usage.both())),
            Ordering::Relaxed,
        );

        // A node that knows that it is full has nothing to learn early. A sample would only make it forget the results
        // that it has counted, and that are not on the disk yet.
        let is_full = budget.room(usage.both()) == 0;
        let bytes_until_sample = if is_full {
            i64::MAX
        } else {
            signed(budget.reserve_bytes / RESERVE_FRACTION_PER_SAMPLE)
        };
        self.bytes_until_sample
            .store(bytes_until_sample, Ordering::Relaxed);

        self.is_exhausted
            .store(budget.is_exhausted(usage.both()), Ordering::Relaxed);
    }

    /// Subtracts a proposed entry from the room. It counts twice: for the log and for the state.
    pub(crate) fn proposed(&self, bytes: usize) {
        let written = 2 * bytes as i64;
        self.room.fetch_sub(written, Ordering::Relaxed);
        self.room_for_results.fetch_sub(written, Ordering::Relaxed);

        let left_before = self
            .bytes_until_sample
            .fetch_sub(written, Ordering::Relaxed);
        let is_sample_due = (1..=written).contains(&left_before);
        if is_sample_due {
            self.changed.notify_one();
        }
    }

    pub(crate) fn usage(&self) -> StoreUsage {
        *lock(&self.usage)
    }

    /// How many bytes the stores may still grow. At 0 or below, new work is refused.
    pub(crate) fn room(&self) -> i64 {
        self.room.load(Ordering::Relaxed)
    }

    pub(crate) fn has_room_for_results(&self) -> bool {
        self.room_for_results.load(Ordering::Relaxed) > 0
    }

    /// Notes that a worker's result was refused for lack of room, so that its retry is expected.
    pub(crate) fn refused_result(&self) {
        self.result_retries
            .store(RESULT_RETRY_SAMPLES, Ordering::Relaxed);
    }

    /// Whether timeouts should wait for a result that was refused.
    pub(crate) fn expects_result(&self) -> bool {
        self.result_retries.load(Ordering::Relaxed) > 0
    }

    /// See [`Budget::is_exhausted`].
    pub(crate) fn is_exhausted(&self) -> bool {
        self.is_exhausted.load(Ordering::Relaxed)
    }
}
