//! What `state::audit` asks of the task queues.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::record::QueueLimit;
use mainstay_matching::QueueKey;

use crate::lock;
use crate::state::matching::matched_task::{MatchedTask, Weights};
use crate::state::matching::{Dispatch, Inner};

impl Dispatch {
    /// The rows that wait in this node's queues, are withheld from them, or whose start a poller has yet to report.
    pub(crate) fn queued_rows(&self) -> BTreeSet<(u32, u64)> {
        let Inner {
            tasks,
            local,
            withheld,
            ..
        } = &*lock(&self.inner);
        tasks
            .by_row
            .keys()
            .chain(tasks.unstarted.keys())
            .chain(withheld.rows.keys())
            .chain(&local.matched)
            .copied()
            .collect()
    }

    /// The fairness weights and concurrency limits that operators have set.
    pub(crate) fn settings(&self) -> (BTreeMap<QueueKey, Weights>, BTreeMap<QueueKey, QueueLimit>) {
        let Inner {
            weights, ledgers, ..
        } = &*lock(&self.inner);
        let limits = ledgers
            .iter()
            .map(|(queue, ledger)| (queue.clone(), ledger.limit.clone()));
        (weights.clone().into_iter().collect(), limits.collect())
    }

    /// The rate limits that operators have set: of whole queues, and of each of their fairness keys.
    pub(crate) fn operator_rates(&self) -> [BTreeMap<QueueKey, f64>; 2] {
        lock(&self.inner)
            .matching
            .operator_rates()
            .map(Clone::clone)
    }

    /// The name of each kind of transient state in the task queues, and whether any of it is left.
    pub(crate) fn usage(&self) -> [(&'static str, bool); 6] {
        let Inner {
            tasks,
            matching,
            local,
            ..
        } = &*lock(&self.inner);
        [
            (
                "polls",
                !tasks.pollers.is_empty() || matching.poller_count() > 0,
            ),
            (
                "tasks that a poller has not started",
                !tasks.unstarted.is_empty() || !local.matched.is_empty(),
            ),
            (
                "queries in queues",
                tasks
                    .offered
                    .values()
                    .any(|offered| matches!(offered.matched, MatchedTask::Query(_))),
            ),
            ("speculative tasks at other nodes", !tasks.lent.is_empty()),
            (
                "tasks outside their queue",
                tasks.offered.len() != matching.task_count(),
            ),
            ("offers to other nodes", !self.outbox.is_empty()),
        ]
    }
}
