//! The contract of splits: one shard at most serves a slot, and a new shard begins with the rows that the old one has
//! frozen.
//!
//! No node knows how far all three groups of a split are: its own replicas may lag. This oracle reads each group at the
//! replica that applies an entry first, so it always has the committed state of all of them. It decodes the rows
//! itself, and shares no judgement with the code under test.
//!
//! Checks are skipped while the newest state of a group cannot be read, as on a node that starts or is damaged.

mod order;
mod repeats;
mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::{SlotsRecord, SplitRecord};
use mainstay_base::mark::Fact;
use mainstay_base::{knob, sometimes};
use mainstay_consensus::applied_index;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_sim_runtime::{Disk, NodeHandle, marks, trace};
use prost::Message;
use tokio::sync::oneshot;

use super::{contracts, state_follows_history};
use crate::violation::{Invariant, violated};
use repeats::Repeats;
pub(crate) use rows::PLANTED;
use rows::Snapshot;

/// The old shard keeps moved rows for 15 seconds, by a clock that may drift.
const KEPT_FOR_LISTS: Duration = Duration::from_secs(14);
/// The timeout of a freeze, and the shorter value of its knob. Both allow for drift, too.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(29);
const SHORT_FREEZE_TIMEOUT: Duration = Duration::from_millis(4_500);
/// The key of a shard's [`SlotsRecord`], without the shard's number.
const SLOTS_KEY: &[u8] = b"\0slots";

/// Checks each entry that these nodes apply from now on. `reporter` is a machine that outlives them.
pub(crate) fn watch(disks: Vec<Arc<Disk>>, reporter: &NodeHandle) {
    let mut report = reporting_through(reporter);
    let mut committed = Committed::default();
    contracts::listen(move |node, fact| {
        let Fact::Applied { group, index } = fact else {
            return;
        };

        let checked = marks::unobserved(|| committed.follow(node, &disks[node], group, index));
        sometimes!(
            checked == Ok(Checked::Copy),
            "split: copy compared with the committed rows"
        );
        if let Err(breach) = checked {
            report(breach);
        }
    });
}

/// Checks from now on that no step of a split would act a second time. That copies a shard at each step, so it is for
/// small ones.
pub(crate) fn watch_repeats(disks: Vec<Arc<Disk>>, reporter: &NodeHandle) {
    let mut report = reporting_through(reporter);
    let mut repeats = Repeats::default();
    contracts::listen(move |node, fact| {
        if let Fact::Applied { group, index } = fact
            && let Err(breach) = marks::unobserved(|| repeats.follow(&disks[node], group, index))
        {
            report(breach);
        }
    });
}

/// Returns a function that ends the run with a breach. A node would take a panic in its apply for a bug of its own, so
/// a task of another machine does that.
fn reporting_through(reporter: &NodeHandle) -> impl FnMut(String) + use<> {
    let (report, reported) = oneshot::channel::<String>();
    drop(reporter.spawn(async move {
        if let Ok(breach) = reported.await {
            violated(Invariant::SplitsKeepRows, breach);
        }
    }));

    let mut report = Some(report);
    move |breach| {
        let _is_awaited = report.take().map(|report| report.send(breach));
    }
}

/// What could be checked after an applied entry.
#[derive(PartialEq, Eq)]
enum Checked {
    /// The order of the steps, at most.
    Steps,
    /// Also the rows of a new shard.
    Copy,
}

/// How far the oracle has followed a group.
#[derive(Default)]
struct Progress {
    /// The last entry that any replica has applied.
    applied: u64,
    /// The last entry after which the rows could be read. Those of a node that starts or is damaged cannot.
    read: u64,
    /// Since when `read` is behind `applied`.
    behind_since: Option<Duration>,
}

/// The newest state of each group.
#[derive(Default)]
struct Committed {
    progress: BTreeMap<u32, Progress>,
    splits: Vec<SplitRecord>,
    slots: BTreeMap<u32, SlotsRecord>,
    /// When each split was published, at the earliest. By target.
    published_at: BTreeMap<u32, Duration>,
    /// When the slots of each split were frozen, at the earliest. By target.
    frozen_at: BTreeMap<u32, Duration>,
    /// What each replica of a source had when it applied the freeze. By target, until those rows are deleted.
    frozen: BTreeMap<u32, Vec<Snapshot>>,
    /// The targets that serve.
    arrived: BTreeSet<u32>,
}

