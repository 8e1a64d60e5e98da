//! Maintains the rows of lists: the visibility records in list order, and what leads to them. That
//! is a *pointer* from each run id, an index of runs by workflow id, and a *posting* (an index
//! entry) for each value of the record. There are also counters of runs by status.
//!
//! All of it is written in the same batch as the change that causes it, so lists are never behind.
//! The old record is read first, to remove its postings and lower its counter.
//!
//! Counters are kept for ranges of [`SLOTS_COUNTED`] slots, so a split at a boundary between two
//! ranges can move whole counters.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstay_api::record::{ListSpace as Space, VisibilityRecord};
use mainstay_base::{EntityKind, SLOT_COUNT, Slot};
use mainstay_engine::EntityKey;
use mainstay_storage::{StateView, StorageError};
use mainstay_visibility::index;
use prost::Message;

use crate::index::{ListPosition, ListSpace};
use crate::keys::{Keys, after};
use crate::overlay::Overlay;
use crate::{corrupt, isolation};

/// How many consecutive slots share their counters.
pub(crate) const SLOTS_COUNTED: u16 = 256;

const _: () = assert!(
    SLOT_COUNT.is_multiple_of(SLOTS_COUNTED),
    "a split could not take whole counters along"
);

/// Inserts the visibility record of a run, replacing its previous one.
pub(crate) fn put(overlay: &mut Overlay<'_>, row: &VisibilityRecord) -> Result<(), StorageError> {
    let keys = overlay.keys;
    let pointer_key = keys.listed(&row.namespace_id, &row.run_id);
    let row_key = keys.list_row(row);
    let old_row = take_old_row(overlay, &pointer_key, Some(&row_key))?;

    overlay.put(pointer_key, row_key.clone().into());
    overlay.put(row_key, row.encode_to_vec().into());
    let is_workflow = row.space() == Space::Unspecified;
    if is_workflow {
        overlay.put(keys.listed_run_of_workflow(row), Bytes::new());
    }

    reindex(overlay, old_row.as_ref(), Some(row))
}

/// Removes a run from the lists. Only the namespace id, workflow id and run id of `row` are used.
pub(crate) fn remove(
    overlay: &mut Overlay<'_>,
    row: &VisibilityRecord,
) -> Result<(), StorageError> {
    let keys = overlay.keys;
    let pointer_key = keys.listed(&row.namespace_id, &row.run_id);
    let old_row = take_old_row(overlay, &pointer_key, None)?;

    overlay.delete(pointer_key);
    overlay.delete(keys.listed_run_of_workflow(row));
    reindex(overlay, old_row.as_ref(), None)
}

/// The entity that a visibility record belongs to. The record of a batch job has the job's id in
/// place of the entity id.
pub(crate) fn entity_of(row: &VisibilityRecord) -> EntityKey {
    let kind = if ListSpace::of(row) == ListSpace::Batches {
        EntityKind::BatchJob
    } else {
        EntityKind::Workflow
    };
    EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: kind.entity_id(&row.workflow_id),
    }
}

/// Removes the visibility records of an entity that is no workflow. They have no index by entity,
/// so the namespace's lists of such entities are scanned.
pub(crate) fn remove_unindexed(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
) -> Result<(), StorageError> {
    let mut rows = Vec::new();
    for space in [
        ListSpace::Schedules,
        ListSpace::Batches,
        ListSpace::NexusOperations,
        ListSpace::Activities,
    ] {
        let from = overlay.keys.list_space(&entity.namespace_id, space);
        rows.extend(isolation::find(overlay, &from, |row| {
            entity_of(row) == *entity
        })?);
    }

    for row in &rows {
        remove(overlay, row)?;
    }
    Ok(())
}

/// Reads and deletes the visibility record that a pointer leads to. It is not deleted if its key is
/// `new_key`, where the caller is about to overwrite it.
fn take_old_row(
    overlay: &mut Overlay<'_>,
    pointer_key: &[u8],
    new_key: Option<&[u8]>,
) -> Result<Option<VisibilityRecord>, StorageError> {
    let Some(old_key) = overlay.value(pointer_key)? else {
        return Ok(None);
    };
    // Following a damaged pointer could delete a row of another shard.
    if !overlay.keys.owns(&old_key) {
        return Err(corrupt(
            "a pointer to a list row",
            "it leads out of the shard",
        ));
    }

    let old_row = overlay
        .value(&old_key)?
        .map(VisibilityRecord::decode)
        .transpose()
        .map_err(|error| corrupt("a list row", error))?;
    if new_key != Some(old_key.as_ref()) {
        overlay.delete(old_key.to_vec());
    }
    Ok(old_row)
}

