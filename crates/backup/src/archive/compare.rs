//! Verification by replay: the log after one full copy must lead to the next. So the next copy proves the one before,
//! the log between them, and that this release applies commands as the servers did.
//!
//! Commands make all rows but one, whatever the feature level was: each says with which it is applied. So all rows must
//! be equal, byte for byte. The exception is a group's position, which also counts the entries that concern the group
//! alone.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_node::Replay;
use mainstay_shard::{METADATA_GROUP, Shard, kind_of_row};
use mainstay_storage::{StateStore, StorageError};

use super::restore::{Verdicts, read_log, read_rows};
use super::{Archive, Copy};
use crate::Problem;

/// Two full copies with an unbroken log between them.
#[derive(Clone, Debug)]
pub struct CopyPair {
    /// Where it begins.
    pub from: Copy,
    /// Where the log must lead to.
    pub to: Copy,
    /// The part of the log that has the last command which the later copy contains.
    last: u64,
}

/// How much was compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplayStats {
    /// Full copies that are as the log says.
    pub copies: usize,
    /// Commands that were applied.
    pub commands: u64,
    /// Rows that were compared.
    pub rows: u64,
}

/// How a row of a full copy differs from what the log makes.
#[derive(Clone, Copy, Debug)]
enum Difference {
    /// Only the copy has it.
    Missing,
    /// The copy does not have it.
    Surplus,
    Changed,
}

impl Archive {
    /// The pairs of consecutive full copies that can be verified by replay, oldest first: those for which the archived
    /// log leads from one to the other without a gap.
    ///
    /// # Errors
    /// If the archive cannot be read, or needs a key.
    pub async fn copy_pairs(&self) -> Result<Vec<CopyPair>, Problem> {
        let mut copies = self.copies().await?;
        let key_name = copies.iter().find_map(|copy| copy.key_name.as_ref());
        if let (Some(key), None) = (key_name, self.key()) {
            return Err(Problem::NeedsKey {
                path: self.path(self.cluster()),
                key: key.clone(),
            });
        }

        // Order by log position, not by time: the clocks of two nodes differ, but logs only grow.
        copies.sort_by_key(|copy| (copy.unbroken_since, copy.groups.values().sum::<u64>()));
        let mut pairs = Vec::new();
        for (from, to) in copies.iter().zip(copies.iter().skip(1)) {
            // Copies with the same `unbroken_since` belong to one stretch of the log without gaps. `last` is the
            // number of the first log part with which the log has all that `to` contains.
            if from.unbroken_since == to.unbroken_since
                && let Some(last) = self.part_that_reaches(to).await?
            {
                pairs.push(CopyPair {
                    from: from.clone(),
                    to: to.clone(),
                    last,
                });
            }
        }
        Ok(pairs)
    }

