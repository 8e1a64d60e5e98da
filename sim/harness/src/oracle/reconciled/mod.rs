//! After a quorum loss the shards fit each other, and have all that the survivors had.
//!
//! The evidence is the oracle's own replay of the best surviving log of each group, compared with the recovered rows.
//! What no survivor had is excused.
//!
//! This file checks the rows and the splits. [`relations`] checks what workflows and schedules know of each other, and
//! [`operations`] what the callers and handlers of Nexus operations do. [`expired`] checks that what a retention rule has
//! deleted does not begin again.

pub(crate) mod expired;
pub(crate) mod operations;
pub(crate) mod relations;
pub(crate) mod workflows;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{self, command::Op};
use mainstay_api::record::SplitRecord;
use mainstay_base::{SLOT_COUNT, features};
use mainstay_consensus::{Entry, offline};
use mainstay_node::SurvivingReplicas;
use mainstay_shard::{METADATA_GROUP, Placement, ServedSlots, Shard, confirmed_by, dropped_for};
use mainstay_sim_runtime::marks;
use mainstay_storage::StateStore;
use prost::Message;

use crate::violation::{Invariant, ensure};

/// The first byte of the keys of entities, after the number of their shard.
const ENTITY_SPACE: u8 = 1;

/// What the survivors have of each group: the rows to which its best log leads, if no split deletes any.
#[derive(Default)]
pub(crate) struct Surviving {
    groups: BTreeMap<u32, Shard>,
}

impl Surviving {
    /// Adds a group, by applying its surviving log. Its `state` has the rows before the `entries`, each of which comes
    /// with the position after it.
    pub(crate) fn add(
        &mut self,
        group: u32,
        state: Arc<dyn StateStore>,
        entries: &[(Entry, Bytes)],
    ) {
        let commands: Vec<(u64, Bytes)> = entries
            .iter()
            .filter_map(|(entry, _)| Some((entry.index, without_drop(entry.data.clone()?))))
            .collect();
        // Entries that failed in apply, as a later entry confirms, must be discarded here too.
        let discarded = commands
            .iter()
            .flat_map(|(_, command)| confirmed_by(command));
        let shard = Shard::new(group, state).discarding(discarded.collect());

        if let Some((_, position)) = entries.last() {
            // `unobserved` keeps this use of production code from counting as coverage or hitting a breakpoint.
            marks::unobserved(|| shard.apply(&commands, position.clone()))
                .expect("a surviving log can be applied");
        }
        self.groups.insert(group, shard);
    }

    /// Returns a group's surviving rows, or `None` if no survivor has a usable replica of it.
    pub(crate) fn group(&self, group: u32) -> Option<&Shard> {
        self.groups.get(&group)
    }

    /// Whether this new shard has all rows of its split, and so may have served them.
    pub(crate) fn has_arrived(&self, target: u32) -> bool {
        self.group(target)
            .is_some_and(|shard| slots_of(shard).has_arrived())
    }

    /// Returns the group that has the latest rows of a slot: the last one to which a split has handed it over.
    fn holder_of(&self, slot: u16, table: &Placement) -> u32 {
        let has_taken_slot = |split: &&SplitRecord| {
            (split.from..split.to).contains(&slot.into()) && self.has_arrived(split.target)
        };
        let last_split = table.splits().iter().rfind(has_taken_slot);
        let first_holder = 1 + u32::from(slot) * table.first_shards() / u32::from(SLOT_COUNT);

        last_split.map_or(first_holder, |split| split.target)
    }

    /// Returns the time before which all that happened in a slot has survived.
    fn complete_until_ns(&self, slot: u16, table: &Placement) -> i64 {
        let end_ns = |group| self.group(group).map_or(0, time_of);
        end_ns(self.holder_of(slot, table)).min(end_ns(table.group_of(slot)))
    }
}

/// Disarms an entry that deletes rows which a split has handed off, so that those rows stay for comparisons.
///
/// The entry cannot be left out. Like any other, it advances the shard's time and deletes expired outcomes of commands.
fn without_drop(encoded: Bytes) -> Bytes {
    if dropped_for(&encoded).is_none() {
        return encoded;
    }

    let mut entry = log::Entry::decode(encoded).expect("`dropped_for` has decoded it");
    let op = entry
        .command
        .as_mut()
        .and_then(|command| command.op.as_mut());
    if let Some(Op::DropSlots(drop_slots)) = op {
        // A shard ignores a drop for a split that it does not know.
        drop_slots.target = u32::MAX;
    }
    entry.encode_to_vec().into()
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::ShardsAreReconciled, detail);
}

/// Returns what a shard has recorded of the slots that it serves.
pub(crate) fn slots_of(shard: &Shard) -> ServedSlots {
    shard.serving().expect("memory can be read")
}

/// Returns a shard's time.
fn time_of(shard: &Shard) -> i64 {
    shard.now().expect("memory can be read")
}

fn applied_index(shard: &Shard) -> u64 {
    let position = shard.applied().and_then(offline::applied);
    position.expect("memory can be read").index.unwrap_or(0)
}

