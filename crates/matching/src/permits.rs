//! How many of a limited queue's tasks run, in all and for each fairness key. A match takes a permit; the caller says when it returns.

use std::collections::BTreeMap;

use crate::types::Concurrency;

#[derive(Default)]
pub struct Permits {
    pub limit: Concurrency,
    in_use: usize,
    /// Tasks without a key share the key 0. Keys without a permit are not here.
    by_key: BTreeMap<u64, u32>,
}

impl Permits {
    pub fn has_room(&self) -> bool {
        !self.limit.is_stopped
            && self
                .limit
                .total
                .is_none_or(|total| self.in_use < total as usize)
    }

    pub fn is_full(&self, key: u64) -> bool {
        self.limit
            .per_key
            .is_some_and(|most| self.by_key.get(&key).is_some_and(|held| *held >= most))
    }

    pub fn full_keys(&self) -> impl Iterator<Item = u64> {
        self.by_key.keys().copied().filter(|key| self.is_full(*key))
    }

    /// Nothing is counted in a queue that is only stopped.
    pub fn take(&mut self, key: u64) {
        if self.limit.total.is_some() {
            self.in_use += 1;
            *self.by_key.entry(key).or_default() += 1;
        }
    }

    pub fn give_back(&mut self, key: u64) {
        let Some(held) = self.by_key.get_mut(&key) else {
            return;
        };
        *held -= 1;
        self.in_use -= 1;
        if *held == 0 {
            self.by_key.remove(&key);
        }
    }

    /// Replaces the counts: these are the keys of all permits in use.
    pub fn recount(&mut self, keys: &[u64]) {
        (self.in_use, self.by_key) = (0, BTreeMap::new());
        keys.iter().for_each(|key| self.take(*key));
    }
}
