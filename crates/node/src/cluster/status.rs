//! The status of the cluster for operators: what each node reports about itself and its groups.

use std::time::Duration;

use mainstay_api::admin::{GetClusterStatusResponse, GroupStatus, NodeStatus};
use mainstay_api::peer::{Empty, call};
use mainstay_api::record::MemberRecord;
use mainstay_base::Knob;
use mainstay_consensus::{Group, Peers};
use mainstay_runtime::{Instant, Runtime, join_all};

use crate::backup::archive_lease;
use crate::backup::restore_point::last_backup;
use crate::cluster::{autoscaler, check, clock_check, readiness, replica_planner, set_aside};
use crate::config::Remarks;
use crate::lock;
use crate::metadata::declared;
use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::routing::{full_disks, leader_calls};
use crate::state_machine::ShardMachine;

/// How long another node may take to report its status.
const STATUS_TIMEOUT: Knob<Duration> =
    Knob::near("cluster status: ask within", Duration::from_secs(1));

/// What this node reports of itself and its replicas.
pub(crate) fn own_status<R: Runtime>(node: &Node<R>) -> NodeStatus {
    let member = member_record(node);
    let readiness = readiness::of_groups(node);
    let Remarks { problems, remarks } = lock(&node.config().remarks).clone();
    let peer_notices = node.peers().map(Peers::notices).unwrap_or_default();
    let archival = lock(&node.state().archival).clone();

    let mut groups = Vec::new();
    for (number, group) in (0..).zip(node.groups()) {
        if node.has_replica(number) {
            let is_ready = readiness
                .get(number as usize)
                .is_some_and(|group| group.problem.is_none());
            groups.push(group_status(node, number, group, is_ready));
        }
    }

    NodeStatus {
        member: Some(member),
        answers: true,
        groups,
        clock_ns: R::wall_clock().as_nanos(),
        // The node that asks fills this in.
        clock_ahead_ns: 0,
        notices: peer_notices
            .into_iter()
            .chain(problems)
            .chain(readiness::notices(node))
            .chain(full_disks::problem(node))
            .chain(archive_lease::problem(node))
            .chain(clock_check::problem(node))
            .chain(archival.notice())
            .collect(),
        remarks: remarks
            .into_iter()
            .chain(declared::remarks(node))
            .chain(node.config().discards.remark())
            .chain(node.0.retention_clock.history().remark())
            .collect(),
        alarms: node.evidence().alarms(),
        load: lock(&node.state().sampled_load).clone(),
        knows_level: node.level().newest(),
        release_ran_s: node.level().record().ran().as_secs(),
        holds_level: node.level().record().is_upgrade_postponed(),
        archive: lock(&node.config().archive).clone(),
        archival_problem: archival.problem.unwrap_or_default(),
        has_own_callback_url: has_own_callback_url(node),
        archive_hindrance: node
            .state()
            .log_retention
            .preflight_error()
            .unwrap_or_default(),
    }
}

/// This node's entry in the record of members. A node without one, such as a single node, gets a stand-in.
fn member_record<R: Runtime>(node: &Node<R>) -> MemberRecord {
    let cluster = node.state().members.now();
    let recorded = cluster
        .members
        .iter()
        .find(|member| member.node_id == node.id());

    recorded.cloned().unwrap_or_else(|| MemberRecord {
        node_id: node.id(),
        alive: true,
        version: node.level().binary(),
        ..MemberRecord::default()
    })
}

