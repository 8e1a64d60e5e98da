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

pub async fn check(shape: &Shape, world: &World) {
    // A backup of that replica would have the row.
    let is_copied = shape.archives || shape.backups.is_some();
    if is_copied
        || shape.level < features::NEWEST
        || !KNOBS.iter().all(|name| knob::changed().contains_key(name))
    {
        return;
    }
    let nodes: Vec<&SimNode> = world.nodes.iter().filter(|node| node.is_up()).collect();
    let group = draw(0..world.groups().into()) as u32;
    let holders = replicas_agree::holders(group, &nodes);
    if holders.len() < 3 {
        return;
    }
    let (victim, _damage) = (
        holders[draw(0..holders.len() as u64) as usize],
        recent::begin("damage"),
    );
    trace::event(format!(
        "{}: the replica of group {group} diverges",
        victim.name
    ));
    // Those of earlier faults could use up what a node may keep.
    victim.evidence().delete_checkpoints();
    let (key, mut batch) = (
        [&group.to_be_bytes()[..], &[UNUSED_SPACE]].concat(),
        StateBatch::new(),
    );
    batch.put(key.clone(), "wrong");
    victim
        .disk
        .stored_state()
        .write(batch)
        .expect("the disk is sound");
    let pending = if knob::changed().contains_key(TIMEOUT.0) {
        Duration::ZERO
    } else {
        TIMEOUT.1
    };
    let until = trace::now() + pending + REBUILT_WITHIN;
    let digest = |node: &SimNode| Shard::new(group, node.disk.state()).digest();
    let is_wrong = |node: &SimNode| {
        node.disk.state().get(&key) != Ok(None) || digest(node) != digest(holders[0])
    };
    while let Some(node) = holders.iter().find(|node| is_wrong(node)) {
        ensure(trace::now() < until, Invariant::ReplicasAgree, || {
            format!("{} still differs in group {group}", node.name)
        });
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }
    sometimes!("digests: diverged replica rebuilt");
    check_evidence(world, victim, group, &key).await;
}

/// The node whose replica had the row with this key has kept the evidence.
async fn check_evidence(world: &World, victim: &SimNode, group: u32, key: &[u8]) {
    let evidence = victim.evidence();
    ensure(
        evidence.has_checkpoint_with(key),
        Invariant::ReplicasAgree,
        || {
            format!(
                "{} was rebuilt without a checkpoint of the wrong row",
                victim.name
            )
        },
    );

    let is_of_divergence = |alarm: &Alarm| (alarm.kind(), alarm.group) == (Kind::Divergence, group);
    ensure(
        evidence.load_alarms().iter().any(is_of_divergence),
        Invariant::HealthIsTrue,
        || {
            format!(
                "{} has stored no alarm for its divergence in group {group}",
                victim.name
            )
        },
    );

    // The operator asks any node, and mostly not the one that has the alarm.
    let operator = Probe::behind_balancer(0, &world.member_addresses(), &world.timeline);
    let until = trace::now() + CLEAR_TIMEOUT;
    while evidence.load_alarms().iter().any(is_of_divergence) {
        ensure(trace::now() < until, Invariant::HealthIsTrue, || {
            format!("the alarm of {} cannot be cleared", victim.name)
        });
        let operator = operator.clone();
        let clearing = world
            .clients
            .spawn(async move { operator.clear_alarms().await });
        clearing.await.expect("the operator lives");
    }
}
