//! Finds what is wrong with a cluster, from what all nodes report. Each problem is a sentence that says what to do.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_api::admin::{GetClusterStatusResponse, GroupStatus, NodeStatus};
use mainstay_api::record::MemberRecord;
use mainstay_base::{Knob, features};
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;

use crate::backup::{archive_lease, archived_log};
use crate::cluster::member_requests::even;
use crate::cluster::{alarms, clock_check, readiness, set_aside, status, usable};
use crate::lock;
use crate::node::Node;
use crate::routing::full_disks;

/// A clock that differs this much from the others is a problem.
const CLOCKS_APART_NS: i64 = 500_000_000;

/// How long a group may have no leader while one hands over to the next.
const HAND_OVER_TIMEOUT: Knob<Duration> =
    Knob::near("cluster check: hand over", Duration::from_millis(1_500));

const HELD: &str = "this cluster was restored from a backup and is held: no task, timer or schedule runs; mainstay cluster release --dry-run \
                    shows what is overdue, and mainstay cluster release resumes the work";

const UNPROTECTED: &str = "this cluster was restored from an archive, and has no backup of its own yet: archiving is off after \
                           a restore; to turn it on: mainstay backup start";

/// A replica that is more than this many entries behind is a problem.
const LAG_MAX: u64 = 10_000;

/// The problems of the cluster, as far as this node can tell. A single node has only its own.
pub(crate) async fn check<R: Runtime>(node: &Node<R>) -> Vec<String> {
    let mut lines = Vec::new();
    // A cluster that was restored from a backup does no work until an operator releases it.
    let restore = node.state().restored.record();
    if restore.is_some_and(|record| record.released_ns == 0) {
        lines.push(HELD.to_owned());
    }
    lines.extend(node.fence_notice());

    if node.is_single_node() {
        lines.extend(lock(&node.state().archival).notice());
        lines.extend(lock(&node.config().remarks).problems.iter().cloned());
        lines.extend(archived_log::problem(lock(&node.config().archive).as_ref()));
        lines.extend(readiness::notices(node));
        lines.extend(full_disks::problem(node));
        lines.extend(archive_lease::problem(node));
        lines.extend(clock_check::problem(node));
        lines.extend(set_aside::problems(status::own_status(node).groups.iter()));
        return lines;
    }

    let mut status = status::status_of_all(node).await;
    if !has_leaders(&status) {
        // A leader may just be handing over.
        R::sleep(HAND_OVER_TIMEOUT.get()).await;
        status = status::status_of_all(node).await;
    }
    lines.extend(problems(&status));
    lines
}

/// A remark for the status of a restored cluster, if it is still held or has no backup of its own.
pub(super) fn restore_remark<R: Runtime>(
    node: &Node<R>,
    status: &GetClusterStatusResponse,
) -> Option<String> {
    let record = node.state().restored.record()?;
    if record.released_ns == 0 {
        return Some(HELD.to_owned());
    }

    let is_from_archive = !record.archive.is_empty();
    let is_protected = status.archive.is_some() || status.last_backup.is_some();
    (is_from_archive && !is_protected).then(|| UNPROTECTED.to_owned())
}

/// Whether every group that any node reports has a node that leads it.
fn has_leaders(status: &GetClusterStatusResponse) -> bool {
    let mut replicas = status.nodes.iter().flat_map(|node| &node.groups);
    let led_groups: BTreeSet<u32> = replicas
        .clone()
        .filter(|replica| replica.leads)
        .map(|replica| replica.group)
        .collect();
    replicas.all(|replica| led_groups.contains(&replica.group))
}

/// A node's report with its member record.
struct NodeReport<'a> {
    member: MemberRecord,
    status: &'a NodeStatus,
}