impl Committed {
    /// Records that a replica has applied its group's log up to `index`, and checks the splits against its new state.
    ///
    /// In a split, the source freezes some slots, a new shard copies their rows and begins to serve them (it has
    /// *arrived*), and the source drops them. Returns whether such a copy was compared too, or at most the order of
    /// steps. An error describes the offence.
    fn follow(
        &mut self,
        node: usize,
        disk: &Disk,
        group: u32,
        index: u64,
    ) -> Result<Checked, String> {
        // `progress.read` is the last entry after which the oracle could read the group's rows. `behind_since` is set
        // while a later one is applied, so `missed_since` says that the state after an earlier entry was missed.
        let progress = self.progress.entry(group).or_default();
        let missed_since = progress.behind_since;
        let is_news = index > progress.read;
        if is_news {
            progress.applied = progress.applied.max(index);
            progress.behind_since.get_or_insert_with(trace::now);
        }

        // An entry that another replica has applied first matters only during a freeze, for this replica's frozen rows.
        if !is_news && !self.is_frozen(group) {
            return Ok(Checked::Steps);
        }

        // Nothing is checked if the replica is installing a snapshot, or its rows do not have this entry.
        let Some(shard) = replica_at(disk, group, index) else {
            return Ok(Checked::Steps);
        };
        let Some(slots) = slots_of(&shard, group) else {
            return Ok(Checked::Steps);
        };
        self.keep_frozen_rows(node, &shard, group, index, &slots);
        if !is_news {
            return Ok(Checked::Steps);
        }

        let applied_at = missed_since.unwrap_or_else(trace::now);
        if group == METADATA_GROUP {
            let Ok(record) = shard.splits() else {
                return Ok(Checked::Steps);
            };
            self.follow_table(record.splits, applied_at)?;
        }
        // `slots.left` has a record for each range of slots that the shard has frozen for a split's target.
        for left in &slots.left {
            self.frozen_at.entry(left.target).or_insert(applied_at);
        }

        let has_just_arrived = order::has_arrived(&slots) && self.arrived.insert(group);
        self.follow_slots(group, slots.clone());
        self.note_read(group, index);
        self.check_steps()?;

        for left in slots.left.iter().filter(|left| left.dropped) {
            let frozen = self.frozen.remove(&left.target);

            // A retired shard has deleted its incomplete copy.
            let Some(frozen) = frozen.filter(|_| !slots.is_retired) else {
                continue;
            };
            rows::check_remainder(&frozen, &shard, group).map_err(|offence| {
                format!("shard {group} has deleted moved rows, and {offence}")
            })?;
        }

        // If an entry was missed, the new shard may have begun to work since.
        let is_untouched = has_just_arrived && missed_since.is_none();
        let frozen = self.frozen.get(&group).filter(|frozen| !frozen.is_empty());
        let Some(frozen) = frozen.filter(|_| is_untouched) else {
            return Ok(Checked::Steps);
        };
        rows::check_copy(frozen, &shard, group, &slots)
            .map_err(|offence| format!("shard {group} begins to serve, and {offence}"))?;
        Ok(Checked::Copy)
    }

    /// Records a shard's slots. A deletion that any replica has finished stays finished, although a replica with a
    /// planted row may need another entry for it.
    fn follow_slots(&mut self, group: u32, mut slots: SlotsRecord) {
        let before = self
            .slots
            .get(&group)
            .into_iter()
            .flat_map(|slots| &slots.left);
        let dropped =
            BTreeSet::from_iter(before.filter(|left| left.dropped).map(|left| left.target));
        for left in &mut slots.left {
            left.dropped |= dropped.contains(&left.target);
        }
        self.slots.insert(group, slots);
    }

    /// Records that a group's rows were read after the entry `index`.
    fn note_read(&mut self, group: u32, index: u64) {
        let progress = self.progress.entry(group).or_default();
        progress.read = index;
        if progress.read == progress.applied {
            progress.behind_since = None;
        }
    }

    /// Whether a shard has frozen slots that no other one serves yet.
    fn is_frozen(&self, group: u32) -> bool {
        let mut left = self
            .slots
            .get(&group)
            .into_iter()
            .flat_map(|slots| &slots.left);
        left.any(|left| left.target != group && !self.arrived.contains(&left.target))
    }

