//! Lock-free rate limiter (GCRA). Its state is one atomic: the time at which the bucket is full again.
//!
//! The limit of an API key or a namespace applies to the whole cluster. Nodes do not coordinate: each enforces its
//! share by multiplying the cost of a call by the number of live nodes.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use mainstay_base::Timestamp;
use mainstay_base::time::NANOS_PER_SECOND;

/// The default burst, in seconds' worth of calls.
const BURST_SECONDS: i64 = 2;

/// A limit in calls per second, with a burst allowance.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// The emission interval: nanoseconds per call.
    cost: AtomicI64,
    /// When the bucket is full again: GCRA's theoretical arrival time.
    full_at: AtomicI64,
    /// The burst tolerance, in nanoseconds.
    burst: i64,
}

impl RateLimiter {
    /// A limiter with the default burst. The rate is at least one call per second.
    pub(crate) fn new(per_second: u32) -> Self {
        Self::with_burst(per_second, BURST_SECONDS)
    }

    /// A limiter whose burst is `seconds` worth of calls.
    pub(crate) fn with_burst(per_second: u32, seconds: i64) -> Self {
        let burst = seconds * NANOS_PER_SECOND;
        Self {
            cost: AtomicI64::new(cost(per_second)),
            full_at: AtomicI64::new(0),
            burst,
        }
    }

    /// Changes the rate.
    pub(crate) fn set(&self, per_second: u32) {
        // Called on every request and rarely a change, so avoid writing to the shared cache line.
        if self.cost.load(Relaxed) != cost(per_second) {
            self.cost.store(cost(per_second), Relaxed);
        }
    }

    /// Charges a call to a limit that `nodes` share, and returns whether it may proceed. Without `may_refuse` it always
    /// may.
    pub(crate) fn admits(&self, may_refuse: bool, nodes: u32, now: Timestamp) -> bool {
        let cost = self
            .cost
            .load(Relaxed)
            .saturating_mul(i64::from(nodes.max(1)));

        if may_refuse {
            self.take_for(cost, now)
        } else {
            self.count(cost, now);
            true
        }
    }

    /// Charges a call. False if the limit is exceeded; a rejected call is not charged.
    pub(crate) fn take(&self, now: Timestamp) -> bool {
        self.take_for(self.cost.load(Relaxed), now)
    }

    /// Charges `cost` nanoseconds if they fit within the burst tolerance, and returns whether they did.
    fn take_for(&self, cost: i64, now: Timestamp) -> bool {
        let now = now.as_nanos();
        let taken = self.full_at.try_update(Relaxed, Relaxed, |full_at| {
            let next = self.next(full_at, now, cost);
            (next - now <= self.tolerance(cost)).then_some(next)
        });
        taken.is_ok()
    }

    /// Charges a call that cannot be rejected. The debt is capped at the burst, so such calls cannot starve others for
    /// long.
    fn count(&self, cost: i64, now: Timestamp) {
        let now = now.as_nanos();
        let latest = now.saturating_add(self.tolerance(cost));
        let next = |full_at| Some(self.next(full_at, now, cost).min(latest));
        let _ = self.full_at.try_update(Relaxed, Relaxed, next);
    }

    /// The theoretical arrival time after one more call.
    fn next(&self, full_at: i64, now: i64, cost: i64) -> i64 {
        // A time beyond the burst tolerance means that the clock was set back.
        let is_possible = full_at.saturating_sub(now) <= self.tolerance(cost);
        let from = if is_possible { full_at.max(now) } else { now };
        from.saturating_add(cost)
    }

    /// The burst tolerance in nanoseconds. It always has room for one call, however small the node's
    /// share.
    fn tolerance(&self, cost: i64) -> i64 {
        self.burst.max(cost)
    }
}

/// The emission interval for a rate, in nanoseconds.
fn cost(per_second: u32) -> i64 {
    NANOS_PER_SECOND / i64::from(per_second.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> Timestamp {
        Timestamp::from_nanos(1_000_000_000_000 + millis * 1_000_000)
    }

    #[test]
    fn a_burst_is_followed_by_the_steady_rate() {
        let rate = RateLimiter::new(10);
        let taken = |millis| (0..100).filter(|_| rate.take(at(millis))).count();
        assert_eq!(
            [taken(0), taken(0), taken(1_000), taken(1_100)],
            [20, 0, 10, 1]
        );
        assert_eq!(
            taken(60_000),
            20,
            "what was not used is not saved up for longer"
        );
        assert_eq!(taken(0), 20, "the clock was set back");
        rate.set(20);
        assert_eq!(taken(1_000), 20, "the limit was raised");
        let rate = RateLimiter::with_burst(10, 5);
        assert_eq!((0..100).filter(|_| rate.take(at(0))).count(), 50);
    }

    #[test]
    fn calls_that_cannot_be_rejected_use_up_at_most_the_burst() {
        let rate = RateLimiter::new(10);
        (0..1_000).for_each(|_| assert!(rate.admits(false, 1, at(0))));
        assert!(!rate.take(at(0)) && rate.take(at(100)));
    }

    #[test]
    fn nodes_share_a_limit() {
        let at_each = |per_second, nodes| {
            let rate = RateLimiter::new(per_second);
            let taken = |millis| {
                (0..100)
                    .filter(|_| rate.admits(true, nodes, at(millis)))
                    .count()
            };
            [taken(0), taken(1_000), taken(2_000), taken(3_000)]
        };
        assert_eq!(at_each(30, 1), [60, 30, 30, 30]);
        assert_eq!(at_each(30, 3), [20, 10, 10, 10]);
        assert_eq!(
            at_each(1, 3),
            [1, 0, 0, 1],
            "a share of less than a call is one now and then"
        );
    }
}
