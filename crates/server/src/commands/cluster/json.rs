//! What the `cluster` commands print with `-o json`. The order of a struct's fields is the order of its keys in the output.

use std::collections::BTreeSet;

use mainstay_api::admin::{GetClusterStatusResponse, GroupStatus, NodeStatus, ShardSlots};
use mainstay_api::record::{ShardReplicas, SplitRecord};
use mainstay_node::without_usable_replica;
use serde::Serialize;

use super::status::{is_held, state};
use crate::output::to_json;

#[derive(Serialize)]
struct Cluster<'a> {
    cluster_id: &'a str,
    epoch: u64,
    asked_node: u64,
    shards: Vec<Slots>,
    splits: Vec<Split>,
    replicas: Vec<Replicas<'a>>,
    next_move: &'a str,
    without_usable_replica: BTreeSet<u32>,
    nodes: Vec<Node<'a>>,
    held: bool,
}

#[derive(Serialize)]
struct Slots {
    group: u32,
    from: u32,
    to: u32,
}

#[derive(Serialize)]
struct Split {
    source: u32,
    target: u32,
    from: u32,
    to: u32,
    phase: &'static str,
    reason: String,
    abort_reason: String,
}

#[derive(Serialize)]
struct Replicas<'a> {
    group: u32,
    nodes: &'a [u64],
    version: u64,
    placed: bool,
    by_operator: bool,
    reason: &'a str,
}

#[derive(Serialize)]
struct Node<'a> {
    id: u64,
    name: String,
    state: &'static str,
    address: String,
    peer_address: String,
    version: String,
    clock_ahead_ms: i64,
    groups: Vec<Group<'a>>,
}

#[derive(Serialize)]
struct Group<'a> {
    group: u32,
    term: u64,
    leader: u64,
    leads: bool,
    voter: bool,
    learner: bool,
    last: u64,
    applied: u64,
    durable: u64,
    quiet: bool,
    voters: &'a [u64],
    /// Why the replica is quarantined; empty if it is not.
    fenced: &'a str,
}

/// The output of `cluster status`, `cluster nodes` and `cluster shards`.
pub fn status(status: &GetClusterStatusResponse) -> String {
    to_json(&Cluster {
        cluster_id: &status.cluster_id,
        epoch: status.epoch,
        asked_node: status.asked_node,
        shards: status
            .shards
            .iter()
            .map(|&ShardSlots { group, from, to }| Slots { group, from, to })
            .collect(),
        splits: status.splits.iter().map(split).collect(),
        replicas: status.replicas.iter().map(replicas).collect(),
        next_move: &status.next_move,
        without_usable_replica: without_usable_replica(status),
        nodes: status.nodes.iter().map(|one| node(status, one)).collect(),
        held: is_held(status),
    })
}

fn split(split: &SplitRecord) -> Split {
    let SplitRecord {
        source,
        target,
        from,
        to,
        ..
    } = *split;
    Split {
        source,
        target,
        from,
        to,
        phase: split.phase().as_str_name(),
        reason: split.reason.clone(),
        abort_reason: split.abort.clone().unwrap_or_default().reason,
    }
}

fn replicas(replicas: &ShardReplicas) -> Replicas<'_> {
    let ShardReplicas {
        group,
        ref nodes,
        version,
        placed,
        ref reason,
        by_operator,
        ..
    } = *replicas;
    Replicas {
        group,
        nodes,
        version,
        placed,
        by_operator,
        reason,
    }
}

fn node<'a>(status: &GetClusterStatusResponse, node: &'a NodeStatus) -> Node<'a> {
    let member = node.member.clone().unwrap_or_default();
    Node {
        id: member.node_id,
        name: member.name,
        state: state(status, node),
        address: member.address,
        peer_address: member.peer_address,
        version: member.version,
        clock_ahead_ms: node.clock_ahead_ns / 1_000_000,
        groups: node.groups.iter().map(group).collect(),
    }
}

/// One replica's view of its Raft group, as it is printed. `fenced` says why the replica is not trusted, if it is not.
fn group(status: &GroupStatus) -> Group<'_> {
    let GroupStatus {
        group,
        term,
        leader,
        leads,
        voter,
        learner,
        last,
        applied,
        durable,
        quiet,
        ..
    } = *status;
    Group {
        group,
        term,
        leader,
        leads,
        voter,
        learner,
        last,
        applied,
        durable,
        quiet,
        voters: &status.voters,
        fenced: &status.fenced,
    }
}
