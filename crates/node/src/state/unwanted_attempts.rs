//! Running attempts that are to stop, until their workers are told. Only in memory: a worker also learns it with its next heartbeat.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::lock;

/// How many attempts may wait. Further ones are dropped.
const ATTEMPTS_MAX: usize = 10_000;

/// An attempt's unsealed task token, and its start time in nanoseconds.
pub(crate) type Attempt = (Bytes, i64);

#[derive(Default)]
pub(crate) struct UnwantedAttempts {
    /// Each with its namespace id and its worker's control queue.
    waiting: Mutex<Vec<(String, String, Attempt)>>,
    pub(crate) added: Notify,
}

impl UnwantedAttempts {
    pub(crate) fn add(&self, namespace_id: String, control_queue: String, attempt: Attempt) {
        let mut waiting = lock(&self.waiting);
        if waiting.len() < ATTEMPTS_MAX {
            waiting.push((namespace_id, control_queue, attempt));
        }
        self.added.notify_one();
    }

    /// Takes all waiting attempts, grouped by namespace id and control queue.
    pub(crate) fn take(&self) -> BTreeMap<(String, String), Vec<Attempt>> {
        let mut by_queue: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (namespace_id, control_queue, attempt) in std::mem::take(&mut *lock(&self.waiting)) {
            by_queue
                .entry((namespace_id, control_queue))
                .or_default()
                .push(attempt);
        }
        by_queue
    }
}
