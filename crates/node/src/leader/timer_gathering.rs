//! Decides how long a timer waits for others that are due just after it (timer coalescing).
//!
//! An entry, its sync and its messages cost far more than one more timer in it. And the workers answer the tasks of one entry at
//! about the same time, so their entries share syncs too. A timer waits only for timers that exist: a lone one fires at its time.

use std::time::Duration;

use mainstay_base::Knob;

use crate::routing::admission::nanos;

/// The longest time that a timer waits for others.
const DELAY_MAX: Knob<Duration> = Knob::new(
    "timers: longest wait for other timers",
    Duration::from_millis(10),
    &[Duration::ZERO, Duration::from_millis(100)],
);
/// With this many timers in an entry, one more saves too little to wait for.
const TIMERS_MAX: usize = 16;
/// A timer that is further ahead gathers no others yet, since most of them may be timeouts that will be deleted.
const PLANNED_AHEAD_NS: i64 = 50_000_000;

/// The timers that are to fire in one entry.
pub(super) struct Gathering {
    now_ns: i64,
    timers: usize,
    first_ns: i64,
    last_ns: i64,
}

impl Gathering {
    pub(super) fn new(now_ns: i64) -> Self {
        Self {
            now_ns,
            timers: 0,
            first_ns: i64::MAX,
            last_ns: i64::MIN,
        }
    }

    /// Adds a timer, if the earlier ones should wait for it, and returns whether they should. Call it in the order of due times.
    pub(super) fn add(&mut self, due_ns: i64) -> bool {
        let first_ns = self.first_ns.min(due_ns);
        let is_near = first_ns.saturating_sub(self.now_ns) <= PLANNED_AHEAD_NS;
        let is_soon_after_first =
            due_ns.saturating_sub(first_ns) <= nanos(DELAY_MAX.get()).as_nanos();
        if !is_near || !is_soon_after_first || self.timers >= TIMERS_MAX {
            return false;
        }

        self.timers += 1;
        self.first_ns = first_ns;
        self.last_ns = due_ns;
        true
    }

    /// When the last timer is due. `None` if there is none to wait for.
    pub(super) fn wait_until_ns(&self) -> Option<i64> {
        let is_waiting = self.last_ns > self.now_ns.max(self.first_ns);
        is_waiting.then_some(self.last_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: i64 = 1_000_000;

    /// Until when timers with these due times wait at the time 100. All times are in milliseconds.
    fn wait_until(due: &[i64]) -> Option<i64> {
        let mut gathering = Gathering::new(100 * MILLISECOND);
        for due in due {
            gathering.add(due * MILLISECOND);
        }
        gathering.wait_until_ns().map(|ns| ns / MILLISECOND)
    }

    #[test]
    fn a_lone_timer_does_not_wait() {
        assert_eq!(wait_until(&[]), None);
        assert_eq!(wait_until(&[100]), None);
        assert_eq!(wait_until(&[100, 111]), None);
        assert_eq!(wait_until(&[120, 120]), None);
    }

    #[test]
    fn a_timer_waits_for_those_within_ten_milliseconds_of_its_own_time() {
        assert_eq!(wait_until(&[100, 104, 110, 111]), Some(110));
        assert_eq!(wait_until(&[120, 123]), Some(123));
        assert_eq!(wait_until(&[95, 99, 103, 106]), Some(103));
        assert_eq!(wait_until(&[95, 99]), None);
        assert_eq!(wait_until(&[80, 99, 101]), None);
    }

    #[test]
    fn neither_a_large_batch_nor_a_distant_timer_waits() {
        let mut large = vec![100; TIMERS_MAX];
        large.push(101);

        assert_eq!(wait_until(&large), None);
        assert_eq!(wait_until(&[200, 201]), None);
    }
}
