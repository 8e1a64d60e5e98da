//! The leader has applied and acknowledged an entry that its followers discard. All depends on its replica until they are rebuilt.

use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, hang_disk, trace};

use super::callers::{Target, VICTIM};
use super::{AGREED_WITHIN, FOLLOWER_LAG, Stage, await_agreement, inject, replicas};
use crate::fault::timeline::Scope;
use crate::fault::{Kind, recent};
use crate::oracle::contracts;
use crate::play::focus::caller::within;
use crate::play::focus::driving::await_no_lack;
use crate::violation::Invariant;
use crate::world::World;

/// Both followers have led by then, asked the old leader, and failed to hand the group back to it.
const QUARANTINED_WITHIN: Duration = Duration::from_secs(20);
/// A node has started by then, and looks whether it should flush.
const STARTED_WITHIN: Duration = Duration::from_secs(4);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The bug reaches the leader one entry later, as in a rolling upgrade. Its followers refuse the second entry, since their
/// victim waits for a verdict. The leader must not take that for a proof that they have applied it.
pub(super) async fn play_spreading_bug(world: &World) {
    let _disturbance = recent::begin(Kind::EngineBug(VICTIM).name());
    let stage = Stage::set(world).await;
    let leader = stage.roles.leader;

    // The followers answer the leader, and cannot ask it. Otherwise they would be in quarantine before the second entry.
    let lasts = Duration::from_millis(draw(3_000..5_000));
    let mute = |node: &usize| inject(world, Kind::ClosedPort { inbound: false }, *node, lasts);
    let muting = join_all(stage.roles.followers.iter().map(mute));

    let signalling = async {
        SimRuntime::sleep(LOOK_EVERY).await;
        stage.break_engines(&stage.roles.followers);
        stage.signal(Target::Victim, leader).await;
        stage.break_engines(&[leader]);
        stage.signal(Target::Victim, leader).await;
    };
    join(muting, signalling).await;

    await_agreement(world).await;
    stage.finish().await;
}

/// The followers go on without the leader, quarantine themselves, and restart. They must still keep the entries that it lacks,
/// since they can give it no snapshot.
pub(super) async fn play_restart_in_quarantine(world: &World, flush_every: Duration) {
    let _disturbance = recent::begin(Kind::EngineBug(VICTIM).name());
    let stage = Stage::set(world).await;
    let (group, leader) = (stage.group, stage.roles.leader);
    let followers = &stage.roles.followers;
    let sound_machine = &world.nodes[leader];

    stage.break_engines(followers);
    stage.signal(Target::Victim, leader).await;
    let failed_entry = contracts::last_applied(group).unwrap_or_default();

    // With a hung disk the leader later tells its opinion, and stores none of the entries that it has missed.
    let impairment = world.timeline.begin(Scope::Node(leader));
    hang_disk(sound_machine.handle.id(), true);
    let cut_off = inject(
        world,
        Kind::cutting_off(leader),
        leader,
        Duration::from_millis(draw(4_000..6_000)),
    );
    let going_on = async {
        SimRuntime::sleep(2 * FOLLOWER_LAG).await;
        stage.signal(Target::Neighbour, followers[0]).await;
    };
    join(cut_off, going_on).await;

    let is_quarantined = |node: &usize| replicas::is_quarantined(&world.nodes[*node], group);
    let quarantining = async {
        while !followers.iter().all(is_quarantined) {
            SimRuntime::sleep(LOOK_EVERY).await;
        }
    };
    let are_quarantined = within(QUARANTINED_WITHIN, quarantining).await.is_some();
    trace::event(format!(
        "both followers are in quarantine: {are_quarantined}"
    ));
    world.kill(sound_machine, Crash::Power);
    hang_disk(sound_machine.handle.id(), false);

    // A restart forgets why the log was kept, and is followed by a purge.
    let restart = |node: &usize| inject(world, Kind::Crash(Crash::Process), *node, LOOK_EVERY);
    join_all(followers.iter().map(restart)).await;
    SimRuntime::sleep(STARTED_WITHIN + 2 * flush_every).await;
    world.restart(leader).await;
    drop(impairment);

    await_agreement(world).await;
    stage.finish().await;

    // A log that stayed pinned would take half of the disk.
    await_no_lack(AGREED_WITHIN, Invariant::WorkIsBounded, || {
        replicas::unpurged(world, group, failed_entry + 1)
    })
    .await;
}
