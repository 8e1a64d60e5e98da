//! Which shard serves which slots: the cluster's first shards are equal ranges, and each split since gave some of a shard's slots to a
//! new one. The splits are rows of the metadata group; the table is what they come to.
//!
//! A node may use an old table. Then it asks the wrong shard, which knows that it does not serve the slot ([`crate::ServedSlots`]), and the node
//! tries again.

use mainstay_api::admin::ShardSlots;
use mainstay_api::log::{AbortSplit, CommitSplit, PutSplit};
use mainstay_api::record::{SplitRecord, SplitsRecord, split_record::Phase};
use mainstay_base::SLOT_COUNT;
use mainstay_engine::Error;
use mainstay_storage::StorageError;
use prost::Message;

use crate::apply::Effect;
use crate::control::replicas;
use crate::listed::SLOTS_COUNTED;
use crate::overlay::Overlay;
use crate::{Shard, decode_or_default};

/// What the row is called if it does not decode.
const WHAT: &str = "the splits";

/// The most splits that a cluster may have. Slots that share counters are never split apart, so in practice there are fewer.
pub const SPLITS_MAX: u32 = (SLOT_COUNT / SLOTS_COUNTED) as u32;

/// Begins a split, or takes it to a later phase. Returns no effect if nothing changes.
pub(crate) fn put(overlay: &mut Overlay<'_>, put: &PutSplit) -> Result<Vec<Effect>, StorageError> {
    let key = overlay.keys.splits();
    let mut record = decode_or_default(WHAT, overlay.value(&key)?)?;

    // No split begins while a replica of its source is being moved.
    let begins = |split: &SplitRecord| split.phase() == Phase::Copying;
    if let Some(split) = put.split.as_ref().filter(|split| begins(split))
        && replicas::is_moving(overlay, split.source)?
    {
        return Ok(Vec::new());
    }

    let Some(split) = put
        .split
        .as_ref()
        .filter(|_| begin_or_advance(&mut record, put))
    else {
        return Ok(Vec::new());
    };
    overlay.put(key, record.encode_to_vec().into());

    let mut effects = Vec::new();
    if begins(split) {
        // The replicas are announced before the table has the shard, so that the node which opens it knows where it belongs.
        effects.extend(replicas::follow_split(overlay, split)?);
    }
    effects.push(Effect::SplitsChanged(Box::new(record)));
    Ok(effects)
}

/// Adds a new split to the record, or moves a known one to its next phase. Returns false if `put` does neither, as when it
/// is the late proposal of a former leader.
fn begin_or_advance(record: &mut SplitsRecord, put: &PutSplit) -> bool {
    let Some(split) = put.split.clone() else {
        return false;
    };
    // The first split records how many shards the cluster was founded with.
    if record.splits.is_empty() {
        record.shards = put.shards;
    }

    // New shards are numbered in the order of their splits, after the founding ones.
    let Some(position) = split
        .target
        .checked_sub(record.shards + 1)
        .map(|position| position as usize)
    else {
        return false;
    };

    if position == record.splits.len() {
        let are_earlier_over = record.splits.iter().all(SplitRecord::is_over);
        let is_new = split.phase() == Phase::Copying
            && split.from < split.to
            && split.to <= u32::from(SLOT_COUNT);
        // A group without voters would never be made.
        if are_earlier_over && is_new && !split.voters.is_empty() && position < SPLITS_MAX as usize
        {
            record.splits.push(split);
            return true;
        }
        return false;
    }

    let Some(stored) = record.splits.get_mut(position) else {
        return false;
    };
    let is_same = (stored.source, stored.from, stored.to) == (split.source, split.from, split.to);
    // In `Copying` the rows are copied to the target. In `Served` the target serves the slots, and in `Done` the source
    // has deleted its rows of them.
    let is_next = match (stored.phase(), split.phase()) {
        // A split that can still be aborted must be committed first.
        (Phase::Copying, Phase::Served | Phase::Done) => !stored.is_abortable,
        (Phase::Served, Phase::Done) | (Phase::Aborting, Phase::Aborted) => true,
        _ => false,
    };
    if !is_same || !is_next {
        return false;
    }

    stored.phase = split.phase;
    true
}

