//! The cluster's members and replica assignments, as this node last applied them from the metadata group's log.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use mainstay_api::record::{ClusterRecord, MemberRecord, ReplicasRecord};
use tokio::sync::{Notify, RwLock};

use crate::lock;

/// The members as this node knows them.
#[derive(Default)]
pub(crate) struct Members {
    /// Shared by the commands that this node, as the leader, has admitted to change the record and not answered yet.
    pub(crate) registrations: RwLock<()>,
    pub(crate) known: Mutex<Arc<ClusterRecord>>,
    pub(crate) changed: Notify,
    /// The epoch for which this node last assigned the task queues to their owners.
    pub(crate) assigned_epoch: AtomicU64,
    pub(crate) queues_assigned: Notify,
}

impl Members {
    /// Takes the record that the metadata group's log changed, or that was read at a start.
    pub(crate) fn applied(&self, cluster: ClusterRecord) {
        *lock(&self.known) = Arc::new(cluster);
        self.changed.notify_waiters();
    }

    pub(crate) fn now(&self) -> Arc<ClusterRecord> {
        lock(&self.known).clone()
    }

    /// Returns when this node has assigned the task queues by a later epoch than `epoch`.
    pub(crate) async fn queues_assigned_after(&self, epoch: u64) {
        loop {
            let assigned = self.queues_assigned.notified();
            if self.assigned_epoch.load(Ordering::Acquire) > epoch {
                return;
            }
            assigned.await;
        }
    }

    /// Returns when the record has a later epoch.
    pub(crate) async fn newer(&self, epoch: u64) {
        loop {
            let changed = self.changed.notified();
            if lock(&self.known).epoch > epoch {
                return;
            }
            changed.await;
        }
    }
}

/// Whether this member has left, is to leave, or lost its disk and came back under another id.
pub(crate) fn is_replaced(cluster: &ClusterRecord, member: &MemberRecord) -> bool {
    member.removed || member.leaving || has_lost_disk(cluster, member)
}

/// Whether this member came back under another id.
pub(crate) fn has_lost_disk(cluster: &ClusterRecord, member: &MemberRecord) -> bool {
    let same = |other: &MemberRecord| other.name == member.name && other.node_id != member.node_id;
    !member.alive && mainstay_shard::live(cluster).any(same)
}

/// Which nodes have replicas of which shards, as the metadata group decided.
#[derive(Default)]
pub(crate) struct ReplicaAssignments {
    known: Mutex<Arc<ReplicasRecord>>,
    /// Notified when the assignments change.
    pub(crate) changed: Notify,
}

impl ReplicaAssignments {
    /// Takes the assignments that the metadata group's log changed, or that were read at a start.
    pub(crate) fn applied(&self, record: ReplicasRecord) {
        *lock(&self.known) = Arc::new(record);
        self.changed.notify_waiters();
    }

    pub(crate) fn now(&self) -> Arc<ReplicasRecord> {
        lock(&self.known).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_replaced_only_by_a_living_one_of_its_name() {
        let member = |node_id, alive| MemberRecord {
            node_id,
            name: "a".into(),
            alive,
            ..MemberRecord::default()
        };
        let (old, new) = (member(1, false), member(2, true));
        let cluster = |members: &[&MemberRecord]| ClusterRecord {
            epoch: 1,
            members: members.iter().map(|member| (*member).clone()).collect(),
        };
        assert!(!is_replaced(&cluster(&[&old]), &old), "it may come back");
        assert!(
            is_replaced(&cluster(&[&old, &new]), &old)
                && !is_replaced(&cluster(&[&old, &new]), &new)
        );
        assert!(!is_replaced(&cluster(&[&old, &member(2, false)]), &old));
        assert!(is_replaced(
            &cluster(&[&new]),
            &MemberRecord {
                leaving: true,
                ..new.clone()
            }
        ));
    }
}
