//! The leader compares all replicas of its group, and puts those into quarantine that differ from the majority.
//!
//! Hashing a replica reads all its rows, so a comparison also finds disk damage. It is expensive, and runs rarely.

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

/// The timeout of a call that asks for a digest or reports a mismatch.
const CALL_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus group compare: ask within",
    Duration::from_secs(2),
);
/// How often the replicas that are still hashing are asked again.
const POLL_INTERVAL: Knob<Duration> = Knob::near(
    "consensus group compare: look every",
    Duration::from_millis(100),
);

/// What a comparison of a group's replicas found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The checkpoint's index.
    pub index: u64,
    /// Nodes whose digest is the majority's.
    pub agree: BTreeSet<u64>,
    /// Nodes with another digest. If the answers differ and none has a majority: all nodes that answered.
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
    for digest in digests.values() {
        *counts.entry(*digest).or_default() += 1;
    }

    counts
        .into_iter()
        .find(|(_, count)| 2 * count > members)
        .map(|(digest, _)| digest)
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// As the leader: compares the rows of all replicas at one position of the log. A replica that differs from the
    /// majority goes into quarantine, also this node's own: it serves nothing until it is rebuilt from another one.
    /// Returns when all have answered, or after `timeout`.
    ///
    /// # Errors
    /// As [`Group::propose`]. A replica that is not hashed in time, also this node's own, only counts as silent.
    pub async fn compare(&self, timeout: Duration) -> Result<Comparison, Error> {
        let deadline = R::Instant::now() + timeout;
        // Each replica hashes its rows when it applies this entry.
        let index = self.propose_checkpoint().await?;

        let members = self.members();
        let nodes: BTreeSet<u64> = members.voters.union(&members.learners).copied().collect();
        let node_digests = self.gather_digests(index, &nodes, deadline).await;
        let majority_digest = majority(&node_digests, nodes.len());

        let mut comparison = Comparison {
            index,
            ..Comparison::default()
        };
        for node in nodes {
            match node_digests.get(&node) {
                None => comparison.silent.insert(node),
                Some(digest) if Some(*digest) == majority_digest => comparison.agree.insert(node),
                Some(_) => comparison.differ.insert(node),
            };
        }

        sometimes!(
            comparison.differ.is_empty() && comparison.silent.is_empty(),
            "digests: all replicas agree"
        );
        sometimes!(
            !comparison.silent.is_empty(),
            "digests: a replica did not answer"
        );
        debug_assert!(
            comparison.agree.is_disjoint(&comparison.differ),
            "a replica agrees or differs"
        );
        debug_assert!(
            comparison.agree.len() + comparison.differ.len() >= node_digests.len(),
            "who answered is judged, so that no damaged replica goes on"
        );

        // If the answers are all the same but too few for a majority, their nodes count as silent, not as differing.
        let distinct_digests: BTreeSet<u64> = node_digests.values().copied().collect();
        if distinct_digests.len() <= 1 && majority_digest.is_none() {
            comparison.silent.append(&mut comparison.differ);
        }

        // Without a majority it is unknown which replicas are wrong, so none is quarantined.
        if let Some(majority_digest) = majority_digest {
            for node in comparison.differ.iter().copied() {
                self.report_mismatch(node, index, majority_digest).await;
            }
        }

        Ok(comparison)
    }

    /// Commits a checkpoint, an empty entry at which every replica hashes its rows. Returns its index.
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

    /// Polls these nodes for their digests at a checkpoint. Returns the digests by node, once all have answered, the deadline
    /// has passed, or the replica here is quarantined.
    async fn gather_digests(
        &self,
        index: u64,
        nodes: &BTreeSet<u64>,
        deadline: R::Instant,
    ) -> BTreeMap<u64, u64> {
        let mut node_digests = BTreeMap::new();
        loop {
            for node in nodes {
                if node_digests.contains_key(node) {
                    continue;
                }

                let digest = if *node == self.0.node {
                    self.0.digests.at(index)
                } else if let Some(peers) = &self.0.peers {
                    let answer = peers
                        .call(
                            *node,
                            RAFT_SERVICE,
                            digests::question(self.0.log.id(), index),
                            CALL_TIMEOUT.get(),
                        )
                        .await;
                    answer.ok().and_then(|answer| digests::read_answer(&answer))
                } else {
                    None
                };
                if let Some(digest) = digest {
                    node_digests.insert(*node, digest);
                }
            }

            let time_is_up = R::Instant::now() >= deadline;
            if node_digests.len() == nodes.len() || time_is_up || self.quarantined().is_some() {
                return node_digests;
            }
            R::sleep(POLL_INTERVAL.get()).await;
        }
    }

    /// Tells a node that its digest differs from the majority's, so that it quarantines its replica.
    async fn report_mismatch(&self, node: u64, index: u64, majority_digest: u64) {
        if node == self.0.node {
            self.quarantine(&digests::differs(index));
        } else if let Some(peers) = &self.0.peers {
            // If it does not arrive, the next comparison finds the same.
            let _answer = peers
                .call(
                    node,
                    RAFT_SERVICE,
                    digests::mismatch(self.0.log.id(), index, majority_digest),
                    CALL_TIMEOUT.get(),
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
