//! Readiness: whether each group can commit and read now, for a client of this node. Health checks, the gauge
//! `mainstay_raft_has_leader` and the node's status take it from here, and so `cluster status`, `cluster check`,
//! `doctor` and the Cluster page.

use std::collections::BTreeSet;

use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::replicas_of;

use crate::cluster::members::ONE_WAY_AFTER;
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

impl<R: Runtime> Node<R> {
    /// For every group, whether it can be used from here.
    #[must_use]
    pub fn readiness(&self) -> Vec<GroupReadiness> {
        let findings = self.state().health.now();
        (0..self.group_count())
            .map(|group| GroupReadiness { group, problem: problem(self, group, &findings) })
            .collect()
    }
}

fn problem<R: Runtime>(node: &Node<R>, group: u32, findings: &Findings) -> Option<String> {
    if lock(&node.state().unusable).contains(&group) {
        return Some("it has no usable replica".into());
    }
    if let Some(impairment) = findings.impairment.filter(|impairment| impairment.stops_service()) {
        return Some(format!("this node cannot serve: {}", impairment.problem()));
    }
    let voters = voters(node, group);
    if let Some(problem) = no_majority(voters.iter().filter(|id| !reaches(node, **id)).count(), voters.len()) {
        return Some(problem);
    }
    if findings.stalled.contains(&group) {
        return Some("its entries are not committed or not applied; check the disks".into());
    }
    if !groups::has_usable_replica(node, group) {
        return findings.leaderless.contains(&group).then(|| "no leader is known".into());
    }
    match groups::known_leader(node, group) {
        None => Some("no leader is known".into()),
        Some(leader) if leader == node.id() => {
            (!node.state().leads(group)).then(|| "this node is becoming its leader".into())
        }
        Some(leader) => (!reaches(node, leader)).then(|| format!("its leader, node {leader}, is unreachable")),
    }
}

/// A sentence for operators if so many of a cluster's nodes do not answer that the others are no majority.
#[must_use]
pub fn lost_majority(status: &GetClusterStatusResponse) -> Option<String> {
    no_majority(status.nodes.iter().filter(|node| !node.answers).count(), status.nodes.len())
}

fn no_majority(silent: usize, all: usize) -> Option<String> {
    (silent > 0 && 2 * silent >= all)
        .then(|| format!("{silent} of {all} nodes do not answer; start them, or check the network"))
}

/// As the replica here knows them, or else as they were assigned.
fn voters<R: Runtime>(node: &Node<R>, group: u32) -> BTreeSet<u64> {
    if node.has_replica(group) {
        return node.group(group).map(|group| group.members().voters).unwrap_or_default();
    }
    let assignments = node.state().replica_assignments.now();
    replicas_of(&assignments, group).map(|assigned| assigned.nodes.iter().copied().collect()).unwrap_or_default()
}

/// What the watchdog has found and no other line of `cluster check` tells.
pub(crate) fn notices<R: Runtime>(node: &Node<R>) -> Vec<String> {
    let Findings { impairment, stalled, .. } = node.state().health.now();
    let stall = (impairment.is_none() && !stalled.is_empty())
        .then(|| format!("entries of {} groups are not committed or not applied; check the disks", stalled.len()));
    let cluster = node.state().members.now();
    let name =
        |id: u64| cluster.members.iter().find(|it| it.node_id == id).map_or(id.to_string(), |it| it.name.clone());
    let relays = node.peers().map(|peers| peers.relays()).unwrap_or_default().into_iter().map(|(to, relay)| {
        format!("it reaches node {} only through node {}; check the network between them", name(to), name(relay))
    });
    let is_one_way = |id: &u64| {
        let called = node.peers().and_then(|peers| peers.contact(*id).called);
        reaches(node, *id) && called.is_none_or(|called| called.elapsed() > ONE_WAY_AFTER)
    };
    let dead = cluster.members.iter().filter(|member| !member.alive && !member.removed && member.node_id != node.id());
    let one_way = dead
        .map(|member| member.node_id)
        .filter(is_one_way)
        .map(|id| format!("node {} answers, but makes no connection to other nodes; check its firewall", name(id)));
    let own = impairment.map(|impairment| impairment.problem().to_owned());
    own.into_iter().chain(stall).chain(relays).chain(one_way).collect()
}
