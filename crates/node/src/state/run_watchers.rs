//! Calls that wait for a change of a run: history long polls, queries and updates.
//!
//! A call registers before it reads the run's state, so that it misses no change.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use mainstay_base::RunId;
use mainstay_engine::EntityKey;
use tokio::sync::Notify;

use crate::lock;

/// The runs that calls wait for.
#[derive(Default)]
pub(crate) struct RunWatchers {
    runs: Mutex<HashMap<(EntityKey, RunId), Waiters>>,
}

struct Waiters {
    notify: Arc<Notify>,
    waiters: usize,
    /// How many calls about the run were refused.
    refusals: u64,
}

/// A registered wait. It ends when it is dropped.
pub(crate) struct Wait<'a> {
    waits: &'a RunWatchers,
    key: (EntityKey, RunId),
    notify: Arc<Notify>,
}

impl RunWatchers {
    /// Begins to wait for changes of a run.
    pub(crate) fn register(&self, entity: EntityKey, run: RunId) -> Wait<'_> {
        let key = (entity, run);
        let mut runs = lock(&self.runs);
        let waiting = runs.entry(key.clone()).or_insert_with(|| Waiters {
            notify: Arc::new(Notify::new()),
            waiters: 0,
            refusals: 0,
        });
        waiting.waiters += 1;
        Wait {
            waits: self,
            notify: Arc::clone(&waiting.notify),
            key,
        }
    }

    /// Counts a refused call about a run, and wakes its waiters. Callers that wait for an accepted update return on that, as with Temporal.
    pub(crate) fn refused(&self, entity: &EntityKey, run: RunId) {
        let mut runs = lock(&self.runs);
        if !runs.is_empty()
            && let Some(waiting) = runs.get_mut(&(entity.clone(), run))
        {
            waiting.refusals += 1;
            waiting.notify.notify_waiters();
        }
    }

    /// Whether no call waits.
    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.runs).is_empty()
    }

    /// Wakes all that wait for a run.
    pub(crate) fn wake(&self, entity: EntityKey, run: RunId) {
        let runs = lock(&self.runs);
        if !runs.is_empty()
            && let Some(waiting) = runs.get(&(entity, run))
        {
            waiting.notify.notify_waiters();
        }
    }
}

impl Wait<'_> {
    /// How many calls about the run were refused since the first of the waits began.
    pub(crate) fn refusals(&self) -> u64 {
        lock(&self.waits.runs)
            .get(&self.key)
            .map_or(0, |waiting| waiting.refusals)
    }

    /// Returns at the first change after this call, not after the first poll of the future.
    pub(crate) fn changed(&self) -> tokio::sync::futures::Notified<'_> {
        self.notify.notified()
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut runs = lock(&self.waits.runs);
        debug_assert!(
            runs.contains_key(&self.key),
            "a run is watched until its last wait ends"
        );
        if let Some(waiting) = runs.get_mut(&self.key) {
            debug_assert!(
                Arc::ptr_eq(&waiting.notify, &self.notify),
                "all waits for a run are woken together"
            );
            waiting.waiters -= 1;
            if waiting.waiters == 0 {
                runs.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn entity() -> EntityKey {
        EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        }
    }

    #[test]
    fn a_change_between_the_registration_and_the_wait_is_not_missed() {
        let (waits, run) = (RunWatchers::default(), RunId::from_bytes([1; 16]));
        let (first, second) = (waits.register(entity(), run), waits.register(entity(), run));
        let (changed, also) = (first.changed(), second.changed());
        waits.wake(entity(), RunId::from_bytes([2; 16]));
        waits.wake(entity(), run);
        assert!(changed.now_or_never().is_some() && also.now_or_never().is_some());
        assert!(
            first.changed().now_or_never().is_none(),
            "nothing changed since"
        );
    }

    #[test]
    fn refusals_are_counted_while_anybody_waits() {
        let (waits, run) = (RunWatchers::default(), RunId::from_bytes([1; 16]));
        waits.refused(&entity(), run);
        let (first, second) = (waits.register(entity(), run), waits.register(entity(), run));
        assert_eq!(first.refusals(), 0);
        waits.refused(&entity(), run);
        drop(first);
        assert_eq!(second.refusals(), 1, "the other wait goes on");
        drop(second);
        assert!(waits.is_empty());
    }
}
