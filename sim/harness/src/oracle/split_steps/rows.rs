//! The rows that a new shard must have when it begins to serve, and those that its source must keep.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;

use mainstay_api::record::{
    ListSpace, NamespaceRecord, SlotsLeft, SlotsRecord, TaskRow, TimerRow, VisibilityRecord,
};
use mainstay_base::{EntityKind, SLOT_COUNT, Slot};
use mainstay_shard::{KEPT_NS, Shard};
use mainstay_storage::StorageError;
use prost::Message;

// The first byte of a key, after the shard's number.
const ENTITY: u8 = 1;
const TASK: u8 = 2;
const TIMER: u8 = 3;
const LIST: u8 = 4;
const NAMESPACE: u8 = 7;
const OUTBOX: u8 = 8;
const MESSAGE_OUTCOME: u8 = 9;
const LOW_WATER_MARK: u8 = 10;
const SET_ASIDE: u8 = 11;
const COMMAND_OUTCOME: u8 = 30;

/// The end of the keys of rows that no entry wrote. `play::wrong_rows` plants them, and checks where they end up.
pub(crate) const PLANTED: &[u8] = b"wrong";

/// Values by their keys, without the shard's number.
type Rows = BTreeMap<Vec<u8>, Bytes>;

/// The rows of a replica that concern a split.
#[derive(Default)]
pub(super) struct Contents {
    /// The rows of the slots in question.
    owned: Rows,
    /// The rows that belong to no slot, and go on changing during the freeze.
    shared: Rows,
    /// The shard's time.
    now_ns: i64,
}

/// A replica of a source, just after it has applied the freeze.
pub(super) struct Snapshot {
    pub(super) node: usize,
    /// False if it has a discard without a verdict, so that it may lack an acknowledged entry.
    pub(super) is_confirmed: bool,
    /// The highest index that it has made sequences of.
    sequence_index: u64,
    contents: Contents,
}

impl Snapshot {
    /// Reads the slots that a replica at `index` has frozen, which `left` names.
    pub(super) fn read(
        node: usize,
        shard: &Shard,
        group: u32,
        index: u64,
        slots: &SlotsRecord,
        left: &SlotsLeft,
    ) -> Result<Self, StorageError> {
        Ok(Self {
            node,
            is_confirmed: shard.discards()?.unconfirmed.is_empty(),
            sequence_index: slots.sequence_base + index,
            contents: Contents::read(shard, group, left.from..left.to)?,
        })
    }
}

impl Contents {
    /// Reads the rows of all slots.
    pub(super) fn read_all(shard: &Shard, group: u32) -> Result<Self, StorageError> {
        Self::read(shard, group, 0..SLOT_COUNT.into())
    }

    /// Describes how the rows of slots differ in a later state, if they do.
    pub(super) fn changes_to(&self, later: &Self) -> Option<String> {
        (self.owned != later.owned).then(|| difference(&self.owned, &later.owned))
    }

    /// Reads the rows of a replica that concern a split. Those of `slots`, the hash buckets of workflow ids that it
    /// moves, become `owned`. Namespaces, the outcomes of messages and commands, and low-water marks belong to no slot
    /// and are copied whole; they become `shared`.
    ///
    /// All other rows are left out, such as the index rows of lists. So are planted rows, which no entry wrote: the
    /// simulator adds them to a replica to see where they end up.
    fn read(shard: &Shard, group: u32, slots: Range<u32>) -> Result<Self, StorageError> {
        let (store, ..) = shard.range();
        let prefix = group.to_be_bytes();
        let space = |space: u8| [&prefix[..], &[space]].concat();
        let mut contents = Self {
            now_ns: shard.now()?,
            ..Self::default()
        };

        // This files each row under `shared` or `owned`. It always returns true, so that the scan goes on.
        let mut sort = |key: &[u8], value: &[u8]| {
            let key = &key[prefix.len()..];
            let rows = match key[0] {
                _ if key.ends_with(PLANTED) => return true,
                NAMESPACE | MESSAGE_OUTCOME | LOW_WATER_MARK | COMMAND_OUTCOME => {
                    &mut contents.shared
                }
                _ if slot_of(key, value).is_some_and(|slot| slots.contains(&slot.into())) => {
                    &mut contents.owned
                }
                _ => return true,
            };
            rows.insert(key.to_vec(), Bytes::copy_from_slice(value));
            true
        };
        store.scan(&space(ENTITY), &space(COMMAND_OUTCOME + 1), &mut sort)?;
        Ok(contents)
    }
}

/// Returns the slot of a row. `None` for the index rows of lists: a shard makes them itself, and `mainstay data check`
/// compares them.
fn slot_of(key: &[u8], value: &[u8]) -> Option<u16> {
    let (namespace_id, entity_id) = match *key {
        [ENTITY | OUTBOX | SET_ASIDE, high, low, ..] => {
            return Some(u16::from_be_bytes([high, low]));
        }
        [TASK, ..] => {
            let row = TaskRow::decode(value).ok()?;
            (row.namespace_id, row.workflow_id)
        }
        [TIMER, ..] => {
            let row = TimerRow::decode(value).ok()?;
            (row.namespace_id, row.workflow_id)
        }
        [LIST, ..] => {
            let row = VisibilityRecord::decode(value).ok()?;
            let entity_id = match row.space() {
                ListSpace::Batch => EntityKind::BatchJob.entity_id(&row.workflow_id),
                _ => row.workflow_id,
            };
            (row.namespace_id, entity_id)
        }
        _ => return None,
    };
    Some(Slot::of(&namespace_id, &entity_id).get())
}