/// Returns the table of slots with which the recovered cluster starts.
pub(crate) fn table_of(remains: &SurvivingReplicas, first_shards: u32) -> Placement {
    let splits = remains.groups[METADATA_GROUP as usize].shard.splits();
    Placement::of(first_shards, &splits.expect("memory can be read"))
}

/// Checks the groups that were recovered after a quorum loss, before their workflows are reconciled: each slot has one
/// shard, with exactly the latest rows that have survived, and each split can go on.
///
/// `surviving` is the oracle's own replay of the surviving logs, and `remains` is what the recovery has made of them.
///
/// # Panics
/// If that is not so.
pub(crate) fn check_groups(surviving: &Surviving, remains: &SurvivingReplicas, table: &Placement) {
    must(remains.groups.len() == table.shards() as usize + 1, || {
        format!(
            "{} groups are recovered for {:?}",
            remains.groups.len(),
            table.splits()
        )
    });

    for (group, shard) in &surviving.groups {
        let recovered = remains
            .groups
            .get(*group as usize)
            .map(|replica| replica.applied);
        must(recovered == Some(applied_index(shard)), || {
            format!(
                "the best log of group {group} ends at {}, and is recovered up to {recovered:?}",
                applied_index(shard)
            )
        });
    }

    // Below that level no restore accepts the backup, and by then the survivors are given up.
    must(remains.level >= features::LOST_MAJORITIES, || {
        format!("a cluster of level {} is recovered", remains.level)
    });

    // The metadata group finds a split's record by this number, and would refuse each further step.
    let metadata = &remains.groups[METADATA_GROUP as usize].shard;
    let record = metadata.splits().expect("memory can be read");
    must(
        record.splits.is_empty() || record.shards == table.first_shards(),
        || format!("the splits would never end: {record:?}"),
    );

    for split in table.splits() {
        check_split(surviving, remains, table, split);
    }
    for (group, recovered) in remains.groups.iter().enumerate() {
        let next_target = table.shards() + 1;
        let slots = slots_of(&recovered.shard);
        let knows_next_split = slots.has_undone(next_target) || slots.has_left_to(next_target);
        must(!knows_next_split, || {
            format!("group {group} would refuse the next split: {slots:?}")
        });
    }

    for slots in undivided_ranges(table) {
        check_rows(surviving, remains, table, slots);
    }
}

/// Returns the ranges of slots that no split has cut.
fn undivided_ranges(table: &Placement) -> Vec<Range<u32>> {
    let of_shards = table
        .ranges()
        .into_iter()
        .map(|range| [range.from, range.to]);
    let of_splits = table.splits().iter().map(|split| [split.from, split.to]);
    let bounds: BTreeSet<u32> = of_shards.chain(of_splits).flatten().collect();

    let ends = bounds.iter().skip(1);
    bounds
        .iter()
        .zip(ends)
        .map(|(from, to)| *from..*to)
        .collect()
}

/// Checks that the shard which serves a range of slots after a recovery has exactly their latest surviving rows.
/// `surviving` is the oracle's own replay of the surviving logs, and `remains` is what the recovery has made of them.
fn check_rows(
    surviving: &Surviving,
    remains: &SurvivingReplicas,
    table: &Placement,
    slots: Range<u32>,
) {
    let slot = slots.start as u16;
    // The holder is the group with the latest surviving rows of the slot: the last one that a split handed it to.
    let holder = surviving.holder_of(slot, table);
    let group = table.group_of(slot);
    let recovered = &remains.groups[group as usize].shard;
    must(slots_of(recovered).serves(slot), || {
        format!("shard {group} does not serve its slots {slots:?}")
    });

    let latest = surviving.group(holder).expect("a holder has survived");
    let mut next = Some(Vec::new());
    while let Some(position) = next {
        let compare = || latest.differences(recovered, (slots.start, slots.end), &position);
        let differences = marks::unobserved(compare).expect("memory can be read");

        // The comparison also names the tasks, timers and list rows of the shard's other slots.
        let mut rows = differences.rows.iter();
        let wrong = rows.find(|row| row.value.is_some() || row.key[0] == ENTITY_SPACE);
        must(wrong.is_none(), || {
            format!("shard {group} differs from what has survived in shard {holder}: {wrong:?}")
        });
        next = differences.next;
    }
}

