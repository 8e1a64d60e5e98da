//! The status of the cluster for operators: what each node reports about itself and its groups.

use std::time::Duration;

use mainstay_api::admin::{GetClusterStatusResponse, GroupStatus, NodeStatus};
use mainstay_api::peer::{Empty, call};
use mainstay_api::record::MemberRecord;
use mainstay_base::Knob;
use mainstay_consensus::Peers;
use mainstay_runtime::{Instant, Runtime, join_all};

use crate::backup::archive_lease;
use crate::backup::restore_point::last_backup;
use crate::cluster::{autoscaler, check, clock_check, readiness, replica_planner, set_aside};
use crate::config::Remarks;
use crate::lock;
use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::routing::{full_disks, leader_calls};

const ASK_WITHIN: Knob<Duration> = Knob::near("cluster status: ask within", Duration::from_secs(1));

pub(crate) fn own_status<R: Runtime>(node: &Node<R>) -> NodeStatus {
    let cluster = node.state().members.now();
    let known = cluster
        .members
        .iter()
        .find(|member| member.node_id == node.id())
        .cloned();
    let single_node = || MemberRecord {
        node_id: node.id(),
        alive: true,
        version: node.level().binary(),
        ..MemberRecord::default()
    };
    let held = (0..)
        .zip(node.groups())
        .filter(|(number, _)| node.has_replica(*number));
    let readiness = readiness::of_groups(node);
    let groups = held.map(|(number, group)| {
        // A leader without a majority goes on believing that it leads.
        let is_ready = readiness
            .get(number as usize)
            .is_some_and(|group| group.problem.is_none());
        let metrics = group.metrics();
        let members = group.members();
        let (set_aside_count, set_aside) = set_aside::of_group(node, number);
        GroupStatus {
            set_aside_count,
            set_aside,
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
    });
    let Remarks { problems, remarks } = lock(&node.config().remarks).clone();
    let notices = node.peers().map(Peers::notices).unwrap_or_default();
    let archival = lock(&node.state().archival).clone();
    NodeStatus {
        member: Some(known.unwrap_or_else(single_node)),
        answers: true,
        groups: groups.collect(),
        clock_ns: R::wall_clock().as_nanos(),
        clock_ahead_ns: 0,
        notices: notices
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
        has_own_callback_url: node.state().nexus.endpoints().has_external()
            && node
                .config()
                .nexus
                .settings
                .get()
                .callback_template
                .is_empty(),
        archive_hindrance: node
            .state()
            .log_retention
            .preflight_error()
            .unwrap_or_default(),
    }
}

/// Asks another member for its status.
pub(super) async fn status_of<R: Runtime>(node: &Node<R>, member: &MemberRecord) -> NodeStatus {
    let (before, begun) = (R::wall_clock().as_nanos(), R::Instant::now());
    let asked = leader_calls::call_node::<_, NodeStatus>(
        node,
        member.node_id,
        (SHARED_NAME, Role::History),
        call::Call::Status(Empty {}),
        ASK_WITHIN.get(),
    )
    .await;
    let Some(mut status) = asked.ok().and_then(|asked| asked.result().ok()) else {
        return NodeStatus {
            member: Some(member.clone()),
            ..NodeStatus::default()
        };
    };
    let half = i64::try_from((R::Instant::now() - begun).as_nanos() / 2).unwrap_or_default();
    status.clock_ahead_ns = status.clock_ns - (before + half);
    status
}

/// The status of all members. A dead member is shown with its record alone.
pub(crate) async fn status_of_all<R: Runtime>(node: &Node<R>) -> GetClusterStatusResponse {
    let cluster = node.state().members.now();
    let (own, others): (Vec<_>, Vec<_>) = cluster
        .members
        .iter()
        .filter(|member| !member.removed)
        .partition(|member| member.node_id == node.id());
    let asked: Vec<_> = others
        .into_iter()
        .map(|member| status_of(node, member))
        .collect();
    let mut nodes = join_all(asked).await;
    if cluster.members.is_empty() || !own.is_empty() {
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
    let remarks = [
        check::restore_remark(node, &status),
        autoscaler::remark(node, &status),
    ];
    if let Some(answering) = status.nodes.iter_mut().find(|node| node.answers) {
        answering.remarks.extend(remarks.into_iter().flatten());
    }
    status
}
