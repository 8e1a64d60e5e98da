//! A shard is split while it has a row that no entry wrote. The new shard must get what a majority of the old replicas has.
//!
//! No key of an entity looks like that row's, so this comes after all oracles that read rows.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mainstay_api::record::{SplitRecord, VisibilityRecord};
use mainstay_base::{Slot, features, sometimes};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Crash, Disk, Handle, NodeId, SimRuntime, draw, marks, trace};
use mainstay_storage::StateBatch;
use prost::Message;

use crate::conventions::workflow_id;
use crate::fault::recent;
use crate::fault::timeline::Scope;
use crate::oracle::split_steps::PLANTED;
use crate::oracle::{replicas_agree, slots};
use crate::shape::{Shape, WrongRow};
use crate::violation::{Invariant, ensure};
use crate::world::{World, splits};

/// A split with a second attempt, a rebuild of a replica, and the deletion of the moved rows.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(240);
/// The key space of entities. Their keys go on with the slot.
const ENTITY_SPACE: u8 = 1;
/// That of the rows of lists.
const LIST_SPACE: u8 = 4;

pub async fn check_split(shape: &Shape, world: &World) {
    // A backup would have the row.
    let is_copied = shape.archives || shape.backups.is_some();
    let is_possible = !is_copied && shape.level >= features::VERIFIED_SPLITS;
    let Some(wrong_row) = shape.wrong_row.filter(|_| is_possible) else {
        return;
    };

    let source = 1 + draw(0..u64::from(world.shards)) as u32;
    let nodes = Vec::from_iter(world.nodes.iter().filter(|node| node.is_up()));
    if replicas_agree::holders(source, &nodes).len() < 3 && wrong_row != WrongRow::Untracked {
        return;
    }

    if let Some(split) = split_with(world, wrong_row, source).await {
        check_new_shard(world, wrong_row, &split);
    }
}

/// Plants a row and has its shard split. Returns the split when it is over, unless it was refused.
pub(super) async fn split_with(
    world: &World,
    wrong_row: WrongRow,
    source: u32,
) -> Option<SplitRecord> {
    let nodes = Vec::from_iter(world.nodes.iter().filter(|node| node.is_up()));
    let holders = replicas_agree::holders(source, &nodes);
    let leader = splits::leader_of(world, source).await;
    let table = slots::table(&nodes[0].disk, world.shards);
    let (slot, _) = table.half_of(source).ok()?;

    let _damage = recent::begin("damage");
    trace::event(format!("shard {source} gets a wrong row: {wrong_row:?}"));
    plant(wrong_row, &holders, leader, key(source, slot));

    // The commit may come before the operator's response.
    let paused_leader = loses_leader(wrong_row).then(pause_leader_after_commit);
    let split = splits::split(world, source).await?;
    if let Some(paused_leader) = paused_leader {
        lose_leader(world, &split, wrong_row, &paused_leader).await;
    }
    Some(await_end(world, split.target).await)
}

