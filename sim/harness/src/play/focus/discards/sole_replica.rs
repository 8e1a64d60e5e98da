//! The only replica of a shard is moved, so its leader has no voter to hand over to.
//!
//! The move takes two changes of voters: the leader adds the new replica, and that one removes the old. In a cluster with more
//! replicas these steps need a leader that takes all other voters for dead. No leader may remove itself, since it may be the
//! only replica that has applied an entry. A change that a dead leader has left half done must be finished.

use std::time::Duration;

use futures_util::future::join;
use mainstay_consensus::offline;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, marks, trace};

use super::callers::Target;
use super::{AGREED_WITHIN, Stage, inject, replicas};
use crate::client::namespace::pick;
use crate::fault::timeline::Scope;
use crate::fault::{Kind, TARGETS, recent};
use crate::play::focus::driving::{await_no_lack, next_reach, reporter};
use crate::violation::Invariant;
use crate::world::World;

/// The next change of a move begins within this time.
const CHANGE_WITHIN: Duration = Duration::from_secs(15);

/// What interrupts the move.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    None,
    /// The old leader dies in the joint configuration that adds the new replica.
    CrashInFirstChange,
    /// The new leader dies in the joint configuration that removes the old replica.
    CrashInSecondChange,
    /// The same, and an operator removes the dead node. So the old replica leads a change that would remove it.
    RemovalInSecondChange,
}

pub(super) async fn play(world: &World) {
    let _disturbance = recent::begin(Kind::Move(0).name());
    let stage = Stage::set(world).await;
    stage.await_placement().await;
    watch_departures(world, stage.group);

    let old = stage.roles.leader;
    let trouble = pick(&[
        Trouble::None,
        Trouble::CrashInFirstChange,
        Trouble::CrashInFirstChange,
        Trouble::CrashInSecondChange,
        Trouble::RemovalInSecondChange,
        Trouble::RemovalInSecondChange,
    ]);
    trace::event(format!("the replica of node {old} moves, with {trouble:?}"));

    stage.signal(Target::Victim, old).await;
    inject(world, Kind::Move(stage.group), old, Duration::ZERO).await;
    interrupt(&stage, trouble).await;
    stage.signal(Target::Victim, old).await;

    stage.await_placement().await;
    stage.finish().await;
}

async fn interrupt(stage: &Stage<'_>, trouble: Trouble) {
    let world = stage.world;
    let old = stage.roles.leader;
    let crash = Kind::Crash(pick(&[Crash::Process, Crash::Power]));
    let lasts = Duration::from_millis(draw(100..5_000));

    await_joint_configuration().await;
    let is_new = |node: &usize| {
        let assignment = replicas::assignment(&world.nodes[old], stage.group);
        assignment.is_some_and(|known| known.nodes == [world.nodes[*node].id()])
    };
    let new = world.members().into_iter().find(is_new).unwrap_or(old);

    match trouble {
        Trouble::None => {}
        Trouble::CrashInFirstChange => inject(world, crash, old, lasts).await,
        Trouble::CrashInSecondChange => {
            await_joint_configuration().await;
            inject(world, crash, new, lasts).await;
        }
        Trouble::RemovalInSecondChange => {
            await_joint_configuration().await;
            remove_dead_leader(stage, new).await;
        }
    }
}

/// Returns when a leader has logged a joint configuration, and a follower has got it.
async fn await_joint_configuration() {
    let mark = TARGETS[Kind::AT_NEW_VOTERS.start];
    if next_reach(mark, CHANGE_WITHIN).await {
        next_reach(mark, CHANGE_WITHIN).await;
    }
}

/// Kills the new leader and removes its node. It starts once more, since the joint configuration needs its vote.
async fn remove_dead_leader(stage: &Stage<'_>, new: usize) {
    let Stage { world, group, .. } = *stage;
    let old_machine = &world.nodes[stage.roles.leader];
    let new_machine = &world.nodes[new];

    let await_replacement_at = async |machine| {
        await_no_lack(AGREED_WITHIN, Invariant::GroupsHaveAllVoters, || {
            let assignment = replicas::assignment(machine, group)?;
            let is_replaced = !assignment.nodes.contains(&new_machine.id());
            (!is_replaced).then(|| format!("a node that is being removed has {assignment:?}"))
        })
        .await;
    };
    let restarting = async {
        let _impairment = world.timeline.begin(Scope::Cluster);
        await_replacement_at(old_machine).await;

        // The shard elects no leader until the node has heard of its removal. It would finish its own change otherwise.
        old_machine.pause();
        world.restart(new).await;
        SimRuntime::sleep(Duration::from_secs(1)).await;
        await_replacement_at(new_machine).await;
        old_machine.resume();
    };

    world.kill(new_machine, Crash::Process);
    join(inject(world, Kind::Remove, new, Duration::ZERO), restarting).await;
}

/// Ends the run if a replica applies its own removal as the leader.
fn watch_departures(world: &World, group: u32) {
    let report = reporter(world, Invariant::VerdictsAgree);
    let machines = Vec::from_iter(world.nodes.iter().map(|node| (node.handle.id(), node.id())));
    let disks = world.disks();
    let mut newest = offline::StatePosition::default();

    marks::break_at(TARGETS[Kind::AT_ANSWER], move |machine| {
        let Some(node) = machines.iter().position(|(own, _)| *own == machine) else {
            return false;
        };
        let shard = Shard::new(group, disks[node].state());
        let Ok(position) = shard.applied().and_then(offline::applied) else {
            return false;
        };

        // Only the first replica that applies an entry counts. One that replays its log has a later vote.
        if position.index <= newest.index {
            return false;
        }

        let (_, id) = machines[node];
        let votes_in = |position: &offline::StatePosition| {
            position.voters.iter().any(|(voter, _)| *voter == id)
        };
        let has_left = votes_in(&newest) && !votes_in(&position);
        if has_left && replicas::chosen_leader(&disks[node], group) == Some(id) {
            report(format!(
                "node {node} leads shard {group}, and has removed itself from its voters"
            ));
        }
        newest = position;
        false
    });
}
