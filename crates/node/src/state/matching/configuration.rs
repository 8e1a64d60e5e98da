//! Applies what operators have configured for a task queue: rate limits and fairness weights.

use mainstay_api::temporal::taskqueue::v1::{RateLimitConfig, TaskQueueConfig};
use mainstay_base::Timestamp;
use mainstay_matching::{Event, QueueKey, QueueKind};

use crate::lock;
use crate::state::matching::Dispatch;

impl Dispatch {
    /// Applies a queue's fairness weights and rate limits. Tasks that already wait keep their order and their weight.
    pub(crate) fn configure(&self, queue: &QueueKey, config: &TaskQueueConfig, now: Timestamp) {
        let mut inner = lock(&self.inner);
        if config.fairness_weight_overrides.is_empty() {
            inner.weights.remove(queue);
        } else {
            inner
                .weights
                .insert(queue.clone(), config.fairness_weight_overrides.clone());
        }

        // Workflow tasks are never rate limited.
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

    /// The effective priority of a task that requests this one, given the configured number of levels.
    pub(crate) fn priority(&self, requested: i32) -> i32 {
        mainstay_matching::effective_priority(requested, self.limits.get().priority_levels)
    }

    /// Whether this node knows of a rate limit for a queue. Every node knows an operator's limits, but only the queue's owner
    /// knows those that workers set.
    pub(crate) fn is_rate_limited(&self, queue: &QueueKey) -> bool {
        lock(&self.inner).matching.is_rate_limited(queue)
    }
}
