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

const THREADS: usize = 8;

/// Runs blocking work side by side. All of it has ended when this returns, also after an error.
pub(super) async fn in_parallel<R: Runtime>(
    work: Vec<Box<dyn FnOnce() -> Result<(), StandbyError> + Send>>,
) -> Result<(), StandbyError> {
    let running: Vec<_> = work
        .into_iter()
        .map(|work| async { R::disk(work).await })
        .collect();
    stream::iter(running)
        .buffered(THREADS)
        .collect::<Vec<_>>()
        .await
        .into_iter()
        .collect()
}

impl Standby {
    pub(super) async fn apply<R: Runtime>(&mut self) -> Result<(), StandbyError> {
        while self.backlog.has_restore_point() {
            self.apply_next_part::<R>().await?;
            self.backlog.pop();
            self.report();
        }
        let too_new = |release| Problem::TooNew {
            path: self.archive.path_of_part(self.last_part().0),
            release,
        };
        self.backlog
            .later_release
            .clone()
            .map_or(Ok(()), |release| Err(too_new(release).into()))
    }

    async fn apply_next_part<R: Runtime>(&mut self) -> Result<(), StandbyError> {
        let (position, number) = (&self.position, self.position.part.0 + 1);
        let (part, path) = (
            self.spool.part(number).await?,
            self.spool.path_of_part(number),
        );
        let mut by_group: BTreeMap<u32, Vec<(u64, Bytes)>> = BTreeMap::new();
        for block in part.blocks(&path, self.spool.key())? {
            let copied = position.copy.upto(block.group);
            let commands = block
                .commands(&path)?
                .into_iter()
                .filter(|(index, _)| Some(*index) > copied);
            by_group.entry(block.group).or_default().extend(commands);
        }
        let apply = if position.forced.is_some() {
            Replay::force
        } else {
            Replay::apply
        };
        let work = by_group.into_iter().map(|(group, commands)| {
            let (rows, discarded) = (self.rows.clone(), self.backlog.verdicts.of(group));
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

        let (position, end) = (&mut self.position, part.end());
        position.part = (number, end.sum.clone());
        // Parts behind a full copy may be of earlier restore points.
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
