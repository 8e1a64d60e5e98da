//! Splits after a quorum loss. The surviving logs of the metadata group, the source and the target may end in different
//! phases of a split, so that some slots are served by two shards, or by none.
//!
//! Each split is brought to the furthest phase that any of the three has reached:
//!
//! | what one of them knows | what is done offline |
//! |---|---|
//! | it was aborted, and neither shard has acted on a commit | the source keeps the slots, and the target is retired |
//! | the slots were frozen, or anything later | the target gets the rows that it lacks and serves them, and the source is frozen |
//! | neither | a commit is taken back. The recovered cluster compares the rows again, and goes on |
//!
//! The recovered cluster deletes the spare rows of the last split. It expects only one split to be under way, so those of
//! earlier ones are deleted here.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{BeginArrival, DropSlots, EndArrival, HoldSlots, ImportRows};
use mainstay_api::record::split_record::Phase;
use mainstay_api::record::{SlotsLeft, SplitRecord, SplitsRecord};
use mainstay_base::sometimes;
use mainstay_storage::{StateBatch, StorageError};
use prost::Message;

use crate::overlay::Overlay;
use crate::serving::ServedSlots;
use crate::{Placement, RecoveredShard, Shard, corrupt, moving};

/// The most rows that one batch deletes.
const DROPPED_TOGETHER: u32 = 1_000;

/// Why the shards of a split cannot be reconciled.
#[derive(Debug, PartialEq, Eq)]
pub enum SplitError {
    /// The source has deleted rows that the target does not have.
    RowsLost {
        /// The shard that was split.
        source: u32,
        /// The new shard.
        target: u32,
    },
    /// This shard has frozen slots for a split that comes after one of which no group knows.
    UnknownSplits(u32),
    /// The store failed, or holds bytes that do not decode.
    Store(StorageError),
}

impl From<StorageError> for SplitError {
    fn from(error: StorageError) -> Self {
        Self::Store(error)
    }
}

/// The result of [`reconcile_splits`].
#[derive(Debug)]
pub struct ReconciledSplits {
    /// The table of slots.
    pub placement: Placement,
    /// The splits whose targets were filled from their sources. What a target did since it served is lost.
    pub copied_again: Vec<SplitRecord>,
}

/// Makes all groups agree on which shard serves which slots, after a quorum loss has cut their logs in different phases
/// of a split. `groups` has the metadata group and then each shard that it knows, and gains the targets of splits that
/// only their sources know. `first_shards` is the number of shards with which the cluster was founded.
///
/// # Errors
/// If rows are lost or cannot be read. Then the groups are of no use.
pub fn reconcile_splits(
    groups: &mut Vec<RecoveredShard>,
    first_shards: u32,
) -> Result<ReconciledSplits, SplitError> {
    let stored = group(groups, crate::METADATA_GROUP)?.shard.splits()?;
    let mut record = stored.clone();
    add_unknown_splits(groups, &mut record, first_shards)?;

    let last_target = first_shards + record.splits.len() as u32;
    let mut copied_again = Vec::new();
    for split in &mut record.splits {
        let is_last = split.target == last_target;
        let source = group(groups, split.source)?.shard.serving()?;
        let target = group(groups, split.target)?.shard.serving()?;

        // The metadata group's log may end with an abort that a deposed leader had proposed in vain. That is so if the
        // target serves or the source deletes rows: both happen only after the split's commit, and cannot be undone.
        let was_handed_over = target.has_arrived() || source.has_begun_to_drop(split.target);
        let knows_abort =
            split.is_aborted() || source.has_undone(split.target) || target.is_retired();
        let was_aborted = knows_abort && !was_handed_over;
        // A freeze is where the source stops serving the slots.
        let was_frozen =
            split.is_published() || source.has_left_to(split.target) || target.has_arrived();

        if was_aborted {
            finish_abort(groups, split, is_last)?;
        } else if was_frozen || !is_last {
            // Only the last split may stay under way, so an earlier one that was not aborted must have been handed over.
            if !target.has_arrived() {
                fill_target(groups, split)?;
                copied_again.push(split.clone());
            }
            finish_handover(groups, split, is_last)?;
        } else if split.verified_digest.is_some() {
            // The source has lost the freeze, so its rows change again, and the copy must be verified anew.
            split.verified_digest = None;
            split.is_abortable = true;
        }
    }
    forget_unknown_aborts(groups, last_target)?;

    if record != stored {
        let metadata = &group(groups, crate::METADATA_GROUP)?.shard;
        let mut batch = StateBatch::new();
        batch.put(metadata.keys().splits(), record.encode_to_vec());
        metadata.store().write(batch)?;
    }

    Ok(ReconciledSplits {
        placement: Placement::of(first_shards, &record),
        copied_again,
    })
}

