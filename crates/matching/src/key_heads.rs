//! An index of the first task of each fairness key and lane, for queues that limit their keys.
//!
//! A key that must wait does not hold up the others. So that a match need not step over that key's whole backlog, it looks only at each key's
//! first task, and not even at that while the key is blocked by its concurrency limit.

use std::collections::{BTreeMap, BTreeSet};

use crate::lanes::LaneNumber;
use crate::queue::Order;

#[derive(Default)]
pub struct KeyHeads {
    /// All tasks, by fairness key and lane. No set is empty.
    tasks: BTreeMap<(u64, LaneNumber), BTreeSet<Order>>,
    /// The first task of each set in `tasks`, with its key. Blocked keys are left out.
    firsts: BTreeMap<Order, u64>,
    /// The keys that are at their concurrency limit.
    blocked: BTreeSet<u64>,
}

impl KeyHeads {
    pub fn add(&mut self, order: Order, key: u64) {
        self.change(order.lane, key, |tasks| tasks.insert(order));
    }

    pub fn remove(&mut self, order: &Order, key: u64) {
        self.change(order.lane, key, |tasks| tasks.remove(order));
    }

    /// Applies `change` to the tasks of one fairness key in one lane, which holds the tasks of one worker version. Then
    /// it updates `firsts`, the index of each such set's first task, which leaves out keys at their concurrency limit.
    /// `change` returns whether it changed the set, which it must.
    fn change(
        &mut self,
        lane: LaneNumber,
        key: u64,
        change: impl FnOnce(&mut BTreeSet<Order>) -> bool,
    ) {
        let tasks = self.tasks.entry((key, lane)).or_default();
        if let Some(first) = tasks.first() {
            self.firsts.remove(first);
        }

        let has_changed = change(tasks);
        debug_assert!(has_changed, "a task is listed under its key once");

        let Some(first) = tasks.first() else {
            self.tasks.remove(&(key, lane));
            return;
        };
        if !self.blocked.contains(&key) {
            self.firsts.insert(*first, key);
        }
    }

    /// Hides a key's tasks from [`Self::firsts`], in all lanes, or shows them again.
    pub fn set_blocked(&mut self, key: u64, is_blocked: bool) {
        let has_changed = if is_blocked {
            self.blocked.insert(key)
        } else {
            self.blocked.remove(&key)
        };
        if !has_changed {
            return;
        }

        let lanes_of_key = self.tasks.range((key, 0)..=(key, LaneNumber::MAX));
        for first in lanes_of_key.filter_map(|(_, tasks)| tasks.first()) {
            if is_blocked {
                self.firsts.remove(first);
            } else {
                self.firsts.insert(*first, key);
            }
        }
    }

    /// The first task of each unblocked key and lane, with its key, in dispatch order.
    pub fn firsts(&self) -> impl Iterator<Item = (Order, u64)> {
        self.firsts.iter().map(|(order, key)| (*order, *key))
    }
}
