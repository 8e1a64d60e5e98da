//! Log shipping: uploads the log up to each restore point in turn, and decides when a full copy is due.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::BackupPoint;
use mainstay_backup::archive::{Archive, Copy, End, Next};
use mainstay_node_tokio::{Node, log_part};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::full_copy::FullCopy;
use super::restore_points::{self, RestorePoints};
use super::spawn_blocking;
use super::status::StatusReporter;
use crate::Failure;
use crate::durations::DAY_NS;

/// The interval of full copies, if anything has changed.
const COPY_EVERY_NS: i64 = DAY_NS;
/// Less log than this counts as no change, since each full copy writes a record to the cluster itself.
const NEW_BYTES: u64 = 64 << 10;
/// A shorter log replays quickly, and is no reason for a full copy.
const LOG_BYTES_MIN: u64 = 64 << 20;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Exponential backoff between upload attempts.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(30);
const COPY_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// How long this node may take to apply what others have.
const APPLY_WITHIN: Duration = Duration::from_secs(30);

/// How the upload of a restore point ended.
enum UploadOutcome {
    Complete,
    /// The server's log does not reach back to where the archive ends.
    LogPurged,
}

pub struct LogUploader {
    node: Node,
    archive: Archive,
    /// Complete ones, oldest first.
    copies: Vec<Copy>,
    /// None: nothing was ever archived.
    end: Option<End>,
    /// Bytes of the log since the last copy.
    log_bytes: u64,
    keep: Option<Duration>,
    reporter: Arc<StatusReporter>,
    points: Arc<RestorePoints>,
    /// The full copy in progress, if any.
    copying: JoinSet<Result<Copy, Failure>>,
    copy_not_before: Instant,
}

impl LogUploader {
    pub fn new(
        node: Node,
        archive: Archive,
        (copies, end): (Vec<Copy>, Option<End>),
        keep: Option<Duration>,
        reporter: Arc<StatusReporter>,
        points: Arc<RestorePoints>,
    ) -> Self {
        let (copying, copy_not_before) = (JoinSet::new(), Instant::now());
        Self { node, archive, copies, end, log_bytes: 0, keep, reporter, points, copying, copy_not_before }
    }

    /// Uploads until an error occurs that retrying does not fix.
    pub async fn run(mut self) -> Result<(), Failure> {
        if let Some(copy) = self.copies.last() {
            let parts = self.archive.parts_from(copy.after + 1).await.map_err(|problem| problem.to_string())?;
            self.log_bytes = parts.values().sum();
        }
        match self.end.clone() {
            None => self.begin().await?,
            Some(end) => self.reached(end),
        }
        self.report_spans().await?;
        loop {
            self.poll_copy().await?;
            let Some(point) = self.points.next(POLL_INTERVAL).await else { continue };
            match self.upload(&point).await? {
                UploadOutcome::Complete => self.points.mark_uploaded(),
                UploadOutcome::LogPurged => {
                    tracing::warn!(
                        component = "archive",
                        "the log was purged before it was archived, so the archive has a gap"
                    );
                    self.begin().await?;
                    self.report_spans().await?;
                }
            }
        }
    }

    /// Starts a new contiguous log, which makes a full copy due.
    async fn begin(&mut self) -> Result<(), Failure> {
        self.copying.abort_all();
        while self.copying.join_next().await.is_some() {}
        let point = restore_points::first(&self.node).await?;
        self.points.begin_at(&point);
        let number = self.end.as_ref().map_or(0, |end| end.number);
        let groups = point.groups.iter().map(|group| (group.group, group.applied));
        let first = End::begin(&point.cluster_id, number, groups);
        self.put(first, (point.taken_ns, true), point.level).await.map(drop)
    }

    fn copy(&mut self, rows: FullCopy) {
        let Some(end) = self.end.clone() else { return };
        self.copying.spawn(rows.copy(self.node.clone(), self.archive.clone(), end, self.reporter.clone()));
    }

    /// Takes note of a copy that has ended, and begins one that is due.
    async fn poll_copy(&mut self) -> Result<(), Failure> {
        if let Some(ended) = self.copying.try_join_next() {
            match ended.unwrap_or_else(|_| Err("the full copy was given up".into())) {
                Ok(copy) => {
                    tracing::info!(component = "archive", bytes = copy.bytes, "completed a full copy");
                    self.log_bytes = 0;
                    self.reporter.copy_succeeded();
                    self.copies.push(copy);
                    if let Some(end) = self.end.clone() {
                        self.reached(end);
                    }
                    self.expire().await;
                    self.report_spans().await?;
                }
                Err(reason) => self.copy_later(&reason),
            }
        }
        if self.copying.is_empty() && self.copy_is_due() && Instant::now() >= self.copy_not_before {
            match FullCopy::ask(&self.node).await {
                Ok(rows) => self.copy(rows),
                Err(reason) => self.copy_later(&reason),
            }
        }
        Ok(())
    }