fn group(groups: &[RecoveredShard], number: u32) -> Result<&RecoveredShard, StorageError> {
    groups
        .get(number as usize)
        .ok_or_else(|| corrupt("the splits", "they name a shard too many"))
}

/// Adds the splits whose beginning the metadata group has lost, but for which a shard has frozen slots, that is,
/// stopped serving them. Each gets an empty target in `groups`.
fn add_unknown_splits(
    groups: &mut Vec<RecoveredShard>,
    record: &mut SplitsRecord,
    first_shards: u32,
) -> Result<(), SplitError> {
    let mut unknown = Vec::new();
    for (source, recovered) in (0..).zip(groups.iter()) {
        let handed_off = recovered.shard.serving()?.0.left.into_iter();
        let is_unknown = |left: &SlotsLeft| left.target as usize >= groups.len();
        unknown.extend(handed_off.filter(is_unknown).map(|left| SplitRecord {
            source,
            target: left.target,
            from: left.from,
            to: left.to,
            phase: Phase::Copying as i32,
            ..SplitRecord::default()
        }));
    }
    unknown.sort_by_key(|split| split.target);

    for split in unknown {
        // Groups are numbered without gaps.
        if split.target as usize != groups.len() {
            return Err(SplitError::UnknownSplits(split.source));
        }

        let store = Arc::clone(&group(groups, split.source)?.shard.store);
        groups.push(RecoveredShard::empty(split.target, store)?);
        record.shards = first_shards;
        record.splits.push(split);
    }
    Ok(())
}

/// Makes the shards forget aborts of splits that the metadata group has lost. Their numbers will be given out again, and a
/// shard would refuse the freeze of such a split.
fn forget_unknown_aborts(groups: &[RecoveredShard], last_target: u32) -> Result<(), StorageError> {
    for RecoveredShard { shard, .. } in groups {
        if shard.serving()?.0.aborted_through > last_target {
            change_slots(shard, |_, serving| {
                serving.0.aborted_through = last_target;
                Ok(())
            })?;
        }
    }
    Ok(())
}

/// Completes the abort of a split offline: the source serves the slots again, and the target never serves any.
///
/// If this is the last split, the recovered cluster deletes the copied rows. Those of earlier ones are deleted here.
fn finish_abort(
    groups: &[RecoveredShard],
    split: &mut SplitRecord,
    is_last: bool,
) -> Result<(), StorageError> {
    for number in [split.source, split.target] {
        change_slots(&group(groups, number)?.shard, |_, serving| {
            serving.undo(number, split.target);
            Ok(())
        })?;
    }

    let target = &group(groups, split.target)?.shard;
    if !is_last {
        drop_rows(target, split.target)?;
    }
    let has_dropped = target.serving()?.has_dropped(split.target);
    split.is_abortable = false;
    split.set_phase(if has_dropped {
        Phase::Aborted
    } else {
        Phase::Aborting
    });
    Ok(())
}

/// Completes a split offline whose target serves the slots: the source stops serving them.
///
/// If this is the last split, the recovered cluster deletes the source's spare rows. Those of earlier ones are deleted
/// here.
fn finish_handover(
    groups: &[RecoveredShard],
    split: &mut SplitRecord,
    is_last: bool,
) -> Result<(), StorageError> {
    let source = &group(groups, split.source)?.shard;
    let hold = HoldSlots {
        slots: Some(SlotsLeft {
            target: split.target,
            from: split.from,
            to: split.to,
            ..SlotsLeft::default()
        }),
    };
    change_slots(source, |_, serving| {
        let was_serving = serving.freeze(&hold);
        sometimes!(was_serving, "recovery: source of a split frozen offline");
        Ok(())
    })?;

    if !is_last {
        drop_rows(source, split.target)?;
    }
    let has_dropped = source.serving()?.has_dropped(split.target);
    split.is_abortable = false;
    split.abort = None;
    split.set_phase(if has_dropped {
        Phase::Done
    } else {
        Phase::Served
    });
    Ok(())
}

