//! A cache of whether the task queues of other nodes have a rate limit, so that eager activities rarely wait for the owner.

use std::collections::HashMap;
use std::sync::Mutex;

use mainstay_base::{Duration, Knob, Timestamp};
use mainstay_matching::QueueKey;

use crate::lock;

/// How long answers are cached. For this long after a worker has set a limit, eager activities may still bypass it.
const KEPT_FOR: Knob<Duration> = Knob::new(
    "state remote limits: kept for",
    Duration::from_secs(2),
    &[Duration::from_secs(1)],
);

/// The owners' answers. All expire together, which also bounds their number.
#[derive(Default)]
pub(crate) struct RemoteLimits(Mutex<Answers>);

#[derive(Default)]
struct Answers {
    cleared_at: Timestamp,
    is_rate_limited: HashMap<QueueKey, bool>,
}

impl RemoteLimits {
    /// Whether a queue has a rate limit. None if its owner must be asked.
    pub(crate) fn get(&self, queue: &QueueKey, now: Timestamp) -> Option<bool> {
        let mut answers = lock(&self.0);
        if now - answers.cleared_at > KEPT_FOR.get() {
            answers.cleared_at = now;
            answers.is_rate_limited.clear();
        }
        answers.is_rate_limited.get(queue).copied()
    }

    pub(crate) fn put(&self, queue: QueueKey, is_rate_limited: bool) {
        lock(&self.0).is_rate_limited.insert(queue, is_rate_limited);
    }
}
