//! Finds the moments to which one can restore. They wait here until the log up to them is delivered.

use std::collections::VecDeque;
use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use mainstay_api::admin::BackupPoint;
use mainstay_base::sync::lock;
use mainstay_node_tokio::{Node, archive_moment};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::note::Note;
use crate::Failure;

/// How often there is a moment, if anything changes.
const EVERY: Duration = Duration::from_secs(10);
/// After one that was not found, as while a shard is split.
const AGAIN_AFTER: Duration = Duration::from_secs(2);
const FIRST_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// So many failures in a row are no accident.
const TRIES: u32 = 5;
/// A day of moments. If the store is away for longer, every second one is forgotten.
const WAITING_MAX: usize = 8640;

#[derive(Default)]
pub struct Moments {
    /// Those that are not delivered yet, oldest first. Also the one that is under way: a store may be away for hours.
    waiting: Mutex<VecDeque<BackupPoint>>,
    /// The last entries of all groups at the last moment.
    last: Mutex<Vec<u64>>,
    added: Notify,
}

fn ends(moment: &BackupPoint) -> Vec<u64> {
    moment.groups.iter().map(|group| group.applied).collect()
}

fn no_moment(error: &impl Display) -> Failure {
    format!("the cluster cannot create a restore point: {error}")
}

/// The first moment, for a log that begins with it.
pub async fn first(node: &Node) -> Result<BackupPoint, Failure> {
    let mut tries = 1;
    loop {
        match archive_moment(node.clone()).await {
            Err(error) if tries == TRIES => return Err(no_moment(&error)),
            // Somebody else may have looked for one.
            Err(_) => sleep(FIRST_AGAIN_AFTER * tries).await,
            Ok(moment) => return Ok(moment),
        }
        tries += 1;
    }
}

impl Moments {
    /// Finds moments for ever.
    pub async fn find(&self, node: &Node, note: &Note) {
        let mut failures = 0;
        loop {
            // In this order: what happens between the two is not said to be in the archive.
            let now_ns = TokioRuntime::wall_clock().as_nanos();
            let before = node.log_ends();
            if before == *lock(&self.last) {
                if lock(&self.waiting).is_empty() {
                    note.complete(now_ns);
                }
                sleep(EVERY).await;
                continue;
            }
            match archive_moment(node.clone()).await {
                Ok(moment) => {
                    tracing::debug!(component = "archive", stood_still_ms = moment.stood_still_ms, "created a restore point");
                    self.add(moment);
                    failures = 0;
                    sleep(EVERY).await;
                }
                Err(error) => {
                    failures += 1;
                    if failures == TRIES {
                        note.problem(no_moment(&error));
                    }
                    sleep(AGAIN_AFTER).await;
                }
            }
        }
    }

    fn add(&self, moment: BackupPoint) {
        *lock(&self.last) = ends(&moment);
        let mut waiting = lock(&self.waiting);
        if waiting.len() >= WAITING_MAX {
            // The first one, which may be under way, stays.
            let mut is_odd = false;
            waiting.retain(|_| {
                is_odd = !is_odd;
                is_odd
            });
        }
        waiting.push_back(moment);
        self.added.notify_one();
    }

    /// The oldest moment, once there is one. None if that takes longer than `within`. It is the next one until it is [delivered](Self::delivered).
    pub async fn next(&self, within: Duration) -> Option<BackupPoint> {
        if let Some(moment) = self.oldest() {
            return Some(moment);
        }
        let _added = timeout(within, self.added.notified()).await;
        self.oldest()
    }

    fn oldest(&self) -> Option<BackupPoint> {
        lock(&self.waiting).front().cloned()
    }

    /// The archive has everything up to the oldest moment.
    pub fn delivered(&self) {
        lock(&self.waiting).pop_front();
    }

    /// A new log begins at this moment: those before it cannot be reached.
    pub fn begin_at(&self, moment: &BackupPoint) {
        lock(&self.waiting).clear();
        *lock(&self.last) = ends(moment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moment(taken_ns: i64) -> BackupPoint {
        BackupPoint { taken_ns, ..BackupPoint::default() }
    }

    #[tokio::test]
    async fn moments_wait_in_order_and_become_fewer_in_a_long_outage() {
        let moments = Moments::default();
        assert_eq!(moments.next(Duration::ZERO).await, None);
        (0..=WAITING_MAX as i64).for_each(|time| moments.add(moment(time)));
        assert_eq!(moments.next(Duration::ZERO).await, Some(moment(0)));
        assert_eq!(moments.next(Duration::ZERO).await, Some(moment(0)), "it waits until it is delivered");
        moments.delivered();
        assert_eq!(moments.next(Duration::ZERO).await, Some(moment(2)));
        assert_eq!(lock(&moments.waiting).back(), Some(&moment(WAITING_MAX as i64)), "the last one is there");
        moments.begin_at(&moment(9));
        assert_eq!(moments.next(Duration::ZERO).await, None);
    }
}
