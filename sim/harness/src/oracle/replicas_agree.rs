//! Replicas are equal, byte for byte, at equal positions of their log, and they reach equal positions once the cluster
//! is idle.
//!
//! The evidence is the digest of each replica's rows on its disk. Nodes to which a group is not assigned are left out.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{Shard, replicas_of};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::SimRuntime;

use crate::violation::{Invariant, ensure, violated};

/// How long replicas may differ after the last command.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until all replicas of every group are at one position, and compares them.
///
/// # Panics
/// If that does not happen, or they differ.
pub async fn check(nodes: &[&SimNode], groups: u32) {
    for group in 0..groups {
        let shards = converge(group, nodes).await;
        let digests: Vec<_> = shards.iter().map(Shard::digest).collect();
        ensure(
            digests.windows(2).all(|pair| pair[0] == pair[1]),
            Invariant::ReplicasAgree,
            || format!("group {group} at one position has the digests {digests:?}"),
        );
    }
}

/// Waits until all replicas of a group have applied the same entries, and returns them.
async fn converge(group: u32, nodes: &[&SimNode]) -> Vec<Shard> {
    let mut waited = Duration::ZERO;
    loop {
        let holders = holders(group, nodes);
        let shards: Vec<Shard> = holders
            .iter()
            .map(|node| Shard::new(group, node.disk.state()))
            .collect();
        let positions: Vec<_> = shards.iter().map(Shard::applied).collect();
        if positions.windows(2).all(|pair| pair[0] == pair[1]) {
            return shards;
        }

        if waited > CONVERGENCE_TIMEOUT {
            violated(
                Invariant::ReplicasAgree,
                format!("replicas of group {group} stay apart: {positions:?}"),
            );
        }
        SimRuntime::sleep(POLL_INTERVAL).await;
        waited += POLL_INTERVAL;
    }
}

/// Returns the nodes to which the metadata group assigns a group. In a larger cluster, not every node has a replica.
pub fn holders<'a>(group: u32, nodes: &[&'a SimNode]) -> Vec<&'a SimNode> {
    // The metadata group has converged first, so any node's record will do.
    let metadata = nodes.first().map(|node| Shard::new(0, node.disk.state()));
    let record = metadata
        .and_then(|shard| shard.replicas().ok())
        .unwrap_or_default();
    let assigned = replicas_of(&record, group);

    nodes
        .iter()
        .copied()
        .filter(|node| assigned.is_none_or(|assigned| assigned.nodes.contains(&node.id())))
        .collect()
}