    /// The part with which the log has all that a copy contains. None: the log ends before, or does not go on that far
    /// yet.
    async fn part_that_reaches(&self, copy: &Copy) -> Result<Option<u64>, Problem> {
        for number in self.parts_from(copy.after).await?.into_keys() {
            let end = self.part(number).await?.content;
            if end.unbroken_since != copy.unbroken_since {
                return Ok(None);
            }
            if copy.is_reached_by(&end) {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    /// Applies the log to full copies, and compares the rows with those of the next ones. `state` is an empty store,
    /// which is of no use afterwards. `report` is called with the progress at short intervals; the caller can cancel by
    /// dropping the future then.
    ///
    /// # Errors
    /// At the first difference; if the archive cannot be read, or the store fails.
    pub async fn compare(
        &self,
        pairs: &[CopyPair],
        state: Arc<dyn StateStore>,
        mut report: impl AsyncFnMut(ReplayStats),
    ) -> Result<ReplayStats, Problem> {
        let replay = Replay::new(state);
        let mut stats = ReplayStats::default();
        // The name of the copy whose rows the store has, because the previous pair ended with it.
        let mut copy_in_store = None;

        for pair in pairs {
            let has_rows = copy_in_store == Some(&pair.from.name);
            let stats_before = stats;
            let replayed = self
                .replay_pair(
                    pair,
                    &replay,
                    has_rows,
                    &Verdicts::default(),
                    &mut stats,
                    &mut report,
                )
                .await;

            // The cluster discards an entry that fails to apply, and logs a verdict that says so. This release may have
            // a fix, and so have applied such an entry. If the log has verdicts, reload the copy and discard their
            // entries too.
            if let Err(problem) = replayed {
                let verdicts = Verdicts::read(self, &pair.from, pair.last)
                    .await
                    .ok_or(problem)?;
                stats = stats_before;
                self.replay_pair(pair, &replay, false, &verdicts, &mut stats, &mut report)
                    .await?;
            }

            self.compare_rows(pair, &replay.state, &mut stats, &mut report)
                .await?;
            stats.copies += 1;
            copy_in_store = Some(&pair.to.name);
        }
        Ok(stats)
    }

    /// Loads the rows of the earlier copy, unless the store `has_rows` of it already, and applies the log up to the
    /// later one. `verdicts` names the entries that the cluster discarded, which are discarded here too.
    async fn replay_pair(
        &self,
        pair: &CopyPair,
        replay: &Replay,
        has_rows: bool,
        verdicts: &Verdicts,
        stats: &mut ReplayStats,
        report: &mut impl AsyncFnMut(ReplayStats),
    ) -> Result<(), Problem> {
        if !has_rows {
            replay.clear()?;
            read_rows(self, &pair.from, async |_, rows| {
                report(*stats).await;
                Ok(replay.take(rows)?)
            })
            .await?;
        }

        // A shard that was split off between the copies wrote a row for its time at its first Raft entry. That entry is
        // no command and is not archived, so an empty batch is applied in its place.
        for group in pair.to.groups.keys().filter_map(|group| group.parse().ok()) {
            if pair.from.upto(group).is_none() {
                replay.shard(group).apply(&[], Bytes::new())?;
            }
        }

        read_log(self, &pair.from, pair.last, async |group, commands| {
            // The last part may go beyond the later copy.
            let upto = pair.to.upto(group).unwrap_or_default();
            let commands = &commands[..commands.partition_point(|(index, _)| *index <= upto)];
            if commands.is_empty() {
                return Ok(());
            }

            replay
                .apply(group, commands, verdicts.of(group))
                .map_err(|error| match error {
                    StorageError::Corrupt(reason) => self.differs(
                        pair,
                        group,
                        &format!("a command cannot be applied ({reason})"),
                    ),
                    error => error.into(),
                })?;
            stats.commands += commands.len() as u64;
            report(*stats).await;
            Ok(())
        })
        .await
        .map(drop)
    }

    /// Compares the replayed rows in `state` with those of the later copy, and fails at the first difference. The row
    /// with a group's applied position is ignored, since it also counts Raft's own entries.
    async fn compare_rows(
        &self,
        pair: &CopyPair,
        state: &Arc<dyn StateStore>,
        stats: &mut ReplayStats,
        report: &mut impl AsyncFnMut(ReplayStats),
    ) -> Result<(), Problem> {
        let shard = |group| Shard::new(group, Arc::clone(state));
        let fail_on = |group, difference: Option<(Vec<u8>, Difference)>| match difference {
            None => Ok(()),
            Some((key, difference)) => {
                Err(self.differs(pair, group, &difference.of(kind_of_row(&key))))
            }
        };

        // Up to where each group was compared.
        let mut reached: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
        read_rows(self, &pair.to, async |group, rows| {
            // The group's keys begin at `from`, and `position` is the key of its applied position.
            let (state, from, _, position) = shard(group).range();
            let from = reached.remove(&group).unwrap_or(from);
            let Some((last, _)) = rows.last() else {
                return Ok(());
            };

            // Compare up to the first key after the last row of this block.
            let next = [last.as_slice(), &[0]].concat();
            fail_on(
                group,
                first_difference(&*state, (&from, &next), &position, &rows)?,
            )?;

            reached.insert(group, next);
            stats.rows += rows.len() as u64;
            report(*stats).await;
            Ok(())
        })
        .await?;

        // The store must have no rows behind the last one that the copy has of each group.
        let groups = pair.from.groups.keys().chain(pair.to.groups.keys());
        for group in groups.filter_map(|group| group.parse().ok()) {
            let (state, from, to, position) = shard(group).range();
            let from = reached.get(&group).unwrap_or(&from);
            fail_on(
                group,
                first_difference(&*state, (from, &to), &position, &[])?,
            )?;
        }
        Ok(())
    }

    /// The error for a difference in one group, which `what` describes.
    fn differs(&self, pair: &CopyPair, group: u32, what: &str) -> Problem {
        let shard = if group == METADATA_GROUP {
            "the metadata".into()
        } else {
            format!("shard {group}")
        };
        Problem::Differs {
            path: self.path(self.cluster()),
            from_ns: pair.from.taken_ns,
            to_ns: pair.to.taken_ns,
            what: format!("in {shard}, {what}"),
        }
    }
}

impl Difference {
    /// Describes the difference for a message. `row` is the kind of the row, with its article.
    fn of(self, row: &str) -> String {
        match self {
            Self::Missing => format!("{row} is missing"),
            Self::Surplus => format!("{row} is left that should be gone"),
            Self::Changed => format!("{row} differs"),
        }
    }
}

/// Returns the key of the first row in the range `from..to` in which a store differs from
/// `expected`, which has all rows of that range in order. The row with the key `position` is ignored.
fn first_difference(
    state: &dyn StateStore,
    (from, to): (&[u8], &[u8]),
    position: &[u8],
    expected: &[(Vec<u8>, Bytes)],
) -> Result<Option<(Vec<u8>, Difference)>, StorageError> {
    let mut expected = expected
        .iter()
        .filter(|(key, _)| key != position)
        .peekable();

    let mut difference = None;
    state.scan(from, to, &mut |key, value| {
        if key == position {
            return true;
        }
        difference = match expected.next() {
            Some((wanted, content)) if wanted == key => {
                if content == value {
                    None
                } else {
                    Some((key.to_vec(), Difference::Changed))
                }
            }
            Some((wanted, _)) if wanted.as_slice() < key => {
                Some((wanted.clone(), Difference::Missing))
            }
            _ => Some((key.to_vec(), Difference::Surplus)),
        };
        difference.is_none()
    })?;

    // An expected row that is left over lies behind the store's last row.
    Ok(difference.or_else(|| {
        expected
            .next()
            .map(|(key, _)| (key.clone(), Difference::Missing))
    }))
}
