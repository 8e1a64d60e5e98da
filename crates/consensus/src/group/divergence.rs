//! Divergence detection: finds out afterwards that a group has lost committed entries.
//!
//! If a voter forgets (an old copy of its directory, a disk that ignores fsync) and forms a majority with one that is
//! behind, the new leader lacks committed entries, and Raft cannot know. The replica that has them knows as soon as it
//! hears of that leader. openraft takes committed entries for equal without comparing them, so that replica would go on
//! with a state of its own. Instead it tells the leader and stops its node, whose directory has the only copy of what
//! was lost.

use std::cmp::Ordering;
use std::time::Duration;

use mainstay_runtime::Runtime;

use crate::log::group_log::GroupLog;
use crate::metrics;
use crate::peer::{PeerError, Peers};
use crate::wire::rpc::Append;
use crate::wire::types::LogId;

/// How the refusal of a diverged replica begins.
const LOST: &str = "acknowledged writes were lost";
/// Time for the refusal to reach the leader.
const STOP_AFTER: Duration = Duration::from_secs(1);

/// As a follower: refuses an append of a log that lacks an entry that is committed here, and stops the node.
pub(crate) fn check<R: Runtime>(log: &GroupLog, append: &Append) -> Result<(), String> {
    let (vote, committed) = {
        let tail = log.tail();
        (tail.vote(), tail.committed())
    };
    // A deposed leader may have anything. openraft refuses it.
    let is_current = vote.is_some_and(|vote| append.vote.leader_id >= vote.leader_id);
    let Some(committed) = committed.filter(|_| is_current) else { return Ok(()) };
    let mut named = append.prev.into_iter().chain(append.commit).chain(append.entries.iter().map(|entry| entry.log_id));
    if named.all(|theirs| fit_one_log(committed, theirs)) {
        return Ok(());
    }
    let reason = format!(
        "{LOST} in group {}: this node has committed entries up to {} that the leader lacks, so another node was started \
         from an old copy of its data directory, or its disk ignores fsync. This directory has the only copy of those \
         writes: keep it, and start this node with an empty one. To get the writes back, see \"Old copies\" in \
         docs/using/repair.md",
        log.id(),
        committed.index
    );
    let last_words = reason.clone();
    drop(R::spawn(async move {
        R::sleep(STOP_AFTER).await;
        R::fatal(&last_words);
    }));
    Err(reason)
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
    if !matches!(error, PeerError::Refused(reason) if reason.starts_with(LOST)) {
        return;
    }
    metrics::divergences().increment(1);
    peers.note(format!(
        "{LOST} in group {group}: the node at {} has committed entries that the leader lacks, and stops. Keep its data \
         directory, which has the only copy of them; its log says what to do",
        peers.address(node).unwrap_or_default()
    ));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::types::LeaderId;

    #[test]
    fn two_entries_fit_one_log_unless_their_order_differs() {
        let at = |term, index| LogId { leader_id: LeaderId { term, node_id: 1 }, index };
        let fits = |term, index| fit_one_log(at(2, 10), at(term, index));
        assert!(fits(2, 10) && fits(2, 9) && fits(1, 9) && fits(2, 11) && fits(3, 11));
        assert!(!fits(3, 10) && !fits(1, 10) && !fits(3, 9) && !fits(1, 11));
    }
}
