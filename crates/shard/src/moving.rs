//! Rows on their way from a shard to the one that takes over some of its slots: found, taken in, and removed.
//!
//! What is moved are the rows of entities, tasks, timers, lists and the outbox. What leads to a list's row (postings, pointers, counters)
//! is made again by the target, and taken back by the source, as when the row is written. What belongs to no slot is copied
//! whole and never removed: namespaces, outcomes and low-water marks of messages, outcomes of commands.
//!
//! The source's replica and the target's on one node are compared, and what differs is sent. So it does not matter how much earlier
//! leaders have copied. What is written after a comparison has begun is sent by its keys ([`crate::changed_keys`]).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstay_api::log::{DropSlots, Entry, ImportRows, ImportedRow, command::Op};
use mainstay_api::record::{NamespaceRecord, SlotsLeft, TaskRow, TimerRow, VisibilityRecord};
use mainstay_base::{Knob, sometimes};
use mainstay_storage::{StateView, StorageError};

use crate::apply::Effect;
use crate::keys;
use crate::overlay::Overlay;
use crate::serving::{ServedSlots, slot_of_row, slot_of_task, slot_of_timer};
use crate::{Shard, corrupt, decode, listed};

/// One page of a comparison ends after this many rows of the source.
const LOOKED_AT_MAX: Knob<usize> = Knob::new("split: rows compared at once", 4_000, &[32, 256]);
/// A page also ends with the row at which it has this many bytes.
const BYTES_MAX: Knob<usize> =
    Knob::new("split: bytes copied at once", 512 << 10, &[4_096, 32_768]);
/// The most rows that one `DropSlots` entry scans.
const DROP_LOOKED_AT_MAX: Knob<usize> =
    Knob::new("split: rows scanned by a drop", 20_000, &[64, 512]);

/// A range of slots, `from..to`. The keys that its methods take and return are without the shard's number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slots {
    from: u16,
    to: u16,
}

/// A range of keys, `from..to`, that a split copies.
pub(crate) struct Section {
    pub(crate) from: Vec<u8>,
    pub(crate) to: Vec<u8>,
    /// True if the target must have exactly the source's rows of the slots, which the source then deletes. False for rows
    /// that belong to no slot, of which the target may have more.
    pub(crate) is_exact: bool,
}

impl Section {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        (self.from.as_slice()..self.to.as_slice()).contains(&key)
    }
}

impl Slots {
    pub(crate) fn of(from: u32, to: u32) -> Result<Self, StorageError> {
        let slot = |slot: u32| u16::try_from(slot).map_err(|error| corrupt("a slot", error));
        Ok(Self {
            from: slot(from)?,
            to: slot(to)?,
        })
    }

    /// The key ranges that a split of these slots (hash buckets of workflow ids) copies, in the order of keys.
    pub(crate) fn sections(self) -> [Section; 10] {
        let by_slot = |space: u8| {
            let key = |slot: u16| [&[space][..], &slot.to_be_bytes()].concat();
            Section {
                from: key(self.from),
                to: key(self.to),
                is_exact: true,
            }
        };
        // In an exact section the target must have just the source's rows of these slots, which the source then
        // deletes. The other sections have rows of no slot, which are copied whole and stay.
        let whole = |space: u8, is_exact| Section {
            from: vec![space],
            to: vec![space + 1],
            is_exact,
        };

        let sections = [
            by_slot(keys::ENTITY),
            whole(keys::TASK, true),
            whole(keys::TIMER, true),
            whole(keys::LIST, true),
            whole(keys::NAMESPACE, false),
            by_slot(keys::OUTBOX),
            whole(keys::MESSAGE_OUTCOME, false),
            whole(keys::MESSAGE_LOW_WATER_MARK, false),
            by_slot(keys::SET_ASIDE),
            whole(keys::OUTCOME, false),
        ];
        debug_assert!(
            sections.is_sorted_by(|one, next| one.to <= next.from),
            "one key says how far a move is, so the sections are in the order of keys"
        );
        sections
    }

