//! Recovery from quorum loss: chooses the log of a group among the survivors, and the rows to which it is applied.
//!
//! The best log is the one that Raft would elect: that of the last term, and then the longest. A replica that is quarantined,
//! dormant or in the middle of a snapshot has no usable rows, but its log is sound. So that log is applied to the rows of
//! another survivor, if it reaches back to them.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_consensus::offline::{self, Stand};
use mainstay_consensus::{Entry, StateRange};
use mainstay_shard::{Shard, confirmed_by, dropped_for};
use mainstay_storage::{LogStore, StateStore, StorageError};

/// A stopped node whose data survived.
pub struct Survivor {
    /// The node's id.
    pub node: u64,
    /// The node's log, which a recovery only reads.
    pub log: Arc<dyn LogStore>,
    /// The node's state, which a recovery changes: see [`mainstay_storage::Scratch`].
    pub state: Arc<dyn StateStore>,
}

/// A log that is better than the one that a recovery takes, and cannot be applied to any survivor's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftOutLog {
    /// The group whose log it is.
    pub group: u32,
    /// The id of the survivor that has it.
    pub node: u64,
    /// The index of its last entry.
    pub last: u64,
    /// The index of the last entry of the log that is taken instead. `None` if no log can be taken.
    pub taken_last: Option<u64>,
    /// Why the survivor's own rows are not usable.
    pub reason: String,
}

/// The result of [`choose`] for one group.
pub(super) struct Choice<'a> {
    /// The chosen rows and log. `None` if no survivor has usable rows.
    pub(super) replay: Option<LogReplay<'a>>,
    /// The best log, if it is not the chosen one.
    pub(super) left_out: Option<LeftOutLog>,
}

/// One survivor's replica of a group.
struct Candidate<'a> {
    survivor: &'a Survivor,
    /// The bounds of its log.
    stand: Stand,
    /// Why its rows are not usable, if they are not.
    unusable: Option<String>,
    /// Up to this entry its rows and its log have only what was committed, which every better log continues.
    committed: Option<u64>,
}

impl<'a> Candidate<'a> {
    /// Reads the positions of a survivor's log and rows.
    fn read(survivor: &'a Survivor, group: u32) -> Result<Self, StorageError> {
        let shard = Shard::new(group, Arc::clone(&survivor.state));
        let stand = offline::stand(&*survivor.log, group)?;
        let unusable = offline::unusable_reason(group, &range_of(&shard))?;

        let applied = match unusable {
            Some(_) => None,
            None => offline::applied(shard.applied()?)?.index,
        };
        Ok(Self {
            survivor,
            committed: applied.max(stand.committed.min(stand.last)),
            stand,
            unusable,
        })
    }

    /// Whether this replica's own log can bring its rows to where the log of `other` begins.
    fn leads_to(&self, other: &Self) -> bool {
        self.unusable.is_none() && self.committed >= other.stand.purged
    }
}

/// Chooses, after a loss of quorum, the best surviving log of a group for which some survivor has usable rows. The best
/// log is the one that Raft would elect. The result also names a better log that had to be left out.
pub(super) fn choose(survivors: &[Survivor], group: u32) -> Result<Choice<'_>, StorageError> {
    let mut candidates = Vec::new();
    for survivor in survivors {
        candidates.push(Candidate::read(survivor, group)?);
    }
    // `stand` has the bounds of a survivor's log. One without a last entry is no candidate.
    candidates.retain(|candidate| candidate.stand.last.is_some());

    // The best log comes first. Of equal logs, one that has its own rows is preferred.
    candidates.sort_by_key(|candidate| {
        let end = (candidate.stand.last_term, candidate.stand.last);
        (Reverse(end), candidate.unusable.is_some())
    });

    // Take the best log for which there are rows: its own if they are usable, and otherwise those of a survivor whose
    // own log reaches to where this one begins. Rows are unusable if their replica is quarantined, has left the group,
    // or is in the middle of a snapshot.
    let taken = candidates.iter().find_map(|log| {
        let rows = match log.unusable {
            None => log,
            Some(_) => candidates.iter().find(|rows| rows.leads_to(log))?,
        };
        Some((log, rows))
    });

    let is_taken = |best: &Candidate<'_>| taken.is_some_and(|(log, _)| std::ptr::eq(log, best));
    let left_out = candidates.first().filter(|best| !is_taken(best));
    Ok(Choice {
        replay: taken.map(|(log, rows)| LogReplay {
            group,
            rows_of: rows.survivor,
            log_of: log.survivor,
            log_begins_after: log.stand.purged,
        }),
        left_out: left_out.map(|best| LeftOutLog {
            group,
            node: best.survivor.node,
            last: best.stand.last.unwrap_or_default(),
            taken_last: taken.and_then(|(log, _)| log.stand.last),
            reason: best.unusable.clone().unwrap_or_default(),
        }),
    })
}

