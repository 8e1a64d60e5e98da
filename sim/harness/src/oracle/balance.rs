//! In a cluster that has settled, no node has two replicas more than another, or leads two shards more.
//!
//! The evidence is the metadata group's record of replicas, and each node's gauge of the shards that it leads. An
//! imbalance counts only if it lasts, since the cluster needs time to move replicas and leaders.

use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::metrics::Scrape;

use super::{memory, replicas_agree};
use crate::violation::Invariant;

/// Waits until the replicas and leaders of the shards are spread evenly, and panics if an imbalance lasts.
pub async fn check(nodes: &[SimNode], groups: u32) {
    // Only the retry loop of the memory oracle is used, and not its audits. Group 0 holds the metadata and is no shard.
    memory::check(nodes, Invariant::LoadIsBalanced, &|_| {
        let holders = Vec::from_iter(
            (1..groups).flat_map(|group| replicas_agree::holders(group, &Vec::from_iter(nodes))),
        );
        let replicas = Vec::from_iter(nodes.iter().map(|node| {
            holders
                .iter()
                .filter(|holder| holder.name == node.name)
                .count()
        }));
        let leaders = Vec::from_iter(
            nodes
                .iter()
                .map(|node| Scrape::of(&[node.handle.id()]).sum("numshards_gauge") as usize),
        );

        let is_uneven = |counts: &[usize]| {
            counts
                .iter()
                .any(|one| counts.iter().any(|other| *one > other + 1))
        };
        let uneven = [("replicas", replicas), ("leaders", leaders)]
            .into_iter()
            .filter(|(_, counts)| is_uneven(counts));
        uneven
            .map(|(what, counts)| format!("the nodes have {counts:?} {what}"))
            .collect()
    })
    .await;
}
