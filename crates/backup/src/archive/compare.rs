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
    /// All full copies that can be compared with the one before them, oldest first.
    ///
    /// # Errors
    /// If the archive cannot be read, or needs a key.
    pub async fn copy_pairs(&self) -> Result<Vec<CopyPair>, Problem> {
        let mut copies = self.copies().await?;
        if let (Some(key), None) = (
            copies.iter().find_map(|copy| copy.key_name.as_ref()),
            self.key(),
        ) {
            return Err(Problem::NeedsKey {
                path: self.path(self.cluster()),
                key: key.clone(),
            });
        }
        // Clocks of two nodes differ, but logs only grow.
        copies.sort_by_key(|copy| (copy.unbroken_since, copy.groups.values().sum::<u64>()));
        let mut pairs = Vec::new();
        for (from, to) in copies.iter().zip(copies.iter().skip(1)) {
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
        let (mut done, mut there) = (ReplayStats::default(), None);
        for pair in pairs {
            // Where the log has led to the copy, its rows are there already.
            let (is_there, before) = (there == Some(&pair.from.name), done);
            if let Err(problem) = self
                .follow(
                    pair,
                    &replay,
                    is_there,
                    &Verdicts::default(),
                    &mut done,
                    &mut report,
                )
                .await
            {
                let verdicts = Verdicts::read(self, &pair.from, pair.last)
                    .await
                    .ok_or(problem)?;
                done = before;
                self.follow(pair, &replay, false, &verdicts, &mut done, &mut report)
                    .await?;
            }
            self.compare_rows(pair, &replay.state, &mut done, &mut report)
                .await?;
            done.copies += 1;
            there = Some(&pair.to.name);
        }
        Ok(done)
    }

    /// Takes the rows of the earlier copy, unless they are there, and applies the log up to the later one.
    async fn follow(
        &self,
        pair: &CopyPair,
        replay: &Replay,
        is_there: bool,
        verdicts: &Verdicts,
        done: &mut ReplayStats,
        report: &mut impl AsyncFnMut(ReplayStats),
    ) -> Result<(), Problem> {
        if !is_there {
            replay.clear()?;
            read_rows(self, &pair.from, async |_, rows| {
                report(*done).await;
                Ok(replay.take(rows)?)
            })
            .await?;
        }
        // A shard that was split off meanwhile has a row for its time from its first entry on, which is no command.
        for group in pair.to.groups.keys().filter_map(|group| group.parse().ok()) {
            if pair.from.upto(group).is_none() {
                replay.shard(group).apply(&[], Bytes::new())?;
            }
        }
        read_log(self, &pair.from, pair.last, async |group, commands| {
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
            done.commands += commands.len() as u64;
            report(*done).await;
            Ok(())
        })
        .await
        .map(drop)
    }

    /// Compares what the log has led to with the later copy.
    async fn compare_rows(
        &self,
        pair: &CopyPair,
        state: &Arc<dyn StateStore>,
        done: &mut ReplayStats,
        report: &mut impl AsyncFnMut(ReplayStats),
    ) -> Result<(), Problem> {
        let shard = |group| Shard::new(group, Arc::clone(state));
        let found = |group, difference: Option<(Vec<u8>, Difference)>| match difference {
            None => Ok(()),
            Some((key, difference)) => {
                Err(self.differs(pair, group, &difference.of(kind_of_row(&key))))
            }
        };
        // Up to where each group was compared.
        let mut reached: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
        read_rows(self, &pair.to, async |group, rows| {
            let (state, from, _, position) = shard(group).range();
            let from = reached.remove(&group).unwrap_or(from);
            let Some((last, _)) = rows.last() else {
                return Ok(());
            };
            // The first key after the last.
            let next = [last.as_slice(), &[0]].concat();
            found(
                group,
                difference(&*state, (&from, &next), &position, &rows)?,
            )?;
            reached.insert(group, next);
            done.rows += rows.len() as u64;
            report(*done).await;
            Ok(())
        })
        .await?;
        for group in pair
            .from
            .groups
            .keys()
            .chain(pair.to.groups.keys())
            .filter_map(|group| group.parse().ok())
        {
            let (state, from, to, position) = shard(group).range();
            let from = reached.get(&group).unwrap_or(&from);
            found(group, difference(&*state, (from, &to), &position, &[])?)?;
        }
        Ok(())
    }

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
    /// `row`: what it is, with its article.
    fn of(self, row: &str) -> String {
        match self {
            Self::Missing => format!("{row} is missing"),
            Self::Surplus => format!("{row} is left that should be gone"),
            Self::Changed => format!("{row} differs"),
        }
    }
}

/// The first row in a range of a store that is not as `expected`, where all rows of that range are. Positions are left
/// out.
fn difference(
    state: &dyn StateStore,
    (from, to): (&[u8], &[u8]),
    position: &[u8],
    expected: &[(Vec<u8>, Bytes)],
) -> Result<Option<(Vec<u8>, Difference)>, StorageError> {
    let mut expected = expected
        .iter()
        .filter(|(key, _)| key != position)
        .peekable();
    let mut found = None;
    state.scan(from, to, &mut |key, value| {
        if key == position {
            return true;
        }
        found = match expected.next() {
            Some((wanted, content)) if wanted == key => {
                (content != value).then(|| (key.to_vec(), Difference::Changed))
            }
            Some((wanted, _)) if wanted.as_slice() < key => {
                Some((wanted.clone(), Difference::Missing))
            }
            _ => Some((key.to_vec(), Difference::Surplus)),
        };
        found.is_none()
    })?;
    Ok(found.or_else(|| {
        expected
            .next()
            .map(|(key, _)| (key.clone(), Difference::Missing))
    }))
}
