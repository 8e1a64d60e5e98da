//! Finds the groups that have no usable replica. Quarantined replicas still vote, so such a group may have a leader and look healthy.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_base::Knob;
use mainstay_runtime::Runtime;

use crate::cluster::status;
use crate::node::Node;
use crate::{groups, lock};

const POLL_INTERVAL: Knob<Duration> =
    Knob::near("cluster usable: look every", Duration::from_secs(1));
/// A node that merely lacks a replica of some shard asks the other nodes only once in so many rounds.
const ROUNDS_PER_QUERY_WITHOUT_REPLICA: u64 = 10;

/// The groups whose replicas are quarantined on all nodes that answer.
#[must_use]
pub fn without_usable_replica(status: &GetClusterStatusResponse) -> BTreeSet<u32> {
    let replicas = status.nodes.iter().flat_map(|node| &node.groups);

    // Despite its name, the field `fenced` holds the reason for a replica's quarantine.
    let usable: BTreeSet<u32> = replicas
        .clone()
        .filter(|replica| replica.fenced.is_empty())
        .map(|replica| replica.group)
        .collect();

    replicas
        .map(|replica| replica.group)
        .filter(|group| !usable.contains(group))
        .collect()
}

/// Keeps `NodeState::unusable` current until the node stops. Other nodes are asked only while a replica here is
/// quarantined or missing, or while a group is known to be unusable.
pub(crate) async fn watch<R: Runtime>(node: Node<R>) {
    let mut round = 0_u64;

    while node.every(POLL_INTERVAL.get()).await {
        round += 1;
        let is_in_doubt = |group: u32| {
            if node.has_replica(group) {
                groups::is_quarantined(&node, group)
            } else {
                round.is_multiple_of(ROUNDS_PER_QUERY_WITHOUT_REPLICA)
            }
        };

        if (0..node.group_count()).any(is_in_doubt) || !lock(&node.state().unusable).is_empty() {
            let unusable = without_usable_replica(&status::status_of_all(&node).await);
            *lock(&node.state().unusable) = unusable;
        }
    }
}
