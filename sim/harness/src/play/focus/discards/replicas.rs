//! What the disks of a cluster say about failed entries: discards, workflows that are set aside, and alarms.

use std::collections::BTreeSet;

use mainstay_api::admin::alarm::Kind;
use mainstay_api::record::ShardReplicas;
use mainstay_consensus::offline;
use mainstay_node::EvidenceStore;
use mainstay_shard::{METADATA_GROUP, Shard, replicas_of};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::Disk;
use mainstay_storage::StorageError;

use crate::oracle::{contracts, replicas_agree, restore_points};
use crate::world::World;

/// The last entry that each running replica of a shard has applied.
pub(super) fn applied(world: &World, group: u32) -> Vec<Option<u64>> {
    let applied_by = |node: &SimNode| restore_points::applied(node.disk.state(), group);

    let nodes = world.running_machines();
    let holders = replicas_agree::holders(group, &nodes);
    holders.into_iter().map(applied_by).collect()
}

/// Whether the running replicas of a shard have different rows for a workflow id, in any namespace. A replica that cannot
/// be read is left out.
pub(super) fn differ_in_workflow(world: &World, group: u32, workflow_id: &str) -> bool {
    let rows_on = |node: &SimNode| {
        let shard = Shard::new(group, node.disk.state());
        let mut rows = Vec::new();
        let scanned = shard.rows(&mut |entity, row, value| {
            if entity.workflow_id == workflow_id {
                rows.push((entity, row, value));
            }
        });
        scanned.is_ok().then_some(rows)
    };

    let nodes = world.running_machines();
    let holders = replicas_agree::holders(group, &nodes);
    let copies: Vec<_> = holders.into_iter().filter_map(rows_on).collect();
    copies.iter().any(|rows| *rows != copies[0])
}

/// Returns the first finding among the replicas of all shards on the running nodes.
pub(super) fn find(
    world: &World,
    mut look: impl FnMut(u32, &Shard) -> Result<Option<String>, StorageError>,
) -> Option<String> {
    let nodes = world.running_machines();
    (1..world.groups()).find_map(|group| {
        replicas_agree::holders(group, &nodes)
            .into_iter()
            .find_map(|node| {
                let finding = look(group, &Shard::new(group, node.disk.state()));
                let finding = finding.unwrap_or_else(|error| Some(error.to_string()))?;
                Some(format!("shard {group} of {}: {finding}", node.name))
            })
    })
}

/// Describes a replica that would apply an entry again after a crash.
pub(super) fn unflushed(world: &World) -> Option<String> {
    find(world, |group, shard| {
        let is_flushed =
            offline::applied(shard.durable()?)?.index >= contracts::last_applied(group);
        Ok((!is_flushed).then(|| "it is not flushed".into()))
    })
}

/// Describes a replica that is quarantined, or being rebuilt.
pub(super) fn unusable(world: &World) -> Option<String> {
    find(world, |group, shard| {
        offline::unusable_reason(group, &mainstay_node::range_of(shard))
    })
}

/// Describes a replica that is not usable, or has a discard without a verdict.
pub(super) fn disagreement(world: &World) -> Option<String> {
    let unconfirmed = find(world, |_, shard| {
        let unconfirmed = shard.discards()?.unconfirmed;
        Ok(unconfirmed
            .first()
            .map(|entry| format!("{entry:?} has no verdict")))
    });
    unusable(world).or(unconfirmed)
}

/// Describes a message that waits in an outbox, or a workflow that is set aside.
pub(super) fn waiting_work(world: &World) -> Option<String> {
    let message = find(world, |_, shard| {
        let mut waiting = None;
        shard.messages(&mut |message| {
            waiting = Some(format!("{message:?} is not delivered"));
            false
        })?;
        Ok(waiting)
    });
    message.or_else(|| Some(format!("{} is set aside", set_aside(world).first()?)))
}

/// The ids of the workflows that any replica has set aside.
pub(super) fn set_aside(world: &World) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    find(world, |_, shard| {
        shard.set_aside(&mut |record| {
            ids.insert(record.workflow_id);
            true
        })?;
        Ok(None)
    });
    ids
}

/// Describes a replica that still has this entry of a shard in its log.
pub(super) fn unpurged(world: &World, group: u32, index: u64) -> Option<String> {
    let has_entry = |node: &&SimNode| {
        let stand = offline::stand(&*node.disk.log(), group).unwrap_or_default();
        stand.purged < Some(index)
    };
    let holders = replicas_agree::holders(group, &world.running_machines());
    let holder = holders.into_iter().find(has_entry)?;
    Some(format!(
        "{} keeps entry {index} of shard {group}",
        holder.name
    ))
}

/// Where the replicas of a shard are to be, as one node knows.
pub(super) fn assignment(node: &SimNode, group: u32) -> Option<ShardReplicas> {
    let record = Shard::new(METADATA_GROUP, node.disk.state()).replicas();
    replicas_of(&record.ok()?, group).cloned()
}

/// Describes a node which has not heard that a shard's replicas are where they are to be.
pub(super) fn unplaced(world: &World, group: u32) -> Option<String> {
    world.running_machines().into_iter().find_map(|node| {
        let assignment = assignment(node, group);
        let is_placed = assignment.as_ref().is_some_and(|known| known.placed);
        (!is_placed).then(|| format!("{} has {assignment:?} for shard {group}", node.name))
    })
}

/// The id of the node that a replica has voted for, or follows.
pub(super) fn chosen_leader(disk: &Disk, group: u32) -> Option<u64> {
    let (_, leader) = offline::stand(&*disk.log(), group).ok()?.vote?;
    Some(leader)
}

/// Whether a node has stored that its replica is in quarantine.
pub(super) fn is_quarantined(node: &SimNode, group: u32) -> bool {
    let range = mainstay_node::range_of(&Shard::new(group, node.disk.state()));
    offline::quarantined(group, &range).is_ok_and(|reason| reason.is_some())
}

/// The first entry without a verdict, if all running replicas of a shard but this node's have discarded it.
pub(super) fn awaits_verdict(world: &World, group: u32, absent: usize) -> Option<u64> {
    let mut nodes = world.running_machines();
    nodes.retain(|node| node.name != world.nodes[absent].name);

    let first_unconfirmed = |node: &SimNode| {
        let discards = Shard::new(group, node.disk.state()).discards().ok()?;
        Some(discards.unconfirmed.first()?.index)
    };
    let holders = replicas_agree::holders(group, &nodes);
    let indexes = BTreeSet::from_iter(holders.into_iter().map(first_unconfirmed));
    indexes
        .first()
        .copied()
        .flatten()
        .filter(|_| indexes.len() == 1)
}

/// The texts of the stored alarms of one kind, of all nodes.
pub(super) fn alarms(world: &World, kind: Kind) -> BTreeSet<String> {
    let alarms = world
        .nodes
        .iter()
        .flat_map(|node| node.evidence().load_alarms());
    alarms
        .filter(|alarm| alarm.kind() == kind)
        .map(|alarm| alarm.text)
        .collect()
}
