//! `cluster status|nodes|shards`: prints what the nodes of a cluster report, as a table or as JSON.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mainstay_api::admin::{
    GetClusterStatusRequest, GetClusterStatusResponse, GroupStatus, NodeStatus,
};
use mainstay_base::Reason;
use mainstay_node::{lost_majority, without_usable_replica};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::{ClusterError, fence, json, split_shard};
use crate::client::{ClientError, ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::{self, print, printable, printable_lines, say, wants_json};

/// How many of the latest splits the table of nodes explains.
const SPLITS_SHOWN: usize = 3;
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const FOLLOW_INTERVAL: Duration = Duration::from_millis(400);
/// Clears a terminal.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Prints the status of a cluster, formatted by `table` unless JSON is requested. With `watch` it repeats every second.
pub fn run(
    global: &Global,
    flags: &ClientFlags,
    watch: bool,
    table: fn(&GetClusterStatusResponse) -> String,
) -> Result<(), ClusterError> {
    let is_json = wants_json(global)?;
    let target = Target::new(&flags.connect, None)?;

    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(async {
        loop {
            let status = of(&target).await?;
            let text = if is_json {
                json::status(&status) + "\n"
            } else {
                printable_lines(&table(&status)).into_owned()
            };
            if !watch {
                print(text);
                return Ok(());
            }

            // A failed write means that the reader has closed the pipe.
            let clear = if is_json { "" } else { CLEAR };
            if output::write(format_args!("{clear}{text}")).is_err() {
                return Ok(());
            }
            TokioRuntime::sleep(WATCH_INTERVAL).await;
        }
    })
}

/// Fetches the status of the cluster from one of its nodes.
pub async fn of(target: &Target) -> Result<GetClusterStatusResponse, ClientError> {
    let response = target
        .admin()
        .await?
        .get_cluster_status(GetClusterStatusRequest {})
        .await;
    let response = response.map_err(|status| target.call_error(&status))?;
    Ok(response.into_inner())
}

/// Fetches the status from a node that needs neither TLS nor credentials.
pub async fn of_plain_address(address: &str) -> Result<GetClusterStatusResponse, ClientError> {
    of(&Target::plain(address)?).await
}

/// How far a change of the cluster has come.
pub struct Progress {
    pub is_done: bool,
    /// The same for the operator.
    pub line: String,
}

impl Progress {
    pub fn done(line: String) -> Self {
        Self {
            is_done: true,
            line,
        }
    }

    pub fn pending(line: String) -> Self {
        Self {
            is_done: false,
            line,
        }
    }
}

/// Polls the cluster until a change is done, and prints its progress whenever the line changes. After `wait_s` seconds it
/// fails, and refers the operator to `status_command`.
pub async fn follow(
    target: &Target,
    wait_s: u64,
    status_command: &'static str,
    mut progress: impl FnMut(&GetClusterStatusResponse) -> Progress,
) -> Result<(), ClusterError> {
    let begun = Instant::now();
    let mut last_line = String::new();
    loop {
        // Errors are ignored: the node may be away for a moment, or be the one that is being removed.
        if let Ok(status) = of(target).await {
            let Progress { is_done, line } = progress(&status);
            if line != last_line {
                say(printable(&line));
                last_line = line;
            }
            if is_done {
                return Ok(());
            }
        }

        if begun.elapsed() > Duration::from_secs(wait_s) {
            return Err(ClusterError::WaitTimedOut {
                wait_s,
                status_command,
            });
        }
        TokioRuntime::sleep(FOLLOW_INTERVAL).await;
    }
}

/// One node's replica of a group.
struct Replica<'a> {
    node_name: &'a str,
    status: &'a GroupStatus,
}

