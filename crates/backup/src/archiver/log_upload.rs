//! Log shipping: uploads the log up to each restore point in turn, and decides when a full copy or expiry is due.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::BackupPoint;
use mainstay_api::record::{ArchiveRecord, FenceRecord, fence_record::Phase};
use mainstay_base::{Backoff, Knob, sometimes};
use mainstay_runtime::{Instant, Runtime};

use super::Archiver;
use super::error::ArchiverError;
use super::full_copy::FullCopy;
use super::restore_points::{self, RestorePoints};
use super::status::StatusReporter;
use super::task::Task;
use crate::Problem;
use crate::archive::{Archive, Copy, End, ExpiryStats, Next};

/// A shorter log replays quickly, and is no reason for a full copy.
const LOG_BYTES_MIN: Knob<u64> = Knob::new(
    "archive: bytes of log that make a full copy due",
    64 << 20,
    &[32 << 10],
);
/// How long the upload waits for the replica here to apply more of a restore point's entries.
const APPLY_TIMEOUT: Knob<Duration> = Knob::near(
    "backup archiver log upload: apply within",
    Duration::from_secs(30),
);

/// How the upload of a restore point ended.
enum UploadOutcome {
    Complete,
    /// The server's log does not reach back to where the archive ends.
    LogPurged,
}

/// Uploads the log to one archive, and runs its full copies and its expiry in the background.
pub struct LogUploader<'a, R: Runtime> {
    archiver: &'a Archiver,
    archive: Archive,
    /// The complete full copies, oldest first.
    copies: Vec<Copy>,
    /// The last part of the archive's log. None if nothing was ever archived.
    end: Option<End>,
    /// Bytes of the log since the last copy.
    log_bytes: u64,
    /// How far back the archive must reach. None if nothing expires.
    retention: Option<Duration>,
    reporter: Arc<StatusReporter>,
    points: Arc<RestorePoints>,
    /// The full copy in progress, if any.
    copying: Option<Task<Copy>>,
    /// The earliest time for the next full copy, after one has failed.
    copy_not_before: R::Instant,
    /// The deletion of expired data in progress, if any.
    expiring: Option<Task<ExpiryStats>>,
    /// Whether a full copy was completed since the last expiry began.
    is_expiry_due: bool,
    /// The `begun_ns` of the archive whose lease all shards are known to have heard of.
    announced_lease: Option<i64>,
}

impl<'a, R: Runtime> LogUploader<'a, R> {
    /// Prepares to continue an archive that has these complete `copies`, and whose log ends at `end` if it has begun.
    /// Without a `retention`, nothing expires.
    pub fn new(
        archiver: &'a Archiver,
        archive: Archive,
        copies: Vec<Copy>,
        end: Option<End>,
        retention: Option<Duration>,
        reporter: Arc<StatusReporter>,
        points: Arc<RestorePoints>,
    ) -> Self {
        let copy_not_before = R::Instant::now();

        Self {
            archiver,
            archive,
            copies,
            end,
            log_bytes: 0,
            retention,
            reporter,
            points,
            copying: None,
            copy_not_before,
            expiring: None,
            is_expiry_due: false,
            announced_lease: None,
        }
    }

    /// Uploads the log up to each restore point in turn, and starts full copies and expiry when they are due. Returns
    /// only with an error, after which the archiver opens the archive again.
    pub async fn run(mut self) -> Result<(), ArchiverError> {
        if let Some(copy) = self.copies.last() {
            let parts = self.archive.parts_from(copy.after + 1).await?;
            self.log_bytes = parts.values().sum();
        }

        match self.end.clone() {
            None => self.begin().await?,
            Some(end) => self.record_end(end),
        }
        self.report_spans().await?;

        loop {
            self.poll_expiry().await;
            self.poll_copy().await?;

            let Some(point) = self
                .points
                .next::<R>(self.archiver.schedule.poll_every * 2)
                .await
            else {
                continue;
            };

            match self.upload(&point).await? {
                UploadOutcome::Complete => self.points.mark_uploaded(),
                UploadOutcome::LogPurged => {
                    sometimes!("archive: the log was purged before it was archived");
                    tracing::warn!(
                        component = "archive",
                        "the log was purged before it was archived, so the archive has a gap"
                    );
                    // Start a new contiguous log, which makes a full copy due.
                    self.begin().await?;
                    self.report_spans().await?;
                }
            }
        }
    }

