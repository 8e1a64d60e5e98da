//! Divergence detection: finds out afterwards that a group has lost committed entries.
//!
//! If a voter forgets (an old copy of its directory, a disk that ignores fsync) and forms a majority with one that is
//! behind, the new leader lacks committed entries, and Raft cannot know. The replica that has them knows as soon as it
//! hears of that leader. openraft takes committed entries for equal without comparing them, so that replica would go on
//! with a state of its own. Instead it refuses that leader.
//!
//! Either side may hear of the other first. The majority then elects a leader among itself and goes on. The minority
//! cannot, and stops its nodes, whose directories have the only copies of what was lost.

use std::cmp::Ordering;
use std::sync::Mutex;
use std::time::Duration;

use mainstay_base::sync::lock;
use mainstay_base::{Knob, Reason};
use mainstay_runtime::{Instant, Runtime};

use crate::log::group_log::GroupLog;
use crate::metrics;
use crate::peer::{PeerError, Peers};
use crate::wire::types::{LeaderId, LogId};

/// The prefix of a diverged replica's refusal, by which the leader recognises it.
const LOST: &str = Reason::WritesLost.text();
/// How long a replica keeps refusing a leader before it stops its node. A majority has elected another leader by then, so
/// a replica that still hears the refused one is in the minority.
const STOP_AFTER: Knob<Duration> = Knob::near(
    "consensus group divergence: stop after",
    Duration::from_secs(6),
);

/// If the refused leader is silent for longer, [`STOP_AFTER`] starts over: the network may have kept the majority from
/// electing.
const SILENCE_MAX: Knob<Duration> = Knob::near(
    "consensus group divergence: silence max",
    Duration::from_secs(2),
);

/// Remembers the leader, if any, whose log contradicts an entry that is committed here.
pub(crate) struct Divergence<R: Runtime>(Mutex<Option<RefusalStreak<R>>>);

/// An unbroken series of refused calls of one leader.
struct RefusalStreak<R: Runtime> {
    leader: LeaderId,
    /// When the first call of the series was refused.
    since: R::Instant,
    /// When the latest one was.
    last: R::Instant,
}

impl<R: Runtime> Divergence<R> {
    pub fn new() -> Self {
        Self(Mutex::default())
    }

    /// Whether the log of this leader was found to contradict an entry that is committed here.
    pub fn has_refused(&self, leader: LeaderId) -> bool {
        lock(&self.0)
            .as_ref()
            .is_some_and(|streak| streak.leader == leader)
    }

    /// As a follower: checks that the log ids `named` in a leader's call can be in one log with the last entry `committed`
    /// here. If not, returns the reason for refusing the call. Later calls of that leader are refused whatever they name.
    ///
    /// Stops the node if the same leader has been refused for longer than [`STOP_AFTER`].
    pub fn check(
        &self,
        log: &GroupLog,
        committed: Option<LogId>,
        leader: LeaderId,
        mut named: impl Iterator<Item = LogId>,
    ) -> Result<(), String> {
        let vote = log.tail().vote();
        // A deposed leader may have anything. openraft refuses it.
        let is_current = vote.is_some_and(|vote| leader >= vote.leader_id);
        let Some(committed) = committed.filter(|_| is_current) else {
            return Ok(());
        };

        let since = {
            let mut streak = lock(&self.0);
            let now = R::Instant::now();
            let since = match streak.as_ref().filter(|streak| streak.leader == leader) {
                Some(streak) if now - streak.last <= SILENCE_MAX.get() => streak.since,
                None if named.all(|theirs| fit_one_log(committed, theirs)) => return Ok(()),
                // The first contradiction, or the refused leader is back after a silence.
                _ => now,
            };
            *streak = Some(RefusalStreak {
                leader,
                since,
                last: now,
            });
            since
        };

        let reason = format!(
            "{LOST} in group {}: this node has committed entries up to {} that the leader lacks, so a node was started \
             from an old copy of its data directory, or its disk ignores fsync. Keep this directory, which has the lost \
             writes. If the other nodes serve, start this one with an empty directory. To get the writes back, see \
             \"Old copies\" in docs/using/repair.md",
            log.id(),
            committed.index
        );
        if since.elapsed() > STOP_AFTER.get() {
            R::fatal(&reason);
        }
        Err(reason)
    }
}

/// Whether two entries can be in the same log. Along a log, indexes rise and leader ids never fall.
fn fit_one_log(one: LogId, other: LogId) -> bool {
    match one.index.cmp(&other.index) {
        Ordering::Less => one.leader_id <= other.leader_id,
        Ordering::Equal => one.leader_id == other.leader_id,
        Ordering::Greater => one.leader_id >= other.leader_id,
    }
}

/// As the leader: alerts operators if `error` says that the follower at `node` has diverged. Ignores other errors.
pub(crate) fn report<R: Runtime>(peers: &Peers<R>, group: u32, node: u64, error: &PeerError) {
    if !matches!(error, PeerError::Refused(reason) if Reason::of(reason) == Some(Reason::WritesLost))
    {
        return;
    }

    metrics::divergences().increment(1);
    peers.note(format!(
        "{LOST} in group {group}: this node and the one at {} have committed different entries. Whichever is in the \
         minority stops; keep its data directory, and see its log for what to do",
        peers.address(node).unwrap_or_default()
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_entries_fit_one_log_unless_their_order_differs() {
        let at = |term, index| LogId {
            leader_id: LeaderId { term, node_id: 1 },
            index,
        };
        let fits = |term, index| fit_one_log(at(2, 10), at(term, index));
        assert!(fits(2, 10) && fits(2, 9) && fits(1, 9) && fits(2, 11) && fits(3, 11));
        assert!(!fits(3, 10) && !fits(1, 10) && !fits(3, 9) && !fits(1, 11));
    }
}