/// The problems that the status of a cluster shows, in the order in which operators see them.
fn problems(status: &GetClusterStatusResponse) -> Vec<String> {
    let nodes: Vec<NodeReport<'_>> = status
        .nodes
        .iter()
        .map(|status| NodeReport {
            member: status.member.clone().unwrap_or_default(),
            status,
        })
        .collect();

    let lost_majority = readiness::lost_majority(status);
    let has_majority = lost_majority.is_none();
    let mut lines = Vec::from_iter(lost_majority);
    check_members(&nodes, has_majority, &mut lines);
    check_clocks(&nodes, &mut lines);

    let unusable = Vec::from_iter(usable::without_usable_replica(status));
    if !unusable.is_empty() {
        lines.push(format!(
            "no usable replica of {}: it is quarantined on every node that answers. Start the nodes that do not answer; \
             if there are none: mainstay backup restore",
            group_names(&unusable)
        ));
    }
    // A workflow is set aside, that is taken out of service, when its entries keep failing in apply.
    lines.extend(set_aside::problems(
        status.nodes.iter().flat_map(|node| &node.groups),
    ));
    check_groups(&nodes, status.replicas_per_shard as usize, &mut lines);

    for node in &nodes {
        add_reported_problems(node, &mut lines);
    }
    lines
}

/// Adds what a node reports as wrong by itself: trouble with the archive, alarms and notices.
fn add_reported_problems(node: &NodeReport<'_>, lines: &mut Vec<String>) {
    let name = &node.member.name;
    lines.extend(archived_log::problem(node.status.archive.as_ref()));

    for alarm in &node.status.alarms {
        lines.push(alarms::problem(name, alarm));
    }

    let preflight_error = &node.status.archive_hindrance;
    if !preflight_error.is_empty() {
        lines.push(format!(
            "node {name} cannot write the archive: {preflight_error}"
        ));
    }

    for notice in &node.status.notices {
        lines.push(format!("node {name}: {notice}"));
    }
}

