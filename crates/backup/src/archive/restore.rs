//! Point-in-time recovery: builds the stores of a new cluster from a full copy and the log after it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use mainstay_api::record::RestoredRecord;
use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use mainstay_node::{FirstNode, Replay};
use mainstay_shard::{Shard, confirmed_by};

use super::{Archive, Copy, End, Group, Progress, READ_AHEAD};
use crate::Problem;

/// Commands that are applied together, as in a server.
pub(crate) const BATCH: Knob<usize> = Knob::new(
    "archive: commands that a restore applies together",
    256,
    &[1, 3],
);

/// A consistent state of the whole cluster that an archive can restore.
#[derive(Clone, Debug)]
pub struct RestorePoint {
    /// The full copy to start from.
    pub copy: Copy,
    /// The last part of the log to replay; `copy.after` if the copy itself is the restore point.
    pub last: u64,
    /// In nanoseconds since 1970.
    pub taken_ns: i64,
    /// The feature level then.
    pub level: u32,
    /// The last part that the log had when this point was looked up. Further parts show that the
    /// cluster has worked since.
    pub newest: u64,
}

impl Archive {
    /// Finds the last restore point that is not later than `at_ns`, or the last one of all: a full copy, and the log
    /// part up to which to replay after it.
    ///
    /// # Errors
    /// If the archive does not have that time, or cannot be read.
    pub async fn restore_point(&self, at_ns: Option<i64>) -> Result<RestorePoint, Problem> {
        let at_ns = at_ns.unwrap_or(i64::MAX);
        let copies = self.copies().await?;
        let first = copies
            .first()
            .ok_or_else(|| Problem::NoCopy(self.path(self.cluster())))?;
        let Some(copy) = copies.iter().rfind(|copy| copy.taken_ns <= at_ns) else {
            return Err(Problem::TooEarly {
                first_ns: first.taken_ns,
            });
        };
        if let (Some(key), None) = (&copy.key_name, self.key()) {
            return Err(Problem::NeedsKey {
                path: self.path(self.cluster()),
                key: key.clone(),
            });
        }

        // The copy contains everything up to the log part numbered `copy.after`.
        let parts: Vec<u64> = self.parts_from(copy.after + 1).await?.into_keys().collect();
        let reached = self.count_parts_up_to(&parts, copy, at_ns).await?;

        // Go back to the last part that completes a restore point. Without one, the copy is the point.
        let newest = parts.last().copied().unwrap_or(copy.after);
        let mut point = RestorePoint {
            copy: copy.clone(),
            last: copy.after,
            taken_ns: copy.taken_ns,
            level: copy.level,
            newest,
        };
        for last in parts.iter().take(reached).rev() {
            let part = self.part(*last).await?;
            // Parts that are numbered after a copy may still end before its rows. Then all earlier parts do, too.
            if !copy.is_reached_by(&part.content) {
                sometimes!(
                    "archive: a restore found log parts that are older than their full copy"
                );
                break;
            }
            if part.content.is_complete {
                let taken_ns = part.content.taken_ns.max(copy.taken_ns);
                point = RestorePoint {
                    last: *last,
                    taken_ns,
                    level: part.level,
                    ..point
                };
                break;
            }
        }

        // If the log breaks right after that point, what happened up to the requested time is unknown. A part with
        // another `unbroken_since` lies behind such a gap.
        if let Some(next) = parts.get(reached)
            && self.part(*next).await?.content.unbroken_since != copy.unbroken_since
            && at_ns > point.taken_ns
            && at_ns != i64::MAX
        {
            let later = copies
                .iter()
                .find(|later| later.taken_ns > at_ns)
                .map(|later| later.taken_ns);
            return Err(Problem::Gap {
                from_ns: point.taken_ns,
                to_ns: later,
            });
        }

        assert!(
            (copy.after..=newest).contains(&point.last),
            "a restore point is between its copy and the last part"
        );
        assert!(
            point.taken_ns >= copy.taken_ns,
            "a restore point is not older than its full copy"
        );
        Ok(point)
    }