/// The status of this node's replica of a group. A group that is not ready is shown without a leader, since a leader
/// without a majority goes on believing that it leads.
fn group_status<R: Runtime>(
    node: &Node<R>,
    number: u32,
    group: &Group<R, ShardMachine>,
    is_ready: bool,
) -> GroupStatus {
    let metrics = group.metrics();
    let members = group.members();
    let set_aside = set_aside::of_group(node, number);

    GroupStatus {
        set_aside_count: set_aside.count,
        set_aside: set_aside.listed,
        group: number,
        term: metrics.term,
        leader: metrics.leader.filter(|_| is_ready).unwrap_or_default(),
        leads: is_ready && node.state().leads(number),
        voter: members.voters.contains(&node.id()),
        learner: members.learners.contains(&node.id()),
        voters: members.voters.into_iter().collect(),
        durable: group.durable().ok().flatten().unwrap_or_default(),
        quiet: group.is_quiesced(),
        fenced: group.quarantined().unwrap_or_default(),
        last: metrics.last.unwrap_or_default(),
        applied: metrics.applied.unwrap_or_default(),
    }
}

/// Whether other clusters send Nexus results to this node's own address: there are external endpoints, and no template
/// is configured for the URL of callbacks.
fn has_own_callback_url<R: Runtime>(node: &Node<R>) -> bool {
    node.state().nexus.endpoints().has_external()
        && node
            .config()
            .nexus
            .settings
            .get()
            .callback_template
            .is_empty()
}

/// Asks another member for its status, and measures how far its clock is ahead. If the call fails, the status has only
/// the member's record, and `answers` is false.
pub(super) async fn status_of<R: Runtime>(node: &Node<R>, member: &MemberRecord) -> NodeStatus {
    let sent_ns = R::wall_clock().as_nanos();
    let begun = R::Instant::now();
    let reply = leader_calls::call_node::<_, NodeStatus>(
        node,
        member.node_id,
        (SHARED_NAME, Role::History),
        call::Call::Status(Empty {}),
        STATUS_TIMEOUT.get(),
    )
    .await;
    let Some(mut status) = reply.ok().and_then(|reply| reply.result().ok()) else {
        return NodeStatus {
            member: Some(member.clone()),
            ..NodeStatus::default()
        };
    };

    // The other node is assumed to have read its clock halfway through the round trip.
    let one_way_ns = i64::try_from((R::Instant::now() - begun).as_nanos() / 2).unwrap_or_default();
    status.clock_ahead_ns = status.clock_ns - (sent_ns + one_way_ns);
    status
}

/// The status of the cluster, with that of all members in the order of their names. A member that does not answer is
/// shown with its record alone.
pub(crate) async fn status_of_all<R: Runtime>(node: &Node<R>) -> GetClusterStatusResponse {
    let cluster = node.state().members.now();
    let members = || cluster.members.iter().filter(|member| !member.removed);

    let calls: Vec<_> = members()
        .filter(|member| member.node_id != node.id())
        .map(|member| status_of(node, member))
        .collect();
    let mut nodes = join_all(calls).await;

    // The record of a single node has no members.
    let is_member = members().any(|member| member.node_id == node.id());
    if cluster.members.is_empty() || is_member {
        nodes.push(own_status(node));
    }
    nodes.sort_by_key(|node| node.member.as_ref().map(|member| member.name.clone()));

    let placement = node.state().slots.placement();
    let mut status = GetClusterStatusResponse {
        cluster_id: node.config().cluster_id.clone(),
        epoch: cluster.epoch,
        asked_node: node.id(),
        nodes,
        shards: placement.ranges(),
        splits: placement.splits().to_vec(),
        replicas: node.state().replica_assignments.now().shards.clone(),
        replicas_per_shard: node.config().replicas,
        level: node.level().now(),
        last_backup: last_backup(node),
        archive: node.archive_record(),
        fence: Some(node.fence()).filter(|fence| fence.epoch != 0),
        archival: node.archival_record(),
        next_move: replica_planner::next_decision(node)
            .map(|next| next.reason)
            .unwrap_or_default(),
    };

    // The response has no field for remarks about the whole cluster, so they go with the first node that answers.
    let remarks = [
        check::restore_remark(node, &status),
        autoscaler::remark(node, &status),
    ];
    if let Some(answering) = status.nodes.iter_mut().find(|node| node.answers) {
        answering.remarks.extend(remarks.into_iter().flatten());
    }
    status
}
