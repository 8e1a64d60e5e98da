//! Readiness, which answers two questions.
//!
//! - Should a load balancer send clients to this node? That is about the node alone ([`Node::own_readiness`]). A shard
//!   without a quorum is equally unavailable at every node, so it must not take them all out of the balancer.
//! - Can each group commit and read now, for a client of this node ([`Node::readiness`])? The check of all shards, the gauge
//!   `mainstay_raft_has_leader` and the node's status take that from here, and so `cluster status`, `cluster check`,
//!   `doctor` and the Cluster page.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use mainstay_api::admin::{GetClusterStatusResponse, GroupStatus};
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::{METADATA_GROUP, replicas_of};

use crate::cluster::catch_up;
use crate::cluster::members::ONE_WAY_AFTER;
use crate::metadata::{access, declared};
use crate::node::Node;
use crate::routing::leader_calls::reaches;
use crate::state::health::Findings;
use crate::{groups, lock};

/// Whether a group can be used from this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupReadiness {
    /// The group's number. 0 is the metadata group.
    pub group: u32,
    /// Why it cannot be used. None if it can.
    pub problem: Option<String>,
}

/// Why a load balancer should send no clients to this node. Each field is None if that part is in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReadiness {
    /// What is wrong with its disk or its peer port.
    pub machine: Option<String>,
    /// Why it cannot use the metadata group, without which it knows neither where calls go nor who may make them.
    /// Or which of its declared namespaces the metadata lack.
    pub metadata: Option<String>,
    /// Which of its replicas have not caught up since it started.
    pub replicas: Option<String>,
}

impl NodeReadiness {
    /// Whether the node can route and serve.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.machine.is_none() && self.metadata.is_none() && self.replicas.is_none()
    }
}

impl<R: Runtime> Node<R> {
    /// Whether this node can route and serve, whatever happens to a shard.
    #[must_use]
    pub fn own_readiness(&self) -> NodeReadiness {
        NodeReadiness {
            machine: machine_problem(&self.state().health.now()),
            metadata: metadata_problem(self).or_else(|| declared::problem(self)),
            replicas: catch_up::problem(self),
        }
    }

    /// For every group, whether it can be used from here.
    #[must_use]
    pub fn readiness(&self) -> Vec<GroupReadiness> {
        let mut groups = of_groups(self);
        if let Some(metadata) = groups.get_mut(METADATA_GROUP as usize)
            && metadata.problem.is_none()
        {
            metadata.problem = stale_metadata(self).map(str::to_owned);
        }

        // A frozen shard has a leader. So this is not part of `of_groups`, by which the status would show it as leaderless.
        if let Some(shard) = self.state().health.now().frozen_shard
            && let Some(group) = groups.get_mut(shard as usize)
        {
            group
                .problem
                .get_or_insert_with(|| long_freeze(self, shard));
        }
        groups
    }
}

/// The sentence for operators about a shard whose slots a split has kept frozen for too long.
fn long_freeze<R: Runtime>(node: &Node<R>, shard: u32) -> String {
    let placement = node.state().slots.placement();
    let is_abortable = placement
        .under_way()
        .is_some_and(|split| split.is_abortable);

    let advice = if is_abortable {
        format!("check its replicas, or end the split: mainstay cluster abort-split {shard}")
    } else {
        "the split cannot be aborted, so start or replace the nodes that are down".to_owned()
    };
    format!("a split has frozen half of the slots of shard {shard} for seconds; {advice}")
}

/// What keeps this node from serving because of its disk or its peer port.
fn machine_problem(findings: &Findings) -> Option<String> {
    if let Some(problem) = impairment_problem(findings) {
        return Some(problem);
    }

    // A single node never withdraws, and neither does one that the others cannot do without.
    if findings.is_disk_stuck {
        return Some("this node cannot serve: its disk hangs; check the volume".to_owned());
    }
    None
}

/// The sentence for operators if this node has withdrawn for a reason that also keeps it from serving clients.
fn impairment_problem(findings: &Findings) -> Option<String> {
    let impairment = findings.impairment?;
    impairment
        .stops_service()
        .then(|| format!("this node cannot serve: {}", impairment.problem()))
}

/// Why this node cannot use the metadata group. An election in it does not count, since it would make all nodes unready
/// at the same moment.
fn metadata_problem<R: Runtime>(node: &Node<R>) -> Option<String> {
    lost_quorum(node, METADATA_GROUP).or_else(|| stale_metadata(node).map(str::to_owned))
}

/// A sentence for operators if the voters of a group that answer this node are no majority.
pub(super) fn lost_quorum<R: Runtime>(node: &Node<R>, group: u32) -> Option<String> {
    let voters = voters(node, group);
    let silent = voters.iter().filter(|id| !reaches(node, **id)).count();
    no_majority(silent, voters.len())
}

