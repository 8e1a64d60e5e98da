//! The rate limit of each fairness key: a token bucket per key, whose rate is the queue's default times the key's weight.

use std::collections::BTreeMap;

use mainstay_base::{Duration, Timestamp};

use crate::limiter::{Limiter, Ready};
use crate::queue::Order;
use crate::types::Fairness;

/// Of a queue that has such a limit. Tasks without a key share one bucket.
pub struct KeyLimits {
    per_second: f64,
    /// A key without one has a full bucket.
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

    /// The first of these tasks whose key may go now, or else when one may. None if there is no task.
    pub fn next(
        &self,
        firsts: impl Iterator<Item = (Order, u64)>,
        now: Timestamp,
    ) -> Option<Result<Order, Ready>> {
        let mut earliest = None;
        for (order, key) in firsts {
            let fresh = if self.per_second == 0.0 {
                Ready::Never
            } else {
                Ready::Now
            };
            match self
                .buckets
                .get(&key)
                .map_or(fresh, |bucket| bucket.ready(now))
            {
                Ready::Now => return Some(Ok(order)),
                later => earliest = Some(earliest.map_or(later, |earliest| later.min(earliest))),
            }
        }
        earliest.map(Err)
    }

    pub fn clock_stepped(&mut self, by: Duration) {
        self.buckets
            .values_mut()
            .for_each(|bucket| bucket.clock_stepped(by));
    }

    pub fn spend(&mut self, fairness: Fairness, now: Timestamp) {
        if self.buckets.len() > self.buckets_max {
            self.buckets.retain(|_, bucket| !bucket.is_full(now));
            self.buckets_max = 2 * self.buckets.len();
        }
        let bucket = self
            .buckets
            .entry(fairness.key)
            .or_insert_with(Limiter::new);
        bucket.set(
            Some(self.per_second * f64::from(fairness.weight_thousandths) / 1_000.0),
            now,
        );
        bucket.spend(now);
    }
}
