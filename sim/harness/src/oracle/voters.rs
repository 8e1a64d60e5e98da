//! After recovery every group has a leader and its full set of voters, all of them on nodes that exist, and no change
//! of voters is left half done. A drained node stays drained.
//!
//! The evidence is the cluster's status, and the replicas' records of its members.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::admin::{GetClusterStatusResponse, GroupStatus};
use mainstay_api::record::ClusterRecord;

/// Checks the status of a cluster whose nodes have these ids, and which is to have so many replicas of each group.
///
/// # Errors
/// What is lacking.
pub fn check(
    status: &GetClusterStatusResponse,
    ids: &BTreeSet<u64>,
    replicas: u32,
) -> Result<(), String> {
    let answering = status
        .nodes
        .iter()
        .filter(|node| node.answers)
        .filter_map(|node| node.member.as_ref());
    let answering: BTreeSet<u64> = answering.map(|member| member.node_id).collect();
    if answering != *ids || status.nodes.len() != ids.len() {
        return Err(format!(
            "of {} members {answering:?} answer; the nodes are {ids:?}",
            status.nodes.len()
        ));
    }

    for GroupStatus { group, voters, .. } in leaders(status)? {
        let group = *group;
        // `fenced` is the reason why a replica is quarantined, and is empty for a sound one.
        let usable = status.nodes.iter().filter(|node| {
            node.member
                .as_ref()
                .is_some_and(|member| voters.contains(&member.node_id))
                && node.groups.iter().any(|replica| {
                    replica.group == group && replica.voter && replica.fenced.is_empty()
                })
        });
        let usable = usable.count();
        if usable < voters.len().max(ids.len().min(replicas as usize)) {
            return Err(format!(
                "group {group} has the voters {voters:?}, {usable} of them usable; the nodes are {ids:?}"
            ));
        }

        // In a joint configuration the old voters count beside the new ones.
        if let Some(chosen) = status
            .replicas
            .iter()
            .find(|assignment| assignment.group == group)
            .map(|assignment| &assignment.nodes)
            && chosen.iter().all(|id| voters.contains(id))
            && voters.len() > chosen.len()
        {
            return Err(format!(
                "group {group} has the voters {voters:?}, and is to have only {chosen:?}"
            ));
        }
    }
    Ok(())
}

/// Returns the leader of each group, or an error that names a group without one.
pub fn leaders(status: &GetClusterStatusResponse) -> Result<Vec<&GroupStatus>, String> {
    let leader = |group: u32| {
        let replicas = status.nodes.iter().flat_map(|node| &node.groups);
        let leader = replicas
            .filter(|replica| replica.group == group && replica.leads)
            .max_by_key(|replica| replica.term);
        leader.ok_or_else(|| format!("group {group} has no leader"))
    };

    let last_group = status
        .shards
        .iter()
        .map(|shard| shard.group)
        .max()
        .unwrap_or_default();
    (0..=last_group).map(leader).collect()
}

/// The first epoch in which each member, by its id, was seen drained.
#[derive(Debug, Default)]
pub struct Drains(BTreeMap<u64, u64>);

impl Drains {
    /// Observes any replica's record of the members, however old. Call it only while no operator has asked to resume
    /// the node of this name.
    ///
    /// # Errors
    /// If that node was drained in an earlier epoch, and is not in this one.
    pub fn observe(&mut self, record: &ClusterRecord, name: &str) -> Result<(), String> {
        let epoch = record.epoch;
        for member in record.members.iter().filter(|member| member.name == name) {
            if member.drained {
                self.0
                    .entry(member.node_id)
                    .and_modify(|since| *since = epoch.min(*since))
                    .or_insert(epoch);
            } else if let Some(since) = self.0.get(&member.node_id).filter(|since| **since <= epoch)
            {
                return Err(format!(
                    "{name} was drained in epoch {since} and is not in {epoch}; nobody resumed it"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::MemberRecord;

    use super::*;

    #[test]
    fn a_drain_is_undone_only_by_a_later_record_of_the_same_member() {
        let mut drains = Drains::default();
        let mut holds = |epoch, node_id, drained| {
            let members = vec![MemberRecord {
                node_id,
                name: "a".into(),
                drained,
                ..MemberRecord::default()
            }];
            drains
                .observe(&ClusterRecord { epoch, members }, "a")
                .is_ok()
        };
        assert!(holds(5, 1, true));
        assert!(holds(4, 1, false), "a replica that is behind");
        assert!(holds(6, 101, false), "a new member of that name");
        assert!(!holds(6, 1, false));
    }
}