/// The rows of one survivor, and the log of the same or another one that is applied to them.
pub(super) struct LogReplay<'a> {
    group: u32,
    rows_of: &'a Survivor,
    log_of: &'a Survivor,
    /// Entries up to this one are purged from that log. They are read from the log that belongs to the rows.
    log_begins_after: Option<u64>,
}

/// A callback that gets batches of entries in order, each with the position that a state has after the batch.
type Visit<'a> = dyn FnMut(Vec<Entry>, Bytes) -> Result<(), StorageError> + 'a;

impl LogReplay<'_> {
    /// Applies all of the log, uncommitted entries too, and returns the shard.
    ///
    /// `arrived` has the new shards of splits that have all their rows. An entry that deletes moved rows is applied
    /// only if they went to one of those, since otherwise the rows here are the only copy.
    pub(super) fn apply(&self, arrived: &BTreeSet<u32>) -> Result<Shard, StorageError> {
        let shard = Shard::new(self.group, Arc::clone(&self.rows_of.state));
        let position = shard.applied()?;

        // An entry that the group has discarded must be discarded again, though it may not fail in this release.
        let mut discarded = BTreeSet::new();
        self.visit(position.clone(), &mut |entries, _| {
            let commands = entries.iter().filter_map(|entry| entry.data.as_deref());
            discarded.extend(commands.flat_map(confirmed_by));
            Ok(())
        })?;

        // The whole log counts as written by another release, so any other entry that fails is an error and not
        // discarded.
        let shard = shard.discarding(discarded).inheriting(u64::MAX);
        // The target of an aborted split names itself when it deletes its copy.
        let has_other_copy = |target: u32| target == self.group || arrived.contains(&target);
        let is_safe = |entry: &Bytes| dropped_for(entry).is_none_or(has_other_copy);

        self.visit(position, &mut |entries, position| {
            let commands: Vec<_> = entries
                .into_iter()
                .filter_map(|entry| Some((entry.index, entry.data.filter(is_safe)?)))
                .collect();
            shard.apply(&commands, position).map(drop)
        })?;

        Ok(shard)
    }

    /// Visits all entries that follow `position`, the position of the rows.
    fn visit(&self, position: Option<Bytes>, visit: &mut Visit<'_>) -> Result<(), StorageError> {
        let mut reached = position.clone();

        // If the chosen log does not reach back to the rows, the log that belongs to the rows bridges the gap.
        if offline::applied(position.clone())?.index < self.log_begins_after {
            let mut visit_purged = |entries: Vec<Entry>, position: Bytes| {
                if entries.last().map(|entry| entry.index) > self.log_begins_after {
                    return Ok(());
                }
                reached = Some(position.clone());
                visit(entries, position)
            };
            offline::replay(&*self.rows_of.log, self.group, position, &mut visit_purged)?;
        }

        offline::replay(&*self.log_of.log, self.group, reached, visit)
    }
}

/// The key range of a shard's rows, in the form that the `consensus` crate takes.
#[must_use]
pub fn range_of(shard: &Shard) -> StateRange {
    let (store, from, to, mark) = shard.range();
    StateRange {
        store,
        from,
        to,
        mark,
    }
}