/// Commits a split, so that it can no longer be aborted, and records the digest of the verified copy. This must happen
/// before the target shard serves the slots, since from then on it changes the copied rows.
pub(crate) fn commit(
    overlay: &mut Overlay<'_>,
    commit: &CommitSplit,
) -> Result<Result<Vec<Effect>, Error>, StorageError> {
    decide(overlay, commit.target, |split| {
        if split.is_aborted() {
            return Err(format!("the split of shard {} was aborted", split.source));
        }

        // Two leaders may each have verified a copy. Only the first one's rows may be handed over.
        let first_digest = *split.verified_digest.get_or_insert(commit.verified_digest);
        if first_digest != commit.verified_digest {
            return Err(format!(
                "the split of shard {} was committed with other rows",
                split.source
            ));
        }

        split.is_abortable = false;
        Ok(())
    })
}

/// Aborts a split, unless it is committed. A repetition succeeds.
pub(crate) fn abort(
    overlay: &mut Overlay<'_>,
    abort: &AbortSplit,
) -> Result<Result<Vec<Effect>, Error>, StorageError> {
    decide(overlay, abort.target, |split| {
        if split.is_aborted() {
            return Ok(());
        }
        if !split.is_abortable {
            return Err(format!(
                "the split of shard {} can only go forward: shard {} may serve its slots already",
                split.source, split.target
            ));
        }

        split.set_phase(Phase::Aborting);
        split.is_abortable = false;
        split.abort.clone_from(&abort.abort);
        Ok(())
    })
}

/// Changes the record of the split with this target, unless `change` says why that is refused.
fn decide(
    overlay: &mut Overlay<'_>,
    target: u32,
    change: impl FnOnce(&mut SplitRecord) -> Result<(), String>,
) -> Result<Result<Vec<Effect>, Error>, StorageError> {
    let key = overlay.keys.splits();
    let mut record: SplitsRecord = decode_or_default(WHAT, overlay.value(&key)?)?;

    let split = record
        .splits
        .iter_mut()
        .find(|split| split.target == target);
    let outcome = split
        .ok_or_else(|| format!("no split makes a shard {target}"))
        .and_then(change);
    if let Err(refusal) = outcome {
        return Ok(Err(Error::FailedPrecondition(refusal)));
    }

    overlay.put(key, record.encode_to_vec().into());
    Ok(Ok(vec![Effect::SplitsChanged(Box::new(record))]))
}

/// The split that is under way, if this shard is its source or its target.
pub(crate) fn under_way(
    overlay: &Overlay<'_>,
    group: u32,
) -> Result<Option<SplitRecord>, StorageError> {
    let record: SplitsRecord = decode_or_default(WHAT, overlay.value(&overlay.keys.splits())?)?;
    let mut unfinished = record.splits.into_iter().filter(|split| !split.is_over());
    Ok(unfinished.find(|split| split.source == group || split.target == group))
}

impl Shard {
    /// The splits of the cluster, as this group's log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn splits(&self) -> Result<SplitsRecord, StorageError> {
        decode_or_default(WHAT, self.store().get(&self.keys().splits())?)
    }
}

/// The routing table: the shard of each slot.
#[derive(Debug)]
pub struct Placement {
    /// The shard of each slot, by slot.
    groups: Vec<u32>,
    /// How many shards the cluster was founded with.
    shards: u32,
    splits: Vec<SplitRecord>,
    ranges: Vec<ShardSlots>,
}

