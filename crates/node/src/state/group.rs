//! What this node keeps in memory for one Raft group.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use mainstay_shard::ServedSlots;
use tokio::sync::Notify;

use crate::lock;
use crate::state::discards::Discards;
use crate::state::outbox::Outbox;

/// The memory of one group.
#[derive(Default)]
pub(crate) struct GroupState {
    /// Whether this node leads the group, and has taken up all that the group's rows ask for.
    leads: AtomicBool,
    /// Whether it has led the group up to a change of its slots, and is about to take it up again.
    is_reloading: AtomicBool,
    leadership_epoch: AtomicU64,
    /// Notified whenever the leadership epoch changes.
    pub(crate) leadership_changed: Notify,
    /// Which slots the replica here says that the group serves.
    serving: Mutex<Arc<ServedSlots>>,
    /// Notified when the group serves other slots than before, while this node leads it.
    pub(crate) serves_other_slots: Notify,
    pub(crate) next_timer: NextTimer,
    pub(crate) outbox: Outbox,
    pub(crate) discards: Discards,
    /// The entries that were applied since the last sample of the load, and how long that took.
    pub(crate) applied: Mutex<(u32, std::time::Duration)>,
}

impl GroupState {
    pub(crate) fn leads(&self) -> bool {
        self.leads.load(Ordering::Acquire)
    }

    /// The leadership epoch. It changes whenever this node gains or loses the leadership of the group.
    pub(crate) fn leadership_epoch(&self) -> u64 {
        self.leadership_epoch.load(Ordering::Acquire)
    }

    /// Begins another leadership epoch, as the leader or not. Returns whether this node led before.
    pub(super) fn set_leads(&self, leads: bool) -> bool {
        let led = self.leads.swap(leads, Ordering::AcqRel);
        self.is_reloading.store(false, Ordering::Release);
        self.leadership_epoch.fetch_add(1, Ordering::AcqRel);
        self.leadership_changed.notify_waiters();
        led
    }

    pub(crate) fn is_reloading(&self) -> bool {
        self.is_reloading.load(Ordering::Acquire)
    }

    /// Has the group taken up again. This lasts until the next [`Self::set_leads`].
    pub(super) fn begin_reloading(&self) {
        self.is_reloading.store(true, Ordering::Release);
        self.serves_other_slots.notify_one();
    }

    pub(crate) fn serving(&self) -> Arc<ServedSlots> {
        lock(&self.serving).clone()
    }

    pub(super) fn set_serving(&self, serving: ServedSlots) {
        *lock(&self.serving) = Arc::new(serving);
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
    /// A timer was added.
    pub(super) fn added(&self, due_ns: i64) {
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn each_change_of_leadership_begins_an_epoch() {
        let group = GroupState::default();
        let changed = group.leadership_changed.notified();
        assert!(!group.set_leads(true) && group.leads() && changed.now_or_never().is_some());
        let epoch = group.leadership_epoch();
        assert!(group.set_leads(true), "another term of the same leader");
        assert_ne!(
            group.leadership_epoch(),
            epoch,
            "who waited for the end of the first term is woken"
        );
        assert!(group.set_leads(false) && !group.leads());
    }

    #[test]
    fn the_timer_task_is_woken_by_earlier_timers_alone() {
        let timer = NextTimer::default();
        timer.armed_ns.store(100, Ordering::Release);
        timer.added(200);
        assert!(timer.earlier.notified().now_or_never().is_none());
        timer.added(50);
        assert!(timer.earlier.notified().now_or_never().is_some());
        assert_eq!(
            timer.lowest_ns.load(Ordering::Acquire),
            50,
            "where the next read of the index begins"
        );
    }
}
