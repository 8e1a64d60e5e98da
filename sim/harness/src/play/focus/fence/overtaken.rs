//! A command that passed the gate and was then overtaken by the fence on its way into the log.
//!
//! That needs two tasks of a leader to change places within microseconds. So the entry is given to a copy of a fenced replica instead.

use std::sync::Arc;

use mainstay_api::log::{Command, Entry, command::Op};
use mainstay_api::record::{FenceRecord, fence_record::Phase};
use mainstay_engine::Error;
use mainstay_shard::Shard;
use mainstay_sim_runtime::{Disk, marks};
use mainstay_storage::{MemoryState, StateBatch, StateStore};
use prost::Message;

use crate::violation::{Invariant, ensure};
use crate::world::World;

/// No replica that has the fence acknowledges a start that follows it in the log, even behind a lift that has lost the race for its epoch.
pub(super) fn check_is_refused(world: &World) {
    let disk = &world.nodes[0].disk;
    for group in 1..world.groups() {
        let shard = copy_of_replica(disk, group);
        let fence = shard.fence().expect("memory can be read");
        let phase = fence.phase();
        let is_fenced = matches!(phase, Phase::Fenced | Phase::Lifting | Phase::Superseded);
        let Some((index, entry)) = repeated_start(disk, group).filter(|_| is_fenced) else {
            continue;
        };

        let lift = FenceRecord {
            epoch: fence.epoch,
            ..FenceRecord::default()
        };
        let late_lift = Entry {
            command: Some(Command {
                op: Some(Op::PutFence(lift)),
                ..Command::default()
            }),
            ..entry.clone()
        };

        let entries = [
            (index, late_lift.encode_to_vec().into()),
            (index + 1, entry.encode_to_vec().into()),
        ];
        let applied = marks::unobserved(|| shard.apply(&entries, "position".into()));
        let reply = &applied.expect("memory can be written")[1].reply;
        ensure(
            matches!(reply, Err(Error::Unavailable(_))),
            Invariant::FenceHolds,
            || format!("shard {group} in the phase {phase:?} answers a start with {reply:?}"),
        );
    }
}

fn copy_of_replica(disk: &Disk, group: u32) -> Shard {
    let (rows, from, to, _) = Shard::new(group, disk.state()).range();
    let mut batch = StateBatch::new();
    let scanned = rows.scan(&from, &to, &mut |key, value| {
        batch.put(key, value.to_vec());
        true
    });

    let copy = Arc::<MemoryState>::default();
    scanned
        .and_then(|()| copy.write(batch))
        .expect("memory can be copied");
    Shard::new(group, copy)
}

/// The last start in a group's log as a new command, and the index behind that log.
fn repeated_start(disk: &Disk, group: u32) -> Option<(u64, Entry)> {
    let log = disk.log().entries(group, 0..u64::MAX).ok()?;
    let next_index = log.last()?.0 + 1;

    let mut entries = log.into_iter().rev().filter_map(|(_, stored)| {
        Entry::decode(mainstay_consensus::data_of_entry(stored).ok()??).ok()
    });
    let start = entries.find(|entry| {
        let op = entry.command.as_ref().and_then(|it| it.op.as_ref());
        matches!(op, Some(Op::StartWorkflow(_)))
    })?;

    let entry = Entry {
        command_id: Default::default(),
        ..start
    };
    Some((next_index, entry))
}