/// Checks that the slot table and the two shards of a split are in the same phase after a recovery. The source hands
/// slots to the target, and the split is published once the table names the target for them.
fn check_split(
    surviving: &Surviving,
    remains: &SurvivingReplicas,
    table: &Placement,
    split: &SplitRecord,
) {
    let source = slots_of(&remains.groups[split.source as usize].shard);
    let target = slots_of(&remains.groups[split.target as usize].shard);
    let require = |holds: bool, problem: &str| {
        must(holds, || {
            format!("{problem}: {split:?}, with the source {source:?} and the target {target:?}")
        });
    };

    // The source has left the slots once it has stopped serving them, and the target has arrived once it serves them. A
    // retired target belongs to an aborted split, and never serves.
    let is_published = split.is_published();
    require(
        source.has_left_to(split.target) == is_published && target.has_arrived() == is_published,
        "slots have two shards or none",
    );
    require(
        target.is_retired() == split.is_aborted(),
        "the target and the table disagree about an abort",
    );

    // The recovered cluster takes up only the last split, and never returns to one that is over.
    require(
        split.is_over() || split.target == table.shards(),
        "two splits are under way",
    );
    let has_dropped = source.has_dropped(split.target) || target.has_dropped(split.target);
    require(
        !split.is_over() || has_dropped,
        "spare rows would stay for ever",
    );

    if is_published || split.is_aborted() {
        require(
            !split.is_abortable,
            "a split that is decided can be aborted",
        );
    } else {
        // The source goes on changing its rows, so no copy would ever have the digest of an earlier commit.
        require(split.verified_digest.is_none(), "the split would hang");
        require(
            !source.has_undone(split.target),
            "the source would refuse its freeze",
        );
    }

    // A recovery fills a published target from its source if the target's own rows have not survived.
    let was_filled = is_published && !surviving.has_arrived(split.target);
    let mut named = remains.copied_again.iter();
    require(
        named.any(|copy| copy.target == split.target) == was_filled,
        "the operator is misinformed about the loss of a new shard's work",
    );
    if was_filled {
        check_filled_target(remains, split);
        check_end_of_filled_target(surviving, remains, split);
    }
}

/// Checks a split's target that a recovery has filled from the source, because its own rows were lost.
///
/// The time up to which it counts as complete tells a lost workflow from a deleted one. If that is too late, a lost
/// workflow does not begin again. If it is too early, a deleted one does.
fn check_end_of_filled_target(
    surviving: &Surviving,
    remains: &SurvivingReplicas,
    split: &SplitRecord,
) {
    let end_ns = |group: u32| remains.groups[group as usize].end_ns;
    let surviving_source = surviving.group(split.source);
    let was_frozen =
        surviving_source.is_some_and(|source| slots_of(source).has_left_to(split.target));

    let is_right = if was_frozen {
        // The target may have served the slots from the end of its log on.
        end_ns(split.target) <= surviving.group(split.target).map_or(0, time_of)
    } else {
        // The source has served them up to the end of its log.
        end_ns(split.target) == end_ns(split.source)
    };
    must(is_right, || {
        format!(
            "the rows of {split:?} count as complete until {}",
            end_ns(split.target)
        )
    });
}

/// Time, sequences and the feature level do not go back for the rows that a recovery has moved.
fn check_filled_target(remains: &SurvivingReplicas, split: &SplitRecord) {
    let source = &remains.groups[split.source as usize];
    let target = &remains.groups[split.target as usize].shard;
    let level_of = |shard: &Shard| shard.level().expect("memory can be read");

    let last_used = slots_of(&source.shard).sequence_base() + source.applied;
    let continues_source = slots_of(target).sequence_base() >= last_used
        && time_of(target) >= time_of(&source.shard)
        && level_of(target) >= level_of(&source.shard);
    must(continues_source, || {
        format!("the time, sequences or level of the target go back in {split:?}")
    });
}

#[cfg(test)]
mod tests {
    use mainstay_shard::command_id;
    use mainstay_storage::MemoryState;

    use super::*;

    const SECOND_NS: i64 = 1_000_000_000;

    /// Returns the entry with this index, which drops the rows of a split, and the position after it.
    fn drop_at(index: u64, now_ns: i64) -> (Entry, Bytes) {
        let drop_slots = log::DropSlots {
            target: 2,
            rows_max: 1,
        };
        let command = log::Command {
            op: Some(Op::DropSlots(drop_slots)),
            ..log::Command::default()
        };
        let entry = log::Entry {
            now_ns,
            version: 1,
            command_id: command_id(now_ns, index),
            command: Some(command),
            ..log::Entry::default()
        };
        let entry = Entry {
            index,
            term: 1,
            data: Some(entry.encode_to_vec().into()),
        };
        (entry, Bytes::from_static(b"position"))
    }

    #[test]
    fn a_drop_of_moved_rows_still_advances_time_and_expires_outcomes() {
        // Every sixteenth entry deletes the outcomes that are older than a minute.
        let entries = [drop_at(1, SECOND_NS), drop_at(16, 100 * SECOND_NS)];
        let real = Shard::new(1, Arc::new(MemoryState::default()));
        for (entry, position) in &entries {
            let command = (entry.index, entry.data.clone().expect("a command"));
            real.apply(&[command], position.clone())
                .expect("it applies");
        }

        let mut surviving = Surviving::default();
        surviving.add(1, Arc::new(MemoryState::default()), &entries);

        let replayed = surviving.group(1).expect("it was added");
        assert_eq!(time_of(replayed), 100 * SECOND_NS);
        for (one, other) in [(replayed, &real), (&real, replayed)] {
            let differences = one
                .differences(other, (0, 1), &[])
                .expect("memory can be read");
            assert_eq!(differences.rows, []);
        }
    }
}
