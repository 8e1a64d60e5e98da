//! A bug in the engine: it panics for one workflow id until a fix arrives. Then an operator resumes what was set aside.
//!
//! The bug comes and goes at one instant on all nodes, while their replicas are at different entries. So some entries
//! fail on all replicas and some on a part of them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join;
use mainstay_api::admin::{GetClusterStatusRequest, ResumeWorkflowRequest};
use mainstay_base::{failpoint, sometimes};
use mainstay_consensus::offline;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{SimRuntime, fatals, trace};
use mainstay_storage::StorageError;

use crate::client::{CALL_TIMEOUT, Client};
use crate::conventions::workflow_id;
use crate::engine_panic;
use crate::fault::timeline::Scope;
use crate::oracle::replicas_agree;
use crate::violation::{Invariant, ensure};
use crate::world::{SUPERVISOR_WITHIN, World};

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// After the fix: how long it takes to notice that replicas differ, and for how long that is blamed on the bug.
const QUARANTINED_WITHIN: Duration = Duration::from_secs(3);
const REBUILT_WITHIN: Duration = Duration::from_secs(40);

/// A node does not start on a log whose entries fail now and may have been acknowledged. It is down until the fix.
pub(crate) async fn inject(world: &World, workflow: u64, lasts: Duration) {
    let (over, earlier) = (trace::now() + lasts, fatals().len());
    // A process decides at its start whether another binary has written its log, and no real binary changes between that and the replay.
    // A disk that is being replaced may have been the only one to apply an entry on which the bug would strike the others.
    while world.nodes.iter().any(SimNode::is_starting) || world.is_losing_disk.get() {
        if trace::now() >= over {
            return;
        }
        SimRuntime::sleep(LOOK_EVERY / 20).await;
    }
    let mut down = BTreeMap::new();
    engine_panic::record(workflow);
    world.nodes.iter().for_each(SimNode::change_engine);
    set_everywhere(world, Some(&workflow_id(workflow)));
    while trace::now() < over {
        SimRuntime::sleep(LOOK_EVERY.min(over - trace::now())).await;
        for fatal in fatals()
            .iter()
            .skip(earlier)
            .filter(|fatal| fatal.reason.contains(failpoint::PANIC))
        {
            if let Some(node) = world
                .nodes
                .iter()
                .position(|node| node.handle.id() == fatal.node)
            {
                down.entry(node)
                    .or_insert_with(|| world.timeline.begin(Scope::Node(node)));
            }
        }
    }
    set_everywhere(world, None);
    resume_in(world);
    let restarts = async move {
        if !down.is_empty() {
            SimRuntime::sleep(SUPERVISOR_WITHIN).await;
        }
        drop(down);
    };
    join(restarts, blame_diverged(world)).await;
}

/// Makes all engines panic for a workflow id, or for none.
pub(crate) fn set_everywhere(world: &World, workflow_id: Option<&str>) {
    for failpoint in world.failpoints.iter().chain([&world.config.failpoint]) {
        failpoint.set(workflow_id.map(str::to_owned));
    }
}

/// Waits until the loss of one disk cannot take the only replica that has applied an entry, which no cluster survives.
///
/// Replicas disagree only about entries that they apply on different sides of the bug's beginning or end. So it is enough that
/// all have agreed on the entries since the last of these, while later entries go on failing everywhere.
pub(super) async fn await_agreement(world: &World) {
    if !engine_panic::was_injected() {
        return;
    }

    let mut bug = world.config.failpoint.get();
    let mut ends_then = log_ends(world);
    loop {
        if bug != world.config.failpoint.get() {
            bug = world.config.failpoint.get();
            ends_then = log_ends(world);
        }

        // A log may lose its end to the next leader.
        let ends_now = log_ends(world);
        let mut groups = (0..).zip(ends_then.iter().zip(ends_now));
        let are_all_up = world
            .members()
            .iter()
            .all(|node| world.nodes[*node].is_up());
        if are_all_up && groups.all(|(group, (then, now))| agree(world, group, now.min(*then))) {
            sometimes!(bug.is_some(), "isolation: disk lost during an engine bug");
            return;
        }
        SimRuntime::sleep(LOOK_EVERY / 20).await;
    }
}

