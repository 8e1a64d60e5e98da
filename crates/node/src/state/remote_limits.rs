//! A cache of whether the task queues of other nodes have a rate limit, so that eager activities rarely wait for the owner.

use std::collections::HashMap;
use std::sync::Mutex;

use mainstay_base::{Duration, Knob, Timestamp};
use mainstay_matching::QueueKey;

use crate::lock;

/// For so long after a worker has set a limit, eager activities may still bypass it.
const KEPT_FOR: Knob<Duration> = Knob::new(
    "state remote limits: kept for",
    Duration::from_secs(2),
    &[Duration::from_secs(1)],
);

/// All answers expire together, which also bounds their number.
#[derive(Default)]
pub(crate) struct RemoteLimits(Mutex<(Timestamp, HashMap<QueueKey, bool>)>);

impl RemoteLimits {
    pub(crate) fn get(&self, queue: &QueueKey, now: Timestamp) -> Option<bool> {
        let (since, known) = &mut *lock(&self.0);
        if now - *since > KEPT_FOR.get() {
            *since = now;
            known.clear();
        }
        known.get(queue).copied()
    }

    pub(crate) fn put(&self, queue: QueueKey, is_rate_limited: bool) {
        lock(&self.0).1.insert(queue, is_rate_limited);
    }
}
