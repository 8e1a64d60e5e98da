//! The only sound replica is away twice, each time for a few seconds while it is to leave its group.
//!
//! The first wait ends under another leader, so the node that began it never hears an answer. Minutes later that node waits for
//! the same voter again, now for a removal. It must not count the time between as silence, and give up an acknowledged entry.

use std::time::Duration;

use futures_util::future::join;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;

use super::callers::VICTIM;
use super::episode::Episode;
use super::plan::{Intervention, Plan};
use super::{AGREED_WITHIN, Stage, await_agreement, await_flush, find_roles, inject, replicas};
use crate::engine_panic;
use crate::fault::{Kind, recent};
use crate::play::focus::driving::await_no_lack;
use crate::violation::Invariant;
use crate::world::World;

/// Long enough for a departure to be decided, and for the next leader to wait.
const ABSENCE: Duration = Duration::from_secs(18);
/// The waiting leader is cut off this long before the sound replica returns.
const CUT_OFF_BEFORE: Duration = Duration::from_secs(1);
/// The other nodes have finished the move by then, and the one back.
const CUT_OFF_FOR: Duration = Duration::from_secs(35);

/// `pause`: the time between the absences, which is longer than a removal waits.
pub(super) async fn play(world: &World, pause: Duration) {
    let _disturbance = recent::begin(Kind::EngineBug(VICTIM).name());
    let mut stage = Stage::set(world).await;
    engine_panic::record(VICTIM);
    stage.await_placement().await;

    let moving_twice = async {
        play_absence(&stage, Intervention::Move).await;
        move_back(&stage).await;
    };
    join(moving_twice, cut_off_next_leader(&stage)).await;
    await_agreement(world).await;
    stage.await_placement().await;

    // Meanwhile the sound replica gets its leadership back.
    SimRuntime::sleep(pause).await;
    await_flush(world).await;
    (stage.group, stage.roles) = find_roles(world, &stage.namespace_id).await;

    play_absence(&stage, Intervention::Removal).await;
    stage.finish().await;
}

async fn play_absence(stage: &Stage<'_>, meanwhile: Intervention) {
    let episode = Episode {
        world: stage.world,
        callers: &stage.callers,
        plan: &Plan::of_long_absence(&stage.roles, ABSENCE, meanwhile),
        group: stage.group,
        leader: stage.roles.leader,
    };
    episode.play().await;
}

/// Moves the replica from the spare node to the only one that has none now.
async fn move_back(stage: &Stage<'_>) {
    let Stage { world, group, .. } = *stage;
    let spare = stage.roles.spares[0];

    await_no_lack(AGREED_WITHIN, Invariant::GroupsHaveAllVoters, || {
        let assignment = replicas::assignment(&world.nodes[spare], group)?;
        (!assignment.placed).then(|| format!("the move has not ended: {assignment:?}"))
    })
    .await;
    inject(world, Kind::Move(group), spare, Duration::ZERO).await;
}

async fn cut_off_next_leader(stage: &Stage<'_>) {
    let Stage { world, group, .. } = *stage;
    SimRuntime::sleep(ABSENCE - CUT_OFF_BEFORE).await;

    let leads = |node: &&usize| {
        let machine = &world.nodes[**node];
        replicas::chosen_leader(&machine.disk, group) == Some(machine.id())
    };
    if let Some(&node) = stage.roles.followers.iter().find(leads) {
        inject(world, Kind::cutting_off(node), node, CUT_OFF_FOR).await;
    }
}
