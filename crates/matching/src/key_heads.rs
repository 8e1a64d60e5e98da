//! The first task of each fairness key and lane, for queues that limit their keys.
//!
//! A key that must wait does not hold up the others. So that its backlog is not stepped over at each match, only its first task is looked
//! at, and not even that while the key is blocked.

use std::collections::{BTreeMap, BTreeSet};

use crate::lanes::LaneNumber;
use crate::queue::Order;

#[derive(Default)]
pub struct KeyHeads {
    tasks: BTreeMap<(u64, LaneNumber), BTreeSet<Order>>,
    /// The first of each of those sets, with its key, unless that is blocked.
    firsts: BTreeMap<Order, u64>,
    blocked: BTreeSet<u64>,
}

impl KeyHeads {
    pub fn add(&mut self, order: Order, key: u64) {
        self.change(order.lane, key, |tasks| tasks.insert(order));
    }

    pub fn remove(&mut self, order: &Order, key: u64) {
        self.change(order.lane, key, |tasks| tasks.remove(order));
    }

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
        match tasks.first() {
            Some(_) if self.blocked.contains(&key) => {}
            Some(first) => drop(self.firsts.insert(*first, key)),
            None => drop(self.tasks.remove(&(key, lane))),
        }
    }

    pub fn set_blocked(&mut self, key: u64, is_blocked: bool) {
        if !(if is_blocked {
            self.blocked.insert(key)
        } else {
            self.blocked.remove(&key)
        }) {
            return;
        }
        for first in self
            .tasks
            .range((key, 0)..=(key, LaneNumber::MAX))
            .filter_map(|(_, tasks)| tasks.first())
        {
            if is_blocked {
                self.firsts.remove(first);
            } else {
                self.firsts.insert(*first, key);
            }
        }
    }

    /// In the order in which they are to go.
    pub fn firsts(&self) -> impl Iterator<Item = (Order, u64)> {
        self.firsts.iter().map(|(order, key)| (*order, *key))
    }
}
