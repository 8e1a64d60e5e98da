//! The search of `mainstay data check` for lost messages, on the rows of a running cluster. It must find each loss that
//! was planted, and nothing else.

use std::collections::BTreeMap;

use mainstay_consensus::applied_index;
use mainstay_shard::{
    LocalReplicas, LostMessage, METADATA_GROUP, Placement, Shard, find_lost_messages,
};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::marks;

use super::{contracts, replicas_agree, slots, state_follows_history};
use crate::violation::{Invariant, ensure};

/// Searches the newest replica of each shard. Together those are consistent, as a restored backup is. Returns `None` if
/// a group has no such replica at the moment, a split is under way, or the search fails.
pub(crate) fn search(nodes: &[SimNode], first_shards: u32) -> Option<Vec<LostMessage>> {
    let nodes: Vec<&SimNode> = nodes.iter().filter(|node| node.is_up()).collect();
    let placement = slots::table(&newest_holder(METADATA_GROUP, &nodes)?.disk, first_shards);
    if placement.under_way().is_some() {
        return None;
    }

    let mut shards = BTreeMap::new();
    for group in 1..=placement.shards() {
        let node = newest_holder(group, &nodes)?;
        shards.insert(group, Shard::new(group, node.disk.state()));
    }
    search_shards(&shards, &placement)
}

/// Searches a cluster of one node. It may be a restored one, whose logs end before those of the cluster that it replaces.
pub(crate) fn search_single_node(node: &SimNode, first_shards: u32) -> Option<Vec<LostMessage>> {
    let placement = slots::table(&node.disk, first_shards);
    let groups = 1..=placement.shards();
    let shards = groups.map(|group| (group, Shard::new(group, node.disk.state())));
    search_shards(&BTreeMap::from_iter(shards), &placement)
}

fn search_shards(shards: &BTreeMap<u32, Shard>, placement: &Placement) -> Option<Vec<LostMessage>> {
    let replicas = LocalReplicas {
        shards,
        placement,
        are_consistent: true,
    };
    let mut losses = Vec::new();
    // `unobserved` keeps the oracle's use of production code from counting as coverage or hitting a breakpoint.
    marks::unobserved(|| find_lost_messages(&replicas, &mut |_| (), &mut |lost| losses.push(lost)))
        .ok()?;
    Some(losses)
}

/// Returns a node whose replica has every entry of the group that was applied anywhere.
fn newest_holder<'a>(group: u32, nodes: &[&'a SimNode]) -> Option<&'a SimNode> {
    let is_newest = |node: &&SimNode| {
        let state = node.disk.state();
        let position = Shard::new(group, state.clone()).applied().ok().flatten();
        let applied = position.and_then(|position| applied_index(position).ok().flatten());

        applied >= contracts::last_applied(group)
            && !state_follows_history::is_being_replaced(&state, group)
    };
    replicas_agree::holders(group, nodes)
        .into_iter()
        .find(is_newest)
}

/// Checks that the search finds nothing, whatever the workloads and faults of the run did.
///
/// # Panics
/// If it raises a false alarm, or a message really is lost.
pub(crate) fn check_none_is_found(nodes: &[SimNode], first_shards: u32) {
    let losses = search(nodes, first_shards).unwrap_or_default();
    ensure(losses.is_empty(), Invariant::RepairsAreExact, || {
        format!("the search for lost messages finds {losses:?}")
    });
}
