//! Applies what operators have configured for a task queue: rate limits and fairness weights.

use mainstay_api::temporal::taskqueue::v1::{RateLimitConfig, TaskQueueConfig};
use mainstay_base::Timestamp;
use mainstay_matching::{Event, QueueKey, QueueKind};

use crate::lock;
use crate::state::matching::Dispatch;

impl Dispatch {
    /// Tasks that already wait keep their order and their weight.
    pub(crate) fn configure(&self, queue: &QueueKey, config: &TaskQueueConfig, now: Timestamp) {
        let mut inner = lock(&self.inner);
        if config.fairness_weight_overrides.is_empty() {
            inner.weights.remove(queue);
        } else {
            inner
                .weights
                .insert(queue.clone(), config.fairness_weight_overrides.clone());
        }
        if queue.kind == QueueKind::Workflow {
            return;
        }
        let rate = |limit: &Option<RateLimitConfig>| {
            Some(f64::from(limit.as_ref()?.rate_limit?.requests_per_second))
        };
        for event in [
            Event::SetRate {
                queue: queue.clone(),
                per_second: rate(&config.queue_rate_limit),
            },
            Event::SetKeyRate {
                queue: queue.clone(),
                per_second: rate(&config.fairness_keys_rate_limit_default),
            },
        ] {
            let outputs = inner.matching.handle(event, now);
            self.carry_out(&mut inner, outputs, now);
        }
    }

    /// The priority of a task that asks for this one.
    pub(crate) fn priority(&self, asked: i32) -> i32 {
        mainstay_matching::effective_priority(asked, self.limits.get().priority_levels)
    }

    /// Every node knows the limits of operators, and only the queue's owner that of its workers.
    pub(crate) fn is_rate_limited(&self, queue: &QueueKey) -> bool {
        lock(&self.inner).matching.is_rate_limited(queue)
    }
}
