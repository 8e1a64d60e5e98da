//! A group's members, its leader, and the progress of its replicas.
//!
//! Members are changed through the log, by joint consensus: a majority of both the old and the new voters must agree. A
//! new replica is first a learner, which gets everything and has no vote.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_runtime::Runtime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal, RaftError};
use openraft::raft::ClientWriteResponse;
use openraft::{ChangeMembers, Precondition};

use crate::wire::types::{Address, LogId, Membership, Payload, Types};
use crate::{Error, Group, Leadership, Machine};

/// openraft's result of a membership change.
type ChangeResult<C> = Result<ClientWriteResponse<C>, RaftError<C, ClientWriteError<C>>>;

/// A group's membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The voting nodes. During a change of voters: both the old and the new ones.
    pub voters: BTreeSet<u64>,
    /// The nodes that get entries and do not vote.
    pub learners: BTreeSet<u64>,
    /// The addresses of all members, as the log records them.
    pub addresses: BTreeMap<u64, String>,
    /// Whether a change of voters is under way (joint consensus).
    pub changing: bool,
    /// The voters after that change. Without a change it equals `voters`.
    pub target: BTreeSet<u64>,
}

/// How far the replicas of a group got, as one of them knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Positions {
    /// The last index of this node's log.
    pub last: Option<u64>,
    /// The last index known to be committed.
    pub committed: Option<u64>,
    /// The last index applied here.
    pub applied: Option<u64>,
    /// The index that the state here would be at after a crash now.
    pub durable: Option<u64>,
    /// On the leader: the last index known to be in each other member's log.
    pub peers: BTreeMap<u64, Option<u64>>,
}

impl<R: Runtime, M: Machine> Group<R, M> {
    /// Stands for election at once if the group is new and this node has not voted yet. Otherwise it would wait for the
    /// election timeout.
    ///
    /// # Errors
    /// [`Error::Stopped`].
    pub async fn stand_first(&self) -> Result<(), Error> {
        let may_stand =
            || self.0.log.tail().vote().is_none() && self.members().voters.contains(&self.0.node);
        if may_stand() {
            self.0.floor.until_known().await;
        }

        // A vote may have come during the wait, and the answers may show that this is an old copy of a group that is not new.
        let last = self.0.log.tail().last();
        if may_stand() && self.0.floor.is_reached_by(last) {
            self.0
                .raft
                .trigger()
                .elect(true)
                .await
                .map_err(|fatal| self.fatal(fatal))?;
        }
        Ok(())
    }