    /// Starts a new contiguous log, which makes a full copy due.
    async fn begin(&mut self) -> Result<(), ArchiverError> {
        // A copy in progress belongs to the old log, and could not be the base of the new one.
        if let Some(copying) = self.copying.take() {
            copying.cancel().await;
        }

        let point = restore_points::first::<R>(&*self.archiver.node).await?;
        self.points.begin_at(&point);

        let number = self.end.as_ref().map_or(0, |end| end.number);
        let groups = point
            .groups
            .iter()
            .map(|group| (group.group, group.applied));
        let first = End::begin(&point.cluster_id, number, groups);
        self.put(first, &point, true).await.map(drop)
    }

    /// Spawns the upload of a full copy.
    fn copy(&mut self, rows: FullCopy) {
        let Some(end) = self.end.clone() else { return };
        let copy = rows.copy::<R>(
            self.archiver.clone(),
            self.archive.clone(),
            end,
            self.reporter.clone(),
        );
        self.copying = Some(Task::spawn::<R>(copy));
    }

    /// Takes note of a copy that has ended, and begins one that is due.
    async fn poll_copy(&mut self) -> Result<(), ArchiverError> {
        if let Some(outcome) = self.copying.as_mut().and_then(Task::try_join) {
            self.copying = None;
            match outcome {
                Ok(copy) => {
                    tracing::info!(
                        component = "archive",
                        bytes = copy.bytes,
                        "completed a full copy"
                    );
                    self.log_bytes = 0;
                    self.reporter.copy_succeeded();
                    self.copies.push(copy);
                    if let Some(end) = self.end.clone() {
                        self.record_end(end);
                    }
                    self.is_expiry_due = true;
                    self.begin_expiry().await;
                    self.report_spans().await?;
                }
                Err(reason) => self.postpone_copy(&reason),
            }
        }

        if self.copying.is_none() && self.copy_is_due() && R::Instant::now() >= self.copy_not_before
        {
            match FullCopy::ask(&*self.archiver.node).await {
                Ok(rows) => self.copy(rows),
                Err(reason) => self.postpone_copy(&reason),
            }
        }
        Ok(())
    }

    /// Reports a failed full copy, and delays the next attempt.
    fn postpone_copy(&mut self, reason: &ArchiverError) {
        sometimes!("archive: a full copy failed");
        self.copy_not_before = R::Instant::now() + self.archiver.schedule.copy_again_after();
        self.reporter.copied(0);
        self.reporter.copy_problem(format!(
            "there is no new full copy, and the next attempt is in a minute: {reason}"
        ));
    }

    /// Whether a full copy is due: the contiguous log has none, the last one is old and something has changed since, or the log
    /// after it has grown so long that its replay would be slow.
    fn copy_is_due(&self) -> bool {
        let unbroken_since = self.end.as_ref().map(|end| end.unbroken_since);
        let Some(copy) = self
            .copies
            .last()
            .filter(|copy| Some(copy.unbroken_since) == unbroken_since)
        else {
            return true;
        };

        let age = Duration::from_nanos(
            u64::try_from(R::wall_clock().as_nanos() - copy.taken_ns).unwrap_or_default(),
        );
        let schedule = &self.archiver.schedule;
        (age > schedule.copy_every && self.log_bytes > schedule.unchanged_bytes)
            || self.log_bytes > LOG_BYTES_MIN.get().max(copy.bytes / 2)
    }

