//! Running attempts that are to stop, until their workers are told. Only in memory: a worker also learns it with its next heartbeat.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use tokio::sync::Notify;

use crate::lock;

/// Further ones are dropped.
const ATTEMPTS_MAX: usize = 10_000;

/// Its unsealed task token, and when it started.
pub(crate) type Attempt = (Bytes, i64);

#[derive(Default)]
pub(crate) struct UnwantedAttempts {
    waiting: Mutex<Vec<(String, String, Attempt)>>,
    pub(crate) added: Notify,
}

impl UnwantedAttempts {
    pub(crate) fn add(&self, namespace_id: String, control_queue: String, token: Attempt) {
        let mut waiting = lock(&self.waiting);
        if waiting.len() < ATTEMPTS_MAX {
            waiting.push((namespace_id, control_queue, token));
        }
        self.added.notify_one();
    }

    /// By namespace id and control queue.
    pub(crate) fn take(&self) -> BTreeMap<(String, String), Vec<Attempt>> {
        let mut tokens: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (namespace_id, control_queue, token) in std::mem::take(&mut *lock(&self.waiting)) {
            tokens
                .entry((namespace_id, control_queue))
                .or_default()
                .push(token);
        }
        tokens
    }
}
