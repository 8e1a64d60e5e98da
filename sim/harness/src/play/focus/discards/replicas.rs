//! What the disks of a cluster say about failed entries: discards, workflows that are set aside, and alarms.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::admin::alarm::Kind;
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, ConfirmDiscards, Entry};
use mainstay_consensus::offline;
use mainstay_node::EvidenceStore;
use mainstay_shard::Shard;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::marks;
use mainstay_storage::{MemoryState, StateBatch, StateStore, StorageError};
use prost::Message;

use crate::oracle::{contracts, replicas_agree};
use crate::world::World;

/// Returns the first finding among the replicas of all shards on the running nodes.
fn find(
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
        offline::set_aside(group, &mainstay_node::range_of(shard))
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

/// Describes a replica that would not bear its last verdict a second time. A leader logs one again if it cannot tell whether
/// the first was committed, which no run has been seen to reach. So this is tried on a copy of the rows.
pub(super) fn refusal_of_repeated_verdict(world: &World) -> Option<String> {
    find(world, |group, shard| {
        let discards = shard.discards()?;
        if discards.confirmed_through == 0 {
            return Ok(None);
        }

        let (store, from, to, _) = shard.range();
        let mut rows = StateBatch::new();
        store.scan(&from, &to, &mut |key, value| {
            rows.put(key.to_vec(), value.to_vec());
            true
        })?;
        let state = Arc::new(MemoryState::default());
        state.write(rows)?;
        let copy = Shard::new(group, state);

        let verdict = ConfirmDiscards {
            indexes: vec![discards.confirmed_through],
            set_aside: Vec::new(),
        };
        let entry = Entry {
            version: shard.level()?,
            command: Some(Command {
                op: Some(Op::ConfirmDiscards(verdict)),
                ..Command::default()
            }),
            ..Entry::default()
        };
        let index = offline::applied(shard.applied()?)?
            .index
            .unwrap_or_default()
            + 1;
        marks::unobserved(|| copy.apply(&[(index, entry.encode_to_vec().into())], Bytes::new()))?;
        Ok(
            (copy.discards()? != discards)
                .then(|| "a repeated verdict changes its discards".into()),
        )
    })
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
