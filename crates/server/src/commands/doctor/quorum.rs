//! Quorum check: how many nodes each group can still lose. Without a majority of its voters a group is unavailable.

use std::collections::BTreeSet;

use mainstay_api::admin::{GetClusterStatusResponse, GroupStatus};

use super::findings::Findings;

const ABOUT: &str = "quorum";

/// Reports how many nodes may stop, and the groups that one more stopped node would make unavailable.
pub fn check(status: &GetClusterStatusResponse, findings: &mut Findings) {
    // Every replica reports its group. Only the leader's report is used.
    let groups: Vec<&GroupStatus> = status
        .nodes
        .iter()
        .flat_map(|node| &node.groups)
        .filter(|group| group.leads)
        .collect();
    let answering: BTreeSet<u64> = status
        .nodes
        .iter()
        .filter(|node| node.answers)
        .filter_map(|node| node.member.as_ref().map(|member| member.node_id))
        .collect();

    let spare_voters = |group: &GroupStatus| {
        let available = group
            .voters
            .iter()
            .filter(|voter| answering.contains(voter))
            .count();
        let majority = group.voters.len() / 2 + 1;
        available.saturating_sub(majority)
    };
    let Some(fewest_spare) = groups.iter().map(|group| spare_voters(group)).min() else {
        return;
    };
    findings.fact(
        ABOUT,
        match fewest_spare {
            0 => "no node may stop".to_owned(),
            1 => "any one node may stop".to_owned(),
            _ => format!("any {fewest_spare} nodes may stop"),
        },
    );

    // A group with one voter never has a spare one. A single node says so at its start.
    let at_risk: Vec<String> = groups
        .iter()
        .filter(|group| group.voters.len() > 1 && spare_voters(group) == 0)
        .map(|group| group_name(group.group))
        .collect();
    if !at_risk.is_empty() {
        findings.remark(
            ABOUT,
            format!(
                "one more node that stops will stop {}: start the nodes that do not answer, or replace them with `mainstay cluster replace`",
                at_risk.join(", ")
            ),
        );
    }
}

fn group_name(group: u32) -> String {
    if group == 0 {
        "the metadata group".into()
    } else {
        format!("shard {group}")
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::admin::NodeStatus;
    use mainstay_api::record::MemberRecord;

    use super::*;

    fn checked(answering: &[u64], voters: &[u64]) -> Findings {
        let node = |id: &u64| {
            let group = GroupStatus {
                group: 2,
                leads: *id == 1,
                voters: voters.to_vec(),
                ..GroupStatus::default()
            };
            let member = Some(MemberRecord {
                node_id: *id,
                ..MemberRecord::default()
            });
            let answers = answering.contains(id);
            NodeStatus {
                member,
                answers,
                groups: if answers { vec![group] } else { Vec::new() },
                ..NodeStatus::default()
            }
        };
        let mut found = Findings::default();
        let nodes = voters.iter().map(node).collect();
        check(
            &GetClusterStatusResponse {
                nodes,
                ..GetClusterStatusResponse::default()
            },
            &mut found,
        );
        found
    }

    #[test]
    fn the_last_node_that_may_not_stop_is_told() {
        assert_eq!(checked(&[1, 2, 3], &[1, 2, 3]).remarks, []);
        assert_eq!(checked(&[1], &[1]).remarks, []);
        assert_eq!(checked(&[1, 2, 3, 4], &[1, 2, 3, 4, 5]).remarks, []);
        let told = checked(&[1, 3], &[1, 2, 3]).remarks;
        assert!(
            told[0]
                .text
                .starts_with("one more node that stops will stop shard 2: start the nodes"),
            "{told:?}"
        );
    }
}
