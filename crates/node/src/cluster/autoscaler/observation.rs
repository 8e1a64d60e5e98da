//! What the autoscaler reads from the cluster's status.

use mainstay_api::admin::{GetClusterStatusResponse, NodeLoad, NodeStatus, ShardLoad};
use mainstay_api::record::MemberRecord;
use mainstay_shard::Placement;

use crate::config::Scaling;

/// One sample of the cluster, with the settings by which it is judged.
pub(super) struct Observation<'a> {
    pub(super) status: &'a GetClusterStatusResponse,
    pub(super) placement: &'a Placement,
    pub(super) scaling: Scaling,
}

/// A member that has reported its load.
#[derive(Clone, Copy)]
pub(super) struct Report<'a> {
    pub(super) member: &'a MemberRecord,
    pub(super) status: &'a NodeStatus,
    pub(super) load: &'a NodeLoad,
}

impl Report<'_> {
    /// The fraction of the node's CPUs that is busy.
    pub(super) fn cpu(&self) -> f64 {
        self.cpu_with(0.0)
    }

    /// The fraction of the node's CPUs that would be busy with `cores` of additional work, which may be negative.
    pub(super) fn cpu_with(&self, cores: f64) -> f64 {
        (self.load.busy_cores + cores) / f64::from(self.load.cores.max(1))
    }

    pub(super) fn leads(&self, group: u32) -> bool {
        self.status
            .groups
            .iter()
            .any(|replica| replica.group == group && replica.leads)
    }

    pub(super) fn votes_in(&self, group: u32) -> bool {
        self.status
            .groups
            .iter()
            .any(|replica| replica.group == group && replica.voter)
    }

    /// The load of the node's replica of a shard, if it has one.
    pub(super) fn replica(&self, group: u32) -> Option<&ShardLoad> {
        self.load.shards.iter().find(|shard| shard.group == group)
    }

    /// Whether the node's disk can take a copy of so many bytes. It needs twice that: for the rows, and for the log that
    /// carries them.
    pub(super) fn has_room_for(&self, bytes: u64) -> bool {
        self.load.disk_room_bytes > bytes.saturating_mul(2)
    }
}

impl<'a> Observation<'a> {
    /// The nodes that have reported their load. One that does not answer is left out.
    pub(super) fn reports(&self) -> impl Iterator<Item = Report<'a>> + Clone + use<'a> {
        let nodes = self.status.nodes.iter();
        nodes.filter_map(|status| {
            Some(Report {
                member: status.member.as_ref()?,
                status,
                load: status.load.as_ref()?,
            })
        })
    }

    /// Whether the cluster is at rest, so that it may be changed. It is not while a node is down, drained, leaving or
    /// of another release, a replica moves or is rebuilt, a shard is split, or replicas have yet to agree that an entry
    /// has failed in apply (the *verdict*).
    pub(super) fn is_stable(&self) -> bool {
        let release = self.reports().next().map(|first| &first.member.version);
        let is_sound = |node: &Report<'_>| {
            let is_working = node.member.alive && !node.member.drained && !node.member.leaving;
            // Despite its name, `fenced` is the reason for a replica's quarantine.
            let has_quarantined_replica = node
                .status
                .groups
                .iter()
                .any(|replica| !replica.fenced.is_empty());
            let awaits_verdict = node.load.shards.iter().any(|shard| shard.awaits_verdict);
            is_working
                && Some(&node.member.version) == release
                && !has_quarantined_replica
                && !awaits_verdict
        };
        let are_all_nodes_sound =
            self.reports().filter(is_sound).count() == self.status.nodes.len();

        // An assignment is `placed` once its group has exactly the assigned members.
        let are_replicas_settled = self.status.next_move.is_empty()
            && self
                .status
                .replicas
                .iter()
                .all(|assignment| assignment.placed);
        are_all_nodes_sound && are_replicas_settled && self.placement.under_way().is_none()
    }

    /// Whether automatic splits are turned on, here and on every node that has reported.
    pub(super) fn allows_splits(&self) -> bool {
        self.scaling.allows_splits && self.reports().all(|node| node.load.allows_splits)
    }

    /// Whether admission control has rejected a call lately, on any node.
    pub(super) fn is_shedding(&self) -> bool {
        self.reports().any(|node| node.load.is_shedding)
    }
}