/// Completes the copy of a split offline: makes the target's rows those of the source, and lets it serve them. Fails if
/// the source has begun to delete them.
fn fill_target(groups: &mut [RecoveredShard], split: &SplitRecord) -> Result<(), SplitError> {
    let source = group(groups, split.source)?;
    let target = group(groups, split.target)?;
    let source_slots = source.shard.serving()?;
    if source_slots.has_begun_to_drop(split.target) {
        return Err(SplitError::RowsLost {
            source: split.source,
            target: split.target,
        });
    }

    sometimes!("recovery: target of a split filled offline");
    // A session is one attempt to copy. Its number must differ from the one that the target has, and from 0, which
    // stands for none.
    let session = target.shard.serving()?.0.session.wrapping_add(1).max(1);
    change_slots(&target.shard, |_, serving| {
        serving.begin(&BeginArrival { session });
        Ok(())
    })?;
    copy_rows(&source.shard, &target.shard, split, session)?;

    // Neither time nor the sequence numbers of messages between workflows may run backwards, and the rows mean what they
    // meant at the source's feature level.
    let end = EndArrival {
        session,
        now_ns: source.shard.now()?.max(target.shard.now()?),
        sequence_base: source_slots.sequence_base() + source.applied,
    };
    let level = source.shard.level()?.max(target.shard.level()?);
    change_slots(&target.shard, |overlay, serving| {
        serving.end(&end);
        let keys = overlay.keys;
        overlay.put(keys.now(), Bytes::from(end.now_ns.to_be_bytes().to_vec()));
        if level > mainstay_base::features::FIRST {
            overlay.put(keys.level(), Bytes::from(level.to_be_bytes().to_vec()));
        }
        Ok(())
    })?;

    // `end_ns` is the time up to which a shard has what happened in its slots. A frozen source went on with its other
    // slots, and may be later than the target, which served these from the hand-over on. What the target did after its
    // own end is lost, so the earlier of the two times counts.
    let end_ns = if source_slots.has_left_to(split.target) {
        source.end_ns.min(target.end_ns)
    } else {
        source.end_ns
    };
    if let Some(target) = groups.get_mut(split.target as usize) {
        target.end_ns = end_ns;
    }
    Ok(())
}

/// Imports all rows in which the target differs from the source.
fn copy_rows(
    source: &Shard,
    target: &Shard,
    split: &SplitRecord,
    session: u64,
) -> Result<(), StorageError> {
    let mut next = Some(Vec::new());
    let mut number = 0;

    while let Some(position) = next {
        let differences = source.differences(target, (split.from, split.to), &position)?;
        next = differences.next;
        number += 1;

        let import = ImportRows {
            session,
            number,
            rows: differences.rows,
        };
        change_slots(target, |overlay, serving| {
            moving::import(overlay, serving, &import).map(drop)
        })?;
    }
    Ok(())
}

/// Deletes the rows of the slots that a shard has given up in the split with this target.
fn drop_rows(shard: &Shard, target: u32) -> Result<(), StorageError> {
    let drop_slots = DropSlots {
        target,
        rows_max: DROPPED_TOGETHER,
    };
    let has_spare_rows =
        |serving: ServedSlots| serving.has_left_to(target) && !serving.has_dropped(target);

    while has_spare_rows(shard.serving()?) {
        change_slots(shard, |overlay, serving| {
            moving::drop_some(overlay, serving, &drop_slots)
        })?;
    }
    Ok(())
}

/// Carries out a step of a split offline, as an entry of the log would, and writes its changes in one batch.
fn change_slots(
    shard: &Shard,
    step: impl FnOnce(&mut Overlay<'_>, &mut ServedSlots) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let mut overlay = Overlay::new(shard.keys(), shard.store());
    let mut serving = ServedSlots::read(&overlay)?;

    step(&mut overlay, &mut serving)?;

    serving.write(&mut overlay);
    shard.store().write(overlay.into_batch())
}
