//! One replica gets a row that no entry wrote, and no read fails. The periodic comparison must find that replica, and rebuild it.
//! Its node must keep a checkpoint with that row, and an alarm until an operator clears it.

use std::time::Duration;

use mainstay_api::admin::Alarm;
use mainstay_api::admin::alarm::Kind;
use mainstay_base::{features, knob, sometimes};
use mainstay_node::EvidenceStore;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use mainstay_storage::StateBatch;

use crate::fault::recent;
use crate::oracle::replicas_agree;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::workload::probe::Probe;
use crate::world::World;

/// Without these knobs the next comparison is a day away.
const KNOBS: [&str; 2] = [
    "digests: time between comparisons",
    "digests: time between comparisons of an idle group",
];
/// A replica that restarts during a comparison never answers it, and its leader begins no other until that one times out.
const TIMEOUT: (&str, Duration) = ("digests: time for a comparison", Duration::from_secs(300));
/// Three comparisons and a rebuild.
const REBUILT_WITHIN: Duration = Duration::from_secs(120);
const CLEAR_TIMEOUT: Duration = Duration::from_secs(10);
/// No kind of row has this key space.
const UNUSED_SPACE: u8 = 200;

/// Plays it in a recovered cluster, if its knobs let the next comparison come soon.
pub async fn check(shape: &Shape, world: &World) {
    // A backup of that replica would have the row.
    let is_copied = shape.archives || shape.backups.is_some();
    if is_copied
        || shape.level < features::NEWEST
        || !KNOBS.iter().all(|name| knob::changed().contains_key(name))
    {
        return;
    }

    let group = draw(0..world.groups().into()) as u32;
    check_group(world, group, async {}).await;
}

/// The running nodes that have a replica of a group.
pub fn holders(world: &World, group: u32) -> Vec<&SimNode> {
    let nodes: Vec<&SimNode> = world.nodes.iter().filter(|node| node.is_up()).collect();
    replicas_agree::holders(group, &nodes)
}

/// The key of a row of this group that no entry writes.
pub fn wrong_key(group: u32) -> Vec<u8> {
    [&group.to_be_bytes()[..], &[UNUSED_SPACE]].concat()
}

pub fn plant_wrong_row(node: &SimNode, group: u32, value: &str) {
    trace::event(format!(
        "{}: the replica of group {group} diverges",
        node.name
    ));

    let mut batch = StateBatch::new();
    batch.put(wrong_key(group), value.to_owned());
    node.disk
        .stored_state()
        .write(batch)
        .expect("the disk is sound");
}

pub fn has_wrong_row(node: &SimNode, group: u32) -> bool {
    node.disk.stored_state().get(&wrong_key(group)) != Ok(None)
}

/// By when a replica that differs from now on is found and rebuilt.
pub fn deadline() -> Duration {
    let pending = if knob::changed().contains_key(TIMEOUT.0) {
        Duration::ZERO
    } else {
        TIMEOUT.1
    };

    trace::now() + pending + REBUILT_WITHIN
}

/// Plants a row in one replica of a group, does some `work`, and waits until that replica is rebuilt.
pub async fn check_group(world: &World, group: u32, work: impl Future<Output = ()>) {
    let holders = holders(world, group);
    if holders.len() < 3 {
        return;
    }
    let victim = holders[draw(0..holders.len() as u64) as usize];
    let _damage = recent::begin("damage");

    // Those of earlier faults could use up what a node may keep.
    victim.evidence().delete_checkpoints();
    plant_wrong_row(victim, group, "wrong");
    work.await;

    let until = deadline();
    let digest = |node: &SimNode| Shard::new(group, node.disk.state()).digest();
    let is_wrong =
        |node: &SimNode| has_wrong_row(node, group) || digest(node) != digest(holders[0]);
    while let Some(node) = holders.iter().find(|node| is_wrong(node)) {
        ensure(trace::now() < until, Invariant::DivergenceIsFound, || {
            format!("{} still differs in group {group}", node.name)
        });
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }

    sometimes!("digests: diverged replica rebuilt");
    check_evidence(world, victim, group).await;
}

/// The node whose replica had the wrong row has kept the evidence.
async fn check_evidence(world: &World, victim: &SimNode, group: u32) {
    ensure(
        victim.evidence().has_checkpoint_with(&wrong_key(group)),
        Invariant::DivergenceIsFound,
        || {
            format!(
                "{} was rebuilt without a checkpoint of the wrong row",
                victim.name
            )
        },
    );

    ensure(has_alarm(victim, group), Invariant::HealthIsTrue, || {
        format!(
            "{} has stored no alarm for its divergence in group {group}",
            victim.name
        )
    });
    clear_alarm(world, victim, group).await;
}

/// Whether a node has stored an alarm for a divergence in this group.
pub fn has_alarm(node: &SimNode, group: u32) -> bool {
    let is_of_divergence = |alarm: &Alarm| (alarm.kind(), alarm.group) == (Kind::Divergence, group);
    node.evidence().load_alarms().iter().any(is_of_divergence)
}

/// An operator clears that alarm, if the node has one.
pub async fn clear_alarm(world: &World, node: &SimNode, group: u32) {
    // The operator asks any node, and mostly not the one that has the alarm.
    let operator = Probe::behind_balancer(0, &world.member_addresses(), &world.timeline);
    let until = trace::now() + CLEAR_TIMEOUT;

    while has_alarm(node, group) {
        ensure(trace::now() < until, Invariant::HealthIsTrue, || {
            format!("the alarm of {} cannot be cleared", node.name)
        });
        let operator = operator.clone();
        let clearing = world
            .clients
            .spawn(async move { operator.clear_alarms().await });
        clearing.await.expect("the operator lives");
    }
}
