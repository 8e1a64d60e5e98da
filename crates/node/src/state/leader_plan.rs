//! Which node should lead which shard. It is a pure function of the metadata, so all nodes agree and leaderships cannot oscillate.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use mainstay_api::record::{ClusterRecord, ReplicasRecord};
use mainstay_shard::{Placement, replicas_of};

use crate::lock;

/// About how many times the CPU of a follower a shard's leader takes.
pub(crate) const LEADER_COST: f64 = 3.0;

/// Chooses a group's leader from the nodes that can lead it. Groups with consecutive numbers get different leaders.
pub(crate) fn leader_of_able<'a>(
    group: u32,
    able: impl ExactSizeIterator<Item = &'a u64>,
) -> Option<&'a u64> {
    let place = group as usize % able.len().max(1);
    able.into_iter().nth(place)
}

/// Whether moving a shard of this weight from a node of weight `from` to one of weight `to` evens them out by more than a trifle. Each
/// such move lowers the sum of the squares of all nodes' weights, so a series of them ends.
pub(crate) fn evens_out(from: usize, to: usize, weight: usize) -> bool {
    weight > 0 && from > to + weight + weight / 4
}

/// The leader of each shard. A shard's weight is the number of its slots, since workflows are hashed to them.
pub(crate) fn plan(
    cluster: &ClusterRecord,
    replicas: &ReplicasRecord,
    placement: &Placement,
) -> BTreeMap<u32, u64> {
    let working: Vec<u64> = mainstay_shard::working(cluster)
        .into_iter()
        .map(|member| member.node_id)
        .collect();

    // A shard can be led by the working nodes that have a replica of it. Without an assignment, all have.
    let mut able: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
    for group in 1..=placement.shards() {
        let has_replica = |node: &u64| {
            replicas_of(replicas, group).is_none_or(|assignment| assignment.nodes.contains(node))
        };
        able.insert(group, working.iter().copied().filter(has_replica).collect());
    }

    // The first choice goes by the shard's number, which keeps most leaders where they are when something changes.
    // Transfers then even out the weights.
    let mut leaders = BTreeMap::new();
    for (group, nodes) in &able {
        if let Some(leader) = leader_of_able(*group, nodes.iter()) {
            leaders.insert(*group, *leader);
        }
    }
    while let Some(transfers) = next_transfers(&leaders, &able, placement) {
        leaders.extend(transfers);
    }

    // A leadership that the autoscaler has moved for its load overrides the balance by weight.
    for assignment in &replicas.shards {
        if let Some(load_move) = assignment.load_move
            && !load_move.is_of_replica
            && working.contains(&load_move.to)
            && assignment.nodes.contains(&load_move.to)
        {
            leaders.insert(assignment.group, load_move.to);
        }
    }
    leaders
}

/// Transfers of leaderships, each a group and its new leader.
type Transfers = Vec<(u32, u64)>;

/// A chain of transfers of equally heavy shards that takes weight from a heavy node to a light one. The two need not have a shard
/// in common: the nodes between them each gain a shard and lose one. None if no chain evens anything out.
///
/// `able` has the nodes that can lead each shard. A transfer is a shard and its new leader.
fn next_transfers(
    leaders: &BTreeMap<u32, u64>,
    able: &BTreeMap<u32, Vec<u64>>,
    placement: &Placement,
) -> Option<Transfers> {
    // Weights count in rounded units of 32 slots, so that the founding shards weigh the same.
    let shard_weights: BTreeMap<u32, usize> = leaders
        .keys()
        .map(|group| (*group, (placement.slots_of(*group).len() + 16) / 32))
        .collect();
    let mut node_weights: BTreeMap<u64, usize> =
        able.values().flatten().map(|node| (*node, 0)).collect();
    for (group, leader) in leaders {
        *node_weights.entry(*leader).or_default() += shard_weights[group];
    }

    // The heaviest node is tried first, with its heaviest shards.
    let starts: BTreeSet<(usize, u64, usize)> = leaders
        .iter()
        .map(|(group, leader)| (node_weights[leader], *leader, shard_weights[group]))
        .collect();
    for (start_weight, start, shard_weight) in starts.into_iter().rev() {
        // A breadth-first search, which keeps each reached node with the chain that leads to it.
        let mut reached: Vec<(u64, Transfers)> = vec![(start, Vec::new())];
        let mut next = 0;

        while let Some((node, chain)) = reached.get(next).cloned() {
            if evens_out(start_weight, node_weights[&node], shard_weight) {
                return Some(chain);
            }

            for (group, leader) in leaders {
                if *leader != node || shard_weights[group] != shard_weight {
                    continue;
                }
                for to in &able[group] {
                    if reached.iter().all(|(known, _)| known != to) {
                        let longer_chain = [&chain[..], &[(*group, *to)]].concat();
                        reached.push((*to, longer_chain));
                    }
                }
            }
            next += 1;
        }
    }
    None
}

type Metadata = (Arc<ClusterRecord>, Arc<ReplicasRecord>, Arc<Placement>);

/// The last plan, with what it was made of.
#[derive(Default)]
pub(crate) struct LeaderPlanCache(Mutex<Option<(Metadata, BTreeMap<u32, u64>)>>);

impl LeaderPlanCache {
    /// The planned leader of a shard. The plan is made anew if any record in `metadata` was replaced since the last call.
    pub(super) fn get(&self, group: u32, metadata: Metadata) -> Option<u64> {
        let (cluster, replicas, placement) = &metadata;
        let is_current = |(old_cluster, old_replicas, old_placement): &Metadata| {
            Arc::ptr_eq(old_cluster, cluster)
                && Arc::ptr_eq(old_replicas, replicas)
                && Arc::ptr_eq(old_placement, placement)
        };

        let mut cached = lock(&self.0);
        cached.take_if(|(source, _)| !is_current(source));
        let (_, leaders) =
            cached.get_or_insert_with(|| (metadata.clone(), plan(cluster, replicas, placement)));
        leaders.get(&group).copied()
    }
}