    fn copy_later(&mut self, reason: &str) {
        self.copy_not_before = Instant::now() + COPY_AGAIN_AFTER;
        self.reporter.copied(0);
        self.reporter.copy_problem(format!("there is no new full copy, and the next attempt is in a minute: {reason}"));
    }

    fn copy_is_due(&self) -> bool {
        let unbroken_since = self.end.as_ref().map(|end| end.unbroken_since);
        let Some(copy) = self.copies.last().filter(|copy| Some(copy.unbroken_since) == unbroken_since) else {
            return true;
        };
        let age_ns = TokioRuntime::wall_clock().as_nanos() - copy.taken_ns;
        (age_ns > COPY_EVERY_NS && self.log_bytes > NEW_BYTES) || self.log_bytes > LOG_BYTES_MIN.max(copy.bytes / 2)
    }

    /// Uploads the log up to a restore point.
    async fn upload(&mut self, point: &BackupPoint) -> Result<UploadOutcome, Failure> {
        let Some(mut next) = self.end.as_ref().map(End::next) else { return Ok(UploadOutcome::LogPurged) };
        for group in &point.groups {
            let mut after = self.end.as_ref().and_then(|end| end.upto(group.group));
            let mut until = Instant::now() + APPLY_WITHIN;
            while after.is_none_or(|after| after < group.applied) {
                let part = log_part(self.node.clone(), group.group, after, group.applied).await;
                let part = part.map_err(|error| error.to_string())?;
                let Some(part) = part else { return Ok(UploadOutcome::LogPurged) };
                if Some(part.upto) == after {
                    if Instant::now() > until {
                        return Err(format!("the replica of shard {} here is behind", group.group));
                    }
                    sleep(Duration::from_millis(20)).await;
                    continue;
                }
                until = Instant::now() + APPLY_WITHIN;
                after = Some(part.upto);
                next.add(group.group, part.upto, part.commands).map_err(|problem| problem.to_string())?;
                if next.is_full() {
                    next = self.put(next, (point.taken_ns, false), point.level).await?.next();
                }
            }
        }
        self.put(next, (point.taken_ns, true), point.level).await?;
        Ok(UploadOutcome::Complete)
    }

    /// Uploads the next part of the log, retrying for as long as it takes. Returns the new end of the archive.
    async fn put(&mut self, next: Next, point: (i64, bool), level: u32) -> Result<End, Failure> {
        let archive = self.archive.clone();
        let packed = spawn_blocking(move || archive.pack(next, point, level)).await?;
        let (packed, end) = packed.map_err(|problem| problem.to_string())?;
        let mut pause = AGAIN_AFTER;
        loop {
            match self.archive.create(&packed).await {
                Ok(true) => break,
                // The next attempt begins where the archive ends then.
                Ok(false) => return Err("another node wrote to the archive meanwhile".into()),
                Err(problem) => self.reporter.problem(problem.to_string()),
            }
            sleep(pause).await;
            pause = (pause * 2).min(AGAIN_AFTER_MAX);
        }
        self.log_bytes += packed.bytes();
        self.reporter.upload_succeeded();
        self.reached(end.clone());
        Ok(end)
    }

    /// Records how far the archive reaches, which lets the node purge its log up to there.
    fn reached(&mut self, end: End) {
        let last = end.groups.iter().map(|group| group.group).max().unwrap_or_default();
        self.node.note_archived(Some((0..=last).map(|group| end.upto(group).unwrap_or_default()).collect()));
        if end.is_complete {
            let leading = self.copies.last().filter(|copy| copy.unbroken_since == end.unbroken_since);
            // A new copy may be younger than the end of the log. One cannot restore to a time before it.
            let until_ns = leading.map_or(end.taken_ns, |copy| copy.taken_ns.max(end.taken_ns));
            self.reporter.reaches(until_ns, leading.is_some());
        }
        self.end = Some(end);
    }

    async fn report_spans(&self) -> Result<(), Failure> {
        let spans = self.archive.spans(&self.copies, self.end.as_ref()).await;
        self.reporter.spans(&spans.map_err(|problem| problem.to_string())?);
        Ok(())
    }

    /// Deletes what is older than the retention. A failure is only logged: the server's credentials may not allow
    /// deletes.
    async fn expire(&mut self) {
        let Some(keep) = self.keep else { return };
        let now = self.node.retention_time().as_nanos();
        let from = now.saturating_sub(i64::try_from(keep.as_nanos()).unwrap_or(i64::MAX));
        match self.archive.expire(from, now).await {
            Ok(expired) => self.copies.retain(|copy| Some(copy.taken_ns) >= expired.first_ns),
            Err(problem) => tracing::warn!(
                component = "archive",
                "data older than the retention was not deleted: {problem}; with permission to delete, run: mainstay backup expire"
            ),
        }
    }
}