    /// Uploads the log up to a restore point, in one part or in several. Returns `LogPurged` if the archive cannot be
    /// continued, because the node no longer has the next entries, or the archived log has not begun.
    async fn upload(&mut self, point: &BackupPoint) -> Result<UploadOutcome, ArchiverError> {
        let Some(mut next) = self.end.as_ref().map(End::next) else {
            return Ok(UploadOutcome::LogPurged);
        };
        for group in &point.groups {
            // `after` is the index up to which the group is archived. It is `None` for a new shard.
            let mut after = self.end.as_ref().and_then(|end| end.upto(group.group));
            sometimes!(after.is_none(), "archive: the log of a new shard began");
            let mut deadline = R::Instant::now() + APPLY_TIMEOUT.get();
            while after.is_none_or(|after| after < group.applied) {
                // `part` is a piece of one group's Raft log. `next` is the archive's part that collects such pieces.
                let part = self
                    .archiver
                    .node
                    .log_part(group.group, after, group.applied)
                    .await?;
                let Some(part) = part else {
                    return Ok(UploadOutcome::LogPurged);
                };
                // The replica here has not applied the next entry yet.
                if Some(part.upto) == after {
                    sometimes!("archive: the upload waited for the local replica");
                    if R::Instant::now() > deadline {
                        return Err(ArchiverError::ReplicaBehind(group.group));
                    }
                    R::sleep(
                        Knob::near(
                            "backup archiver log upload: wait in upload",
                            Duration::from_millis(20),
                        )
                        .get(),
                    )
                    .await;
                    continue;
                }

                deadline = R::Instant::now() + APPLY_TIMEOUT.get();
                after = Some(part.upto);
                next.add(group.group, part.upto, part.commands)?;
                if next.is_full() {
                    sometimes!("archive: a restore point has several log parts");
                    next = self.put(next, point, false).await?.next();
                }
            }
        }

        self.put(next, point, true).await?;
        Ok(UploadOutcome::Complete)
    }

    /// Uploads the next part of the log, retrying for as long as it takes. Returns the new end of the archive.
    ///
    /// `is_complete` says that the part ends at `point`. Only such a part may be marked as fenced, which tells a
    /// standby that the cluster has stopped taking writes for a switchover, so that the archive has everything.
    async fn put(
        &mut self,
        mut next: Next,
        point: &BackupPoint,
        is_complete: bool,
    ) -> Result<End, ArchiverError> {
        let BackupPoint {
            taken_ns, level, ..
        } = *point;
        let fence = point
            .fence
            .clone()
            .filter(|_| is_complete)
            .unwrap_or_default();
        next.end.is_fenced = fence.phase() == Phase::Fenced;
        // The part names the length of this cluster's lease, which a promoted standby waits out before it serves.
        if let Some(record) = self.archiver.node.archive_record() {
            next.end.lease_s = self.lease_in_force(&record).await?;
        }

        let number = next.end.number;
        // The store's identity of the part before lets a standby tell this store from a replica of it.
        next.end.previous_identity = self
            .retry(|| self.archive.identity_before_part(number))
            .await;

        let archive = self.archive.clone();
        let (packed, end) =
            R::disk(move || archive.pack(next, taken_ns, is_complete, level)).await?;
        if !self.retry(|| self.archive.create(&packed)).await {
            // The next attempt begins where the archive ends then.
            sometimes!("archive: another writer created the next log part first");
            return Err(ArchiverError::LogConflict);
        }

        self.log_bytes += packed.bytes();
        self.reporter.upload_succeeded();
        self.record_end(end.clone());

        if end.is_fenced {
            self.reporter.fenced(fence.epoch);
        } else if fence.phase() == Phase::Lifting && self.archiver.node.fence().epoch <= fence.epoch
        {
            // An operator is lifting the fence. The archive no longer ends at a fenced restore point, so no standby can
            // assume that it has everything, and the fence can be removed.
            sometimes!("fence: about to be lifted");
            self.archiver
                .node
                .replace_fence(fence.epoch, FenceRecord::default())
                .await?;
        }
        Ok(end)
    }

    /// The seconds of the lease that a part may name. A promotion takes the primary for stopped after that time, so every shard must
    /// have heard of the lease first.
    async fn lease_in_force(
        &mut self,
        record: &ArchiveRecord,
    ) -> Result<Option<u64>, ArchiverError> {
        if !record.has_lease() {
            return Ok(None);
        }

        if self.announced_lease != Some(record.begun_ns) {
            self.archiver.node.announce_archive_lease().await?;
            self.announced_lease = Some(record.begun_ns);
        }
        Ok(Some(record.lease_s))
    }

