//! Workers that are shutting down. Their polls end at once, and so do polls that arrive later, so that no task is given
//! to a worker that will not run it.
//!
//! A worker announces its shutdown once, to one node, but its polls may wait at several nodes. So that node tells all
//! others.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use mainstay_base::{Knob, Timestamp};
use tokio::sync::Notify;

use crate::lock;
use crate::peer_messages::WorkerKey;

/// How long a worker's shutdown is remembered. No poll is on its way for longer.
const REMEMBERED: Knob<mainstay_base::Duration> = Knob::new(
    "state leaving workers: remembered",
    mainstay_base::Duration::from_secs(70),
    &[mainstay_base::Duration::from_secs(10)],
);

/// How many shutdowns are remembered. The oldest are forgotten first.
const REMEMBERED_MAX: usize = 100_000;

#[derive(Default)]
struct WorkerIndex {
    workers: BTreeMap<WorkerKey, Arc<Worker>>,
    /// Workers that announced their shutdown, and when.
    gone: VecDeque<(Timestamp, WorkerKey)>,
}

#[derive(Default)]
struct Worker {
    is_leaving: AtomicBool,
    shutdown: Notify,
}

/// The workers that poll here, and those that shut down lately.
#[derive(Default)]
pub(crate) struct LeavingWorkers(Mutex<WorkerIndex>);

/// A worker's poll, for as long as it waits.
pub(crate) struct PollOf<'a> {
    leaving: &'a LeavingWorkers,
    /// None for a worker that does not name itself.
    worker: Option<(WorkerKey, Arc<Worker>)>,
}

impl LeavingWorkers {
    /// Registers a poll of a worker.
    pub(crate) fn poll(&self, key: WorkerKey) -> PollOf<'_> {
        if key.instance_key.is_empty() {
            return PollOf {
                leaving: self,
                worker: None,
            };
        }

        let worker = Arc::clone(lock(&self.0).workers.entry(key.clone()).or_default());
        PollOf {
            leaving: self,
            worker: Some((key, worker)),
        }
    }

    /// Ends the present and future polls of a worker that has announced its shutdown.
    pub(crate) fn went(&self, key: WorkerKey, now: Timestamp) {
        let mut index = lock(&self.0);
        let worker = index.workers.entry(key.clone()).or_default().clone();
        let was_leaving = worker.is_leaving.swap(true, Ordering::AcqRel);
        if !was_leaving {
            index.gone.push_back((now, key));
        }
        worker.shutdown.notify_waiters();

        // Forget the shutdowns that are too old or too many.
        while let Some((announced_at, _)) = index.gone.front()
            && (now - *announced_at > REMEMBERED.get() || index.gone.len() > REMEMBERED_MAX)
            && let Some((_, key)) = index.gone.pop_front()
        {
            index.workers.remove(&key);
        }
    }
}

impl PollOf<'_> {
    /// Returns when the worker shuts down. Returns at once if it did so before.
    pub(crate) async fn ends(&self) {
        let Some((_, worker)) = &self.worker else {
            return std::future::pending().await;
        };
        // Created before the flag is read, so that no notification is missed.
        let shutdown = worker.shutdown.notified();
        if !worker.is_leaving.load(Ordering::Acquire) {
            shutdown.await;
        }
    }
}

impl Drop for PollOf<'_> {
    fn drop(&mut self) {
        let Some((key, worker)) = self.worker.take() else {
            return;
        };
        let mut index = lock(&self.leaving.0);
        // One reference is the map's and one is this poll's, so no other poll of the worker waits.
        if Arc::strong_count(&worker) == 2 && !worker.is_leaving.load(Ordering::Acquire) {
            index.workers.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn key(instance_key: &str) -> WorkerKey {
        WorkerKey {
            namespace_id: "n".into(),
            instance_key: instance_key.into(),
        }
    }

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn polls_end_with_their_worker_before_and_after() {
        let leaving = LeavingWorkers::default();
        let (poll, other, nobodys) = (
            leaving.poll(key("a")),
            leaving.poll(key("b")),
            leaving.poll(key("")),
        );
        let mut ends = Box::pin(poll.ends());
        assert!(ends.as_mut().now_or_never().is_none());
        leaving.went(key("a"), at(0));
        assert!(ends.now_or_never().is_some());
        assert!(
            leaving.poll(key("a")).ends().now_or_never().is_some(),
            "one that was on its way"
        );
        assert!(other.ends().now_or_never().is_none() && nobodys.ends().now_or_never().is_none());
    }

    #[test]
    fn nothing_is_kept_for_long() {
        let leaving = LeavingWorkers::default();
        let (first, second) = (leaving.poll(key("a")), leaving.poll(key("a")));
        drop(first);
        assert_eq!(lock(&leaving.0).workers.len(), 1);
        drop(second);
        assert!(lock(&leaving.0).workers.is_empty());
        leaving.went(key("a"), at(0));
        leaving.went(key("b"), at(71));
        assert_eq!(
            lock(&leaving.0).workers.keys().cloned().collect::<Vec<_>>(),
            [key("b")]
        );
    }
}
