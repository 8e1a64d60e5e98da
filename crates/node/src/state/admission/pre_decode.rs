//! Pre-decode queues: calls wait here, still encoded, while the limiter's queue has enough calls of their namespace.
//!
//! A server that is offered several times its capacity rejects most calls. Decoding and validating each of them first
//! would take a third of its CPU time, and tens of kilobytes for each queued call. A pre-decode queue admits nothing:
//! it only keeps the limiter's queue short.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::{Mutex, Notify};

/// The limit for all pre-decode queues together. Further calls go on to the limiter's queue, which sheds load fairly.
const CALLS_MAX: usize = 16 << 10;

/// The undecoded calls of one namespace. Each holds a reference, so the queue is dropped with the last one.
#[derive(Default)]
pub(crate) struct PreDecodeQueue {
    /// Held by the call that has waited longest.
    head: Mutex<()>,
    /// Notified when a call of the namespace leaves the limiter's queue.
    advanced: Notify,
}

impl PreDecodeQueue {
    /// Returns when this call may go on: the limiter's queue is short, or two calls have left it. The second case
    /// matters in a cluster, where calls forwarded by other nodes may keep that queue long. If each call that left it
    /// let in another, it would never shrink.
    pub(super) async fn wait(&self, is_limiter_queue_short: impl Fn() -> bool) {
        let _head = self.head.lock().await;
        for _ in 0..2 {
            let advanced = self.advanced.notified();
            if is_limiter_queue_short() {
                return;
            }
            advanced.await;
        }
    }
}

/// The pre-decode queues that are not empty, by namespace.
#[derive(Default)]
pub(super) struct PreDecodeQueues(BTreeMap<String, Weak<PreDecodeQueue>>);

impl PreDecodeQueues {
    /// How many calls wait in all of them.
    pub(super) fn len(&self) -> usize {
        self.0.values().map(Weak::strong_count).sum()
    }

    /// The pre-decode queue in which a new call has to wait, if any: behind the calls that wait there, or as the first
    /// one if the limiter's queue is long.
    pub(super) fn enter(
        &mut self,
        namespace: &str,
        is_limiter_queue_short: bool,
    ) -> Option<Arc<PreDecodeQueue>> {
        let existing = self.0.get(namespace).and_then(Weak::upgrade);
        let need_not_wait = existing.is_none() && is_limiter_queue_short;
        if need_not_wait || self.len() > CALLS_MAX {
            return None;
        }
        if existing.is_some() {
            return existing;
        }

        let queue = Arc::default();
        self.0.retain(|_, queue| queue.strong_count() > 0);
        self.0.insert(namespace.to_owned(), Arc::downgrade(&queue));
        Some(queue)
    }

    /// Wakes a namespace's pre-decode queue, because one of its calls has left the limiter's queue, with a permit or without.
    pub(super) fn advance(&self, namespace: &str) {
        if let Some(queue) = self.0.get(namespace).and_then(Weak::upgrade) {
            queue.advanced.notify_waiters();
        }
    }
}
