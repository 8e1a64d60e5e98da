//! `cluster add|promote|remove|replace|drain|resume NODE`: changes a member, and shows the progress.
//!
//! The cluster completes the change by itself, even if this command is interrupted.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use mainstay_api::admin::{
    ChangeMemberRequest, GetClusterStatusResponse, MemberChange, NodeStatus,
};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::ClusterError;
use super::flags::MemberFlags;
use super::status::{self, Progress};
use crate::client::Target;
use crate::output::{printable, say};

/// The counts change with every poll, so progress is not printed more often than this.
const PRINT_INTERVAL: Duration = Duration::from_secs(3);
/// A new node has caught up once it is fewer entries behind than this, over all groups.
const CAUGHT_UP_BELOW: u64 = 100;

/// Requests the change, and waits until it is done or `--wait-s` has passed.
///
/// `replacement` is the node that takes over in a replacement. `forced_cluster` is the cluster id with which the operator
/// confirms `--force-quorum-loss`.
pub fn run(
    change: MemberChange,
    flags: &MemberFlags,
    replacement: Option<&str>,
    forced_cluster: Option<&str>,
) -> Result<(), ClusterError> {
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(change_member(change, flags, replacement, forced_cluster))
}

/// Requests the change of a member, and prints its progress until it is done. `replacement` is the node that takes
/// over, and `forced_cluster` the cluster id that confirms `--force-quorum-loss`.
async fn change_member(
    change: MemberChange,
    flags: &MemberFlags,
    replacement: Option<&str>,
    forced_cluster: Option<&str>,
) -> Result<(), ClusterError> {
    let request = ChangeMemberRequest {
        change: change as i32,
        node: flags.node.clone(),
        by: replacement.unwrap_or_default().to_owned(),
        force_quorum_loss: forced_cluster.is_some(),
        cluster: forced_cluster.unwrap_or_default().to_owned(),
    };
    let target = Target::new(&flags.client.connect, None)?;

    // Another node may have the same name later, so a removal is followed by the node's id.
    let before = status::of(&target).await?;
    let node_id = find(&before, &flags.node)
        .and_then(|node| node.member.as_ref())
        .map(|member| member.node_id);

    let response = target.admin().await?.change_member(request).await;
    let response = response.map_err(|status| target.call_error(&status))?;
    for remark in &response.into_inner().remarks {
        say(printable(remark));
    }

    // `follow` prints only a line that has changed, so repeating the previous line throttles the output.
    let mut printed: Option<(Instant, String)> = None;
    let throttled_progress = |status: &GetClusterStatusResponse| {
        let current = progress(change, status, &flags.node, node_id);
        if let Some((at, line)) = &printed
            && !current.is_done
            && at.elapsed() < PRINT_INTERVAL
        {
            return Progress::pending(line.clone());
        }
        printed = Some((Instant::now(), current.line.clone()));
        current
    };
    status::follow(
        &target,
        flags.wait_s,
        "mainstay cluster nodes",
        throttled_progress,
    )
    .await
}

/// Finds a node by its name. Of several with that name, one that responds is preferred.
fn find<'a>(status: &'a GetClusterStatusResponse, name: &str) -> Option<&'a NodeStatus> {
    let named = status.nodes.iter().filter(|node| {
        node.member
            .as_ref()
            .is_some_and(|member| member.name == name)
    });
    named.max_by_key(|node| node.answers)
}

/// The progress of a change of the node `name`. `node_id` is the id that it had before the change.
fn progress(
    change: MemberChange,
    status: &GetClusterStatusResponse,
    name: &str,
    node_id: Option<u64>,
) -> Progress {
    match change {
        MemberChange::Remove | MemberChange::Replace => removal_progress(status, name, node_id),
        MemberChange::Drain => drain_progress(status, name),
        MemberChange::Resume => Progress::done(format!(
            "{name} leads and owns queues again within some seconds"
        )),
        MemberChange::Add | MemberChange::Promote | MemberChange::Unspecified => {
            let must_vote = change == MemberChange::Promote;
            join_progress(status, name, must_vote)
        }
    }
}

/// The progress of a node's removal, which is done when no member has its id. `node_id` is the id that the node had
/// before the request, or `None` if it was not found.
fn removal_progress(
    status: &GetClusterStatusResponse,
    name: &str,
    node_id: Option<u64>,
) -> Progress {
    let is_member = |id: &u64| {
        status
            .nodes
            .iter()
            .filter_map(|node| node.member.as_ref())
            .any(|member| member.node_id == *id)
    };
    let Some(id) = node_id.filter(is_member) else {
        return Progress::done(format!(
            "{name} is removed; its data directory is of no use any more"
        ));
    };

    // Each group is counted once, by its leader's list of voters.
    let votes = status
        .nodes
        .iter()
        .flat_map(|node| &node.groups)
        .filter(|group| group.leads && group.voters.contains(&id))
        .count();
    let groups = count_groups(status);
    Progress::pending(format!("{name} votes in {votes} of {groups} groups"))
}

/// A drain is done when the node leads no group.
fn drain_progress(status: &GetClusterStatusResponse, name: &str) -> Progress {
    let Some(node) = find(status, name) else {
        return Progress::pending(format!("{name} does not answer"));
    };

    let leads = node.groups.iter().filter(|group| group.leads).count();
    let groups = count_groups(status);
    Progress {
        is_done: leads == 0,
        line: format!("{name} leads {leads} of {groups} groups"),
    }
}

/// A node has joined when it has caught up on its share of the replicas, and no replica is being moved. Only a promotion
/// waits for a vote: with more nodes than a group has voters, a node need not get one.
fn join_progress(status: &GetClusterStatusResponse, name: &str, must_vote: bool) -> Progress {
    let Some(node) = find(status, name).filter(|node| node.answers) else {
        return Progress::pending(format!("waits for {name}"));
    };

    let groups = count_groups(status);
    let replicas = node
        .groups
        .iter()
        .filter(|group| group.voter || group.learner)
        .count();
    let votes = node.groups.iter().filter(|group| group.voter).count();
    let behind = status::behind(status, node);
    let line = format!(
        "{name} has {replicas} of {groups} groups, votes in {votes}, {behind} entries behind"
    );

    // In a large cluster a node gets only a share of the groups, so it is compared with those that it runs.
    let has_all_replicas = replicas == node.groups.len();
    // A shard is placed when its group has exactly the members that are assigned to it.
    let is_settled =
        status.next_move.is_empty() && status.replicas.iter().all(|replicas| replicas.placed);
    let has_enough_votes = !must_vote || votes > 0;
    if has_all_replicas && is_settled && behind < CAUGHT_UP_BELOW && has_enough_votes {
        Progress::done(format!("{line}; leadership follows within some seconds"))
    } else {
        Progress::pending(line)
    }
}

/// The number of Raft groups in the cluster.
fn count_groups(status: &GetClusterStatusResponse) -> usize {
    let groups: BTreeSet<u32> = status
        .nodes
        .iter()
        .flat_map(|node| &node.groups)
        .map(|group| group.group)
        .collect();
    groups.len()
}
