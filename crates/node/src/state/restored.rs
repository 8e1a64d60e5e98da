//! Which backup the cluster was restored from, if it was, and when it was released. Until then it is [held](super::holds).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use mainstay_api::record::RestoredRecord;
use mainstay_base::RunId;
use mainstay_engine::Error;

use crate::lock;

/// How many responses of workers are remembered. Beyond that all are forgotten, and each is rejected once more, which
/// is harmless.
const RESPONSES_MAX: usize = 100_000;

/// The restore state of the cluster, as this node knows it.
#[derive(Default)]
pub(crate) struct RestoreState {
    record: Mutex<Option<Arc<RestoredRecord>>>,
    is_known: AtomicBool,
    was_restored: AtomicBool,
    /// Which workers have responded about which runs.
    responses: Mutex<BTreeSet<(RunId, String)>>,
}

impl RestoreState {
    /// Takes the metadata group's record of the restore, which is None if the cluster was never restored.
    pub(super) fn learn(&self, record: Option<RestoredRecord>) {
        self.was_restored.store(record.is_some(), Ordering::Release);
        *lock(&self.record) = record.map(Arc::new);
        self.is_known.store(true, Ordering::Release);
    }

    /// Whether this node has learned from the metadata group if the cluster was restored.
    pub(crate) fn is_known(&self) -> bool {
        self.is_known.load(Ordering::Acquire)
    }

    /// Fails with `Unavailable` until [`Self::is_known`]. It guards calls that would otherwise say something wrong about a restore.
    pub(crate) fn ensure_known(&self) -> Result<(), Error> {
        if self.is_known() {
            return Ok(());
        }
        Err(Error::Unavailable(
            "this node has not reached its cluster yet; try again".into(),
        ))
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
    use super::*;

    #[test]
    fn nothing_is_said_of_a_restore_before_it_is_known() {
        let restored = RestoreState::default();
        assert!(!restored.is_known() && restored.record().is_none());
        assert!(matches!(
            restored.ensure_known(),
            Err(Error::Unavailable(_))
        ));

        restored.learn(Some(RestoredRecord {
            taken_ns: 5,
            released_ns: 9,
            ..RestoredRecord::default()
        }));
        assert!(restored.is_known() && restored.released_ns() == 9);
        assert_eq!(restored.record().map(|record| record.taken_ns), Some(5));
    }

    #[test]
    fn a_cluster_that_was_never_restored_has_no_record() {
        let restored = RestoreState::default();
        restored.learn(None);
        assert!(restored.is_known() && restored.record().is_none());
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