fn holders(world: &World, group: u32) -> Vec<&SimNode> {
    let members = world.members().into_iter().map(|node| &world.nodes[node]);
    replicas_agree::holders(group, &Vec::from_iter(members))
}

/// For each group: the last entry that any of its replicas has.
fn log_ends(world: &World) -> Vec<Option<u64>> {
    let end_of_group = |group| {
        let ends = holders(world, group)
            .into_iter()
            .filter_map(|node| node.disk.log().bounds(group).ok()?.last);
        ends.max()
    };
    (0..world.groups()).map(end_of_group).collect()
}

/// Whether all replicas of a group are usable, have applied its log up to an entry, and have the verdicts on their discards so far.
fn agree(world: &World, group: u32, through: Option<u64>) -> bool {
    let has_agreed = |node: &SimNode| -> Result<bool, StorageError> {
        let shard = Shard::new(group, node.disk.state());
        let is_usable =
            offline::unusable_reason(group, &mainstay_node::range_of(&shard))?.is_none();
        let has_applied = offline::applied(shard.applied()?)?.index >= through;
        let unconfirmed = shard.discards()?.unconfirmed;
        let has_verdicts = unconfirmed.iter().all(|it| Some(it.index) > through);
        Ok(is_usable && has_applied && has_verdicts)
    };

    let mut holders = holders(world, group).into_iter();
    holders.all(|node| has_agreed(node) == Ok(true))
}

/// A replica that failed an entry which another one applied is quarantined. Until it is rebuilt, its node is as good as down.
async fn blame_diverged(world: &World) {
    let (begun, mut diverged) = (trace::now(), BTreeMap::new());
    while trace::now()
        < begun
            + if diverged.is_empty() {
                QUARANTINED_WITHIN
            } else {
                REBUILT_WITHIN
            }
    {
        for (number, node) in world.nodes.iter().enumerate() {
            if node.is_up() && (0..world.groups()).any(|group| has_diverged(node, group)) {
                diverged
                    .entry(number)
                    .or_insert_with(|| world.timeline.begin(Scope::Node(number)));
            } else {
                diverged.remove(&number);
            }
        }
        SimRuntime::sleep(LOOK_EVERY / 4).await;
    }
}

fn has_diverged(node: &SimNode, group: u32) -> bool {
    let reason = offline::quarantined(
        group,
        &mainstay_node::range_of(&Shard::new(group, node.disk.state())),
    );
    reason
        .ok()
        .flatten()
        .is_some_and(|reason| reason.contains("failed here"))
}

/// Also for a cluster that was restored from a time when the bug was there.
pub(crate) fn resume_in(world: &World) {
    if engine_panic::was_injected() {
        drop(world.clients.spawn(keep_resuming(Client::new(
            &world.addresses(),
            0,
            "operator",
        ))));
    }
}

/// A verdict may be logged long after the fix, so this never ends.
async fn keep_resuming(client: Client) {
    let mut admin = client.admin;
    loop {
        SimRuntime::sleep(LOOK_EVERY).await;
        let status = SimRuntime::timeout(
            CALL_TIMEOUT,
            admin.get_cluster_status(GetClusterStatusRequest {}),
        )
        .await;
        let Ok(Ok(status)) = status else { continue };
        let groups = status
            .into_inner()
            .nodes
            .into_iter()
            .flat_map(|node| node.groups);
        for workflow in groups.flat_map(|group| group.set_aside) {
            trace::event(format!(
                "{} was set aside, and is resumed",
                workflow.workflow_id
            ));
            let request = ResumeWorkflowRequest {
                namespace: workflow.namespace,
                workflow_id: workflow.workflow_id,
            };
            let _asked = SimRuntime::timeout(CALL_TIMEOUT, admin.resume_workflow(request)).await;
        }
    }
}

/// Nodes survive a panic in the engine, so the run must look for it: no entry fails but by this bug.
pub(crate) fn check_no_other(world: &World) {
    for (reason, _) in world.config.discards.reasons() {
        ensure(
            reason.contains(failpoint::PANIC),
            Invariant::EntriesApply,
            || format!("an entry was discarded: {reason}"),
        );
    }
}