/// Adds a line for each member that is silent, leaving or drained, and lines for duplicate names, mixed releases and a
/// cluster that is too small.
fn check_members(nodes: &[NodeReport<'_>], has_majority: bool, lines: &mut Vec<String>) {
    let mut names: BTreeMap<&str, usize> = BTreeMap::new();
    let mut versions: BTreeSet<&str> = BTreeSet::new();

    for NodeReport { member, status } in nodes {
        if status.answers {
            *names.entry(&member.name).or_default() += 1;
            versions.insert(features::release_of(&member.version));
        } else if !has_majority {
            // Replacing or removing a node takes a majority.
            lines.push(format!(
                "node {} does not answer at {}; start it with its data directory, or check the network between the nodes",
                member.name, member.peer_address
            ));
        } else {
            lines.push(format!(
                "node {} does not answer at {}; start it, or check the network between the nodes. If its disk is lost, start it \
                 with an empty directory; if it is permanently gone: mainstay cluster remove {}",
                member.name, member.peer_address, member.name
            ));
        }

        if member.leaving {
            lines.push(format!(
                "node {} is being removed and still has replicas or is not stopped",
                member.name
            ));
        }
        if member.drained {
            lines.push(format!(
                "node {} is drained and leads nothing; to undo: mainstay cluster resume {}",
                member.name, member.name
            ));
        }
    }

    for (name, count) in names.into_iter().filter(|(_, count)| *count > 1) {
        lines.push(format!("{count} nodes have the name {name}; stop all but one, and restart them with unique names"));
    }
    if versions.len() > 1 {
        let versions: Vec<&str> = versions.into_iter().collect();
        lines.push(format!(
            "nodes run different versions ({}); finish the rolling upgrade",
            versions.join(", ")
        ));
    }

    let count = nodes.iter().filter(|node| !node.member.leaving).count();
    // Of the even counts, only two is a problem. A fourth or sixth node adds capacity, and takes nothing away.
    if count == 2 {
        lines.push(even(count));
    } else if count == 1 {
        lines.push("there is one node only; a cluster that survives a failure has three".into());
    }
}

/// Adds a line for each node whose clock is far from the median of all clocks.
fn check_clocks(nodes: &[NodeReport<'_>], lines: &mut Vec<String>) {
    let answering = || nodes.iter().filter(|node| node.status.answers);

    // Offsets are relative to the node that collected the status, whose offset is 0.
    let offsets = answering().map(|node| node.status.clock_ahead_ns);
    let (median, _) = clock_check::median(offsets.collect());

    for NodeReport { member, status } in answering() {
        let ahead_ns = status.clock_ahead_ns - median;
        if ahead_ns.abs() > CLOCKS_APART_NS {
            let distance_ms = ahead_ns.abs() / 1_000_000;
            let side = if ahead_ns > 0 { "ahead of" } else { "behind" };
            lines.push(format!(
                "the clock of node {} is {distance_ms} ms {side} the others; set it, and let NTP or chrony keep it",
                member.name
            ));
        }
    }
}

/// Adds lines for replicas that are quarantined or far behind, for groups without a leader, and for groups with fewer
/// than `wanted` voters although there are nodes for more.
fn check_groups(nodes: &[NodeReport<'_>], wanted: usize, lines: &mut Vec<String>) {
    // Each replica comes with the name of its node.
    let mut replicas_by_group: BTreeMap<u32, Vec<(&str, &GroupStatus)>> = BTreeMap::new();
    for NodeReport { member, status } in nodes {
        for replica in &status.groups {
            replicas_by_group
                .entry(replica.group)
                .or_default()
                .push((&member.name, replica));
        }
    }

    let serving_nodes = nodes
        .iter()
        .filter(|node| node.status.answers && !node.member.leaving)
        .count();
    let possible_voters = wanted.min(serving_nodes);
    // A voter that is no longer a member of the cluster will never vote again.
    let usable_voters = |group: &GroupStatus| {
        let is_member = |id: &&u64| nodes.iter().any(|node| node.member.node_id == **id);
        group.voters.iter().filter(is_member).count()
    };

    let mut leaderless = Vec::new();
    let mut under_replicated = Vec::new();
    for (number, replicas) in replicas_by_group {
        match replicas.iter().find(|(_, replica)| replica.leads) {
            None => leaderless.push(number),
            Some((_, leader)) if usable_voters(leader) < possible_voters => {
                under_replicated.push(number)
            }
            Some(_) => {}
        }
        check_replicas(number, &replicas, lines);
    }

    if !leaderless.is_empty() {
        lines.push(format!(
            "no leader for {}: a quorum of its voters must run and reach each other; start those that do not answer. \
             If they are permanently lost: mainstay cluster recover",
            group_names(&leaderless)
        ));
    }
    if !under_replicated.is_empty() {
        lines.push(format!(
            "{} have fewer than {wanted} voters; wait for the new replicas to catch up",
            group_names(&under_replicated)
        ));
    }
}

/// Adds a line for each replica of one group that is quarantined or far behind. Each comes with the name of its node.
fn check_replicas(number: u32, replicas: &[(&str, &GroupStatus)], lines: &mut Vec<String>) {
    let highest_applied = replicas
        .iter()
        .map(|(_, replica)| replica.applied)
        .max()
        .unwrap_or_default();

    for (name, replica) in replicas {
        let quarantine_reason = &replica.fenced;
        let lag = highest_applied - replica.applied;
        if !quarantine_reason.is_empty() {
            lines.push(format!(
                "node {name} does not trust its replica of {}: {quarantine_reason}",
                group_name(number)
            ));
        } else if lag > LAG_MAX {
            lines.push(format!(
                "node {name} is {lag} entries behind in {}; it catches up by itself unless its disk or network is too slow",
                group_name(number)
            ));
        }
    }
}

/// What a group is called in texts for operators.
fn group_name(group: u32) -> String {
    if group == METADATA_GROUP {
        "the metadata group".into()
    } else {
        format!("shard {group}")
    }
}

/// The names of some groups. A long list is cut.
fn group_names(groups: &[u32]) -> String {
    const SHOWN: usize = 5;
    let mut names: Vec<String> = groups
        .iter()
        .take(SHOWN)
        .map(|group| group_name(*group))
        .collect();
    if groups.len() > SHOWN {
        names.push(format!("{} more", groups.len() - SHOWN));
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_know_the_remarks_of_a_restore() {
        use mainstay_base::Reason;
        assert_eq!(
            [HELD, UNPROTECTED].map(Reason::of),
            [Some(Reason::ClusterHeld), Some(Reason::AboutCluster)]
        );
    }

    fn node(name: &str, answers: bool) -> NodeStatus {
        let member = MemberRecord {
            node_id: u64::from(name.as_bytes()[0] - b'a') + 1,
            name: name.into(),
            alive: answers,
            version: "1".into(),
            ..MemberRecord::default()
        };
        let leads = name == "a";
        let group = GroupStatus {
            group: 1,
            leads,
            voters: vec![1, 2, 3],
            applied: 20_000,
            ..GroupStatus::default()
        };
        let groups = if answers { vec![group] } else { Vec::new() };
        NodeStatus {
            member: Some(member),
            answers,
            groups,
            ..NodeStatus::default()
        }
    }

    fn found(nodes: Vec<NodeStatus>) -> String {
        problems(&GetClusterStatusResponse {
            nodes,
            replicas_per_shard: 3,
            ..GetClusterStatusResponse::default()
        })
        .join("\n")
    }

    #[test]
    fn a_voter_that_is_no_member_does_not_count() {
        let problems = found(vec![node("a", true), node("b", true), node("d", true)]);
        assert!(problems.contains("fewer than 3 voters"), "{problems}");
    }

    #[test]
    fn a_sound_cluster_has_no_problems() {
        assert_eq!(
            found(vec![node("a", true), node("b", true), node("c", true)]),
            ""
        );
    }

    #[test]
    fn a_fourth_node_is_no_problem() {
        assert_eq!(
            found(["a", "b", "c", "d"].map(|name| node(name, true)).to_vec()),
            ""
        );
    }

    #[test]
    fn what_takes_a_majority_is_not_advised_without_one() {
        assert!(
            found(vec![node("a", true), node("b", false), node("c", true)])
                .contains("cluster remove b")
        );
        let lines = found(vec![node("a", true), node("b", false), node("c", false)]);
        assert!(lines.contains("node b does not answer"), "{lines}");
        assert!(
            !lines.contains("cluster remove") && !lines.contains("empty directory"),
            "{lines}"
        );
    }

    #[test]
    fn each_problem_has_its_sentence() {
        let three = || vec![node("a", true), node("b", true), node("c", true)];
        assert!(
            found(vec![node("a", true), node("b", false), node("c", true)])
                .contains("node b does not answer")
        );
        assert!(
            found(vec![node("a", true), node("b", false), node("c", false)])
                .starts_with("2 of 3 nodes do not answer")
        );
        assert!(found(vec![node("a", true), node("b", true)]).contains("2 nodes survive no more"));
        assert!(
            found(vec![node("a", true), node("a", true), node("c", true)])
                .contains("2 nodes have the name a")
        );
        assert!(
            found(vec![node("b", true), node("d", true), node("c", true)])
                .contains("no leader for shard 1")
        );
        let mut late = three();
        late[1].clock_ahead_ns = -700_000_000;
        assert!(found(late).contains("node b is 700 ms behind the others"));
        let mut own = three();
        (own[1].clock_ahead_ns, own[2].clock_ahead_ns) = (900_000_000, 900_000_000);
        assert!(
            found(own).contains("node a is 900 ms behind the others"),
            "the asked node may be the one that is wrong"
        );
        let mut mixed = three();
        mixed[2].member.as_mut().expect("has one").version = "2".into();
        assert!(found(mixed).contains("different versions (1, 2)"));
        let mut behind = three();
        behind[2].groups[0].applied = 5;
        assert!(found(behind).contains("node c is 19995 entries behind in shard 1"));
        let mut damaged = three();
        damaged[0].groups[0].fenced = "damaged".into();
        assert!(!found(damaged.clone()).contains("no usable replica"));
        (damaged[1].groups[0].fenced, damaged[2]) = ("damaged".into(), node("c", false));
        assert!(found(damaged).contains("no usable replica of shard 1"));
        let mut failing = three();
        let workflow = mainstay_api::admin::SetAsideWorkflow {
            workflow_id: "a\x1b[2J".into(),
            ..Default::default()
        };
        (
            failing[0].groups[0].set_aside,
            failing[0].groups[0].set_aside_count,
        ) = (vec![workflow], 3);
        let lines = found(failing);
        assert!(
            lines.contains(r#"workflow "a\u{1b}[2J""#) && lines.contains("2 more workflows"),
            "{lines}"
        );
        let mut refused = three();
        refused[0].notices.push("a stranger".into());
        assert!(found(refused).contains("node a: a stranger"));
    }
}
