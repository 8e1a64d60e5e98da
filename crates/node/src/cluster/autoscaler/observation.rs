//! What the autoscaler reads from the cluster's status.

use mainstay_api::admin::{GetClusterStatusResponse, NodeLoad, NodeStatus, ShardLoad};
use mainstay_api::record::MemberRecord;
use mainstay_shard::Placement;

use crate::config::Scaling;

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
    /// The part of its CPUs that would be busy with so many cores of work more.
    pub(super) fn cpu_with(&self, cores: f64) -> f64 {
        (self.load.busy_cores + cores) / f64::from(self.load.cores.max(1))
    }

    pub(super) fn leads(&self, group: u32) -> bool {
        self.status
            .groups
            .iter()
            .any(|it| it.group == group && it.leads)
    }

    pub(super) fn replica(&self, group: u32) -> Option<&ShardLoad> {
        self.load.shards.iter().find(|it| it.group == group)
    }

    /// For the rows and for the log that carries them.
    pub(super) fn has_room_for(&self, bytes: u64) -> bool {
        self.load.disk_room_bytes > bytes.saturating_mul(2)
    }
}

impl<'a> Observation<'a> {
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

    /// False while a node is down, drained, leaving or of another release, a replica moves or is rebuilt, a shard is split, or a
    /// discard lacks its verdict.
    pub(super) fn is_stable(&self) -> bool {
        let release = self.reports().next().map(|first| &first.member.version);
        let is_sound = |Report {
                            member,
                            status,
                            load,
                        }: &Report<'_>| {
            (member.alive && !member.drained && !member.leaving)
                && Some(&member.version) == release
                && status.groups.iter().all(|group| group.fenced.is_empty())
                && load.shards.iter().all(|shard| !shard.awaits_verdict)
        };
        self.reports().filter(is_sound).count() == self.status.nodes.len()
            && self.placement.under_way().is_none()
            && self.status.next_move.is_empty()
            && self.status.replicas.iter().all(|known| known.placed)
    }

    pub(super) fn allows_splits(&self) -> bool {
        self.scaling.allows_splits && self.reports().all(|node| node.load.allows_splits)
    }

    pub(super) fn is_shedding(&self) -> bool {
        self.reports().any(|node| node.load.is_shedding)
    }
}