/// Replaces the postings (index entries of values) and the status count of the `old` record with those
/// of the `new` one. `None` stands for no record. It writes only what differs.
fn reindex(
    overlay: &mut Overlay<'_>,
    old: Option<&VisibilityRecord>,
    new: Option<&VisibilityRecord>,
) -> Result<(), StorageError> {
    let keys = overlay.keys;

    let postings_of =
        |row: Option<&VisibilityRecord>| row.map(|row| posting_keys(keys, row)).unwrap_or_default();
    let old_postings = postings_of(old);
    let new_postings = postings_of(new);
    for key in old_postings.difference(&new_postings) {
        overlay.delete(key.clone());
    }
    for key in new_postings.difference(&old_postings) {
        overlay.put(key.clone(), Bytes::new());
    }

    let counter_of = |row: Option<&VisibilityRecord>| match row {
        Some(row) if index::is_counted(row) => counter(keys, row).map(Some),
        _ => Ok(None),
    };
    let old_counter = counter_of(old)?;
    let new_counter = counter_of(new)?;
    if old_counter != new_counter {
        if let Some(key) = old_counter {
            add_to_counter(overlay, key, -1)?;
        }
        if let Some(key) = new_counter {
            add_to_counter(overlay, key, 1)?;
        }
    }
    Ok(())
}

/// The keys of all postings of a visibility record.
pub(crate) fn posting_keys(keys: Keys, row: &VisibilityRecord) -> BTreeSet<Vec<u8>> {
    let space = ListSpace::of(row);
    let position = ListPosition::of(row);

    let key_of = |posting: Vec<u8>| {
        let prefix = keys.postings(&row.namespace_id, space, &posting);
        keys.posting(&prefix, position.time_ns, &position.run_id)
    };
    index::postings(row).into_iter().map(key_of).collect()
}

/// The key of the counter that counts a visibility record.
///
/// # Errors
/// If the record is damaged, so that its status does not fit into a byte.
pub(crate) fn counter(keys: Keys, row: &VisibilityRecord) -> Result<Vec<u8>, StorageError> {
    let slot = Slot::of(&row.namespace_id, &row.workflow_id).get();
    let status = u8::try_from(row.status).map_err(|e| corrupt("the status of a list row", e))?;
    Ok(keys.counter(&row.namespace_id, slot / SLOTS_COUNTED, status))
}

/// Adds `change` to a counter. A counter at zero has no row.
fn add_to_counter(
    overlay: &mut Overlay<'_>,
    key: Vec<u8>,
    change: i64,
) -> Result<(), StorageError> {
    let old_count = match overlay.value(&key)? {
        Some(value) => decode_counter(&value)?,
        None => 0,
    };

    let count = old_count.saturating_add(change);
    if count > 0 {
        overlay.put(key, Bytes::copy_from_slice(&count.to_be_bytes()));
    } else {
        overlay.delete(key);
    }
    Ok(())
}

fn decode_counter(value: &[u8]) -> Result<i64, StorageError> {
    let bytes = <[u8; 8]>::try_from(value).map_err(|e| corrupt("a counter", e))?;
    Ok(i64::from_be_bytes(bytes))
}

/// How many runs of a namespace have each status, by the status's number. The slots in `moved`,
/// which a split has given to another shard, are left out.
pub(crate) fn counts(
    keys: Keys,
    view: &dyn StateView,
    namespace_id: &str,
    moved: std::ops::Range<u32>,
) -> Result<BTreeMap<i32, i64>, StorageError> {
    let prefix = keys.counters(namespace_id);
    // Each counter covers a range of `SLOTS_COUNTED` slots and one status. Status 0 gives the first key of a range.
    let first_counter_from =
        |slot: u32| keys.counter(namespace_id, (slot as u16).div_ceil(SLOTS_COUNTED), 0);
    let moved_from = first_counter_from(moved.start);
    let moved_to = first_counter_from(moved.end);

    let mut counts = BTreeMap::new();
    let mut failure = None;
    view.scan(&prefix, &after(&prefix), &mut |key, value| {
        let is_moved = (moved_from.as_slice()..moved_to.as_slice()).contains(&key);
        match decode_counter(value) {
            Ok(_) if is_moved => {}
            Ok(count) => {
                // The status is the last byte of a counter's key.
                let status = key.last().copied().map_or(0, i32::from);
                *counts.entry(status).or_default() += count;
            }
            Err(error) => failure = Some(error),
        }
        failure.is_none()
    })?;

    failure.map_or(Ok(counts), Err)
}
