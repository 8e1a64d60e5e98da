//! Slots and shards: the table names one shard for each slot, that shard and no other says that it serves it, and no
//! shard has rows of slots that it does not serve.
//!
//! The evidence is the disk of a node at rest. Shards of which it has no replica are left out.

use mainstay_base::{SLOT_COUNT, Slot};
use mainstay_shard::{
    ListSpace, Placement, ServedSlots, Shard, slot_of_row, slot_of_task, slot_of_timer,
};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::Disk;

use crate::ledger::Ledger;
use crate::oracle::replicas_agree::holders;
use crate::violation::{Invariant, ensure};

const LISTS: [ListSpace; 6] = [
    ListSpace::Activities,
    ListSpace::NexusOperations,
    ListSpace::Open,
    ListSpace::Closed,
    ListSpace::Schedules,
    ListSpace::Batches,
];

/// Reads the table of slots from a node's disk. `shards` is the number that the cluster was founded with.
///
/// # Panics
/// If it cannot be read.
#[must_use]
pub fn table(disk: &Disk, shards: u32) -> Placement {
    let splits = Shard::new(0, disk.state()).splits();
    Placement::of(
        shards,
        &splits.unwrap_or_else(|error| panic!("the splits cannot be read: {error}")),
    )
}

/// Compares the slot table of a node that is at rest, which assigns each slot to a shard, with what its shards serve
/// and store. `shards` is the number of shards before any split.
///
/// # Panics
/// If they differ.
pub fn check(ledger: &Ledger, node: &SimNode, shards: u32) {
    let disk = &node.disk;
    let table = table(disk, shards);

    must(table.under_way().is_none(), || {
        format!("a split is under way: {:?}", table.splits())
    });
    for target in &ledger.promises().splits {
        must(table.shards() >= *target, || {
            format!(
                "shard {target} was promised, of {} that there are",
                table.shards()
            )
        });
    }

    let held = (1..=table.shards()).filter(|number| !holders(*number, &[node]).is_empty());
    let replicas: Vec<(u32, Shard)> = held
        .map(|number| (number, Shard::new(number, disk.state())))
        .collect();
    let serving: Vec<(u32, ServedSlots)> = replicas
        .iter()
        .map(|(number, shard)| {
            (
                *number,
                shard.serving().expect("what a shard serves can be read"),
            )
        })
        .collect();

    for slot in 0..SLOT_COUNT {
        let of_table = table.group_of(slot);
        for (number, serving) in &serving {
            // A shard claims every slot that it has not given away, even one that was never its own. So its claim
            // counts only if the table names it, or the slot has left it.
            let is_claim_relevant = *number == of_table || serving.has_left(slot);
            must(
                !is_claim_relevant || serving.serves(slot) == (*number == of_table),
                || format!("slot {slot} is of shard {of_table}, and {number} says {serving:?}"),
            );
        }
    }

    for (number, shard) in &replicas {
        check_rows(*number, shard, &table);
    }
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::SlotsHaveOneShard, detail);
}

/// Checks that every row of a shard is of a slot that the table assigns to it.
fn check_rows(number: u32, shard: &Shard, table: &Placement) {
    // It returns true, so that a scan goes on.
    let check_slot = |slot: u16, what: &dyn Fn() -> String| {
        let owner = table.group_of(slot);
        must(owner == number, || {
            format!(
                "shard {number} has {} of slot {slot}, which is shard {owner}'s",
                what()
            )
        });
        true
    };

    let read = shard.rows(&mut |entity, row, _| {
        check_slot(
            Slot::of(&entity.namespace_id, &entity.workflow_id).get(),
            &|| format!("{row:?} of {entity:?}"),
        );
    });
    read.expect("rows can be read");

    let read = shard.tasks(&mut |row| check_slot(slot_of_task(&row), &|| format!("{row:?}")));
    read.expect("tasks can be read");

    let read = shard.timers_from(i64::MIN, &mut |row| {
        check_slot(slot_of_timer(&row), &|| format!("{row:?}"))
    });
    read.expect("timers can be read");

    let read = shard.messages(&mut |message| {
        check_slot(message.source_slot as u16, &|| format!("{message:?}"))
    });
    read.expect("messages can be read");

    let mut namespaces = Vec::new();
    let read = shard.namespaces(&mut |namespace| {
        namespaces.push(namespace.id);
        true
    });
    read.expect("namespaces can be read");

    for (namespace, space) in namespaces
        .iter()
        .flat_map(|id| LISTS.map(|space| (id, space)))
    {
        let read = shard.list(namespace, space, None, &mut |row| {
            check_slot(slot_of_row(&row), &|| format!("{row:?}"))
        });
        read.expect("lists can be read");
    }
}
