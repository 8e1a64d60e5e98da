//! Creates restore points, and queues them until the log up to them is uploaded.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use mainstay_api::admin::BackupPoint;
use mainstay_api::record::fence_record::Phase;
use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use tokio::sync::Notify;

use super::error::ArchiverError;
use super::status::StatusReporter;
use super::{ArchiveSource, Archiver};

/// The pause after the first restore point of a log has failed.
const FIRST_AGAIN_AFTER: Knob<Duration> = Knob::near(
    "backup archiver restore points: first again after",
    Duration::from_millis(200),
);
/// After this many failures in a row, restore points are reported as failing.
const TRIES: u32 = 5;
/// The most restore points that wait for their upload: a day of them. If the store is unreachable for longer, every second one
/// is dropped.
const WAITING_MAX: Knob<usize> = Knob::new(
    "archive: restore points that wait for their upload",
    8640,
    &[2, 8],
);

/// The queue between the task that creates restore points and the one that uploads the log.
#[derive(Default)]
pub struct RestorePoints {
    /// Not uploaded yet, oldest first. Includes the one in flight, since a store may be unreachable for hours.
    waiting: Mutex<VecDeque<BackupPoint>>,
    /// The last entry of each group at the last restore point.
    last: Mutex<Vec<u64>>,
    added: Notify,
}

/// The last applied index of each group at a restore point.
fn ends(point: &BackupPoint) -> Vec<u64> {
    point.groups.iter().map(|group| group.applied).collect()
}

/// Takes one restore point, once every group has a leader.
async fn take(node: &dyn ArchiveSource) -> Result<BackupPoint, Error> {
    node.await_leaders().await?;
    node.archive_restore_point().await
}

/// Waits until the next restore point is due. It returns early when the cluster is fenced, or its fence is being lifted,
/// since the operator then waits for a restore point. `epoch` is the fence's at the last one.
async fn pause<R: Runtime>(archiver: &Archiver, until: R::Instant, epoch: u64) {
    while R::Instant::now() < until {
        R::sleep_until(until.min(R::Instant::now() + archiver.schedule.poll_every)).await;
        let fence = archiver.node.fence();
        if fence.epoch != epoch && matches!(fence.phase(), Phase::Fenced | Phase::Lifting) {
            return;
        }
    }
}

/// Takes the first restore point of a new log, with a few retries.
pub async fn first<R: Runtime>(node: &dyn ArchiveSource) -> Result<BackupPoint, ArchiverError> {
    let mut tries = 1;
    loop {
        match take(node).await {
            Err(error) if tries == TRIES => return Err(ArchiverError::NoRestorePoint(error)),
            // Another write barrier may have been in place.
            Err(_) => R::sleep(FIRST_AGAIN_AFTER.get() * tries).await,
            Ok(point) => return Ok(point),
        }
        tries += 1;
    }
}

impl RestorePoints {
    /// Creates a restore point at the interval `every`, and queues it for the log upload, forever.
    pub async fn run<R: Runtime>(
        &self,
        archiver: &Archiver,
        every: Duration,
        reporter: &StatusReporter,
    ) {
        let Archiver { node, schedule, .. } = archiver;
        let mut failures = 0;
        // The epoch of the switchover fence at the last restore point. A pause ends early if the cluster has been
        // fenced since, or its fence is being lifted.
        let mut epoch = 0;

        loop {
            let next_point_at = R::Instant::now() + every;

            // If no log has grown, no restore point is needed. The clock is read first, so that a write between the two reads is
            // not reported as archived.
            let now_ns = R::wall_clock().as_nanos();
            let log_ends = node.log_ends();
            if log_ends == *lock(&self.last) {
                // With no restore point left to upload, the status may say that the archive is complete up to now.
                if lock(&self.waiting).is_empty() {
                    reporter.complete(now_ns);
                }
                pause::<R>(archiver, next_point_at, epoch).await;
                continue;
            }

            match take(&**node).await {
                Ok(point) => {
                    tracing::debug!(
                        component = "archive",
                        stood_still_ms = point.stood_still_ms,
                        "created a restore point"
                    );
                    failures = 0;
                    epoch = point.fence.as_ref().map_or(0, |fence| fence.epoch);
                    self.add(point);

                    // A restore point stops all writes for a moment, so slow ones must not follow each other without a break.
                    pause::<R>(
                        archiver,
                        next_point_at.max(R::Instant::now() + every * 3 / 4),
                        epoch,
                    )
                    .await;
                }
                Err(error) => {
                    sometimes!("archive: a restore point failed");
                    failures += 1;
                    if failures == TRIES {
                        reporter.problem(ArchiverError::NoRestorePoint(error).to_string());
                    }
                    R::sleep(schedule.restore_point_again_after()).await;
                }
            }
        }
    }

    /// Queues a restore point for its upload.
    fn add(&self, point: BackupPoint) {
        *lock(&self.last) = ends(&point);

        let mut waiting = lock(&self.waiting);
        if waiting.len() >= WAITING_MAX.get() {
            sometimes!("archive: waiting restore points were thinned out");
            // The first one may be in flight, and stays.
            let mut is_odd = false;
            waiting.retain(|_| {
                is_odd = !is_odd;
                is_odd
            });
        }

        waiting.push_back(point);
        self.added.notify_one();
    }

    /// The oldest restore point that is not uploaded, waiting up to `timeout` for one. It stays in the queue until
    /// [`Self::mark_uploaded`].
    pub async fn next<R: Runtime>(&self, timeout: Duration) -> Option<BackupPoint> {
        if let Some(point) = self.oldest() {
            return Some(point);
        }
        let _added = R::timeout(timeout, self.added.notified()).await;
        self.oldest()
    }

    fn oldest(&self) -> Option<BackupPoint> {
        lock(&self.waiting).front().cloned()
    }

    /// Removes the oldest restore point from the queue, since the archive now has the log up to it.
    pub fn mark_uploaded(&self) {
        lock(&self.waiting).pop_front();
    }

    /// Starts a new log at this restore point. The queued ones are dropped, since they cannot be restored.
    pub fn begin_at(&self, point: &BackupPoint) {
        lock(&self.waiting).clear();
        *lock(&self.last) = ends(point);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(taken_ns: i64) -> BackupPoint {
        BackupPoint {
            taken_ns,
            ..BackupPoint::default()
        }
    }

    #[test]
    fn restore_points_wait_in_order_and_are_thinned_in_a_long_outage() {
        let points = RestorePoints::default();
        assert_eq!(points.oldest(), None);
        (0..=WAITING_MAX.get() as i64).for_each(|time| points.add(point(time)));
        assert_eq!(points.oldest(), Some(point(0)));
        assert_eq!(
            points.oldest(),
            Some(point(0)),
            "it waits until it is uploaded"
        );
        points.mark_uploaded();
        assert_eq!(points.oldest(), Some(point(2)));
        assert_eq!(
            lock(&points.waiting).back(),
            Some(&point(WAITING_MAX.get() as i64)),
            "the last one is there"
        );
        points.begin_at(&point(9));
        assert_eq!(points.oldest(), None);
    }
}
