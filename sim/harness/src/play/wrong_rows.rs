//! A shard is split while it has a row that no entry wrote. The new shard must get what a majority of the old replicas has.
//!
//! No key of an entity looks like that row's, so this comes after all oracles that read rows.

use std::time::Duration;

use mainstay_api::record::SplitRecord;
use mainstay_base::{features, sometimes};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Disk, SimRuntime, draw, marks, trace};
use mainstay_storage::StateBatch;

use crate::fault::recent;
use crate::oracle::{replicas_agree, slots};
use crate::shape::{Shape, WrongRow};
use crate::violation::{Invariant, ensure};
use crate::world::{World, splits};

/// A split with a second attempt, a rebuild of a replica, and the deletion of the moved rows.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(240);
/// The key space of entities. Their keys go on with the slot.
const ENTITY_SPACE: u8 = 1;

pub async fn check_split(shape: &Shape, world: &World) {
    // A backup would have the row.
    let is_copied = shape.archives || shape.backups.is_some();
    let is_possible = !is_copied && shape.level >= features::VERIFIED_SPLITS;
    let Some(wrong_row) = shape.wrong_row.filter(|_| is_possible) else {
        return;
    };

    let nodes = Vec::from_iter(world.nodes.iter().filter(|node| node.is_up()));
    let source = 1 + draw(0..u64::from(world.shards)) as u32;
    let holders = replicas_agree::holders(source, &nodes);
    let leader = splits::leader_of(world, source).await;
    let Ok((slot, _)) = slots::table(&nodes[0].disk, world.shards).half_of(source) else {
        return;
    };
    if holders.len() < 3 && wrong_row != WrongRow::Untracked {
        return;
    }

    let _damage = recent::begin("damage");
    trace::event(format!("shard {source} gets a wrong row: {wrong_row:?}"));
    plant(wrong_row, &holders, leader, key(source, slot));

    let Some(split) = splits::split(world, source).await else {
        return;
    };
    if !await_end(world, split.target).await.is_published() {
        return;
    }

    let is_expected = wrong_row == WrongRow::Untracked;
    for node in replicas_agree::holders(split.target, &nodes) {
        let row = node.disk.state().get(&key(split.target, slot));
        ensure(
            row.as_ref().is_ok_and(|row| row.is_some() == is_expected),
            Invariant::ReplicasAgree,
            || {
                format!(
                    "after {wrong_row:?}, the new shard at {} has {row:?}",
                    node.name
                )
            },
        );
    }
    sometimes!("split: new shard has the majority's rows though one was wrong");
}

/// A split corrects a copy that has missed a write. That must not hide such a bug.
pub fn check_no_other(shape: &Shape) {
    ensure(
        shape.wrong_row == Some(WrongRow::Untracked)
            || !marks::was_reached("split: copy differs from its source"),
        Invariant::SlotsHaveOneShard,
        || "the copy of a split has differed from its source".into(),
    );
}

fn key(group: u32, slot: u32) -> Vec<u8> {
    let slot = (slot as u16).to_be_bytes();
    [&group.to_be_bytes()[..], &[ENTITY_SPACE], &slot, b"wrong"].concat()
}

fn plant(wrong_row: WrongRow, holders: &[&SimNode], leader: Option<u64>, key: Vec<u8>) {
    let write = move |disk: &Disk| {
        let mut batch = StateBatch::new();
        batch.put(key.clone(), "wrong");
        disk.stored_state().write(batch).expect("the disk is sound");
    };

    if wrong_row == WrongRow::Untracked {
        let disks = Vec::from_iter(holders.iter().map(|node| node.disk.clone()));
        marks::break_at(splits::BEFORE_FREEZE, move |_| {
            disks.iter().for_each(|disk| write(disk));
            true
        });
        return;
    }

    let is_victim =
        |node: &&&SimNode| (Some(node.id()) == leader) == (wrong_row == WrongRow::InLeader);
    if let Some(victim) = holders.iter().find(is_victim) {
        write(&victim.disk);
    }
}

/// Waits until all nodes know that the split with this target is over, and returns its record.
async fn await_end(world: &World, target: u32) -> SplitRecord {
    let deadline = trace::now() + SPLIT_TIMEOUT;
    while world.is_split_under_way() {
        ensure(
            trace::now() < deadline,
            Invariant::EverythingCompletes,
            || format!("the split to shard {target} does not end"),
        );
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }

    let node = world.nodes.iter().find(|node| node.is_up());
    let table = slots::table(&node.expect("one runs").disk, world.shards);
    let split = table.splits().iter().find(|split| split.target == target);
    split.expect("it was decided").clone()
}
