//! While the leader's CPUs are busy, the followers that commits do not need get their entries in fewer, larger appends.
//!
//! A commit still needs a majority on disk. A follower is lazy only while enough others are not behind it, so if one of those fails or
//! is slow, commits wait one interval at most.

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use mainstay_base::{Knob, sometimes};
use mainstay_runtime::Runtime;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;

use crate::wire::types::Types;
use crate::{CpuLoad, Log, Machine};

/// The pause between two appends to a lazy follower.
const INTERVAL: Knob<Duration> = Knob::near(
    "replication: interval of a lazy follower",
    Duration::from_millis(30),
);
/// Makes followers lazy without load. The simulator needs it, since its CPUs are never busy.
const ALWAYS: Knob<bool> = Knob::new("replication: lazy followers without load", false, &[true]);
/// A follower that lacks more entries than this after an append is catching up, and is never lazy.
const UNSENT_MAX: u64 = 16;

type Metrics<R, P> = WatchReceiverOf<Types<R, P>, RaftMetrics<Types<R, P>>>;

/// Decides for a leader which followers are lazy.
pub(crate) struct LazyFollowers<R: Runtime, M: Machine> {
    log: Log<R>,
    metrics: OnceLock<Metrics<R, M::Reply>>,
}

impl<R: Runtime, M: Machine> LazyFollowers<R, M> {
    pub(super) fn new(log: Log<R>) -> Self {
        Self {
            log,
            metrics: OnceLock::new(),
        }
    }

    /// Supplies openraft's metrics. They do not exist yet when this is created, since openraft needs its network first.
    pub(super) fn observe(&self, metrics: Metrics<R, M::Reply>) {
        self.metrics.get_or_init(|| metrics);
    }

    /// How long a follower's next append waits, after one that ended at the index `sent`, so that it gets fewer and
    /// larger appends. A follower is *lazy* in this way if the leader's CPUs are busy, it has nearly all entries, and a
    /// majority commits without it. `None` if it is not lazy.
    pub(super) fn pause(&self, follower: u64, sent: u64) -> Option<Duration> {
        let metrics = self.metrics.get()?;
        let is_busy = self.log.cpu_load() >= CpuLoad::Busy || ALWAYS.get();
        if !is_busy {
            return None;
        }
        let metrics = metrics.borrow_watched();

        // In a joint configuration no follower is lazy.
        let [voters] = metrics
            .membership_config
            .membership()
            .get_joint_config()
            .as_slice()
        else {
            return None;
        };

        let replication = metrics.replication.as_ref()?;
        let matched = |id: u64| {
            replication
                .get(&id)
                .copied()
                .flatten()
                .map(|matched| matched.index)
        };

        let is_caught_up = metrics.last_log_index? <= sent + UNSENT_MAX;
        let is_lazy = is_caught_up && is_spare(voters, metrics.id, follower, matched);
        sometimes!(is_lazy, "replication: lazy follower");
        is_lazy.then(|| INTERVAL.get())
    }
}

/// Whether the leader has a majority with voters that are not behind a follower, and come before it. The order begins after the
/// leader's id, so its groups choose alike and share socket writes, and each node is needed by some leader.
fn is_spare(
    voters: &BTreeSet<u64>,
    leader: u64,
    follower: u64,
    matched: impl Fn(u64) -> Option<u64>,
) -> bool {
    let in_order = voters
        .range(leader..)
        .chain(voters.range(..leader))
        .copied();
    let preceding = in_order.take_while(|id| *id != follower);
    let is_not_behind = |id: &u64| *id == leader || matched(*id) >= matched(follower);

    voters.contains(&follower) && preceding.filter(is_not_behind).count() > voters.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spare_followers_leave_a_majority_that_is_not_behind() {
        // Node 1 leads, and the one after the voters is a learner.
        let spare = |matched: &[u64]| -> Vec<u64> {
            let voters = (0..matched.len() as u64).collect();
            (0..=matched.len() as u64)
                .filter(|id| is_spare(&voters, 1, *id, |id| matched.get(id as usize).copied()))
                .collect()
        };
        assert_eq!(spare(&[9, 9, 9]), [0]);
        assert_eq!(spare(&[9, 9, 9, 9, 9]), [0, 4]);
        assert_eq!(spare(&[9, 9, 8, 9, 9]), [0]);
        assert!(spare(&[9, 9, 8]).is_empty() && spare(&[9, 9]).is_empty());
    }
}
