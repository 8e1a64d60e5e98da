//! Keeps the tasks of a shard without a quorum out of their queues.
//!
//! Such a task cannot be started. A poll that got it would fail and give it back, and as the oldest task it would go to the
//! next poll too. One lost shard would stop every queue in which it had a task, for the workflows of all other shards.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::record::TaskRow;
use mainstay_base::{Timestamp, sometimes};
use mainstay_matching::QueueKey;

use crate::lock;
use crate::state::matching::matched_task::MatchedTask;
use crate::state::matching::{Dispatch, Inner};

/// The tasks that are kept out of their queues.
#[derive(Default)]
pub(super) struct WithheldTasks {
    /// The shards without a quorum.
    lost_shards: BTreeSet<u32>,
    /// The rows of those shards, by shard and sequence. The windows of their leaders bound them.
    pub(super) rows: BTreeMap<(u32, u64), (TaskRow, QueueKey)>,
}

impl WithheldTasks {
    /// Keeps a task if its shard is lost. Returns whether it did.
    pub(super) fn withhold(&mut self, task: &MatchedTask, queue: &QueueKey) -> bool {
        let MatchedTask::Row { group, row } = task else {
            return false;
        };
        if !self.lost_shards.contains(group) {
            return false;
        }

        sometimes!("matching: task of a lost shard withheld");
        self.rows
            .insert((*group, row.sequence), (row.clone(), queue.clone()));
        true
    }
}

impl Dispatch {
    /// Withholds the tasks of these shards from now on, and offers those of all other shards again.
    pub(crate) fn set_lost_shards(&self, shards: BTreeSet<u32>, now: Timestamp) {
        let mut inner = lock(&self.inner);
        if inner.withheld.lost_shards == shards {
            return;
        }
        inner.withheld.lost_shards = shards;

        self.withdraw_from_queues(&mut inner, now);
        self.offer_withheld(&mut inner, now);
    }

    /// Moves the queued tasks of the lost shards, those without a quorum, out of their queues, and keeps them aside. No
    /// poll could start them.
    fn withdraw_from_queues(&self, inner: &mut Inner, now: Timestamp) {
        let is_lost = |group: &u32| inner.withheld.lost_shards.contains(group);
        let queued = inner.tasks.by_row.iter();
        let mut lost: Vec<_> = queued
            .filter(|((group, _), _)| is_lost(group))
            .map(|(_, task)| *task)
            .collect();
        // The index is a hash map, whose order must not decide anything.
        lost.sort_unstable();

        for task in lost {
            // A rate limit that has just ended may have matched it while an earlier one was retracted.
            let Some(offered) = inner.tasks.offered.get(&task) else {
                continue;
            };
            inner.withheld.withhold(&offered.matched, &offered.queue);
            if let MatchedTask::Row { group, row } = &offered.matched {
                inner.tasks.by_row.remove(&(*group, row.sequence));
            }
            self.retract(inner, task, now);
        }
    }

    /// Offers the withheld tasks of the shards that are no longer lost.
    fn offer_withheld(&self, inner: &mut Inner, now: Timestamp) {
        let WithheldTasks { lost_shards, rows } = &mut inner.withheld;
        let mut available: Vec<_> = rows
            .extract_if(.., |(group, _), _| !lost_shards.contains(group))
            .collect();
        // A waiting poll takes whichever task comes first, so they are offered by priority and age.
        available.sort_by_key(|(_, (row, _))| (row.priority, row.created_ns, row.sequence));

        for ((group, _), (row, queue)) in available {
            self.accept_row(inner, group, row, queue, now);
        }
    }
}