    /// Whether a row of one of the [sections](Self::sections) belongs to these slots. Tasks, timers and lists are not keyed by
    /// slot, so their values are decoded.
    pub(crate) fn has(self, key: &[u8], value: &[u8]) -> Result<bool, StorageError> {
        let slot = match key.first().copied() {
            Some(keys::TASK) => slot_of_task(&decode::<TaskRow>(WHAT, value)?),
            Some(keys::TIMER) => slot_of_timer(&decode::<TimerRow>(WHAT, value)?),
            Some(keys::LIST) => slot_of_row(&decode::<VisibilityRecord>(WHAT, value)?),
            // Other sections are bounded by slot, or are copied whole.
            _ => return Ok(true),
        };
        Ok((self.from..self.to).contains(&slot))
    }
}

/// What a row is called that does not decode.
const WHAT: &str = "a row that moves";

/// A callback that gets the key and the value of each row, and returns whether to go on.
pub(crate) type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool, StorageError> + 'a;

/// One page of the comparison of a split's source with its target.
#[derive(Debug, Default)]
pub struct Differences {
    /// The writes and deletions that make the target like the source.
    pub rows: Vec<ImportedRow>,
    /// How many of them are in sections that the target must have exactly.
    pub exact: usize,
    /// The position of the next page. None after the last one.
    pub next: Option<Vec<u8>>,
}

impl Shard {
    /// Compares one page of the rows of `slots` with those in `target`, the shard that takes them over. `position` is empty
    /// for the first page, and then [`Differences::next`]. Blocks.
    ///
    /// # Errors
    /// If a store fails or holds bytes that do not decode.
    pub fn differences(
        &self,
        target: &Self,
        slots: (u32, u32),
        position: &[u8],
    ) -> Result<Differences, StorageError> {
        // Wait for a write that is under way. If it began before changes were tracked, old values would stay.
        self.await_write();

        let slots = Slots::of(slots.0, slots.1)?;
        let mut differences = Differences::default();
        let mut looked_at = 0;
        let mut bytes = 0;

        // A section is a range of keys that a split copies. In an exact one, the target must have just the source's
        // rows of these slots. The others have rows of no slot, of which the target may have more.
        for section in slots.sections() {
            let from = section.from.max(position.to_vec());
            if from >= section.to {
                continue;
            }

            // Read the source's rows until the section ends or the page is full.
            let mut rows = BTreeMap::new();
            let mut next_key = None;
            self.scan_rows(&from, &section.to, &mut |key, value| {
                looked_at += 1;
                if slots.has(key, value)? {
                    bytes += key.len() + value.len();
                    rows.insert(key.to_vec(), Bytes::copy_from_slice(value));
                }
                let has_room = looked_at < LOOKED_AT_MAX.get() && bytes < BYTES_MAX.get();
                next_key = (!has_room).then(|| after_key(key));
                Ok(has_room)
            })?;

            // In the same range of keys, drop the rows that the target has already, and find those that only it has.
            let until = next_key.as_ref().unwrap_or(&section.to);
            let mut deletions = Vec::new();
            target.scan_rows(&from, until, &mut |key, value| {
                match rows.get(key) {
                    Some(same) if same == value => drop(rows.remove(key)),
                    None if section.is_exact => deletions.push(ImportedRow {
                        key: key.to_vec().into(),
                        value: None,
                    }),
                    _ => {}
                }
                Ok(true)
            })?;

            if section.is_exact {
                differences.exact += deletions.len() + rows.len();
            }
            sometimes!(
                !deletions.is_empty(),
                "split: copied row is gone at the source"
            );
            differences.rows.extend(deletions);
            let put = |(key, value): (Vec<u8>, Bytes)| ImportedRow {
                key: key.into(),
                value: Some(value),
            };
            differences.rows.extend(rows.into_iter().map(put));

            if next_key.is_some() {
                debug_assert!(
                    next_key.as_deref() > Some(position),
                    "a comparison goes on behind where it began"
                );
                sometimes!("split: comparison continues on another page");
                differences.next = next_key;
                return Ok(differences);
            }
        }
        Ok(differences)
    }