impl Placement {
    /// Builds the table from slots to shards for a cluster that was founded with `shards` shards, and has had these
    /// splits since. A split counts once it is published, which is when its target serves the slots.
    #[must_use]
    pub fn of(shards: u32, record: &SplitsRecord) -> Self {
        debug_assert!(
            (1..=u32::from(SLOT_COUNT)).contains(&shards),
            "each shard has a slot"
        );

        let founding_shard = |slot: u16| 1 + u32::from(slot) * shards / u32::from(SLOT_COUNT);
        let mut groups: Vec<u32> = (0..SLOT_COUNT).map(founding_shard).collect();

        for split in record.splits.iter().filter(|split| split.is_published()) {
            for group in groups
                .get_mut(split.from as usize..split.to as usize)
                .unwrap_or_default()
            {
                *group = split.target;
            }
        }

        let mut ranges: Vec<ShardSlots> = Vec::new();
        for (slot, group) in (0u32..).zip(&groups) {
            match ranges.last_mut() {
                Some(last) if last.group == *group => last.to = slot + 1,
                _ => ranges.push(ShardSlots {
                    group: *group,
                    from: slot,
                    to: slot + 1,
                }),
            }
        }
        debug_assert_eq!(
            ranges.last().map(|last| last.to),
            Some(u32::from(SLOT_COUNT)),
            "every slot has a shard"
        );
        Self {
            groups,
            shards,
            splits: record.splits.clone(),
            ranges,
        }
    }

    /// The table as it was before the split that made the shard `target` was published.
    #[must_use]
    pub fn before(&self, target: u32) -> Self {
        let mut splits = self.splits.clone();
        for split in splits.iter_mut().filter(|split| split.target == target) {
            split.phase = Phase::Copying as i32;
        }

        Self::of(
            self.shards,
            &SplitsRecord {
                splits,
                ..SplitsRecord::default()
            },
        )
    }

    /// The group that serves a slot.
    #[must_use]
    pub fn group_of(&self, slot: u16) -> u32 {
        self.groups.get(usize::from(slot)).copied().unwrap_or(1)
    }

    /// How many shards the cluster was founded with.
    #[must_use]
    pub fn first_shards(&self) -> u32 {
        self.shards
    }