/// The table of shards, followed by the moves and splits, and by what keeps the cluster from serving.
pub fn shards(status: &GetClusterStatusResponse) -> String {
    let mut groups: BTreeMap<u32, Vec<Replica<'_>>> = BTreeMap::new();
    for node in &status.nodes {
        let node_name = node.member.as_ref().map_or("", |member| &member.name);
        for group in &node.groups {
            groups.entry(group.group).or_default().push(Replica {
                node_name,
                status: group,
            });
        }
    }

    let mut text = format!(
        "{:<9} {:<12} {:<13} {:>5} {:>9} {:<8} {:<28} applied (durable)\n",
        "shard", "slots", "leader", "term", "last", "", "voters"
    );
    for (number, replicas) in groups {
        text += &shard_row(status, number, &replicas);
    }

    // A shard is placed when its group has exactly the members that are assigned to it. `next_move` is what the
    // balancer is about to decide.
    for moving in status.replicas.iter().filter(|replicas| !replicas.placed) {
        text += &format!("shard {} moves: {}\n", moving.group, moving.reason);
    }
    if !status.next_move.is_empty() {
        text += &format!("next: {}\n", status.next_move);
    }
    for split in status.splits.iter().filter(|split| !split.is_over()) {
        text += &format!("{}\n", split_shard::progress(split));
    }
    text + &decisions(status, usize::MAX) + &outages(status)
}

