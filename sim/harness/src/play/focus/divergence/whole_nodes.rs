//! Whole nodes compare their replicas by themselves, and raise an alarm if no rows have a majority.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use mainstay_storage::StateBatch;

use crate::fault::recent;
use crate::play::divergence::{self, has_alarm, holders, plant_wrong_row};
use crate::play::{self, Booted};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::workload::probe::Probe;
use crate::world::bare_group::one_in;
use crate::world::{World, membership};

/// Unless this knob is changed, only groups that have changed are compared within a run.
const IDLE_KNOB: &str = "digests: time between comparisons of an idle group";
/// The only shard of the scenario.
const SHARD: u32 = 1;

pub async fn play(shape: &Shape) {
    let Booted { world, .. } = play::boot(shape);
    world.kill_workers();
    world.await_founding().await;
    membership::await_full_voters(&world, 0).await;

    // Sound replicas are compared first, in some runs.
    if one_in(2) {
        run_workflow(&world).await;
        SimRuntime::sleep(Duration::from_secs(draw(5..25))).await;
    }
    for node in &world.nodes {
        let is_blamed = (0..world.groups()).any(|group| has_alarm(node, group));
        ensure(!is_blamed, Invariant::DivergenceIsFound, || {
            format!("{} has an alarm, though all replicas agree", node.name)
        });
    }

    let compares_idle_groups = shape.chosen_knobs.get(IDLE_KNOB) == Some(&0);
    let work = async {
        if !compares_idle_groups {
            run_workflow(&world).await;
        }
    };
    if one_in(3) {
        check_alarm_without_majority(&world, SHARD, work).await;
    } else {
        divergence::check_group(&world, SHARD, work).await;
    }
}

async fn run_workflow(world: &World) {
    let probe = Probe::behind_balancer(0, &world.addresses(), &world.timeline);
    let working = world.clients.spawn(probe.run(|count| count < 1));
    working.await.expect("the probe lives");
}

/// Every replica of a group gets another wrong row, and some `work` is done. An alarm must come, and no replica may be
/// rebuilt from another, which would hide the difference. The rows are then removed again.
pub async fn check_alarm_without_majority(
    world: &World,
    group: u32,
    work: impl Future<Output = ()>,
) {
    let holders = holders(world, group);
    if holders.len() < 2 {
        return;
    }

    let _damage = recent::begin("damage");
    for node in &holders {
        divergence::clear_alarm(world, node, group).await;
    }
    for node in &holders {
        plant_wrong_row(node, group, &node.name);
    }
    work.await;

    let deadline = divergence::deadline();
    while !holders.iter().any(|node| has_alarm(node, group)) {
        ensure(
            trace::now() < deadline,
            Invariant::DivergenceIsFound,
            || format!("all replicas of group {group} differ, and no node has an alarm"),
        );
        SimRuntime::sleep(Duration::from_millis(500)).await;
    }

    for node in &holders {
        let rows = node.disk.stored_state();
        let key = divergence::wrong_key(group);
        let has_own_row = rows.get(&key) == Ok(Some(node.name.clone().into()));
        ensure(has_own_row, Invariant::DivergenceIsFound, || {
            format!(
                "{} was rebuilt from a replica without a majority",
                node.name
            )
        });

        let mut batch = StateBatch::new();
        batch.delete(key);
        rows.write(batch).expect("the disk is sound");
        rows.flush().expect("the disk is sound");
    }
}
