//! What this node keeps in memory for one Raft group.
//!
//! That memory is a cache of the group's rows, and several tasks have a reason to change it: the one
//! that applies entries, the one that follows the leadership, the loader, and the deliveries of the
//! outbox. They all do so through a [`LockedGroup`], one at a time. The fields that other code may
//! read without the lock are copies, which only a `LockedGroup` writes.
//!
//! (Design: docs/internals/leader-cache.md.)

pub(crate) mod call_windows;
mod effects;
mod leader_load;
mod locked;
pub(crate) mod outbox;
mod replica_load;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use mainstay_shard::{Placement, ServedSlots};
use tokio::sync::Notify;

use crate::lock;
use crate::state::discards::Discards;
use locked::LeaderCache;
pub(crate) use locked::{Generation, LockedGroup};

/// The memory of one group.
pub(crate) struct GroupState {
    /// The lock that a [`LockedGroup`] holds, and what nothing else may read.
    cache: Mutex<LeaderCache>,
    /// Whether this node acts as the group's leader.
    leads: AtomicBool,
    leadership_epoch: AtomicU64,
    /// The last Raft term that this node has led. A single node has no successor, and leaves it at its maximum.
    pub(crate) led_term: AtomicU64,
    /// Which slots the replica here says that the group serves.
    serving: Mutex<Arc<ServedSlots>>,
    /// Notified whenever the leadership epoch changes.
    pub(crate) leadership_changed: Notify,
    /// Notified when a leader's cache was invalidated, so that it must take the group over again.
    pub(crate) invalidated: Notify,
    /// Notified when there is a load, or a refill of calls, for the group's loader.
    pub(crate) load_requested: Notify,
    /// Notified when the outbox may have something new to deliver.
    pub(crate) outbox_changed: Notify,
    pub(crate) next_timer: NextTimer,
    pub(crate) discards: Discards,
    /// The entries that were applied since the last sample of the load, and how long that took.
    pub(crate) applied: Mutex<(u32, std::time::Duration)>,
}

impl GroupState {
    pub(super) fn new(placement: Arc<Placement>) -> Self {
        Self {
            cache: Mutex::new(LeaderCache::new(placement)),
            leads: AtomicBool::new(false),
            leadership_epoch: AtomicU64::new(0),
            led_term: AtomicU64::new(u64::MAX),
            serving: Mutex::default(),
            leadership_changed: Notify::new(),
            invalidated: Notify::new(),
            load_requested: Notify::new(),
            outbox_changed: Notify::new(),
            next_timer: NextTimer::default(),
            discards: Discards::default(),
            applied: Mutex::default(),
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.leads.load(Ordering::Acquire)
    }

    /// The leadership epoch. It changes whenever this node gains or loses the leadership of the group.
    pub(crate) fn leadership_epoch(&self) -> u64 {
        self.leadership_epoch.load(Ordering::Acquire)
    }

    pub(crate) fn serving(&self) -> Arc<ServedSlots> {
        lock(&self.serving).clone()
    }
}

/// The group's next due timer, as far as its timer task knows.
pub(crate) struct NextTimer {
    /// The timer task sleeps until then.
    pub(crate) armed_ns: AtomicI64,
    /// The earliest timer that was added since the timer task last read the index.
    pub(crate) lowest_ns: AtomicI64,
    /// Notified when a timer is due before the timer task would wake up.
    pub(crate) earlier: Notify,
}

impl Default for NextTimer {
    fn default() -> Self {
        Self {
            armed_ns: AtomicI64::new(i64::MAX),
            lowest_ns: AtomicI64::new(i64::MAX),
            earlier: Notify::new(),
        }
    }
}

impl NextTimer {
    /// Notes a new timer, and wakes the timer task if it would sleep past it.
    fn added(&self, due_ns: i64) {
        self.lowest_ns.fetch_min(due_ns, Ordering::AcqRel);
        if due_ns < self.armed_ns.load(Ordering::Acquire) {
            self.earlier.notify_one();
        }
    }

    /// Has the timer task read the whole index again.
    pub(crate) fn read_all_again(&self) {
        self.lowest_ns.store(i64::MIN, Ordering::Release);
        self.earlier.notify_one();
    }
}
