//! `cluster status|nodes|shards`: what the nodes of a cluster say of themselves, as a table or as JSON.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mainstay_api::admin::{
    GetClusterStatusRequest, GetClusterStatusResponse, GroupStatus, NodeStatus,
};
use mainstay_base::Reason;
use mainstay_node::{lost_majority, without_usable_replica};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;

use super::{json, split_shard};
use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::{self, print, printable, printable_lines, say, wants_json};

const SPLITS_SHOWN: usize = 3;
const WATCH_EVERY: Duration = Duration::from_secs(1);
const FOLLOW_EVERY: Duration = Duration::from_millis(400);
/// Clears a terminal.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Prints the status of the cluster that the node at an address is part of; again and again, if it is watched.
pub fn run(
    global: &Global,
    flags: &ClientFlags,
    watch: bool,
    table: fn(&GetClusterStatusResponse) -> String,
) -> Result<(), Failure> {
    let json_wanted = wants_json(global)?;
    let target = Target::new(&flags.connect, None)?;
    let mut runtime = TokioRuntime::new(1);
    runtime.block_on(async {
        loop {
            let status = of(&target).await?;
            let text = if json_wanted {
                json::status(&status) + "\n"
            } else {
                printable_lines(&table(&status)).into_owned()
            };
            let clear = if watch && !json_wanted { CLEAR } else { "" };
            if !watch {
                print(text);
                return Ok(());
            }
            // Nobody watches any more.
            if output::write(format_args!("{clear}{text}")).is_err() {
                return Ok(());
            }
            TokioRuntime::sleep(WATCH_EVERY).await;
        }
    })
}

/// Asks a node.
pub async fn of(target: &Target) -> Result<GetClusterStatusResponse, Failure> {
    let answer = target
        .admin()
        .await?
        .get_cluster_status(GetClusterStatusRequest {})
        .await;
    Ok(answer
        .map_err(|refusal| target.explain(&refusal))?
        .into_inner())
}

/// Asks a node that needs neither TLS nor credentials.
pub async fn ask(address: &str) -> Result<GetClusterStatusResponse, Failure> {
    of(&Target::plain(address)?).await
}

/// Shows the progress of a change that the cluster makes: prints a line whenever it changes, until it is done or
/// `wait_s` seconds are over. `progress` says whether it is done, and describes how far it is; `also` names a command
/// that shows it later.
pub async fn follow(
    target: &Target,
    wait_s: u64,
    also: &str,
    progress: impl Fn(&GetClusterStatusResponse) -> (bool, String),
) -> Result<(), Failure> {
    let begun = Instant::now();
    let mut last = String::new();
    loop {
        // The node that is asked may be away for a moment, or be the one that is removed.
        if let Ok(status) = of(target).await {
            let (done, line) = progress(&status);
            if line != last {
                say(printable(&line));
                last = line;
            }
            if done {
                return Ok(());
            }
        }
        if begun.elapsed() > Duration::from_secs(wait_s) {
            return Err(format!(
                "it is not done after {wait_s} s; the cluster goes on with it: {also}"
            ));
        }
        TokioRuntime::sleep(FOLLOW_EVERY).await;
    }
}

/// One line for each shard.
pub fn shards(status: &GetClusterStatusResponse) -> String {
    let name = |id: u64| {
        let known = status
            .nodes
            .iter()
            .filter_map(|node| node.member.as_ref())
            .find(|member| member.node_id == id);
        known.map_or_else(|| id.to_string(), |member| member.name.clone())
    };
    let mut groups: BTreeMap<u32, Vec<(String, &GroupStatus)>> = BTreeMap::new();
    for node in &status.nodes {
        let member = node.member.clone().unwrap_or_default();
        node.groups.iter().for_each(|group| {
            groups
                .entry(group.group)
                .or_default()
                .push((member.name.clone(), group))
        });
    }
    let mut text = format!(
        "{:<9} {:<12} {:<13} {:>5} {:>9} {:<8} {:<28} applied (durable)\n",
        "shard", "slots", "leader", "term", "last", "", "voters"
    );
    for (number, replicas) in groups {
        let led = replicas.iter().find(|(_, group)| group.leads);
        let (leader, best) = match led {
            Some((leader, group)) => (leader.as_str(), *group),
            None => ("none", replicas[0].1),
        };
        let voters: Vec<String> = best.voters.iter().map(|id| name(*id)).collect();
        let applied: Vec<String> = replicas
            .iter()
            .map(|(name, group)| {
                let quarantined = if group.fenced.is_empty() {
                    ""
                } else {
                    " quarantined"
                };
                format!("{name} {} ({}){quarantined}", group.applied, group.durable)
            })
            .collect();
        let shard = if number == 0 {
            "metadata".to_owned()
        } else {
            number.to_string()
        };
        let slots = status.shards.iter().find(|range| range.group == number);
        let slots = slots.map_or("-".to_owned(), |range| {
            format!("{}-{}", range.from, range.to.saturating_sub(1))
        });
        let activity = if best.quiet { "quiesced" } else { "active" };
        text += &format!(
            "{shard:<9} {slots:<12} {leader:<13} {:>5} {:>9} {activity:<8} {:<28} {}\n",
            best.term,
            best.last,
            voters.join(","),
            applied.join(", ")
        );
    }
    for moving in status.replicas.iter().filter(|known| !known.placed) {
        text += &format!("shard {} moves: {}\n", moving.group, moving.reason);
    }
    if !status.next_move.is_empty() {
        text += &format!("next: {}\n", status.next_move);
    }
    for split in status.splits.iter().filter(|split| !split.is_over()) {
        text += &format!("{}\n", split_shard::progress(split));
    }
    text + &decisions(status, usize::MAX) + &unusable(status)
}