    /// Keeps the rows that a replica of a split's source has frozen, to compare the new shard's copy with them later.
    ///
    /// Each replica is read once. It is read again while it has discarded an entry that the leader has not confirmed,
    /// since it may then lack an acknowledged entry.
    fn keep_frozen_rows(
        &mut self,
        node: usize,
        shard: &Shard,
        group: u32,
        index: u64,
        slots: &SlotsRecord,
    ) {
        for left in &slots.left {
            // A retired shard has given all slots to itself.
            if left.target == group || self.arrived.contains(&left.target) {
                continue;
            }

            let snapshots = self.frozen.entry(left.target).or_default();
            let is_known = |known: &Snapshot| known.node == node && known.is_confirmed;
            if !snapshots.iter().any(is_known) {
                snapshots.extend(Snapshot::read(node, shard, group, index, slots, left).ok());
            }
        }
    }

    /// Takes the new records of all splits. They were decided at `decided_at` or later.
    fn follow_table(
        &mut self,
        splits: Vec<SplitRecord>,
        decided_at: Duration,
    ) -> Result<(), String> {
        order::check_table(&self.splits, &splits)?;

        for split in splits.iter().filter(|split| split.is_published()) {
            self.published_at.entry(split.target).or_insert(decided_at);
        }
        self.splits = splits;
        Ok(())
    }

    /// Compares the three groups of each split, unless the newest state of one of them is unknown.
    fn check_steps(&self) -> Result<(), String> {
        // A group is behind while it has applied an entry after which the oracle could not yet read its rows.
        let is_known = |group: &u32| {
            let progress = self.progress.get(group);
            progress.is_none_or(|progress| progress.behind_since.is_none())
        };
        let untouched = SlotsRecord::default();

        for split in &self.splits {
            let groups = [METADATA_GROUP, split.source, split.target];
            if !groups.iter().all(is_known) {
                continue;
            }

            let source = self.slots.get(&split.source).unwrap_or(&untouched);
            let target = self.slots.get(&split.target).unwrap_or(&untouched);
            // The source may delete the moved rows only once no list can be read by the old slot table any more.
            let published_at = self.published_at.get(&split.target);
            let may_drop = published_at.is_some_and(|at| trace::now() >= *at + KEPT_FOR_LISTS);
            order::check_shards(split, source, target, may_drop)
                .map_err(|offence| format!("{offence}: {split:?}, {source:?}, {target:?}"))?;
            self.check_timeout(split)?;
        }
        Ok(())
    }

    /// A split aborts itself only when its freeze has timed out. A cluster has few splits, and each abort uses one up.
    fn check_timeout(&self, split: &SplitRecord) -> Result<(), String> {
        if split.abort.as_ref().is_none_or(|abort| abort.by_operator) {
            return Ok(());
        }

        let is_shortened = knob::changed().contains_key("split: timeout of the freeze");
        let timeout = if is_shortened {
            SHORT_FREEZE_TIMEOUT
        } else {
            FREEZE_TIMEOUT
        };
        let frozen_at = self.frozen_at.get(&split.target);
        if frozen_at.is_some_and(|at| trace::now() >= *at + timeout) {
            return Ok(());
        }
        Err(format!(
            "frozen at {frozen_at:?}, a split has aborted itself: {split:?}"
        ))
    }
}

/// Returns the replica on a disk, if its rows are whole and have the entry that was just applied.
fn replica_at(disk: &Disk, group: u32, index: u64) -> Option<Shard> {
    let state = disk.state();
    if state_follows_history::is_being_replaced(&state, group) {
        return None;
    }

    let shard = Shard::new(group, state);
    let applied = applied_index(shard.applied().ok()??).ok()??;
    (applied >= index).then_some(shard)
}

/// Reads a shard's record of its slots straight from the row. `None` if it cannot be read.
fn slots_of(shard: &Shard, group: u32) -> Option<SlotsRecord> {
    let (store, ..) = shard.range();
    let key = [&group.to_be_bytes()[..], SLOTS_KEY].concat();
    SlotsRecord::decode(store.get(&key).ok()?.unwrap_or_default()).ok()
}
