//! Applies the restore points that are in the spool. Groups are independent within a part, so they run in parallel.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use mainstay_base::sometimes;
use mainstay_node::Replay;
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

use super::{Standby, StandbyError};
use crate::Problem;
use crate::archive::End;
use crate::archive::restore::BATCH;

/// How many jobs [`in_parallel`] runs at once.
const THREADS: usize = 8;

/// Runs blocking work side by side. All of it has ended when this returns, also after an error.
pub(super) async fn in_parallel<R: Runtime>(
    work: Vec<Box<dyn FnOnce() -> Result<(), StandbyError> + Send>>,
) -> Result<(), StandbyError> {
    let running: Vec<_> = work
        .into_iter()
        .map(|work| async { R::disk(work).await })
        .collect();

    // Collect all results first: stopping at an error would leave other jobs running.
    let results: Vec<_> = stream::iter(running).buffered(THREADS).collect().await;
    results.into_iter().collect()
}

impl Standby {
    /// Applies the backlog up to its last complete restore point. Fails afterwards if the backlog has
    /// a part that only a later release can apply.
    pub(super) async fn apply<R: Runtime>(&mut self) -> Result<(), StandbyError> {
        while self.backlog.has_restore_point() {
            self.apply_next_part::<R>().await?;
            self.backlog.pop();
            self.report();
        }

        if let Some(release) = &self.backlog.later_release {
            return Err(Problem::TooNew {
                path: self.archive.path_of_part(self.last_part().0),
                release: release.clone(),
            }
            .into());
        }
        Ok(())
    }

    /// Applies the next log part from the spool, the local store of downloaded parts, and records the new position in
    /// the rows.
    async fn apply_next_part<R: Runtime>(&mut self) -> Result<(), StandbyError> {
        let position = &self.position;
        let number = position.part.0 + 1;
        let part = self.spool.part(number).await?;
        let path = self.spool.path_of_part(number);

        // Leave out the commands that the full copy contains already.
        let mut by_group: BTreeMap<u32, Vec<(u64, Bytes)>> = BTreeMap::new();
        for block in part.blocks(&path, self.spool.key())? {
            let copied = position.copy.upto(block.group);
            let commands = block
                .commands(&path)?
                .into_iter()
                .filter(|(index, _)| Some(*index) > copied);
            by_group.entry(block.group).or_default().extend(commands);
        }

        // Normally an entry that fails stalls the standby. A promotion that accepts loss discards such entries instead.
        let apply = if position.forced.is_some() {
            Replay::force
        } else {
            Replay::apply
        };
        let work = by_group.into_iter().map(|(group, commands)| {
            let rows = self.rows.clone();
            // The entries that the primary discarded must be discarded here too.
            let discarded = self.backlog.verdicts.of(group);
            sometimes!(
                !discarded.is_empty(),
                "standby: verdict known before its entry is applied"
            );
            Box::new(move || {
                let applied = commands
                    .chunks(BATCH.get())
                    .try_for_each(|batch| apply(&rows, group, batch, discarded.clone()));
                applied.map_err(|error| match error {
                    StorageError::Corrupt(reason) => StandbyError::Stalled(group, reason),
                    error => error.into(),
                })
            }) as _
        });
        in_parallel::<R>(work.collect()).await?;

        let position = &mut self.position;
        // `end` is the part's header, and `end.sum` its checksum, by which the next part refers to it.
        let end = part.end();
        position.part = (number, end.sum.clone());
        // The part becomes the standby's restore point only if it completes one that is not older than the full copy.
        if end.is_complete && position.copy.is_reached_by(&end) {
            position.point = Some(End {
                taken_ns: end.taken_ns.max(position.copy.taken_ns),
                ..end
            });
            position.level = position.level.max(part.level);
        }
        Ok(position.write(&*self.rows.state)?)
    }
}