    /// How many shards exist, including one that serves nothing yet and those of aborted splits.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.shards + self.splits.len() as u32
    }

    /// The groups that serve slots.
    #[must_use]
    pub fn serving(&self) -> Vec<u32> {
        let has_no_slots = |group: &u32| {
            self.splits
                .iter()
                .any(|split| split.target == *group && !split.is_published())
        };
        (1..=self.shards())
            .filter(|group| !has_no_slots(group))
            .collect()
    }

    /// The splits, oldest first.
    #[must_use]
    pub fn splits(&self) -> &[SplitRecord] {
        &self.splits
    }

    /// The split that is under way. Meanwhile two shards may have rows of the same slots.
    #[must_use]
    pub fn under_way(&self) -> Option<&SplitRecord> {
        self.splits.iter().find(|split| !split.is_over())
    }

    /// The ranges of slots, in order.
    #[must_use]
    pub fn ranges(&self) -> Vec<ShardSlots> {
        self.ranges.clone()
    }

    /// The slots that a shard serves.
    #[must_use]
    pub fn slots_of(&self, shard: u32) -> std::ops::Range<u32> {
        self.ranges
            .iter()
            .find(|range| range.group == shard)
            .map_or(0..0, |range| range.from..range.to)
    }

    /// The range of slots that a split would take from this shard: its upper half, rounded so that slots which share counters
    /// stay together.
    ///
    /// # Errors
    /// A sentence that says why it cannot be split.
    pub fn half_of(&self, shard: u32) -> Result<(u32, u32), String> {
        let is_retired = |split: &SplitRecord| split.target == shard && split.is_aborted();
        if self.splits.iter().any(is_retired) {
            return Err(format!(
                "shard {shard} has no slots, since the split that made it was aborted"
            ));
        }

        let Some(range) = self.ranges.iter().find(|range| range.group == shard) else {
            return Err(format!(
                "there is no shard {shard}; the shards are 1 to {}",
                self.shards()
            ));
        };

        let step = u32::from(SLOTS_COUNTED);
        let middle = (range.from + (range.to - range.from) / 2).next_multiple_of(step);
        if middle <= range.from || middle >= range.to {
            let slots = range.to - range.from;
            return Err(format!(
                "shard {shard} has {slots} slots, and {step} are not split further"
            ));
        }
        debug_assert!(
            middle.is_multiple_of(step),
            "counters of some slots stay together"
        );
        Ok((middle, range.to))
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::SplitVoter;

    use super::*;

    fn split(source: u32, target: u32, slots: (u32, u32), phase: Phase) -> PutSplit {
        let (from, to) = slots;
        let split = SplitRecord {
            source,
            target,
            from,
            to,
            phase: phase as i32,
            voters: vec![SplitVoter::default()],
            ..SplitRecord::default()
        };
        PutSplit {
            split: Some(split),
            shards: 4,
        }
    }

    #[test]
    fn a_split_goes_through_its_phases_in_order_and_one_at_a_time() {
        let mut record = SplitsRecord::default();
        let half = Placement::of(4, &record).half_of(2).expect("can be split");
        assert_eq!(half, (6_144, 8_192));
        assert!(
            !begin_or_advance(&mut record, &split(2, 6, half, Phase::Copying)),
            "5 is next"
        );
        let mut nobody = split(2, 5, half, Phase::Copying);
        nobody
            .split
            .iter_mut()
            .for_each(|split| split.voters.clear());
        assert!(
            !begin_or_advance(&mut record, &nobody),
            "nobody would make it"
        );
        assert!(begin_or_advance(
            &mut record,
            &split(2, 5, half, Phase::Copying)
        ));
        assert!(
            !begin_or_advance(&mut record, &split(2, 5, half, Phase::Copying)),
            "it is there"
        );
        assert!(
            !begin_or_advance(&mut record, &split(1, 6, (2_048, 4_096), Phase::Copying)),
            "one at a time"
        );
        let table = Placement::of(4, &record);
        assert_eq!(
            (table.group_of(7_000), table.shards(), table.serving()),
            (2, 5, vec![1, 2, 3, 4])
        );
        assert!(begin_or_advance(
            &mut record,
            &split(2, 5, half, Phase::Served)
        ));
        let table = Placement::of(4, &record);
        assert_eq!(
            (
                table.group_of(6_143),
                table.group_of(6_144),
                table.group_of(8_192)
            ),
            (2, 5, 3)
        );
        assert!(table.under_way().is_some());
        assert!(begin_or_advance(
            &mut record,
            &split(2, 5, half, Phase::Done)
        ));
        assert!(
            !begin_or_advance(&mut record, &split(2, 5, half, Phase::Served)),
            "too late"
        );
        assert!(begin_or_advance(
            &mut record,
            &split(5, 6, (7_168, 8_192), Phase::Copying)
        ));
        assert_eq!(Placement::of(4, &record).ranges().len(), 5);
    }

    #[test]
    fn shards_are_split_down_to_what_shares_counters() {
        let mut record = SplitsRecord::default();
        for target in 2.. {
            let table = Placement::of(1, &record);
            let widest = table
                .ranges()
                .into_iter()
                .max_by_key(|range| range.to - range.from)
                .expect("there is one");
            let Ok((from, to)) = table.half_of(widest.group) else {
                break;
            };
            let split = SplitRecord {
                source: widest.group,
                target,
                from,
                to,
                phase: 3,
                ..SplitRecord::default()
            };
            record.splits.push(split);
        }
        assert_eq!(record.splits.len() as u32 + 1, SPLITS_MAX);
        let table = Placement::of(1, &record);
        assert!(
            table
                .half_of(1)
                .expect_err("is refused")
                .contains("256 slots")
        );
        assert!(
            table
                .half_of(99)
                .expect_err("is refused")
                .ends_with("the shards are 1 to 64")
        );
    }
}
