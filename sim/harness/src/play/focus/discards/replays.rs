//! Entries that a log can get twice, though hardly any run does. They are applied once more to a copy of a replica's rows.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, ConfirmDiscards, Entry};
use mainstay_consensus::offline;
use mainstay_shard::{EntryOutcome, KEPT_NS, Shard};
use mainstay_sim_runtime::marks;
use mainstay_storage::{MemoryState, StateBatch, StateStore, StorageError};
use prost::Message;

use super::replicas;
use crate::oracle::log_replay;
use crate::world::World;

/// Applies an entry as the next one to a copy of a shard, whose engine has no bug. Returns the copy and what came of the entry.
fn apply_to_copy(
    group: u32,
    shard: &Shard,
    entry: &Entry,
) -> Result<(Shard, EntryOutcome), StorageError> {
    let (store, from, to, _) = shard.range();
    let mut rows = StateBatch::new();
    store.scan(&from, &to, &mut |key, value| {
        rows.put(key.to_vec(), value.to_vec());
        true
    })?;
    let state = Arc::new(MemoryState::default());
    state.write(rows)?;
    let copy = Shard::new(group, state);

    let applied = offline::applied(shard.applied()?)?
        .index
        .unwrap_or_default();
    let entries = [(applied + 1, entry.encode_to_vec().into())];
    let mut outcomes = marks::unobserved(|| copy.apply(&entries, Bytes::new()))?;
    Ok((copy, outcomes.remove(0)))
}

/// Describes a replica that would not bear its last verdict a second time. A leader logs one again if it cannot tell whether
/// the first was committed.
pub(super) fn refusal_of_repeated_verdict(world: &World) -> Option<String> {
    replicas::find(world, |group, shard| {
        let discards = shard.discards()?;
        if discards.confirmed_through == 0 {
            return Ok(None);
        }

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
        let (copy, _) = apply_to_copy(group, shard, &entry)?;

        let has_changed = copy.discards()? != discards;
        Ok(has_changed.then(|| "a repeated verdict changes its discards".into()))
    })
}

/// Describes a replica on which the signal of the last verdict would take effect after a fix. A node repeats a proposal whose
/// answer it has lost, and such a copy can arrive after the caller was told INTERNAL and has sent the signal anew.
pub(super) fn effect_of_discarded_signal(world: &World) -> Option<String> {
    // A node without peers loses no answer. It repeats no proposal, and gives its commands no ids.
    if world.nodes.len() == 1 {
        return None;
    }

    replicas::find(world, |group, shard| {
        let index = shard.discards()?.confirmed_through;
        let log = log_replay::whole_log(&world.running_machines(), group);
        let Some(entry) = log.and_then(|mut log| log.remove(&index)) else {
            return Ok(None);
        };

        let op = entry
            .command
            .as_ref()
            .and_then(|command| command.op.as_ref());
        let may_be_repeated = shard.now()? - entry.now_ns < KEPT_NS / 2;
        if !matches!(op, Some(Op::SignalWorkflow(_))) || !may_be_repeated {
            return Ok(None);
        }

        let repetition = Entry {
            may_repeat: true,
            ..entry
        };
        let (_, outcome) = apply_to_copy(group, shard, &repetition)?;

        let takes_effect = outcome.reply.is_ok();
        Ok(takes_effect
            .then(|| format!("a repetition of the discarded entry {index} takes effect")))
    })
}