    /// Counts the leading `parts` that continue the unbroken log of `copy` and are not later than `at_ns`.
    async fn count_parts_up_to(
        &self,
        parts: &[u64],
        copy: &Copy,
        at_ns: i64,
    ) -> Result<usize, Problem> {
        // Binary search: times rise with the part numbers.
        let mut low = 0;
        let mut high = parts.len();
        while low < high {
            let middle = usize::midpoint(low, high);
            let number = parts.get(middle).copied().unwrap_or_default();
            let part = self.part(number).await?.content;
            if part.unbroken_since == copy.unbroken_since && part.taken_ns <= at_ns {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }
}

/// Fills the stores of a new cluster's first node with what a cluster had at a restore point. Returns how many commands
/// were applied to the full copy. The log must be empty, and so must the state unless it has [`Progress::toward`] the
/// point: then the restore resumes.
///
/// # Errors
/// If the archive cannot be read, or the stores cannot be written. Unless [`Problem::is_interruption`], they are then
/// of no use.
pub async fn replay(
    archive: &Archive,
    point: &RestorePoint,
    first: FirstNode<'_>,
) -> Result<u64, Problem> {
    let copy = &point.copy;
    let rows = Replay::new(Arc::clone(&first.state));

    let (end, applied) = match replay_log(archive, point, &rows, &Verdicts::default()).await {
        Ok(replayed) => replayed,
        Err(problem) if problem.is_interruption() => {
            // Persist the progress, so that the next restore can resume.
            first.state.flush()?;
            return Err(problem);
        }
        Err(problem) => {
            // The cluster discards an entry that fails to apply, and logs a verdict that says so. This release may have
            // a fix, and so have applied such an entry. If the log has verdicts, start again and discard their entries
            // too.
            let verdicts = Verdicts::read(archive, copy, point.newest)
                .await
                .ok_or(problem)?;
            rows.clear()?;
            replay_log(archive, point, &rows, &verdicts).await?
        }
    };

    Progress::remove(&*first.state)?;
    // Convert the rows for the new cluster. The restore does not count as lossless, so what workers remember may be
    // stale.
    for group in &end.groups {
        rows.shard(group.group).settle(false)?;
    }

    let origin = RestoredRecord {
        cluster_id: copy.cluster.clone(),
        taken_ns: point.taken_ns,
        archive: archive.store.address().to_owned(),
        archive_end: point.newest,
        ..RestoredRecord::default()
    };
    begin_groups(first, &end.groups, origin)?;
    Ok(applied)
}

/// Begins the groups of the new cluster behind their settled rows, and makes all of it durable.
pub(crate) fn begin_groups(
    first: FirstNode<'_>,
    groups: &[Group],
    mut origin: RestoredRecord,
) -> Result<(), Problem> {
    for group in groups {
        // A leader's clock may have been ahead of that which dated the restore point.
        let shard_time_ns = Shard::new(group.group, Arc::clone(&first.state)).now()?;
        origin.taken_ns = origin.taken_ns.max(shard_time_ns);
    }

    for group in groups {
        first.begin(group.group, group.upto, &origin)?;
    }
    Ok(first.finish()?)
}

/// Loads the rows of a restore point's full copy and applies the log, discarding the entries that `verdicts` names.
/// Returns where the log ends, and how many commands were applied. The progress is recorded in the state, so that an
/// interrupted restore can resume.
async fn replay_log(
    archive: &Archive,
    point: &RestorePoint,
    replay: &Replay,
    verdicts: &Verdicts,
) -> Result<(End, u64), Problem> {
    let copy = &point.copy;
    let state = &*replay.state;
    let mut progress = Progress::toward(point, state).unwrap_or_else(|| Progress::new(point));
    // The next restore begins without verdicts, so it must not resume a replay that had some.
    let record = |progress: &Progress| {
        if verdicts.0.is_empty() {
            progress.write(state)
        } else {
            Ok(())
        }
    };

    // Writing a row twice is harmless, so the progress is recorded only after each whole object of the copy.
    let take = async |_: u32, rows: Vec<(Vec<u8>, Bytes)>| Ok::<_, Problem>(replay.take(rows)?);
    read_rows_after(archive, copy, progress.copy_parts, take, |number| {
        progress.copy_parts = number;
        Ok(record(&progress)?)
    })
    .await?;

    // Resume after the last log part that an earlier attempt has applied whole, or else begin at the copy.
    let begin = match &progress.log_part {
        None => end_of_copy(archive, copy).await?,
        Some((number, sum)) => {
            let end = archive.part(*number).await?.end();
            if end.sum != *sum {
                return Err(Problem::damaged(
                    &archive.path_of_part(*number),
                    "it has changed since the restore began",
                ));
            }
            end
        }
    };

    // Both callbacks below update the progress.
    let applied = AtomicU64::new(progress.commands);
    let progress = Mutex::new(progress);
    let apply = async |group: u32, commands: &[(u64, Bytes)]| {
        let mut progress = lock(&progress);
        // Record that a part was begun before its first command changes the rows.
        if !progress.is_inside_part {
            progress.is_inside_part = true;
            record(&progress)?;
        }
        applied.fetch_add(commands.len() as u64, Ordering::Relaxed);
        Ok::<_, Problem>(replay.apply(group, commands, verdicts.of(group))?)
    };
    let end = read_log_after(archive, copy, begin, point.last, apply, |end| {
        let mut progress = lock(&progress);
        progress.is_inside_part = false;
        progress.log_part = Some((end.number, end.sum.clone()));
        progress.commands = applied.load(Ordering::Relaxed);
        Ok(record(&progress)?)
    })
    .await?;
    Ok((end, applied.into_inner()))
}

/// The entries that each group discarded. A binary with a fix would apply them, and then fail at the group's verdict.
/// They are rare, so the log is searched for them only after a replay has failed.
#[derive(Default)]
pub(crate) struct Verdicts(BTreeMap<u32, BTreeSet<u64>>);

impl Verdicts {
    /// Collects the verdicts after `copy`, up to the part `last` or the first gap or damage in the log.
    /// They may lie behind the restore point. `None` if there are none, or the object store fails.
    pub(super) async fn read(archive: &Archive, copy: &Copy, last: u64) -> Option<Self> {
        let mut verdicts = Self::default();
        let read = read_log(archive, copy, last, async |group, commands| {
            verdicts.add(group, commands);
            Ok(())
        });
        let is_interrupted = read.await.is_err_and(|problem| problem.is_interruption());

        if is_interrupted || verdicts.0.is_empty() {
            return None;
        }
        Some(verdicts)
    }

    /// Records the discarded entries that these commands of a group confirm.
    pub(crate) fn add(&mut self, group: u32, commands: &[(u64, Bytes)]) {
        for index in commands.iter().flat_map(|(_, entry)| confirmed_by(entry)) {
            self.0.entry(group).or_default().insert(index);
        }
    }

    /// The indexes of the entries that a group discarded.
    pub(crate) fn of(&self, group: u32) -> BTreeSet<u64> {
        self.0.get(&group).cloned().unwrap_or_default()
    }
}

/// Gives all rows of a full copy to `take`, some of one group at a time, in the order of their keys.
pub(super) async fn read_rows(
    archive: &Archive,
    copy: &Copy,
    take: impl AsyncFnMut(u32, Vec<(Vec<u8>, Bytes)>) -> Result<(), Problem>,
) -> Result<(), Problem> {
    read_rows_after(archive, copy, 0, take, |_| Ok(())).await
}

/// As [`read_rows`], but skips the first `skipped` objects. `reached` gets the number of each
/// object whose rows were all taken.
pub(crate) async fn read_rows_after(
    archive: &Archive,
    copy: &Copy,
    skipped: u64,
    mut take: impl AsyncFnMut(u32, Vec<(Vec<u8>, Bytes)>) -> Result<(), Problem>,
    mut reached: impl FnMut(u64) -> Result<(), Problem>,
) -> Result<(), Problem> {
    let numbers = skipped + 1..=copy.parts.len() as u64;
    let read = stream::iter(numbers.clone()).map(|number| archive.part_of_copy(copy, number));
    let mut parts = read.buffered(READ_AHEAD.get()).zip(stream::iter(numbers));

    while let Some((blocks, number)) = parts.next().await {
        let path = archive.path_of_part_of_copy(copy, number);
        for block in blocks? {
            take(block.group, block.pairs(&path)?).await?;
        }
        reached(number)?;
    }
    Ok(())
}

/// Gives the commands that were logged after a full copy to `apply`, up to a part of the log, some of one group at a
/// time. Returns how far all groups are then.
pub(super) async fn read_log(
    archive: &Archive,
    copy: &Copy,
    last: u64,
    apply: impl AsyncFnMut(u32, &[(u64, Bytes)]) -> Result<(), Problem>,
) -> Result<End, Problem> {
    let begin = end_of_copy(archive, copy).await?;
    read_log_after(archive, copy, begin, last, apply, |_| Ok(())).await
}

/// The header of the log's part that precedes a full copy, with the copy's position for each group.
pub(crate) async fn end_of_copy(archive: &Archive, copy: &Copy) -> Result<End, Problem> {
    let of_copy = |(group, upto): (&String, &u64)| {
        Some(Group {
            group: group.parse().ok()?,
            upto: *upto,
            ..Group::default()
        })
    };
    let groups = copy.groups.iter().filter_map(of_copy).collect();
    Ok(End {
        groups,
        ..archive.part(copy.after).await?.end()
    })
}

/// Reads the log parts after `end` up to the number `last`, checks their hash chain, and passes each group's commands
/// to `apply` in batches. `reached` gets the end of each part whose commands were all applied. Returns the last end.
async fn read_log_after(
    archive: &Archive,
    copy: &Copy,
    mut end: End,
    last: u64,
    mut apply: impl AsyncFnMut(u32, &[(u64, Bytes)]) -> Result<(), Problem>,
    mut reached: impl FnMut(&End) -> Result<(), Problem>,
) -> Result<End, Problem> {
    let mut parts = stream::iter(end.number + 1..=last)
        .map(|number| archive.part(number))
        .buffered(READ_AHEAD.get());

    while let Some(part) = parts.try_next().await? {
        let path = archive.path_of_part(part.content.number);
        if part.content.previous != end.sum {
            return Err(Problem::damaged(
                &path,
                "it does not follow the part before",
            ));
        }

        // Commands that the full copy contains already are left out.
        for block in part.blocks(&path, archive.key())? {
            let mut commands = block.commands(&path)?;
            commands.retain(|(index, _)| copy.upto(block.group).is_none_or(|upto| *index > upto));
            for batch in commands.chunks(BATCH.get()) {
                apply(block.group, batch).await?;
            }
        }

        end = part.end();
        reached(&end)?;
    }
    Ok(end)
}