    /// Repeats a request to the store until it succeeds, and reports why it fails meanwhile.
    async fn retry<T, F>(&self, request: impl Fn() -> F) -> T
    where
        F: Future<Output = Result<T, Problem>>,
    {
        let schedule = &self.archiver.schedule;
        let mut backoff = Backoff::new(schedule.backoff, schedule.backoff_max());
        loop {
            match request().await {
                Ok(response) => return response,
                Err(problem) => self.reporter.problem(problem.to_string()),
            }
            R::sleep(backoff.advance()).await;
        }
    }

    /// Records the new end of the archive, which lets the node purge its log up to there, and updates the status.
    fn record_end(&mut self, end: End) {
        let last = end
            .groups
            .iter()
            .map(|group| group.group)
            .max()
            .unwrap_or_default();
        self.archiver.node.note_archived(Some(
            (0..=last)
                .map(|group| end.upto(group).unwrap_or_default())
                .collect(),
        ));

        // A complete part is the last one of its restore point. That point can be restored only from a full copy with
        // no gap in the log after it, which an equal `unbroken_since` shows.
        if end.is_complete {
            let base_copy = self
                .copies
                .last()
                .filter(|copy| copy.unbroken_since == end.unbroken_since);
            // A new copy may be younger than the end of the log. One cannot restore to a time before it.
            let until_ns = base_copy.map_or(end.taken_ns, |copy| copy.taken_ns.max(end.taken_ns));
            self.reporter.reaches(until_ns, base_copy.is_some());
        }
        self.end = Some(end);
    }

    /// Updates the status with the spans of time that can be restored.
    async fn report_spans(&self) -> Result<(), ArchiverError> {
        self.reporter
            .spans(&self.archive.spans(&self.copies, self.end.as_ref()).await?);
        Ok(())
    }

    /// Takes note of an expiry that has ended, and begins one that had to wait for it.
    async fn poll_expiry(&mut self) {
        let Some(outcome) = self.expiring.as_mut().and_then(Task::try_join) else {
            return;
        };
        self.expiring = None;
        if let Err(reason) = outcome {
            warn_of_expiry(&reason);
            self.recall_copies().await;
        }
        self.begin_expiry().await;
        // After a failure the status keeps its spans until the next full copy.
        let _unreported = self.report_spans().await;
    }

    /// Begins to delete what is older than the retention, if that is due. The expiry is planned only while no full copy is in
    /// progress, since that could be taken for an abandoned one.
    async fn begin_expiry(&mut self) {
        let is_idle = self.expiring.is_none() && self.copying.is_none();
        let Some(retention) = self.retention.filter(|_| self.is_expiry_due && is_idle) else {
            return;
        };

        self.is_expiry_due = false;
        let now = self.archiver.node.retention_time().as_nanos();
        let from = now.saturating_sub(i64::try_from(retention.as_nanos()).unwrap_or(i64::MAX));
        match self.archive.plan_expiry(from, now).await {
            Ok(Some(expiry)) => {
                // The expiring copies are forgotten at once, so that the status does not offer their times, and their log parts are
                // not read.
                self.copies.retain(|copy| copy.taken_ns >= expiry.first_ns);
                let archive = self.archive.clone();
                self.expiring = Some(Task::spawn::<R>(async move {
                    Ok(archive.remove(expiry).await?)
                }));
            }
            Ok(None) => {}
            Err(problem) => warn_of_expiry(&problem.into()),
        }
    }

    /// After a failed expiry: lists the expired copies again that were not deleted, since they can still be restored.
    async fn recall_copies(&mut self) {
        let Ok(mut copies) = self.archive.copies().await else {
            return;
        };
        let first = self.copies.first().map(|copy| (copy.after, copy.taken_ns));
        copies.retain(|copy| Some((copy.after, copy.taken_ns)) < first);
        copies.append(&mut self.copies);
        self.copies = copies;
    }
}

/// A failed expiry is only logged: the server's credentials may not allow deletes.
fn warn_of_expiry(reason: &ArchiverError) {
    tracing::warn!(
        component = "archive",
        "data older than the retention was not deleted: {reason}; with permission to delete, run: mainstay backup expire"
    );
}
