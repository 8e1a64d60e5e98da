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

/// How the refusal of a diverged replica begins.
const LOST: &str = Reason::WritesLost.text();
/// A majority that refuses a leader has elected another by then. So a replica that still hears of it is in the minority.
const STOP_AFTER: Knob<Duration> = Knob::near(
    "consensus group divergence: stop after",
    Duration::from_secs(6),
);

/// After a longer silence of that leader the time begins again: the network may have kept the majority from electing.
const SILENCE_MAX: Knob<Duration> = Knob::near(
    "consensus group divergence: silence max",
    Duration::from_secs(2),
);

/// The leader whose log contradicts an entry that is committed here.
pub(crate) struct Divergence<R: Runtime>(Mutex<Option<RefusalStreak<R>>>);

struct RefusalStreak<R: Runtime> {
    leader: LeaderId,
    /// Since when it is heard without a pause, and when last.
    since: R::Instant,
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

    /// As a follower: refuses a leader that has named an entry which does not fit the last one `committed` here.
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
            let (mut known, now) = (lock(&self.0), R::Instant::now());
            let since = match known.as_ref().filter(|refused| refused.leader == leader) {
                Some(refused) if now - refused.last <= SILENCE_MAX.get() => refused.since,
                None if named.all(|theirs| fit_one_log(committed, theirs)) => return Ok(()),
                _ => now,
            };
            *known = Some(RefusalStreak {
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

/// Along a log indexes rise, and leaders never go back.
fn fit_one_log(one: LogId, other: LogId) -> bool {
    match one.index.cmp(&other.index) {
        Ordering::Less => one.leader_id <= other.leader_id,
        Ordering::Equal => one.leader_id == other.leader_id,
        Ordering::Greater => one.leader_id >= other.leader_id,
    }
}

/// As the leader: tells operators if a follower has refused an append for that reason.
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
