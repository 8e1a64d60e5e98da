//! The rate limit of each fairness key: a token bucket per key, whose rate is the queue's default times the key's weight.

use std::collections::BTreeMap;

use mainstay_base::{Duration, Timestamp};

use crate::limiter::{Limiter, Ready};
use crate::queue::Order;
use crate::types::Fairness;

/// The token buckets of one queue's fairness keys. Tasks without a key share one bucket.
pub struct KeyLimits {
    /// The rate of a key of weight 1.
    per_second: f64,
    /// The buckets by key. A key that is missing counts as having a full bucket.
    buckets: BTreeMap<u64, Limiter>,
    /// With more buckets than this the full ones are dropped.
    buckets_max: usize,
}

impl KeyLimits {
    pub fn new(per_second: f64) -> Self {
        Self {
            per_second,
            buckets: BTreeMap::new(),
            buckets_max: 0,
        }
    }

    pub fn per_second(&self) -> f64 {
        self.per_second
    }

    /// Returns the first of `candidates` whose fairness key has a token now, or else the earliest time at which one has.
    ///
    /// Each candidate is a task's position and its key. Returns `None` if there is no candidate.
    pub fn first_ready(
        &self,
        candidates: impl Iterator<Item = (Order, u64)>,
        now: Timestamp,
    ) -> Option<Result<Order, Ready>> {
        let mut earliest = None;
        for (order, key) in candidates {
            // A key without a bucket counts as having a full one, unless the rate is zero.
            let ready = match self.buckets.get(&key) {
                Some(bucket) => bucket.ready(now),
                None if self.per_second == 0.0 => Ready::Never,
                None => Ready::Now,
            };
            if ready == Ready::Now {
                return Some(Ok(order));
            }

            if earliest.is_none_or(|earliest| ready < earliest) {
                earliest = Some(ready);
            }
        }
        earliest.map(Err)
    }

    /// Keeps a forward step of the clock from refilling the buckets.
    pub fn clock_stepped(&mut self, by: Duration) {
        for bucket in self.buckets.values_mut() {
            bucket.clock_stepped(by);
        }
    }

    /// Spends a token of a dispatched task's key. The task's weight sets the key's rate from now on.
    pub fn spend(&mut self, fairness: Fairness, now: Timestamp) {
        // A full bucket is as good as none. Sweeping only after the number of buckets has doubled keeps the cost per task constant.
        if self.buckets.len() > self.buckets_max {
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
            self.buckets_max = 2 * self.buckets.len();
        }

        let key_rate = self.per_second * f64::from(fairness.weight_thousandths) / 1_000.0;
        let bucket = self
            .buckets
            .entry(fairness.key)
            .or_insert_with(Limiter::new);
        bucket.set(Some(key_rate), now);
        bucket.spend(now);
    }
}
