//! Creates restore points, and queues them until the log up to them is uploaded.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use mainstay_api::admin::BackupPoint;
use mainstay_base::sync::lock;
use mainstay_node_tokio::{Node, archive_restore_point};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::status::StatusReporter;
use crate::Failure;

/// The interval of restore points, if anything changes.
const EVERY: Duration = Duration::from_secs(10);
/// The pause after a failure, as during a shard split.
const AGAIN_AFTER: Duration = Duration::from_secs(2);
const FIRST_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// This many failures in a row are reported.
const TRIES: u32 = 5;
/// A day of restore points. If the store is unreachable for longer, every second one is dropped.
const WAITING_MAX: usize = 8640;

#[derive(Default)]
pub struct RestorePoints {
    /// Not uploaded yet, oldest first. Includes the one in flight, since a store may be unreachable for hours.
    waiting: Mutex<VecDeque<BackupPoint>>,
    /// The last entry of each group at the last restore point.
    last: Mutex<Vec<u64>>,
    added: Notify,
}

fn ends(point: &BackupPoint) -> Vec<u64> {
    point.groups.iter().map(|group| group.applied).collect()
}

fn no_restore_point(error: &impl Display) -> Failure {
    format!("the cluster cannot create a restore point: {error}")
}

/// The first restore point of a new log.
pub async fn first(node: &Node) -> Result<BackupPoint, Failure> {
    let mut tries = 1;
    loop {
        match archive_restore_point(node.clone()).await {
            Err(error) if tries == TRIES => return Err(no_restore_point(&error)),
            // Another write barrier may have been in place.
            Err(_) => sleep(FIRST_AGAIN_AFTER * tries).await,
            Ok(point) => return Ok(point),
        }
        tries += 1;
    }
}

impl RestorePoints {
    /// Creates restore points forever.
    pub async fn run(&self, node: &Node, reporter: &StatusReporter) {
        let mut failures = 0;
        loop {
            // In this order: what happens between the two is not said to be in the archive.
            let now_ns = TokioRuntime::wall_clock().as_nanos();
            let before = node.log_ends();
            if before == *lock(&self.last) {
                if lock(&self.waiting).is_empty() {
                    reporter.complete(now_ns);
                }
                sleep(EVERY).await;
                continue;
            }
            match archive_restore_point(node.clone()).await {
                Ok(point) => {
                    tracing::debug!(
                        component = "archive",
                        stood_still_ms = point.stood_still_ms,
                        "created a restore point"
                    );
                    self.add(point);
                    failures = 0;
                    sleep(EVERY).await;
                }
                Err(error) => {
                    failures += 1;
                    if failures == TRIES {
                        reporter.problem(no_restore_point(&error));
                    }
                    sleep(AGAIN_AFTER).await;
                }
            }
        }
    }

    fn add(&self, point: BackupPoint) {
        *lock(&self.last) = ends(&point);
        let mut waiting = lock(&self.waiting);
        if waiting.len() >= WAITING_MAX {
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

    /// The oldest restore point, or none if there is none `within` this time. It stays first until
    /// [`Self::mark_uploaded`].
    pub async fn next(&self, within: Duration) -> Option<BackupPoint> {
        if let Some(point) = self.oldest() {
            return Some(point);
        }
        let _added = timeout(within, self.added.notified()).await;
        self.oldest()
    }

    fn oldest(&self) -> Option<BackupPoint> {
        lock(&self.waiting).front().cloned()
    }

    /// The archive has the log up to the oldest restore point.
    pub fn mark_uploaded(&self) {
        lock(&self.waiting).pop_front();
    }

    /// A new log starts at this restore point; earlier ones cannot be restored.
    pub fn begin_at(&self, point: &BackupPoint) {
        lock(&self.waiting).clear();
        *lock(&self.last) = ends(point);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(taken_ns: i64) -> BackupPoint {
        BackupPoint { taken_ns, ..BackupPoint::default() }
    }

    #[tokio::test]
    async fn restore_points_wait_in_order_and_are_thinned_in_a_long_outage() {
        let points = RestorePoints::default();
        assert_eq!(points.next(Duration::ZERO).await, None);
        (0..=WAITING_MAX as i64).for_each(|time| points.add(point(time)));
        assert_eq!(points.next(Duration::ZERO).await, Some(point(0)));
        assert_eq!(points.next(Duration::ZERO).await, Some(point(0)), "it waits until it is uploaded");
        points.mark_uploaded();
        assert_eq!(points.next(Duration::ZERO).await, Some(point(2)));
        assert_eq!(lock(&points.waiting).back(), Some(&point(WAITING_MAX as i64)), "the last one is there");
        points.begin_at(&point(9));
        assert_eq!(points.next(Duration::ZERO).await, None);
    }
}
