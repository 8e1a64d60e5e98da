//! Whether the cluster was restored from a backup, and whether it was released. A restored cluster is held at first: it
//! has no effect on the outside world until an operator releases it. A fenced cluster is held too.
//!
//! A node that has not heard from the metadata group yet cannot tell, and does nothing either.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use mainstay_api::record::{FenceRecord, RestoredRecord, fence_record::Phase};
use mainstay_base::RunId;
use mainstay_engine::Error;
use tokio::sync::Notify;

use crate::lock;

/// How many responses of workers are remembered. Beyond that all are forgotten, and each is rejected once more, which
/// is harmless.
const RESPONSES_MAX: usize = 100_000;

/// The restore state of the cluster, as this node knows it.
#[derive(Default)]
pub(crate) struct RestoreState {
    record: Mutex<Option<Arc<RestoredRecord>>>,
    is_known: AtomicBool,
    is_released: AtomicBool,
    was_restored: AtomicBool,
    fence: Mutex<FenceRecord>,
    is_fenced: AtomicBool,
    /// The node has not looked yet whether a standby was promoted.
    is_unchecked: AtomicBool,
    pub(crate) fence_changed: Notify,
    on_release: Notify,
    /// Which workers have responded about which runs.
    responses: Mutex<BTreeSet<(RunId, String)>>,
}

impl RestoreState {
    /// What the metadata group says: none if the cluster was never restored.
    pub(super) fn learn(&self, record: Option<RestoredRecord>) {
        let is_released = record.as_ref().is_none_or(|record| record.released_ns != 0);
        self.was_restored.store(record.is_some(), Ordering::Release);
        *lock(&self.record) = record.map(Arc::new);
        self.is_released.store(is_released, Ordering::Release);
        self.is_known.store(true, Ordering::Release);
        if is_released {
            self.on_release.notify_waiters();
        }
    }

    pub(super) fn learn_fence(&self, fence: FenceRecord) {
        let is_fenced = fence.phase() != Phase::Open;
        *lock(&self.fence) = fence;
        self.is_fenced.store(is_fenced, Ordering::Release);
        self.fence_changed.notify_waiters();
        self.on_release.notify_waiters();
    }

    pub(crate) fn fence(&self) -> FenceRecord {
        lock(&self.fence).clone()
    }

    /// The fence, unless it is open. Takes no lock then.
    pub(crate) fn active_fence(&self) -> Option<FenceRecord> {
        self.is_fenced
            .load(Ordering::Acquire)
            .then(|| self.fence())
            .filter(|fence| fence.phase() != Phase::Open)
    }

    pub(crate) fn set_unchecked(&self, is_unchecked: bool) {
        self.is_unchecked.store(is_unchecked, Ordering::Release);
        self.on_release.notify_waiters();
    }

    pub(crate) fn is_unchecked(&self) -> bool {
        self.is_unchecked.load(Ordering::Acquire)
    }

    /// Whether the metadata group was heard.
    pub(crate) fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Acquire)
    }

    /// For calls that would otherwise say something wrong about a restore.
    pub(crate) fn ensure_known(&self) -> Result<(), Error> {
        let unknown =
            || Error::Unavailable("this node has not reached its cluster yet; try again".into());
        self.is_known().then_some(()).ok_or_else(unknown)
    }

    /// Whether nothing may be done to the outside world.
    pub(crate) fn is_held(&self) -> bool {
        !self.is_released.load(Ordering::Acquire)
            || self.is_fenced.load(Ordering::Acquire)
            || self.is_unchecked()
    }

    /// Which backup the cluster was restored from, if it was.
    pub(crate) fn record(&self) -> Option<Arc<RestoredRecord>> {
        if self.was_restored.load(Ordering::Acquire) {
            lock(&self.record).clone()
        } else {
            None
        }
    }

    /// When the cluster was released after its restore; 0 if it is held or was never restored.
    pub(crate) fn released_ns(&self) -> i64 {
        self.record().map_or(0, |record| record.released_ns)
    }

    /// Returns when the cluster is not held.
    pub(crate) async fn released(&self) {
        loop {
            let began = self.on_release.notified();
            if !self.is_held() {
                return;
            }
            began.await;
        }
    }

    /// Records a worker's response about a run. Returns whether it is the first.
    pub(crate) fn is_first_response(&self, run: RunId, worker: &str) -> bool {
        let mut responses = lock(&self.responses);
        if responses.len() >= RESPONSES_MAX {
            responses.clear();
        }
        responses.insert((run, worker.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn nothing_is_done_before_it_is_known_that_it_may_be() {
        let restored = RestoreState::default();
        assert!(restored.is_held() && !restored.is_known() && restored.record().is_none());
        assert!(matches!(
            restored.ensure_known(),
            Err(Error::Unavailable(_))
        ));
        restored.learn(Some(RestoredRecord {
            taken_ns: 5,
            ..RestoredRecord::default()
        }));
        let released = restored.released();
        assert!(restored.is_held() && restored.is_known());
        restored.learn(Some(RestoredRecord {
            taken_ns: 5,
            released_ns: 9,
            ..RestoredRecord::default()
        }));
        assert!(!restored.is_held() && released.now_or_never().is_some());
        assert_eq!(restored.record().map(|record| record.taken_ns), Some(5));
    }

    #[test]
    fn a_cluster_that_was_never_restored_works_at_once() {
        let restored = RestoreState::default();
        restored.learn(None);
        assert!(!restored.is_held() && restored.record().is_none());
    }

    #[test]
    fn the_first_response_is_tracked_by_worker_and_run() {
        let (restored, run) = (RestoreState::default(), RunId::from_bytes);
        assert!(
            restored.is_first_response(run([1; 16]), "a")
                && !restored.is_first_response(run([1; 16]), "a")
        );
        assert!(
            restored.is_first_response(run([1; 16]), "b")
                && restored.is_first_response(run([2; 16]), "a")
        );
    }
}
