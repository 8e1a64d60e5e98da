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

const LOOK_EVERY: Knob<Duration> = Knob::near("archival: look every", Duration::from_secs(2));
/// The pause after a failed round, and between rounds while there is no location.
const RETRY_AFTER: Knob<Duration> = Knob::near("archival: retry after", Duration::from_secs(10));
/// An upload that takes longer is reported.
const SLOW_AFTER: Knob<Duration> = Knob::near("archival: slow after", Duration::from_secs(10));
/// So is a round that takes longer than this and than the interval of rounds.
const LONG_AFTER: Knob<Duration> = Knob::new(
    "archival: long after",
    Duration::from_secs(600),
    &[Duration::from_secs(10)],
);

impl Archival {
    /// Archives the shards that this node leads, until the future is dropped.
    pub async fn run<R: Runtime>(self: Arc<Self>) {
        let (mut known, mut next, mut backlog) = (
            (Vec::new(), None),
            R::Instant::now(),
            ArchivalBacklog::default(),
        );
        loop {
            R::sleep(LOOK_EVERY.get()).await;
            let current = (self.node.archiving_shards(), self.node.archival_record());
            if current == known && R::Instant::now() < next {
                continue;
            }
            known = current;
            let every = known.1.as_ref().map_or(RETRY_AFTER.get(), |record| {
                Duration::from_secs(record.every_s)
            });
            let (begun, mut left) = (R::Instant::now(), ArchivalBacklog::default());
            next = begun + every;
            for group in known.0.clone() {
                let long_at = begun + every.max(LONG_AFTER.get());
                if self
                    .archive_shard::<R>(group, long_at, &mut backlog, &mut left)
                    .await
                    .is_none()
                {
                    next = next.min(R::Instant::now() + RETRY_AFTER.get());
                }
            }
            backlog = left;
            self.node.note_archival(backlog.clone());
        }
    }

    /// Archives all that has expired by now. None if it should be tried again soon. `shown`: what operators see meanwhile.
    /// `left`: what they see after the round.
    async fn archive_shard<R: Runtime>(
        self: &Arc<Self>,
        group: u32,
        long_at: R::Instant,
        shown: &mut ArchivalBacklog,
        left: &mut ArchivalBacklog,
    ) -> Option<()> {
        let (until_ns, mut after) = (self.node.retention_time().as_nanos(), None);
        while self.node.archiving_shards().contains(&group) {
            let own = Arc::clone(self);
            let read = R::disk(move || {
                own.node
                    .expired_runs(group, after.as_ref(), until_ns, BATCH_BYTES.get())
            });
            // A shard that cannot be read or written is reported elsewhere.
            let ExpiredRuns {
                runs,
                timers,
                last,
                unreadable,
            } = read.await.ok()?;
            left.problem = left.problem.take().or(unreadable);
            let Some(oldest) = timers.first() else { break };
            shown.oldest_due_ns = Some(oldest.due_ns);
            if R::Instant::now() > long_at {
                shown.problem = Some("workflows expire faster than they are uploaded".into());
            }
            self.node.note_archival(shown.clone());
            let upload = Box::pin(self.upload::<R>(runs));
            let uploaded = match select(upload, Box::pin(R::sleep(SLOW_AFTER.get()))).await {
                Either::Left((ended, _)) => ended.inspect(|()| shown.problem = None),
                Either::Right(((), upload)) => {
                    let seconds = SLOW_AFTER.get().as_secs();
                    shown.problem = Some(format!(
                        "the object store is slow: an upload takes more than {seconds} s"
                    ));
                    self.node.note_archival(shown.clone());
                    upload.await
                }
            };
            if let Err(problem) = uploaded {
                let oldest_due_ns = Some(oldest.due_ns.min(left.oldest_due_ns.unwrap_or(i64::MAX)));
                *left = ArchivalBacklog {
                    oldest_due_ns,
                    problem: Some(problem.to_string()),
                };
                return None;
            }
            sometimes!("archival: runs uploaded but not yet deleted");
            self.node.delete_expired(group, timers).await.ok()?;
            let Some(last) = last else { break };
            after = Some(last);
        }
        Some(())
    }

    async fn upload<R: Runtime>(&self, runs: Vec<ExpiredRun>) -> Result<(), Problem> {
        if runs.is_empty() {
            return Ok(());
        }
        let location = self.location()?;
        let bytes: usize = runs
            .iter()
            .flat_map(|run| &run.history.events)
            .map(bytes::Bytes::len)
            .sum();
        let _memory = location.memory.force("", bytes);
        location.check().await?;
        let (packer, random) = (location.clone(), R::random() as u64);
        for upload in R::disk(move || packer.pack_runs(runs, random)).await? {
            location.create(&upload).await?;
        }
        // A share that was unmounted meanwhile has left a directory that accepts everything.
        location.check().await
    }
}
