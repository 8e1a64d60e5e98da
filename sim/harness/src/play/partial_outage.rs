//! Two nodes of five die, so that some shards of three replicas lose their quorum. Every other shard must still be served
//! to a client behind a load balancer, though an older task of a lost shard waits in its queue. When the two are back and
//! say that they are ready, their replicas must have caught up.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_base::{Slot, sometimes};
use mainstay_consensus::applied_index;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{METADATA_GROUP, Placement, Shard};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};

use crate::client::balancer;
use crate::fault::recent;
use crate::fault::timeline::Scope;
use crate::oracle::{availability, replicas_agree, slots, voters};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::workload::probe::Probe;
use crate::world::{World, membership};

/// By then the survivors have noticed the outage, and the balancer has heard what they make of it.
const NOTICED_AFTER: Duration = Duration::from_secs(10);
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Short, since a replica that was behind soon is not.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Plays the outage if this cluster can have one.
pub async fn check(shape: &Shape, world: &World) {
    let members = world.members();
    // An automatic split or move would change which shard a workflow needs, and which nodes.
    let is_settled = shape.autoscaling.is_none() && !world.is_split_under_way();
    let has_no_other_fault = world.timeline.now().faults.is_empty();
    if members.len() < 5 || shape.replicas != 3 || !is_settled || !has_no_other_fault {
        return;
    }
    let Some(status) = membership::status(world).await else {
        return;
    };

    let first = draw(0..members.len() as u64) as usize;
    let second = (first + 1 + draw(0..members.len() as u64 - 1) as usize) % members.len();
    let victims = [members[first], members[second]];
    let surviving = groups_with_quorum(&status, &victims.map(|victim| world.nodes[victim].id()));
    if !surviving.contains(&METADATA_GROUP) {
        return;
    }

    let (shards, lost): (Vec<u32>, Vec<u32>) = shards_with_slots(world)
        .into_iter()
        .partition(|shard| surviving.contains(shard));
    if let Some(lost) = lost.first() {
        sometimes!("readiness: a shard is lost while others are served");
        join_all(
            shards
                .iter()
                .map(|shard| leave_task(world, *lost, queue_of(*shard))),
        )
        .await;
    }

    trace::event(format!(
        "a partial outage: the groups {surviving:?} keep their quorum"
    ));
    let _scopes = victims.map(|victim| world.timeline.begin(Scope::Node(victim)));
    let _crash = recent::begin("crash");
    for victim in victims {
        world.kill(&world.nodes[victim], Crash::Power);
    }

    let served = async {
        SimRuntime::sleep(NOTICED_AFTER).await;
        join_all(shards.iter().map(|shard| check_is_served(world, *shard))).await;
    };
    balancer::during(&world.clients, &world.member_addresses(), served).await;

    join_all(victims.map(|victim| check_restart(world, victim, &shards))).await;
    membership::await_full_voters(world, victims.len()).await;
}

fn groups_with_quorum(status: &GetClusterStatusResponse, dead: &[u64]) -> BTreeSet<u32> {
    let leaders = voters::leaders(status).unwrap_or_default();
    let keeps_quorum = |voters: &[u64]| {
        let alive = voters.iter().filter(|voter| !dead.contains(voter)).count();
        2 * alive > voters.len()
    };
    let surviving = leaders
        .into_iter()
        .filter(|leader| keeps_quorum(&leader.voters));
    surviving.map(|leader| leader.group).collect()
}

fn queue_of(shard: u32) -> String {
    format!("outage-{shard}")
}

/// The current table of slots.
fn table(world: &World) -> Placement {
    let survivor = world.nodes.iter().find(|node| node.is_up());
    slots::table(&survivor.expect("three survive").disk, world.shards)
}

/// The new shard of an aborted split has none.
fn shards_with_slots(world: &World) -> BTreeSet<u32> {
    let table = table(world);
    (1..=table.shards())
        .filter(|shard| !table.slots_of(*shard).is_empty())
        .collect()
}

/// A workflow id with this prefix that belongs to this shard.
async fn workflow_id_in(probe: &Probe, table: &Placement, shard: u32, prefix: &str) -> String {
    let namespace_id = probe.namespace_id().await;
    let mut candidates = (0..).map(|number| format!("{prefix}-{number}"));
    let found = candidates.find(|id| table.group_of(Slot::of(&namespace_id, id).get()) == shard);
    found.expect("every shard has slots")
}

async fn leave_task(world: &World, shard: u32, queue: String) {
    let table = table(world);
    let probe = Probe::behind_balancer(0, &world.member_addresses(), &world.timeline);

    let starting = world.clients.spawn(async move {
        let workflow_id = workflow_id_in(&probe, &table, shard, &queue).await;
        probe.leave_task(&workflow_id, queue).await;
    });
    starting.await.expect("the client lives");
}

/// A new client of the balancer runs a whole workflow in this shard.
async fn check_is_served(world: &World, shard: u32) {
    let table = table(world);
    let probe = Probe::behind_balancer(shard as usize, &world.member_addresses(), &world.timeline);

    let running = probe.clone();
    let workflow = async move {
        let workflow_id = workflow_id_in(&running, &table, shard, "served").await;
        running.run_workflow(workflow_id, queue_of(shard)).await;
    };
    let ended = SimRuntime::timeout(availability::BOUND, world.clients.spawn(workflow)).await;

    ensure(ended.is_ok(), Invariant::MajorityServes, || {
        let seen = probe.observation();
        format!("shard {shard} has a quorum, and is not served through the balancer: {seen:?}")
    });
}

/// Restarts a node. As soon as it is ready, it has applied what these shards had before its start.
async fn check_restart(world: &World, victim: usize, shards: &[u32]) {
    let node = &world.nodes[victim];
    let furthest = |shard: u32| world.nodes.iter().map(|node| applied(node, shard)).max();
    let targets: Vec<_> = shards
        .iter()
        .map(|shard| (*shard, furthest(*shard)))
        .collect();

    world.restart(victim).await;
    let probe = Probe::new(victim, node.address, &world.timeline);
    let ready = world.clients.spawn(async move {
        while !probe.is_ready().await {
            SimRuntime::sleep(READY_POLL_INTERVAL).await;
        }
    });
    let is_ready = SimRuntime::timeout(READY_TIMEOUT, ready).await.is_ok();
    ensure(is_ready, Invariant::HealthIsTrue, || {
        format!(
            "{} is not ready {READY_TIMEOUT:?} after its start",
            node.name
        )
    });

    for (shard, target) in targets {
        let has_replica = !replicas_agree::holders(shard, &[node]).is_empty();
        let position = Some(applied(node, shard));
        ensure(
            !has_replica || position >= target,
            Invariant::HealthIsTrue,
            || {
                format!(
                    "{} is ready at entry {position:?} of shard {shard}, which was at {target:?} before its start",
                    node.name
                )
            },
        );
    }
}

/// The last entry that the rows of a node contain.
fn applied(node: &SimNode, shard: u32) -> u64 {
    let position = Shard::new(shard, node.disk.state()).applied();
    let index = position.ok().flatten().map(applied_index);
    index.and_then(Result::ok).flatten().unwrap_or_default()
}
