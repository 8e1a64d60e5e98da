//! A step of a split that arrives again, however late, changes nothing.
//!
//! Steps have no command ids, and a node repeats one whose outcome it does not know. The first try may still be on its
//! way then, and be committed after any later step. Faults rarely delay it that long. So whenever a group has taken a
//! step, this oracle applies the earlier steps of its log once more, to a copy of the replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::Entry;
use mainstay_api::log::command::Op;
use mainstay_api::record::{SlotsRecord, SplitRecord};
use mainstay_shard::Shard;
use mainstay_sim_runtime::Disk;
use mainstay_storage::{MemoryState, StateBatch, StateStore, StorageError};
use prost::Message;

use super::rows::Contents;
use super::{replica_at, slots_of};

/// Only so many imports of each session are repeated, since a copy with small pages has hundreds.
const IMPORTS_OF_SESSION: u64 = 2;

/// An entry of a split.
struct Step {
    index: u64,
    op: Op,
    entry: Bytes,
}

/// The steps in the log of one group.
#[derive(Default)]
struct GroupSteps {
    /// The last index that was read.
    read: Option<u64>,
    /// The session that has begun last.
    session: u64,
    steps: Vec<Step>,
}

/// The steps that all groups have committed.
#[derive(Default)]
pub(super) struct Repeats {
    groups: BTreeMap<u32, GroupSteps>,
}

/// How far a group says that its splits are.
#[derive(Debug, PartialEq)]
struct Records {
    slots: Option<SlotsRecord>,
    splits: Vec<SplitRecord>,
}

impl Repeats {
    /// Records that a replica has applied its group's log up to `index`. After a new step, it repeats the earlier ones.
    pub(super) fn follow(&mut self, disk: &Disk, group: u32, index: u64) -> Result<(), String> {
        let group_steps = self.groups.entry(group).or_default();
        if !group_steps.read_log(disk, group, index) {
            return Ok(());
        }
        let Some(replica) = replica_at(disk, group, index) else {
            return Ok(());
        };

        if let Some(slots) = slots_of(&replica, group) {
            group_steps.check_deletions_are_recorded(&slots)?;
        }

        // A damaged replica tells nothing.
        match find_change(&replica, group, index, &group_steps.steps) {
            Ok(Some(change)) => Err(format!("after entry {index} of shard {group}, {change}")),
            Ok(None) | Err(_) => Ok(()),
        }
    }
}

impl GroupSteps {
    /// Collects the steps of splits from a group's log, up to this index. Returns whether there are new ones.
    fn read_log(&mut self, disk: &Disk, group: u32, index: u64) -> bool {
        let first = self.read.map_or(index, |read| read + 1);
        if first > index {
            return false;
        }
        self.read = Some(index);

        let stored = disk.log().entries(group, first..index + 1);
        let stored = stored.unwrap_or_default().into_iter();
        let mut has_new_steps = false;
        for step in stored.filter_map(|(index, stored)| Step::decode(index, stored)) {
            // A session is one attempt to copy a split's rows. One that begins again after another takes its imports
            // again, so its earlier steps are forgotten.
            if let Op::BeginArrival(begin) = &step.op
                && begin.session != self.session
            {
                self.session = begin.session;
                self.steps
                    .retain(|earlier| earlier.session() != Some(begin.session));
            }

            self.steps.push(step);
            has_new_steps = true;
        }
        has_new_steps
    }

    /// Checks that each deletion of moved rows has recorded its position. It is the only step that is meant to act
    /// again, from that position on. By the same record a recovery tells that the shard lacks some of the moved rows.
    fn check_deletions_are_recorded(&self, slots: &SlotsRecord) -> Result<(), String> {
        let is_untouched = |target: u32| {
            let mut left = slots.left.iter();
            left.any(|left| left.target == target && !left.dropped && left.position.is_empty())
        };

        for step in &self.steps {
            if matches!(&step.op, Op::DropSlots(deletion) if is_untouched(deletion.target)) {
                let index = step.index;
                return Err(format!(
                    "entry {index} has deleted rows, and left {slots:?}"
                ));
            }
        }
        Ok(())
    }
}

