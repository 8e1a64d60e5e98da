//! Whole nodes compare their replicas by themselves, and raise an alarm if no rows have a majority.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstay_base::sometimes;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Handle, SimRuntime, draw, trace};
use mainstay_storage::StateBatch;

use crate::fault::recent;
use crate::play::divergence::{self, has_alarm, has_wrong_row, holders, plant_wrong_row};
use crate::play::{self, Booted};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::workload::probe::Probe;
use crate::world::bare_group::{holds_within, one_in};
use crate::world::{World, membership};

/// Unless this knob is changed, only groups that have changed are compared within a run.
const IDLE_KNOB: &str = "digests: time between comparisons of an idle group";
/// With so many shards, the leader of the last one also leads a group that is compared before it.
const MANY_SHARDS: u32 = 5;
/// So many clients keep every shard busy.
const BUSY_CLIENTS: usize = 25;
/// Time for a comparison of each group, and a rebuild.
const REBUILT_WITHIN: Duration = Duration::from_secs(40);

pub async fn play(shape: &Shape) {
    let mut shape = shape.clone();
    if one_in(3) {
        shape.shards = MANY_SHARDS;
    }
    let last_shard = shape.shards;

    let Booted { world, .. } = play::boot(&shape);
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
    if compares_idle_groups && one_in(2) {
        suspend_cluster(&world).await;
    }

    let work = async {
        if !compares_idle_groups {
            run_workflow(&world).await;
        }
    };
    if last_shard == MANY_SHARDS && !compares_idle_groups {
        let work = keep_busy_until_rebuilt(&world, last_shard);
        divergence::check_group(&world, last_shard, work).await;
    } else if one_in(3) {
        check_alarm_without_majority(&world, last_shard, work).await;
    } else {
        divergence::check_group(&world, last_shard, work).await;
    }
}

/// A node compares one group at a time. Each must get its turn, although the others change all the time.
async fn keep_busy_until_rebuilt(world: &World, group: u32) {
    let is_busy = Arc::new(AtomicBool::new(true));
    let clients = Vec::from_iter((0..BUSY_CLIENTS).map(|number| {
        let probe = Probe::behind_balancer(number, &world.addresses(), &world.timeline);
        let is_busy = Arc::clone(&is_busy);
        let working = probe.run(move |_| is_busy.load(Ordering::Relaxed));
        world.clients.spawn(working)
    }));

    let is_rebuilt = || !world.nodes.iter().any(|node| has_wrong_row(node, group));
    let is_rebuilt = holds_within(REBUILT_WITHIN, is_rebuilt).await;
    ensure(is_rebuilt, Invariant::DivergenceIsFound, || {
        format!("a wrong row of group {group} stays while all groups are busy")
    });

    is_busy.store(false, Ordering::Relaxed);
    for client in clients {
        client.await.expect("the probe lives");
    }
}

/// All machines stand still for longer than the time between two comparisons of an idle group, as suspended virtual
/// machines do. A comparison that is overdue must still come.
async fn suspend_cluster(world: &World) {
    // Until then a leader takes its group for changed.
    SimRuntime::sleep(Duration::from_secs(draw(10..15))).await;

    trace::event("all nodes are suspended");
    let _pause = recent::begin("pause");
    for node in &world.nodes {
        Handle::current().pause(node.handle.id());
    }
    SimRuntime::sleep(Duration::from_secs(draw(31..40))).await;
    for node in &world.nodes {
        Handle::current().resume(node.handle.id());
    }

    // The first election and the comparison that was due are over by then.
    SimRuntime::sleep(Duration::from_secs(draw(5..15))).await;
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

    // A replica that the balancer has moved meanwhile is a copy of its leader's, and makes a majority with it.
    let is_newcomer = |node: &&SimNode| {
        let was_holder = holders.iter().any(|holder| holder.name == node.name);
        node.is_up() && !was_holder && has_wrong_row(node, group)
    };
    let newcomers = Vec::from_iter(world.nodes.iter().filter(is_newcomer));
    sometimes!(
        !newcomers.is_empty(),
        "rare excuse: a moved replica gives a wrong row a majority"
    );

    let key = divergence::wrong_key(group);
    for node in &holders {
        let has_own_row = node.disk.stored_state().get(&key) == Ok(Some(node.name.clone().into()));
        ensure(
            has_own_row || !newcomers.is_empty(),
            Invariant::DivergenceIsFound,
            || {
                format!(
                    "{} was rebuilt from a replica without a majority",
                    node.name
                )
            },
        );
    }

    for node in holders.iter().chain(&newcomers) {
        let rows = node.disk.stored_state();
        let mut batch = StateBatch::new();
        batch.delete(key.clone());
        rows.write(batch).expect("the disk is sound");
        rows.flush().expect("the disk is sound");
    }
}
