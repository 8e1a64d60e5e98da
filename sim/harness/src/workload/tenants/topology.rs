//! Tells from outside whether there was a failover.
//!
//! The order of a task queue and the tokens of its rate limit are only in its owner's memory. After a new leader, a new
//! owner or a split, tasks are offered anew and meet polls as they arrive. So order and rate are promised only while
//! none of these happens.

use std::collections::BTreeSet;

use mainstay_api::admin::{GetClusterStatusRequest, NodeStatus};

use crate::client::namespace::{Namespace, succeed};

/// The members and leaders of a cluster at rest. If two are equal, neither changed in between: terms and the epoch only
/// grow, and each process has its own incarnation.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Topology {
    epoch: u64,
    /// Node id and incarnation.
    processes: Vec<(u64, u64)>,
    /// Group, term and node id.
    leaders: Vec<(u32, u64, u64)>,
}

impl Topology {
    /// None while a live member is silent, a group has no leader, or a shard is being split.
    pub(super) async fn read(namespace: &Namespace) -> Option<Self> {
        let status = succeed!(
            namespace,
            admin.get_cluster_status,
            GetClusterStatusRequest {}
        );
        let is_missed = |node: &NodeStatus| {
            !node.answers && node.member.as_ref().is_some_and(|member| member.alive)
        };
        if status.nodes.iter().any(is_missed) || status.splits.iter().any(|split| !split.is_over())
        {
            return None;
        }
        let mut topology = Self {
            epoch: status.epoch,
            processes: Vec::new(),
            leaders: Vec::new(),
        };
        let mut groups = BTreeSet::new();
        for node in status.nodes {
            let member = node.member.unwrap_or_default();
            topology
                .processes
                .push((member.node_id, member.incarnation));
            groups.extend(node.groups.iter().map(|group| group.group));
            let led = node.groups.iter().filter(|group| group.leads);
            topology
                .leaders
                .extend(led.map(|group| (group.group, group.term, member.node_id)));
        }
        topology.leaders.sort_unstable();
        topology
            .leaders
            .iter()
            .map(|(group, ..)| *group)
            .eq(groups)
            .then_some(topology)
    }

    /// Whether the cluster has been at rest since `before` was read.
    pub(super) async fn is_unchanged(namespace: &Namespace, before: Option<Self>) -> bool {
        before.is_some() && before == Self::read(namespace).await
    }
}