/// What is wrong with each group itself. A node whose metadata is stale may still lead.
pub(crate) fn of_groups<R: Runtime>(node: &Node<R>) -> Vec<GroupReadiness> {
    let findings = node.state().health.now();
    (0..node.group_count())
        .map(|group| GroupReadiness {
            group,
            problem: problem(node, group, &findings),
        })
        .collect()
}

/// Why this node's copy of the metadata may be out of date, if it may.
///
/// Renewing the lease on API keys is a linearizable read of the metadata group, and so an end-to-end check. It finds what
/// pings cannot: a voter that answers them and takes no entries.
fn stale_metadata<R: Runtime>(node: &Node<R>) -> Option<&'static str> {
    if !node.state().has_met.load(Ordering::Acquire) {
        return Some(
            "this node has not reached its cluster since it started; check the other nodes and their disks",
        );
    }

    access::is_renewal_overdue(node).then_some(
        "this node has not been able to read the cluster's metadata for seconds; check the other nodes and their disks",
    )
}

/// Why a group cannot be used from this node, or `None` if it can. Of several reasons, the most basic one is given.
/// `findings` are the results of the watchdog's last round.
fn problem<R: Runtime>(node: &Node<R>, group: u32, findings: &Findings) -> Option<String> {
    if lock(&node.state().unusable).contains(&group) {
        return Some("it has no usable replica".into());
    }
    // An impairment is a fault of this node itself, such as a hung disk, for which it has withdrawn from leading.
    if let Some(problem) = impairment_problem(findings) {
        return Some(problem);
    }
    if let Some(problem) = lost_quorum(node, group) {
        return Some(problem);
    }
    if findings.stalled.contains(&group) {
        return Some("its entries are not committed or not applied; check the disks".into());
    }

    // Without a replica here, only the watchdog's probes tell whether the group has a leader.
    let is_leaderless = findings.leaderless.contains(&group);
    if !groups::has_usable_replica(node, group) {
        return is_leaderless.then(|| "no leader is known".into());
    }

    let Some(leader) = groups::known_leader(node, group) else {
        return Some("no leader is known".into());
    };
    if leader == node.id() {
        // Raft has elected this node, but it serves only once the first entry of its term is applied.
        let has_taken_over = node.state().leads(group);
        return (!has_taken_over).then(|| "this node is becoming its leader".into());
    }
    if !reaches(node, leader) {
        return Some(format!("its leader, node {leader}, is unreachable"));
    }
    is_leaderless.then(|| format!("its leader, node {leader}, makes no progress"))
}

/// A sentence for operators if so many voters of a group do not answer that the others are no majority. It is about the
/// first such group.
#[must_use]
pub fn lost_majority(status: &GetClusterStatusResponse) -> Option<String> {
    let silent_nodes = status.nodes.iter().filter(|node| !node.answers);
    let voters_by_group = reported_voters(status);
    if !voters_by_group.contains_key(&METADATA_GROUP) {
        // The voters are not known, so all nodes count as voters.
        return no_majority(silent_nodes.count(), status.nodes.len());
    }

    let silent_ids: Vec<u64> = silent_nodes
        .filter_map(|node| Some(node.member.as_ref()?.node_id))
        .collect();
    voters_by_group.into_iter().find_map(|(group, voters)| {
        let silent_count = voters.iter().filter(|id| silent_ids.contains(id)).count();
        let problem = no_majority(silent_count, voters.len())?;

        let all_nodes_vote = voters.len() == status.nodes.len();
        Some(if all_nodes_vote {
            problem
        } else if group == METADATA_GROUP {
            format!("the metadata group has no majority of its voters: {problem}")
        } else {
            format!("shard {group} has no majority of its voters: {problem}")
        })
    })
}

/// The voters of each group, as its most recent replica knows them, or else as they were assigned.
fn reported_voters(status: &GetClusterStatusResponse) -> BTreeMap<u32, &[u64]> {
    let mut voters: BTreeMap<u32, &[u64]> = status
        .replicas
        .iter()
        .map(|assigned| (assigned.group, assigned.nodes.as_slice()))
        .collect();

    // The replica with the most recent log comes last, and so overwrites the others.
    let mut replicas: Vec<&GroupStatus> = status
        .nodes
        .iter()
        .flat_map(|node| &node.groups)
        .filter(|replica| !replica.voters.is_empty())
        .collect();
    replicas.sort_by_key(|replica| (replica.term, replica.last));
    for replica in replicas {
        voters.insert(replica.group, &replica.voters);
    }
    voters
}

