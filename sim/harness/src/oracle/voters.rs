//! After recovery every group has a leader and its full set of voters, all of them on nodes that exist.

use std::collections::BTreeSet;

use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_node::REPLICAS;

/// What is lacking in a cluster whose nodes have these ids, if anything is.
pub fn check(status: &GetClusterStatusResponse, ids: &BTreeSet<u64>) -> Result<(), String> {
    let answering = status.nodes.iter().filter(|node| node.answers).filter_map(|node| node.member.as_ref());
    let answering: BTreeSet<u64> = answering.map(|member| member.node_id).collect();
    if answering != *ids || status.nodes.len() != ids.len() {
        return Err(format!("of {} members {answering:?} answer; the nodes are {ids:?}", status.nodes.len()));
    }
    let replicas = || status.nodes.iter().flat_map(|node| &node.groups);
    for group in 0..=status.shards.iter().map(|shard| shard.group).max().unwrap_or_default() {
        let leader = replicas().filter(|replica| replica.group == group && replica.leads).max_by_key(|it| it.term);
        let voters = &leader.ok_or_else(|| format!("group {group} has no leader"))?.voters;
        let usable = status.nodes.iter().filter(|node| {
            node.member.as_ref().is_some_and(|member| voters.contains(&member.node_id))
                && node.groups.iter().any(|own| own.group == group && own.voter && own.fenced.is_empty())
        });
        let usable = usable.count();
        if usable < voters.len().max(ids.len().min(REPLICAS as usize)) {
            return Err(format!(
                "group {group} has the voters {voters:?}, {usable} of them usable; the nodes are {ids:?}"
            ));
        }
    }
    Ok(())
}