/// Compares a shard that has just begun to serve with what the replicas of its source have frozen.
pub(super) fn check_copy(
    frozen: &[Snapshot],
    target: &Shard,
    group: u32,
    slots: &SlotsRecord,
) -> Result<(), String> {
    // A damaged replica tells nothing.
    let Ok(copy) = Contents::read_all(target, group) else {
        return Ok(());
    };

    // A snapshot is confirmed unless its replica has discarded a failed entry on which the leader has not decided yet.
    // Replicas differ only during a bug of the engine, which other oracles judge.
    let mut confirmed = frozen.iter().filter(|snapshot| snapshot.is_confirmed);
    let Some(first) = confirmed.clone().next() else {
        return Err("no replica of its source has a verdict on its discards".into());
    };
    if !confirmed.any(|snapshot| snapshot.contents.owned == copy.owned) {
        return Err(difference(&first.contents.owned, &copy.owned));
    }

    // A replica may apply later entries together with the freeze, and the copy need not have what those wrote. So the
    // remaining checks use the snapshot at the lowest index.
    let Some(source) = earliest(frozen) else {
        return Ok(());
    };
    // The sequence numbers of messages are made from log indexes, and the new shard must not reuse its source's.
    if slots.sequence_base < source.sequence_index {
        return Err(format!(
            "its sequences go on after index {}, and its source has used {}",
            slots.sequence_base, source.sequence_index
        ));
    }
    if copy.now_ns < source.contents.now_ns {
        return Err("its time is before that of its source".into());
    }
    check_shared(&source.contents, &copy)
}

/// A source that has deleted the moved rows still has those that belong to no slot.
pub(super) fn check_remainder(
    frozen: &[Snapshot],
    source: &Shard,
    group: u32,
) -> Result<(), String> {
    let remainder = Contents::read_all(source, group);
    match (earliest(frozen), remainder) {
        (Some(earlier), Ok(remainder)) => check_shared(&earlier.contents, &remainder),
        _ => Ok(()),
    }
}

/// Returns the snapshot at the lowest index, if it is confirmed. A replica may apply later entries together with the
/// freeze, and the copy need not have what those have written.
fn earliest(frozen: &[Snapshot]) -> Option<&Snapshot> {
    let earliest = frozen.iter().min_by_key(|snapshot| snapshot.sequence_index);
    earliest.filter(|snapshot| snapshot.is_confirmed)
}

/// Describes the first three rows that differ.
fn difference(frozen: &Rows, copy: &Rows) -> String {
    let keys = BTreeSet::from_iter(frozen.keys().chain(copy.keys()));
    let differing = keys
        .into_iter()
        .filter(|key| frozen.get(*key) != copy.get(*key));

    let described = differing.take(3).map(|key| {
        let old = frozen.get(key);
        let new = copy.get(key);
        format!("row {} was {old:?} and is {new:?}", key.escape_ascii())
    });
    Vec::from_iter(described).join("; ")
}

/// Checks that a shard (`later`) can still recognise each command and message that the `source` of a split has applied,
/// and knows the namespaces of its workflows.
fn check_shared(source: &Contents, later: &Contents) -> Result<(), String> {
    let listed = later.owned.range(vec![LIST]..vec![LIST + 1]);
    let used_namespaces: BTreeSet<String> = listed
        .filter_map(|(_, row)| Some(VisibilityRecord::decode(row.clone()).ok()?.namespace_id))
        .collect();

    for (key, value) in &source.shared {
        let kept_row = later.shared.get(key);
        let is_kept = match *key.as_slice() {
            [NAMESPACE, ..] => {
                let namespace = |row: &Bytes| NamespaceRecord::decode(row.clone()).ok();
                let old = namespace(value).unwrap_or_default();
                let is_as_new = |new: NamespaceRecord| new.revision >= old.revision;
                !used_namespaces.contains(&old.id)
                    || kept_row.and_then(namespace).is_some_and(is_as_new)
            }
            // A message's outcome may go once the low-water mark of its sender's slot has passed its sequence number.
            [MESSAGE_OUTCOME, high, low, ref sequence @ ..] => {
                let mark = later.shared.get(&vec![LOW_WATER_MARK, high, low]);
                kept_row.is_some() || mark.is_some_and(|mark| number(mark) > number(sequence))
            }
            [LOW_WATER_MARK, ..] => kept_row.is_some_and(|mark| number(mark) >= number(value)),
            // This is a command's outcome, which may go once it is old enough. The id of a command begins with its
            // time.
            _ => kept_row.is_some() || (number(&key[1..]) as i64) < later.now_ns - KEPT_NS,
        };

        if !is_kept {
            let key = key.escape_ascii();
            return Err(format!("row {key} was {value:?} and is {kept_row:?}"));
        }
    }
    Ok(())
}

/// Reads the first eight bytes, which are big-endian.
fn number(bytes: &[u8]) -> u64 {
    bytes
        .first_chunk()
        .map_or(0, |first| u64::from_be_bytes(*first))
}