/// A sentence for operators if the voters that answer are no majority of `all` voters.
fn no_majority(silent: usize, all: usize) -> Option<String> {
    let is_majority_lost = silent > 0 && 2 * silent >= all;
    is_majority_lost
        .then(|| format!("{silent} of {all} nodes do not answer; start them, or check the network"))
}

/// The voters of a group, as the replica here knows them, or else as they were assigned.
fn voters<R: Runtime>(node: &Node<R>, group: u32) -> BTreeSet<u64> {
    if node.has_replica(group) {
        return node
            .group(group)
            .map(|group| group.members().voters)
            .unwrap_or_default();
    }

    let assignments = node.state().replica_assignments.now();
    replicas_of(&assignments, group)
        .map(|assigned| assigned.nodes.iter().copied().collect())
        .unwrap_or_default()
}

/// The lines of `cluster check` for what this node's watchdog and connections have found, and no other line tells.
pub(crate) fn notices<R: Runtime>(node: &Node<R>) -> Vec<String> {
    let findings = node.state().health.now();
    let mut notices = Vec::new();

    // An impairment, such as a hung disk, explains stale metadata and stalled groups, so they are not mentioned too.
    if let Some(impairment) = findings.impairment {
        notices.push(impairment.problem().to_owned());
    } else {
        notices.extend(stale_metadata(node).map(str::to_owned));
        if !findings.stalled.is_empty() {
            notices.push(format!(
                "entries of {} groups are not committed or not applied; check the disks",
                findings.stalled.len()
            ));
        }
    }

    if let Some(shard) = findings.frozen_shard {
        notices.push(long_freeze(node, shard));
    }
    notices.extend(network_notices(node));
    notices
}

/// A line for each node that this one reaches only through a relay, and for each dead member that answers calls but
/// makes none.
fn network_notices<R: Runtime>(node: &Node<R>) -> Vec<String> {
    let cluster = node.state().members.now();
    let name = |id: u64| {
        cluster
            .members
            .iter()
            .find(|member| member.node_id == id)
            .map_or(id.to_string(), |member| member.name.clone())
    };
    let mut notices = Vec::new();

    for (to, relay) in node.peers().map(|peers| peers.relays()).unwrap_or_default() {
        notices.push(format!(
            "it reaches node {} only through node {}; check the network between them",
            name(to),
            name(relay)
        ));
    }

    let is_one_way = |id: u64| {
        let last_call = node.peers().and_then(|peers| peers.contact(id).called);
        reaches(node, id) && last_call.is_none_or(|called| called.elapsed() > ONE_WAY_AFTER.get())
    };
    for member in &cluster.members {
        let is_dead_peer = !member.alive && !member.removed && member.node_id != node.id();
        if is_dead_peer && is_one_way(member.node_id) {
            notices.push(format!(
                "node {} answers, but makes no connection to other nodes; check its firewall",
                name(member.node_id)
            ));
        }
    }
    notices
}

#[cfg(test)]
mod tests {
    use mainstay_api::admin::NodeStatus;
    use mainstay_api::record::MemberRecord;

    use super::*;

    /// Of a cluster of nodes 1 to `size`. `voters`: those of each group, from the metadata group on.
    fn lost(size: u64, silent: &[u64], voters: &[&[u64]]) -> Option<String> {
        let replica = |(group, voters): (u32, &&[u64])| GroupStatus {
            group,
            voters: voters.to_vec(),
            ..Default::default()
        };
        let node = |node_id: u64| {
            let answers = !silent.contains(&node_id);
            let groups = (0..).zip(voters).filter(|_| answers).map(replica).collect();
            let member = Some(MemberRecord {
                node_id,
                ..MemberRecord::default()
            });
            NodeStatus {
                member,
                answers,
                groups,
                ..NodeStatus::default()
            }
        };
        lost_majority(&GetClusterStatusResponse {
            nodes: (1..=size).map(node).collect(),
            ..Default::default()
        })
    }

    #[test]
    fn a_majority_is_one_of_voters() {
        let three: &[u64] = &[1, 2, 3];
        assert_eq!(lost(3, &[3], &[three, three]), None);
        assert!(
            lost(3, &[2, 3], &[three, three])
                .is_some_and(|it| it.starts_with("2 of 3 nodes do not answer"))
        );
        assert_eq!(
            lost(4, &[3, 4], &[three, three]),
            None,
            "node 4 votes nowhere"
        );
        assert!(
            lost(5, &[2, 3], &[three, three])
                .is_some_and(|it| it.starts_with("the metadata group has no majority"))
        );
        assert!(
            lost(5, &[3, 4], &[three, &[3, 4, 5]])
                .is_some_and(|it| it.starts_with("shard 1 has no majority"))
        );
    }
}