    /// Removes a page of keys from the front of `keys`, and returns the writes and deletions that make the target like the
    /// source in them. Blocks.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn changed_rows(
        &self,
        slots: (u32, u32),
        keys: &mut BTreeSet<Vec<u8>>,
    ) -> Result<Vec<ImportedRow>, StorageError> {
        // A batch's keys are tracked before it is written, so wait for that write, or old values would be copied.
        self.await_write();

        let slots = Slots::of(slots.0, slots.1)?;
        let sections = slots.sections();
        let mut rows = Vec::new();
        let mut bytes = 0;

        while bytes < BYTES_MAX.get()
            && let Some(key) = keys.pop_first()
        {
            let value = self
                .store()
                .get(&[&self.keys().number()[..], &key].concat())?;

            // A deleted outcome of a message is sent with the low-water mark that replaces it, since a frozen shard
            // still raises its marks after changes are no longer tracked. With neither, the target would execute a late
            // copy of the message again.
            if value.is_none() {
                keys.extend(mark_that_replaces(&key));
            }

            let is_wanted = match &value {
                Some(value) => slots.has(&key, value)?,
                // A key does not always tell its slot, and the target lacks the rows of other slots anyway. So a
                // deletion is sent for every key in an exact section, which is a range of rows that belong to slots.
                None => sections
                    .iter()
                    .any(|section| section.is_exact && section.contains(&key)),
            };
            if is_wanted {
                bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
                rows.push(ImportedRow {
                    key: key.into(),
                    value,
                });
            }
        }
        Ok(rows)
    }

    /// Visits rows by keys without the shard's number, until `visit` answers false.
    fn scan_rows(&self, from: &[u8], to: &[u8], visit: &mut Visit<'_>) -> Result<(), StorageError> {
        self.scan_rows_in(self.store(), from, to, visit)
    }

    /// Like [`Self::scan_rows`], in a view of the shard's store.
    pub(crate) fn scan_rows_in(
        &self,
        view: &dyn StateView,
        from: &[u8],
        to: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let mut failure = None;
        let number = self.keys().number();
        let from = [&number, from].concat();
        let to = [&number, to].concat();

        view.scan(&from, &to, &mut |key, value| {
            visit(key.get(number.len()..).unwrap_or_default(), value).unwrap_or_else(|error| {
                failure = Some(error);
                false
            })
        })?;
        failure.map_or(Ok(()), Err)
    }
}

/// For the key of a message's outcome, returns that of its source slot's low-water mark.
fn mark_that_replaces(key: &[u8]) -> Option<Vec<u8>> {
    match *key {
        [keys::MESSAGE_OUTCOME, slot_high, slot_low, ..] => {
            Some(vec![keys::MESSAGE_LOW_WATER_MARK, slot_high, slot_low])
        }
        _ => None,
    }
}