/// The new shard of that split has the planted row only if a majority of the old replicas had it.
pub(super) fn check_new_shard(world: &World, wrong_row: WrongRow, split: &SplitRecord) {
    if !split.is_published() {
        return;
    }

    let nodes = Vec::from_iter(world.nodes.iter().filter(|node| node.is_up()));
    let is_expected = wrong_row == WrongRow::Untracked;
    for node in replicas_agree::holders(split.target, &nodes) {
        // A node that was away may still be catching up.
        let serving = Shard::new(split.target, node.disk.state()).serving();
        if !serving.is_ok_and(|serving| serving.has_arrived()) {
            continue;
        }

        let row = node.disk.state().get(&key(split.target, split.from));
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

pub(super) fn loses_leader(wrong_row: WrongRow) -> bool {
    matches!(
        wrong_row,
        WrongRow::InFollowerOfLostLeader | WrongRow::InCopyOfLostLeader
    )
}

/// Pauses the next node that has committed a split, before the new shard serves. The cell then names that node.
fn pause_leader_after_commit() -> Arc<OnceLock<NodeId>> {
    let paused_leader = Arc::new(OnceLock::new());

    // If the split is refused or aborted, the cell is dropped, and a later split must find no breakpoint.
    let cell = Arc::downgrade(&paused_leader);
    marks::break_at(splits::AFTER_COMMIT, move |machine| {
        if let Some(cell) = cell.upgrade() {
            cell.get_or_init(|| machine);
            Handle::current().pause(machine);
        }
        true
    });
    paused_leader
}

/// Kills the leader when it is paused, and keeps it down until the other nodes have published the split.
async fn lose_leader(
    world: &World,
    split: &SplitRecord,
    wrong_row: WrongRow,
    paused_leader: &OnceLock<NodeId>,
) {
    let has_ended = || known_split(world, split.target).is_some_and(|split| split.is_over());
    let is_paused_or_over = || paused_leader.get().is_some() || has_ended();
    await_condition("is neither committed nor aborted", is_paused_or_over).await;

    let is_paused = |node: &SimNode| paused_leader.get() == Some(&node.handle.id());
    let Some(leader) = world.nodes.iter().position(is_paused) else {
        return;
    };
    let _crash = recent::begin("crash");
    let _impairment = world.timeline.begin(Scope::Node(leader));
    world.nodes[leader].crash(Crash::Process);

    if wrong_row == WrongRow::InCopyOfLostLeader {
        let nodes = Vec::from_iter(world.nodes.iter().filter(|node| node.is_up()));
        for node in replicas_agree::holders(split.target, &nodes) {
            write_wrong_row(&node.disk, key(split.target, split.from));
        }
    }

    let is_published = || known_split(world, split.target).is_some_and(|it| it.is_published());
    await_condition("stays frozen without its lost leader", is_published).await;
    sometimes!("split: published without the leader that has committed it");
    world.restart(leader).await;
}

/// Restarts the leader that has committed the next split, and meanwhile plants a row in all replicas of both shards. So none has
/// the digest of the commit any more. The breakpoint is set at once.
pub(super) fn change_all_rows_after_commit(world: &World) -> impl Future<Output = ()> {
    let paused_leader = pause_leader_after_commit();

    async move {
        let last_split = || splits::known_splits(world).pop();
        let is_aborted = || last_split().is_some_and(|split| split.is_aborted());
        let is_paused_or_aborted = || paused_leader.get().is_some() || is_aborted();
        await_condition("is neither committed nor aborted", is_paused_or_aborted).await;

        let is_paused = |node: &SimNode| paused_leader.get() == Some(&node.handle.id());
        let leader = world.nodes.iter().position(is_paused);
        let (Some(leader), Some(split)) = (leader, last_split()) else {
            return;
        };

        let _impairment = world.timeline.begin(Scope::Node(leader));
        world.nodes[leader].crash(Crash::Process);
        for node in &world.nodes {
            write_wrong_row(&node.disk, key(split.source, split.from));
            write_wrong_row(&node.disk, key(split.target, split.from));
        }
        world.restart(leader).await;
    }
}

/// `failure` says what the split does if the condition never holds.
async fn await_condition(failure: &str, holds: impl Fn() -> bool) {
    let deadline = trace::now() + SPLIT_TIMEOUT;
    while !holds() {
        ensure(
            trace::now() < deadline,
            Invariant::EverythingCompletes,
            || format!("a split with a wrong row {failure}"),
        );
        SimRuntime::sleep(Duration::from_millis(250)).await;
    }
}

/// The split with this target, as a running node knows it.
fn known_split(world: &World, target: u32) -> Option<SplitRecord> {
    let node = world.nodes.iter().find(|node| node.is_up())?;
    let table = slots::table(&node.disk, world.shards);
    let split = table.splits().iter().find(|split| split.target == target);
    split.cloned()
}

fn write_wrong_row(disk: &Disk, key: Vec<u8>) {
    let mut batch = StateBatch::new();
    batch.put(key, "wrong");
    disk.stored_state().write(batch).expect("the disk is sound");
}

/// Gives all replicas of a shard a row that no comparison can copy: that of a list, under another key than its own.
pub(super) fn plant_uncopyable_row(world: &World, group: u32, slots: Range<u32>) {
    let namespace_id = String::from("planted");
    let moves = |id: &String| slots.contains(&Slot::of(&namespace_id, id).get().into());
    let workflow_id = (0..).map(workflow_id).find(moves);

    // The key that the new shard gives it ends with the run id.
    let row = VisibilityRecord {
        workflow_id: workflow_id.expect("some slots move"),
        namespace_id,
        run_id: String::from_utf8_lossy(PLANTED).into(),
        ..VisibilityRecord::default()
    };
    let key = [&group.to_be_bytes()[..], &[LIST_SPACE], PLANTED].concat();
    for node in &world.nodes {
        let mut batch = StateBatch::new();
        batch.put(key.clone(), row.encode_to_vec());
        let written = node.disk.stored_state().write(batch);
        written.expect("the disk is sound");
    }
}

/// Gives all replicas of a shard a row of a list that does not decode, though its checksum is right. It comes before all
/// other rows of lists, and belongs to no namespace. Returns what removes it again.
pub(super) fn plant_undecodable_row(world: &World, group: u32) -> impl FnOnce() {
    let key = [&group.to_be_bytes()[..], &[LIST_SPACE, 0], PLANTED].concat();
    for node in &world.nodes {
        write_wrong_row(&node.disk, key.clone());
    }

    move || {
        for node in &world.nodes {
            let mut batch = StateBatch::new();
            batch.delete(key.clone());
            let written = node.disk.stored_state().write(batch);
            written.expect("the disk is sound");
        }
    }
}

fn key(group: u32, slot: u32) -> Vec<u8> {
    let slot = (slot as u16).to_be_bytes();
    [&group.to_be_bytes()[..], &[ENTITY_SPACE], &slot, PLANTED].concat()
}

fn plant(wrong_row: WrongRow, holders: &[&SimNode], leader: Option<u64>, key: Vec<u8>) {
    let write = move |disk: &Disk| write_wrong_row(disk, key.clone());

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
    let mut candidates = holders.iter().filter(is_victim);

    // The last follower mostly wins the election, and it is worst if the next leader has the row.
    let may_lead_next =
        loses_leader(wrong_row) || (wrong_row == WrongRow::InFollower && draw(0..2) == 0);
    let victim = if may_lead_next {
        candidates.next_back()
    } else {
        candidates.next()
    };
    if let Some(victim) = victim {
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

    known_split(world, target).expect("it was decided")
}
