//! The leader compares all replicas of its group, and puts those into quarantine that differ from the majority.
//!
//! To hash a replica means to read all its rows, so this also finds what a disk has damaged. It is done now and then,
//! not often.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime};
use openraft::errors::{ClientWriteError, RaftError};

use crate::peer::RAFT_SERVICE;
use crate::state::digests;
use crate::wire::trace::Trace;
use crate::wire::types::Command;
use crate::{Error, Group, Machine};

const ASK_WITHIN: Knob<Duration> = Knob::near(
    "consensus group compare: ask within",
    Duration::from_secs(2),
);
const LOOK_EVERY: Knob<Duration> = Knob::near(
    "consensus group compare: look every",
    Duration::from_millis(100),
);

/// What a comparison of a group's replicas found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The checkpoint's index.
    pub index: u64,
    /// Nodes whose rows are those of the majority.
    pub agree: BTreeSet<u64>,
    /// Nodes whose rows are others. If there is no majority: all that answered.
    pub differ: BTreeSet<u64>,
    /// Nodes that did not answer in time.
    pub silent: BTreeSet<u64>,
}

/// The digest that more than half of the `members` have, if there is one.
fn majority(digests: &BTreeMap<u64, u64>, members: usize) -> Option<u64> {
    assert!(
        digests.len() <= members,
        "{} digests of {members} members",
        digests.len()
    );
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    digests
        .values()
        .for_each(|digest| *counts.entry(*digest).or_default() += 1);
    counts
        .into_iter()
        .find(|(_, count)| 2 * count > members)
        .map(|(digest, _)| digest)
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// As the leader: compares the rows of all replicas at one position of the log. A replica that differs from the
    /// majority goes into quarantine, also this node's own. Returns when all have answered, or after `within`.
    ///
    /// # Errors
    /// As [`Group::propose`]; [`Error::Unknown`] if the rows here could not be hashed in time.
    pub async fn compare(&self, within: Duration) -> Result<Comparison, Error> {
        let deadline = R::Instant::now() + within;
        let index = self.propose_checkpoint().await?;
        let members = self.members();
        let all: BTreeSet<u64> = members.voters.union(&members.learners).copied().collect();
        let known = self.gather(index, &all, deadline).await;
        let most = majority(&known, all.len());
        let mut found = Comparison {
            index,
            ..Comparison::default()
        };
        for node in all {
            match known.get(&node) {
                None => drop(found.silent.insert(node)),
                Some(digest) if Some(*digest) == most => drop(found.agree.insert(node)),
                Some(_) => drop(found.differ.insert(node)),
            }
        }
        sometimes!(
            found.differ.is_empty() && found.silent.is_empty(),
            "digests: all replicas agree"
        );
        sometimes!(
            !found.silent.is_empty(),
            "digests: a replica did not answer"
        );
        debug_assert!(
            found.agree.is_disjoint(&found.differ),
            "a replica agrees or differs"
        );
        debug_assert!(
            found.agree.len() + found.differ.len() >= known.len(),
            "who answered is judged, so that no damaged replica goes on"
        );
        // Too few answers for a majority show no difference if they are all the same.
        let distinct_digests: BTreeSet<u64> = known.values().copied().collect();
        if distinct_digests.len() <= 1 && most.is_none() {
            found.silent.append(&mut found.differ);
        }
        if let Some(most) = most {
            for node in found.differ.iter().copied() {
                self.tell(node, index, most).await;
            }
        }
        Ok(found)
    }

    async fn propose_checkpoint(&self) -> Result<u64, Error> {
        self.wake().await?;
        match self
            .0
            .raft
            .client_write(Command(Bytes::new(), Trace::default()))
            .await
        {
            Ok(response) => Ok(response.log_id.index),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(Error::NotLeader {
                    leader: to.leader_id,
                })
            }
            Err(RaftError::APIError(_)) => Err(Error::Unknown),
            Err(RaftError::Fatal(fatal)) => Err(self.fatal(fatal)),
        }
    }

    /// The digests of these nodes at a checkpoint, as far as they are there in time.
    async fn gather(
        &self,
        index: u64,
        nodes: &BTreeSet<u64>,
        deadline: R::Instant,
    ) -> BTreeMap<u64, u64> {
        let mut known = BTreeMap::new();
        loop {
            for node in nodes {
                if known.contains_key(node) {
                    continue;
                }
                let digest = if *node == self.0.node {
                    self.0.digests.at(index)
                } else if let Some(peers) = &self.0.peers {
                    let asked = peers
                        .call(
                            *node,
                            RAFT_SERVICE,
                            digests::question(self.0.log.id(), index),
                            ASK_WITHIN.get(),
                        )
                        .await;
                    asked.ok().and_then(|answer| digests::read_answer(&answer))
                } else {
                    None
                };
                digest.and_then(|digest| known.insert(*node, digest));
            }
            let time_is_up = R::Instant::now() >= deadline;
            if known.len() == nodes.len() || time_is_up || self.quarantined().is_some() {
                return known;
            }
            R::sleep(LOOK_EVERY.get()).await;
        }
    }

    /// Tells a node that its digest is not that of most replicas.
    async fn tell(&self, node: u64, index: u64, most: u64) {
        if node == self.0.node {
            self.quarantine(&digests::differs(index));
        } else if let Some(peers) = &self.0.peers {
            // If it does not arrive, the next comparison finds the same.
            let _told = peers
                .call(
                    node,
                    RAFT_SERVICE,
                    digests::mismatch(self.0.log.id(), index, most),
                    ASK_WITHIN.get(),
                )
                .await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_all_members_is_believed() {
        let digests = BTreeMap::from([(1, 5), (2, 5), (3, 6)]);
        assert_eq!(majority(&digests, 3), Some(5));
        assert_eq!(majority(&digests, 4), None);
        assert_eq!(majority(&BTreeMap::from([(1, 5), (2, 6)]), 3), None);
    }
}