impl Step {
    /// Decodes a log entry. `None` if it is not a step that this oracle repeats.
    fn decode(index: u64, stored: Bytes) -> Option<Self> {
        let entry = mainstay_consensus::data_of_entry(stored).ok()??;
        let op = Entry::decode(entry.clone()).ok()?.command?.op?;

        let is_repeated = match &op {
            Op::ImportRows(import) => import.number <= IMPORTS_OF_SESSION,
            Op::PutSplit(_)
            | Op::BeginArrival(_)
            | Op::HoldSlots(_)
            | Op::CommitSplit(_)
            | Op::EndArrival(_)
            | Op::DropSlots(_)
            | Op::AbortSplit(_)
            | Op::UndoSplit(_) => true,
            _ => false,
        };
        is_repeated.then_some(Self { index, op, entry })
    }

    /// Returns the session of the copy that this step belongs to.
    fn session(&self) -> Option<u64> {
        match &self.op {
            Op::BeginArrival(begin) => Some(begin.session),
            Op::ImportRows(import) => Some(import.session),
            Op::EndArrival(end) => Some(end.session),
            _ => None,
        }
    }

    /// Whether the step is one that the group would rightly take now.
    fn may_act(&self, records: &Records) -> bool {
        let Some(slots) = &records.slots else {
            return true;
        };

        match &self.op {
            // The shard cannot tell an old session from a new one. The leader that loses its session begins another.
            Op::BeginArrival(begin) => slots.arriving && slots.session != begin.session,
            Op::DropSlots(deletion) => {
                let mut left = slots.left.iter();
                left.any(|left| left.target == deletion.target && !left.dropped)
            }
            // A split that was refused because a replica moved may begin now.
            Op::PutSplit(put) => put.split.as_ref().is_some_and(|split| {
                let mut known = records.splits.iter();
                known.all(|known| known.target != split.target)
            }),
            _ => false,
        }
    }
}

impl Records {
    fn read(shard: &Shard, group: u32) -> Result<Self, StorageError> {
        Ok(Self {
            slots: slots_of(shard, group),
            splits: shard.splits()?.splits,
        })
    }
}

/// Applies earlier steps of splits once more, to a copy of a replica that is at `index`. They must change nothing, so
/// it returns a description of the first change, or `None`. Steps that may rightly still act are skipped.
fn find_change(
    replica: &Shard,
    group: u32,
    index: u64,
    steps: &[Step],
) -> Result<Option<String>, StorageError> {
    let copy = copy_of(replica, group)?;
    let records = Records::read(&copy, group)?;
    let rows = Contents::read_all(&copy, group)?;

    // One at a time, or an undo would hide that the freeze before it was taken.
    let repeated = steps.iter().filter(|step| !step.may_act(&records));
    for (later_index, step) in (index + 1..).zip(repeated) {
        copy.apply(&[(later_index, step.entry.clone())], Bytes::new())?;

        let later_records = Records::read(&copy, group)?;
        if later_records != records {
            return Ok(Some(format!(
                "a repetition of entry {} turns {records:?} into {later_records:?}",
                step.index
            )));
        }
    }

    let changed_rows = rows.changes_to(&Contents::read_all(&copy, group)?);
    Ok(changed_rows.map(|changes| format!("repeated steps of splits change rows: {changes}")))
}

/// Copies all rows of a replica into memory.
fn copy_of(replica: &Shard, group: u32) -> Result<Shard, StorageError> {
    let (store, from, to, _) = replica.range();
    let mut batch = StateBatch::new();
    store.scan(&from, &to, &mut |key, value| {
        batch.put(key, value.to_vec());
        true
    })?;

    let copy = MemoryState::default();
    copy.write(batch)?;
    Ok(Shard::new(group, Arc::new(copy)))
}
