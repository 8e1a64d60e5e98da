//! A queue's concurrency limit: counts the running tasks, in total and for each fairness key.
//!
//! A match takes a permit, and the caller reports when it is returned.

use std::collections::BTreeMap;

use crate::types::Concurrency;

/// A concurrency limit, and the permits in use.
#[derive(Default)]
pub struct Permits {
    pub limit: Concurrency,
    in_use: usize,
    /// The permits in use by fairness key. Tasks without a key share the key 0. Keys without a permit are left out.
    by_key: BTreeMap<u64, u32>,
}

impl Permits {
    /// Whether the queue as a whole may dispatch another task. The task's key may still be at its own limit.
    pub fn has_room(&self) -> bool {
        let is_below_total = self
            .limit
            .total
            .is_none_or(|total| self.in_use < total as usize);
        !self.limit.is_stopped && is_below_total
    }

    /// Whether a fairness key is at its limit. A key without a permit never is.
    pub fn is_full(&self, key: u64) -> bool {
        let Some(per_key) = self.limit.per_key else {
            return false;
        };
        self.by_key
            .get(&key)
            .is_some_and(|in_use| *in_use >= per_key)
    }

    /// The fairness keys that are at their limit.
    pub fn full_keys(&self) -> impl Iterator<Item = u64> {
        self.by_key.keys().copied().filter(|key| self.is_full(*key))
    }

    /// Takes a permit, without checking the limit. A queue without a total limit, such as one that is only stopped, counts nothing.
    pub fn take(&mut self, key: u64) {
        if self.limit.total.is_some() {
            self.in_use += 1;
            *self.by_key.entry(key).or_default() += 1;
        }
    }

    /// Returns a permit. Does nothing if none is counted for the key.
    pub fn give_back(&mut self, key: u64) {
        let Some(key_in_use) = self.by_key.get_mut(&key) else {
            return;
        };

        *key_in_use -= 1;
        self.in_use -= 1;
        if *key_in_use == 0 {
            self.by_key.remove(&key);
        }
    }

    /// Replaces the counts. `keys` has the fairness key of each permit in use.
    pub fn recount(&mut self, keys: &[u64]) {
        self.in_use = 0;
        self.by_key.clear();

        for key in keys {
            self.take(*key);
        }
    }
}
