//! Which node should lead which shard. It is a pure function of the metadata, so all nodes agree and leaderships cannot oscillate.

use std::collections::BTreeMap;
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

/// Whether moving a shard of this weight evens out two nodes by more than a trifle. Each such move lowers the sum of the squares of
/// all nodes' weights, so they end.
pub(crate) fn evens_out(from: usize, to: usize, weight: usize) -> bool {
    weight > 0 && from > to + weight + weight / 4
}

/// The leader of each shard. A shard weighs its slots, since workflows are hashed to them.
pub(crate) fn plan(
    cluster: &ClusterRecord,
    replicas: &ReplicasRecord,
    placement: &Placement,
) -> BTreeMap<u32, u64> {
    let working = Vec::from_iter(
        mainstay_shard::working(cluster)
            .into_iter()
            .map(|member| member.node_id),
    );
    let able = |group| {
        let has_replica =
            |id: &u64| replicas_of(replicas, group).is_none_or(|known| known.nodes.contains(id));
        Vec::from_iter(working.iter().copied().filter(has_replica))
    };
    let able = BTreeMap::from_iter((1..=placement.shards()).map(|group| (group, able(group))));
    // Beginning by number keeps most leaders where they are when something changes.
    let by_number = able
        .iter()
        .filter_map(|(group, able)| Some((*group, *leader_of_able(*group, able.iter())?)));
    let mut leaders = BTreeMap::from_iter(by_number);
    while let Some(transfers) = next_transfers(&leaders, &able, placement) {
        leaders.extend(transfers);
    }
    for known in &replicas.shards {
        let is_able = |to: &u64| working.contains(to) && known.nodes.contains(to);
        let for_load = known
            .load_move
            .filter(|it| !it.is_of_replica)
            .map(|it| it.to)
            .filter(is_able);
        leaders.extend(for_load.map(|to| (known.group, to)));
    }
    leaders
}

/// A chain of transfers of like shards from a heavy node to a light one. The two need not have a shard in common.
fn next_transfers(
    leaders: &BTreeMap<u32, u64>,
    able: &BTreeMap<u32, Vec<u64>>,
    placement: &Placement,
) -> Option<Vec<(u32, u64)>> {
    // Rounded, so that the first shards weigh the same.
    let weights = BTreeMap::from_iter(
        leaders
            .keys()
            .map(|group| (*group, (placement.slots_of(*group).len() + 16) / 32)),
    );
    let mut led: BTreeMap<u64, usize> = able.values().flatten().map(|id| (*id, 0)).collect();
    leaders
        .iter()
        .for_each(|(group, leader)| *led.entry(*leader).or_default() += weights[group]);
    let starts = std::collections::BTreeSet::from_iter(
        leaders
            .iter()
            .map(|(group, id)| (led[id], *id, weights[group])),
    );
    starts.into_iter().rev().find_map(|(high, from, weight)| {
        let (mut reached, mut next) = (vec![(from, Vec::new())], 0);
        while let Some((node, chain)) = reached.get(next).cloned() {
            if evens_out(high, led[&node], weight) {
                return Some(chain);
            }
            for (group, _) in leaders
                .iter()
                .filter(|(group, leader)| **leader == node && weights[group] == weight)
            {
                for to in &able[group] {
                    if reached.iter().all(|(known, _)| known != to) {
                        reached.push((*to, [&chain[..], &[(*group, *to)]].concat()));
                    }
                }
            }
            next += 1;
        }
        None
    })
}

type Metadata = (Arc<ClusterRecord>, Arc<ReplicasRecord>, Arc<Placement>);

/// The last plan, with what it was made of.
#[derive(Default)]
pub(crate) struct LeaderPlanCache(Mutex<Option<(Metadata, BTreeMap<u32, u64>)>>);

impl LeaderPlanCache {
    pub(super) fn get(&self, group: u32, now: Metadata) -> Option<u64> {
        let mut cached = lock(&self.0);
        cached.take_if(|(of, _)| {
            !(Arc::ptr_eq(&of.0, &now.0)
                && Arc::ptr_eq(&of.1, &now.1)
                && Arc::ptr_eq(&of.2, &now.2))
        });
        cached
            .get_or_insert_with(|| (now.clone(), plan(&now.0, &now.1, &now.2)))
            .1
            .get(&group)
            .copied()
    }
}