/// One line for each node.
pub fn nodes(status: &GetClusterStatusResponse) -> String {
    let mut text = format!("cluster {}\n", status.cluster_id);
    text += &format!(
        "{:<12} {:<8} {:<22} {:<22} {:>6} {:>7}  metadata\n",
        "node", "state", "clients", "nodes", "leads", "behind"
    );
    for node in &status.nodes {
        let member = node.member.clone().unwrap_or_default();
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
        // JSON has a key for it, and keeps the state that scripts wait for.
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
    text + &decisions(status, SPLITS_SHOWN) + &unusable(status)
}

/// Why the last shards were split, and which were moved for their load.
fn decisions(status: &GetClusterStatusResponse, splits_max: usize) -> String {
    let splits = status
        .splits
        .iter()
        .skip(status.splits.len().saturating_sub(splits_max))
        .filter(|it| !it.reason.is_empty());
    let splits = splits.map(|it| {
        format!(
            "split of shard {} into shard {}: {}{}\n",
            it.source,
            it.target,
            it.reason,
            split_shard::abort_note(it)
        )
    });
    let moves = status
        .replicas
        .iter()
        .filter(|known| known.load_move.is_some());
    splits
        .chain(moves.map(|known| format!("move of shard {}: {}\n", known.group, known.reason)))
        .collect()
}

/// A line if there is no majority or the cluster is held, and one for each group that has no usable replica.
fn unusable(status: &GetClusterStatusResponse) -> String {
    let line = |group| {
        let name = if group == 0 {
            "the metadata group".to_owned()
        } else {
            format!("shard {group}")
        };
        format!(
            "{name} has no usable replica, so its workflows are unavailable: mainstay cluster check\n"
        )
    };
    let majority =
        lost_majority(status).map(|problem| format!("{problem}: mainstay cluster check\n"));
    let held = hold(status).map(|remark| format!("{remark}\n"));
    let fence = status
        .fence
        .as_ref()
        .filter(|fence| fence.phase() != mainstay_api::record::fence_record::Phase::Open);
    let fence = fence.map(|fence| mainstay_shard::describe_fence(fence) + "\n");
    majority
        .into_iter()
        .chain(held)
        .chain(fence)
        .chain(without_usable_replica(status).into_iter().map(line))
        .collect()
}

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

pub(super) fn state(status: &GetClusterStatusResponse, node: &NodeStatus) -> &'static str {
    if node.member.as_ref().is_some_and(|member| member.leaving) {
        return "leaves";
    }
    if node.answers && node.member.as_ref().is_some_and(|member| member.drained) {
        return "drained";
    }
    let alive = node.member.as_ref().is_some_and(|member| member.alive);
    match (node.answers, alive) {
        (true, true)
            if lost_majority(status).is_some() || !without_usable_replica(status).is_empty() =>
        {
            "impaired"
        }
        (true, true) => "serves",
        (true, false) => "joins",
        (false, true) => "silent",
        (false, false) => "down",
    }
}

/// How many entries the node is behind the others, over all groups.
pub fn behind(status: &GetClusterStatusResponse, node: &NodeStatus) -> u64 {
    node.groups.iter().map(|group| missed(status, group)).sum()
}

/// How many entries the node of this name is behind in one group; none if it has no replica of it yet.
pub fn behind_of(status: &GetClusterStatusResponse, name: &str, group: u32) -> Option<u64> {
    let named = |node: &&NodeStatus| {
        node.member
            .as_ref()
            .is_some_and(|member| member.name == name)
    };
    let groups = status
        .nodes
        .iter()
        .filter(named)
        .flat_map(|node| &node.groups);
    let mut held = groups.filter(|known| known.group == group && (known.voter || known.learner));
    held.next().map(|known| missed(status, known))
}

fn missed(status: &GetClusterStatusResponse, group: &GroupStatus) -> u64 {
    let all = status
        .nodes
        .iter()
        .flat_map(|node| &node.groups)
        .filter(|other| other.group == group.group);
    all.map(|other| other.applied)
        .max()
        .unwrap_or_default()
        .saturating_sub(group.applied)
}