/// The row of the group `number` in the table of shards. `replicas` must not be empty.
fn shard_row(status: &GetClusterStatusResponse, number: u32, replicas: &[Replica<'_>]) -> String {
    // The leader's view of the group is shown; without a leader, that of any replica.
    let (leader, view) = match replicas.iter().find(|replica| replica.status.leads) {
        Some(leader) => (leader.node_name, leader.status),
        None => ("none", replicas[0].status),
    };
    let voters: Vec<String> = view
        .voters
        .iter()
        .map(|id| node_name(status, *id))
        .collect();

    let mut applied = Vec::new();
    for Replica { node_name, status } in replicas {
        // `fenced` says why a replica is not trusted. It has nothing to do with `cluster fence`.
        let quarantined = if status.fenced.is_empty() {
            ""
        } else {
            " quarantined"
        };
        applied.push(format!(
            "{node_name} {} ({}){quarantined}",
            status.applied, status.durable
        ));
    }

    let shard = if number == 0 {
        "metadata".to_owned()
    } else {
        number.to_string()
    };
    let slots = status.shards.iter().find(|range| range.group == number);
    let slots = slots.map_or("-".to_owned(), |range| {
        format!("{}-{}", range.from, range.to.saturating_sub(1))
    });
    let activity = if view.quiet { "quiesced" } else { "active" };

    format!(
        "{shard:<9} {slots:<12} {leader:<13} {:>5} {:>9} {activity:<8} {:<28} {}\n",
        view.term,
        view.last,
        voters.join(","),
        applied.join(", ")
    )
}

/// The name of a node, or its id if it is no member any more.
fn node_name(status: &GetClusterStatusResponse, id: u64) -> String {
    let member = status
        .nodes
        .iter()
        .filter_map(|node| node.member.as_ref())
        .find(|member| member.node_id == id);
    member.map_or_else(|| id.to_string(), |member| member.name.clone())
}

/// The table of nodes, followed by the latest splits and moves, and by what keeps the cluster from serving.
pub fn nodes(status: &GetClusterStatusResponse) -> String {
    let mut text = format!("cluster {}\n", status.cluster_id);
    text += &format!(
        "{:<12} {:<8} {:<22} {:<22} {:>6} {:>7}  metadata\n",
        "node", "state", "clients", "nodes", "leads", "behind"
    );

    for node in &status.nodes {
        let member = node.member.clone().unwrap_or_default();
        // Group 0 is the metadata group. It does not count among the shards that a node leads, and has its own column.
        let leads = node
            .groups
            .iter()
            .filter(|group| group.leads && group.group > 0)
            .count();
        let metadata = match node.groups.first() {
            Some(group) if group.leads => "leader",
            Some(group) if group.voter => "voter",
            Some(_) => "learner",
            None => "-",
        };

        // A restored cluster is held until `cluster release`. Only the table shows that as a state. JSON has a separate
        // key for it, and keeps the state that scripts wait for.
        let state = match state(status, node) {
            "serves" if is_held(status) => "held",
            state => state,
        };

        let behind = behind(status, node);
        text += &format!(
            "{:<12} {state:<8} {:<22} {:<22} {leads:>6} {behind:>7}  {metadata}\n",
            member.name, member.address, member.peer_address
        );
    }
    text + &decisions(status, SPLITS_SHOWN) + &outages(status)
}

/// The reasons for the last `splits_max` splits, and for the moves that balance the load, a line each.
fn decisions(status: &GetClusterStatusResponse, splits_max: usize) -> String {
    let splits = status
        .splits
        .iter()
        .skip(status.splits.len().saturating_sub(splits_max))
        .filter(|split| !split.reason.is_empty());
    let splits = splits.map(|split| {
        format!(
            "split of shard {} into shard {}: {}{}\n",
            split.source,
            split.target,
            split.reason,
            split_shard::abort_note(split)
        )
    });

    let moves = status
        .replicas
        .iter()
        .filter(|replicas| replicas.load_move.is_some());
    splits
        .chain(
            moves
                .map(|replicas| format!("move of shard {}: {}\n", replicas.group, replicas.reason)),
        )
        .collect()
}

/// What keeps the cluster from serving, a line each: a lost majority, a hold, a fence, and groups without a usable replica.
///
/// A restored cluster is held until `cluster release`. A fence stops a cluster for the switch to its standby.
fn outages(status: &GetClusterStatusResponse) -> String {
    let mut text = String::new();
    if let Some(problem) = lost_majority(status) {
        text += &format!("{problem}: mainstay cluster check\n");
    }
    if let Some(remark) = hold(status) {
        text += &format!("{remark}\n");
    }
    if let Some(fence) = fence::active(status) {
        text += &(mainstay_shard::describe_fence(fence) + "\n");
    }

    for group in without_usable_replica(status) {
        let name = if group == 0 {
            "the metadata group".to_owned()
        } else {
            format!("shard {group}")
        };
        text += &format!(
            "{name} has no usable replica, so its workflows are unavailable: mainstay cluster check\n"
        );
    }
    text
}

/// The remark with which a node reports that the cluster is held, if it is.
fn hold(status: &GetClusterStatusResponse) -> Option<&String> {
    status
        .nodes
        .iter()
        .flat_map(|node| &node.remarks)
        .find(|remark| Reason::of(remark) == Some(Reason::ClusterHeld))
}

/// Whether the cluster was restored and is not released yet.
pub fn is_held(status: &GetClusterStatusResponse) -> bool {
    hold(status).is_some()
}

/// The state of a node in one word. It combines whether the node responds now with whether the cluster counts it as alive.
pub(super) fn state(status: &GetClusterStatusResponse, node: &NodeStatus) -> &'static str {
    if node.member.as_ref().is_some_and(|member| member.leaving) {
        return "leaves";
    }
    if node.answers && node.member.as_ref().is_some_and(|member| member.drained) {
        return "drained";
    }

    let alive = node.member.as_ref().is_some_and(|member| member.alive);
    let is_impaired =
        || lost_majority(status).is_some() || !without_usable_replica(status).is_empty();
    match (node.answers, alive) {
        (true, true) if is_impaired() => "impaired",
        (true, true) => "serves",
        (true, false) => "joins",
        (false, true) => "silent",
        (false, false) => "down",
    }
}

/// How many entries the node is behind the others, over all groups.
pub fn behind(status: &GetClusterStatusResponse, node: &NodeStatus) -> u64 {
    node.groups
        .iter()
        .map(|group| entries_behind(status, group))
        .sum()
}

/// How many entries the node of this name is behind in one group; none if it has no replica of it yet.
pub fn behind_of(status: &GetClusterStatusResponse, name: &str, group: u32) -> Option<u64> {
    let is_named = |node: &&NodeStatus| {
        node.member
            .as_ref()
            .is_some_and(|member| member.name == name)
    };
    status
        .nodes
        .iter()
        .filter(is_named)
        .flat_map(|node| &node.groups)
        .find(|replica| replica.group == group && (replica.voter || replica.learner))
        .map(|replica| entries_behind(status, replica))
}

/// How many entries a replica has yet to apply to catch up with the most advanced replica of its group.
fn entries_behind(status: &GetClusterStatusResponse, group: &GroupStatus) -> u64 {
    let replicas = status
        .nodes
        .iter()
        .flat_map(|node| &node.groups)
        .filter(|other| other.group == group.group);
    replicas
        .map(|other| other.applied)
        .max()
        .unwrap_or_default()
        .saturating_sub(group.applied)
}
