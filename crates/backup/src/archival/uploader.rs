//! Moves expired runs to the object store, one batch at a time. A run is deleted only after its batch was read back.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_base::{Knob, sometimes};
use mainstay_node::{ArchivalBacklog, ExpiredRun, ExpiredRuns};
use mainstay_runtime::{Instant, Runtime};

use super::Archival;
use super::location::BATCH_BYTES;
use crate::Problem;

/// How often the node checks whether a round is due, or its shards or the settings have changed.
const LOOK_EVERY: Knob<Duration> = Knob::near("archival: look every", Duration::from_secs(2));
/// The pause after a failed round, and between rounds while there is no location.
const RETRY_AFTER: Knob<Duration> = Knob::near("archival: retry after", Duration::from_secs(10));
/// An upload that takes longer is reported.
const SLOW_AFTER: Knob<Duration> = Knob::near("archival: slow after", Duration::from_secs(10));
/// A round that takes longer than this and than the interval of rounds is reported.
const LONG_AFTER: Knob<Duration> = Knob::new(
    "archival: long after",
    Duration::from_secs(600),
    &[Duration::from_secs(10)],
);

/// A shard's round has failed, and should be repeated before the usual interval.
struct RetrySoon;

impl Archival {
    /// Moves the expired runs of the shards that this node leads to archival, until the future is dropped.
    pub async fn run<R: Runtime>(self: Arc<Self>) {
        let mut shards = Vec::new();
        let mut record = None;
        let mut next_round_at = R::Instant::now();
        let mut backlog = ArchivalBacklog::default();

        loop {
            R::sleep(LOOK_EVERY.get()).await;

            // A change of the shards or of the settings starts a round at once.
            let current_shards = self.node.shards_for_archival();
            let current_record = self.node.archival_record();
            let is_unchanged = current_shards == shards && current_record == record;
            if is_unchanged && R::Instant::now() < next_round_at {
                continue;
            }
            shards = current_shards;
            record = current_record;

            let every = record.as_ref().map_or(RETRY_AFTER.get(), |record| {
                Duration::from_secs(record.every_s)
            });
            let started_at = R::Instant::now();
            next_round_at = started_at + every;

            let mut remaining = ArchivalBacklog::default();
            for &group in &shards {
                let overdue_at = started_at + every.max(LONG_AFTER.get());
                let outcome = self
                    .upload_shard::<R>(group, overdue_at, &mut backlog, &mut remaining)
                    .await;
                if outcome.is_err() {
                    next_round_at = next_round_at.min(R::Instant::now() + RETRY_AFTER.get());
                }
            }

            backlog = remaining;
            self.node.note_archival(backlog.clone());
        }
    }

    /// Uploads and deletes the runs of a shard that have expired by now. An unreadable run stays, and is reported.
    ///
    /// `shown` is the backlog that operators see during the round, and `remaining` collects what they
    /// see after it. From `overdue_at` on, the round is reported as too slow.
    async fn upload_shard<R: Runtime>(
        self: &Arc<Self>,
        group: u32,
        overdue_at: R::Instant,
        shown: &mut ArchivalBacklog,
        remaining: &mut ArchivalBacklog,
    ) -> Result<(), RetrySoon> {
        let until_ns = self.node.retention_time().as_nanos();
        let mut after = None;

        while self.node.shards_for_archival().contains(&group) {
            let archival = Arc::clone(self);
            let read = R::disk(move || {
                archival
                    .node
                    .expired_runs(group, after.as_ref(), until_ns, BATCH_BYTES.get())
            });
            // A shard that cannot be read or written is reported elsewhere.
            let ExpiredRuns {
                runs,
                timers,
                last,
                unreadable,
            } = read.await.map_err(|_| RetrySoon)?;
            remaining.problem = remaining.problem.take().or(unreadable);
            // The runs' retention timers. Without any, nothing more has expired.
            let Some(oldest) = timers.first() else { break };

            shown.oldest_due_ns = Some(oldest.due_ns);
            if R::Instant::now() > overdue_at {
                shown.problem = Some("workflows expire faster than they are uploaded".into());
            }
            self.node.note_archival(shown.clone());

            if let Err(problem) = self.upload_and_report_delay::<R>(runs, shown).await {
                let oldest_due_ns = Some(
                    oldest
                        .due_ns
                        .min(remaining.oldest_due_ns.unwrap_or(i64::MAX)),
                );
                *remaining = ArchivalBacklog {
                    oldest_due_ns,
                    problem: Some(problem.to_string()),
                };
                return Err(RetrySoon);
            }

            sometimes!("archival: runs uploaded but not yet deleted");
            self.node
                .delete_expired(group, timers)
                .await
                .map_err(|_| RetrySoon)?;

            // The next read continues behind `last`. Without it, this was the last batch.
            let Some(last) = last else { break };
            after = Some(last);
        }
        Ok(())
    }

    /// Uploads runs. A slow upload is not cancelled, but reported in `shown`; one that succeeds in
    /// time clears the problem there.
    async fn upload_and_report_delay<R: Runtime>(
        &self,
        runs: Vec<ExpiredRun>,
        shown: &mut ArchivalBacklog,
    ) -> Result<(), Problem> {
        let upload = Box::pin(self.upload::<R>(runs));
        match select(upload, Box::pin(R::sleep(SLOW_AFTER.get()))).await {
            Either::Left((result, _)) => {
                if result.is_ok() {
                    shown.problem = None;
                }
                result
            }
            Either::Right(((), upload)) => {
                let seconds = SLOW_AFTER.get().as_secs();
                shown.problem = Some(format!(
                    "the object store is slow: an upload takes more than {seconds} s"
                ));
                self.node.note_archival(shown.clone());
                upload.await
            }
        }
    }

    /// Writes runs to the object store and reads them back. They may be deleted if this succeeds.
    async fn upload<R: Runtime>(&self, runs: Vec<ExpiredRun>) -> Result<(), Problem> {
        if runs.is_empty() {
            return Ok(());
        }

        let location = self.location()?;
        let bytes: usize = runs.iter().map(ExpiredRun::bytes).sum();
        // The histories are in memory already, so they are counted even if that exceeds the quota.
        let _memory = location.memory.force("", bytes);

        // Check that the key is right, and that a directory has archival's marker, and so is mounted.
        location.check().await?;
        let packer = location.clone();
        let random = R::random() as u64;
        for upload in R::disk(move || packer.pack_runs(runs, random)).await? {
            location.create(&upload).await?;
        }

        // Check the location again: if a network share was unmounted meanwhile, the objects went into the local
        // directory below it, and the runs must not be deleted.
        location.check().await
    }
}