    /// The leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        self.0.raft.server_metrics().borrow_watched().current_leader
    }

    /// The current term, and whether this node may serve as its leader.
    #[must_use]
    pub fn leadership(&self) -> Leadership {
        let receiver = self.0.raft.server_metrics();
        let metrics = receiver.borrow_watched();
        let term = metrics.vote.leader_id.term;

        // A new leader has applied all earlier commits only once it has applied an entry of its own term. A quarantined
        // leader only passes its log on.
        let leading = metrics.state.is_leader()
            && self.0.changes.applied_term() == term
            && !self.0.quarantine.is_active();

        Leadership { term, leading }
    }

    /// Resolves when the leader or the members may have changed since this was called. To miss no change, call it first,
    /// then check the state, then await it.
    pub fn leadership_changed(&self) -> impl Future<Output = ()> + Send + use<'_, R, M> {
        self.0.changes.next()
    }

    /// Waits until [`Self::leadership`] differs from `known`, and returns it.
    pub async fn leadership_after(&self, known: Leadership) -> Leadership {
        loop {
            let changed = self.leadership_changed();
            let current = self.leadership();
            if current != known {
                return current;
            }
            changed.await;
        }
    }

    /// The group's membership, as far as this node knows.
    #[must_use]
    pub fn members(&self) -> Members {
        let metrics = self.0.raft.server_metrics();
        let config = metrics.borrow_watched().membership_config.clone();
        let membership = config.membership();
        let members = Members {
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            addresses: membership
                .nodes()
                .map(|(id, address)| (*id, address.0.clone()))
                .collect(),
            changing: membership.get_joint_config().len() > 1,
            target: membership
                .get_joint_config()
                .last()
                .cloned()
                .unwrap_or_default(),
        };

        debug_assert!(
            members.voters.is_disjoint(&members.learners),
            "a member that votes is no learner"
        );
        debug_assert!(
            members.target.is_subset(&members.voters),
            "those who vote in the end vote already"
        );
        debug_assert!(
            members.changing || members.target == members.voters,
            "a change would begin that nobody ends"
        );
        debug_assert!(
            members
                .voters
                .iter()
                .all(|voter| members.addresses.contains_key(voter)),
            "nobody would know where to ask for a vote"
        );

        members
    }

    /// The sets of voters of which a decision needs a majority: two while voters are being changed.
    #[must_use]
    pub fn voter_sets(&self) -> Vec<BTreeSet<u64>> {
        self.0
            .raft
            .server_metrics()
            .borrow_watched()
            .membership_config
            .membership()
            .get_joint_config()
            .clone()
    }

    /// The progress of this replica and, on the leader, of its peers.
    ///
    /// # Errors
    /// If the durable position cannot be read.
    pub fn positions(&self) -> Result<Positions, Error> {
        let durable = self.durable()?;

        let receiver = self.0.raft.metrics();
        let metrics = receiver.borrow_watched();
        let matched = metrics.replication.iter().flatten();
        let matched = matched.filter(|(id, _)| **id != metrics.id);

        Ok(Positions {
            last: metrics.last_log_index,
            committed: metrics.local_committed.map(|id| id.index),
            applied: metrics.last_applied.map(|id| id.index),
            durable,
            peers: matched
                .map(|(id, matched)| (*id, matched.map(|id| id.index)))
                .collect(),
        })
    }

    /// Adds a node that gets entries and does not vote. If the node is a member already, only its address is changed.
    /// Returns when that is committed; the node may still be far behind.
    ///
    /// # Errors
    /// As [`Group::propose`]; [`Error::Members`] if another change is under way.
    pub async fn add_learner(&self, node: u64, address: String) -> Result<(), Error> {
        self.wake().await?;

        let old_address = self.members().addresses.get(&node).cloned();
        if old_address.is_some_and(|old_address| old_address != address) {
            // `add_learner` would leave a member as it is.
            let moved = ChangeMembers::SetNodes(BTreeMap::from([(node, Address(address))]));
            return self
                .change_outcome(self.0.raft.change_membership(moved, true).await)
                .map(drop);
        }

        self.change_outcome(self.0.raft.add_learner(node, Address(address), false).await)
            .map(drop)
    }

    /// Makes these members, and no others, the voters. Voters that are not among them leave the group; others must be
    /// learners before. Returns when the new voters alone decide.
    ///
    /// # Errors
    /// As [`Group::propose`]; [`Error::Members`] if one of them is no member or another change is under way.
    pub async fn change_voters(&self, voters: BTreeSet<u64>) -> Result<(), Error> {
        self.wake().await?;

        // openraft leaves the joint configuration out where the majorities of both sets overlap. Then the old voters would not
        // have to hear of the change, and our own mechanisms count on that.
        let joint_id = self.enter_joint_configuration(&voters).await?;
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: joint_id,
        };
        let raft = &self.0.raft;
        self.change_outcome(raft.change_membership_if(voters, false, [unchanged]).await)
            .map(drop)
    }

    /// Commits a joint configuration of the present voters and `target`, unless there is one already or nothing changes.
    /// Returns the id of the entry that has the membership then.
    async fn enter_joint_configuration(
        &self,
        target: &BTreeSet<u64>,
    ) -> Result<Option<LogId>, Error> {
        let metrics = self.0.raft.server_metrics();
        let stored = metrics.borrow_watched().membership_config.clone();
        let present = stored.membership();
        let voters = match &present.get_joint_config()[..] {
            [voters] if voters != target => voters.clone(),
            _ => return Ok(*stored.log_id()),
        };

        let addresses: BTreeMap<u64, Address> = present
            .nodes()
            .map(|(id, address)| (*id, address.clone()))
            .collect();
        let joint = Membership::new(vec![voters, target.clone()], addresses)
            .map_err(|error| Error::Members(error.to_string()))?;

        // The metrics may lag, and a membership that was made from them must not replace a later one.
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: *stored.log_id(),
        };
        let raft = &self.0.raft;
        self.change_outcome(
            raft.append_membership(joint, Payload::Blank, [unchanged])
                .await,
        )
        .map(Some)
    }

    /// Removes learners from the group.
    ///
    /// # Errors
    /// As [`Group::change_voters`].
    pub async fn remove_learners(&self, nodes: BTreeSet<u64>) -> Result<(), Error> {
        self.wake().await?;
        self.change_outcome(
            self.0
                .raft
                .change_membership(ChangeMembers::RemoveNodes(nodes), false)
                .await,
        )
        .map(drop)
    }

    /// Translates openraft's result of a membership change. Returns the id of its last entry.
    fn change_outcome(&self, result: ChangeResult<Types<R, M::Reply>>) -> Result<LogId, Error> {
        match result {
            Ok(response) => Ok(response.log_id),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(Error::NotLeader {
                    leader: to.leader_id,
                })
            }
            Err(RaftError::APIError(ClientWriteError::LogEntryDiscarded(_))) => Err(Error::Unknown),
            Err(RaftError::APIError(error)) => Err(Error::Members(error.to_string())),
            Err(RaftError::Fatal(fatal)) => Err(self.fatal(fatal)),
        }
    }

    /// Whether the group is quiesced here: nothing happens in it, and it sends no heartbeats.
    #[must_use]
    pub fn is_quiesced(&self) -> bool {
        self.0.quiescence.is_quiesced()
    }

    /// Whether this node is the only member.
    pub(crate) fn is_single_node(&self) -> bool {
        let metrics = self.0.raft.server_metrics();
        let config = metrics.borrow_watched().membership_config.clone();
        is_only_member(self.0.node, config.membership())
    }

    /// Handles the end of openraft's core. A regular stop becomes [`Error::Stopped`]. Any other cause stops the node.
    pub(crate) fn fatal(&self, fatal: Fatal<Types<R, M::Reply>>) -> Error {
        match fatal {
            Fatal::Stopped => Error::Stopped,
            fatal => self.0.log.health().fatal(&fatal.to_string()),
        }
    }
}

/// Whether a node is the only member.
pub(crate) fn is_only_member(node: u64, membership: &crate::wire::types::Membership) -> bool {
    let mut nodes = membership.nodes();
    nodes.next().is_some_and(|(id, _)| *id == node) && nodes.next().is_none()
}