/// The smallest key after this one.
fn after_key(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// Applies an `ImportRows` entry in the target of a split. Each attempt to copy the rows is a session, whose entries
/// are numbered. An entry is skipped unless it is the next one of the current session, so a repetition or a former
/// leader's late proposal changes nothing.
pub(crate) fn import(
    overlay: &mut Overlay<'_>,
    serving: &mut ServedSlots,
    import: &ImportRows,
) -> Result<Vec<Effect>, StorageError> {
    let mut effects = Vec::new();
    if !serving.takes_from(import.session) || import.number != serving.0.number + 1 {
        return Ok(effects);
    }

    serving.0.number = import.number;
    serving.write(overlay);

    for row in &import.rows {
        let key = [&overlay.keys.number()[..], &row.key].concat();
        match (row.key.first().copied(), &row.value) {
            (Some(keys::LIST), Some(value)) => listed::put(overlay, &decode(WHAT, value)?)?,
            (Some(keys::LIST), None) => {
                sometimes!("split: copied list row removed");
                unlist(overlay, &key)?;
            }
            (Some(keys::NAMESPACE), Some(value)) => {
                let record: NamespaceRecord = decode(WHAT, value)?;
                overlay.put_namespace(&record);
                effects.push(Effect::NamespacePut(Box::new(record)));
            }
            (Some(_), Some(value)) => overlay.put(key, value.clone()),
            (Some(_), None) => overlay.delete(key),
            (None, _) => return Err(corrupt(WHAT, "it has no key")),
        }
    }
    Ok(effects)
}

/// Removes a list's row with its postings, pointer and counters. The row may be gone already, if its run has moved to
/// another list.
fn unlist(overlay: &mut Overlay<'_>, key: &[u8]) -> Result<(), StorageError> {
    let Some(value) = overlay.value(key)? else {
        return Ok(());
    };
    listed::remove(overlay, &decode(WHAT, &value)?)
}

/// If an encoded entry deletes rows that were handed off, returns the shard that took them over.
#[must_use]
pub fn dropped_for(entry: &[u8]) -> Option<u32> {
    let entry: Entry = decode("an entry", entry).ok()?;
    match entry.command?.op? {
        Op::DropSlots(drop_slots) => Some(drop_slots.target),
        _ => None,
    }
}

/// Applies a `DropSlots` entry: deletes the next page of the rows that a split has handed off to another shard, and
/// stores where to go on. It does nothing if the split is unknown or its rows are gone already.
pub(crate) fn drop_some(
    overlay: &mut Overlay<'_>,
    serving: &mut ServedSlots,
    drop_slots: &DropSlots,
) -> Result<(), StorageError> {
    // `serving.0.left` has a record for each range of slots that this shard has handed off.
    let is_meant = |left: &&mut SlotsLeft| left.target == drop_slots.target && !left.dropped;
    let Some(left) = serving.0.left.iter_mut().find(is_meant) else {
        return Ok(());
    };
    let slots = Slots::of(left.from, left.to)?;
    let number = overlay.keys.number();

    let mut looked_at = 0;
    let mut keys_to_delete = Vec::new();
    let mut failure = None;
    let mut next_key = None;
    // Only the exact sections have rows that belong to slots. The others are copied whole, and stay.
    for section in slots
        .sections()
        .into_iter()
        .filter(|section| section.is_exact)
    {
        let from = section.from.max(left.position.to_vec());
        if from >= section.to || next_key.is_some() {
            continue;
        }
        overlay.visit(
            &[&number, from.as_slice()].concat(),
            &[&number, section.to.as_slice()].concat(),
            &mut |key, value| {
                looked_at += 1;
                let rest = key.get(number.len()..).unwrap_or_default();
                match slots.has(rest, &value) {
                    Ok(true) => keys_to_delete.push(key.to_vec()),
                    Ok(false) => {}
                    Err(error) => failure = Some(error),
                }
                let has_room = keys_to_delete.len() < drop_slots.rows_max as usize
                    && looked_at < DROP_LOOKED_AT_MAX.get();
                next_key = (!has_room).then(|| after_key(rest));
                has_room && failure.is_none()
            },
        )?;
    }

    if let Some(error) = failure {
        return Err(error);
    }
    debug_assert!(
        next_key
            .as_ref()
            .is_none_or(|next| next.as_slice() > &left.position[..]),
        "the next entry would remove the same rows again, and the one after it, for ever"
    );

    sometimes!(next_key.is_some(), "split: drop continues in another entry");
    sometimes!(next_key.is_none(), "split: moved rows dropped");
    left.dropped = next_key.is_none();
    left.position = next_key.unwrap_or_default().into();

    // `unlist` removes a list's row together with its index entries and its share of the counters.
    for key in keys_to_delete {
        if key.get(number.len()) == Some(&keys::LIST) {
            unlist(overlay, &key)?;
        } else {
            overlay.delete(key);
        }
    }
    serving.write(overlay);
    Ok(())
}
