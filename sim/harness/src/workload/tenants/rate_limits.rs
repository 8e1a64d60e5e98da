//! A backlog behind a rate limit: every task is delivered, and no faster than the limit allows unless there is a
//! [failover](super::topology).

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::common::v1::Priority;
use mainstay_api::temporal::enums::v1::{RateLimitSource, TaskQueueType};
use mainstay_api::temporal::taskqueue::v1::RateLimit;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use mainstay_base::Prng;
use mainstay_sim_runtime::trace;

use super::backlog::Backlog;
use super::topology::Topology;
use crate::client::namespace::{Namespace, back_off, succeed};
use crate::coverage;
use crate::violation::{Invariant, ensure};

/// The backlog is what the limit lets go in so many seconds.
const SECONDS: usize = 4;
/// The token bucket holds what the limit lets go in this time.
const BURST: Duration = Duration::from_secs(1);
/// The limiter rounds each interval down to whole nanoseconds.
const ROUNDING: Duration = Duration::from_micros(1);
/// A node's time gains up to half a second in a second on a wall clock that was set ahead, and its clocks drift.
const FASTEST_CLOCK: f64 = 1.51;
/// A backlog that met a failover is followed by another, up to so many in all.
const ROUNDS: usize = 2;
/// A limit that no backlog reaches.
const HIGH_RATE: u32 = 1_000;

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct RateLimits {
    /// Tasks in a second.
    pub rate: u32,
    /// Who sets it.
    pub source: Source,
    /// Polls at a time.
    pub pollers: usize,
    /// Whether a workflow asks for an eager activity, which would bypass the limit.
    #[serde(default)]
    pub has_eager_activity: bool,
}

/// Who sets a rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Source {
    /// The workers, with each poll.
    Workers,
    /// An operator.
    Operator,
    /// An operator, while the workers ask for more.
    OperatorOverWorkers,
    /// An operator, for each fairness key. The backlog has one key, and the queue a limit far above it.
    FairnessKey,
}

impl RateLimits {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let sources = [
            Source::Workers,
            Source::Operator,
            Source::OperatorOverWorkers,
            Source::FairnessKey,
        ];
        let (source, has_eager_activity) = (sources[prng.below(4) as usize], prng.below(2) == 0);
        Self {
            rate: 1 + prng.below(5) as u32,
            source,
            pollers: 1 + prng.below(4) as usize,
            has_eager_activity,
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        for round in 0..ROUNDS {
            if self.drain(namespace, round).await {
                return;
            }
        }
    }

    /// Fills a queue and empties it. Answers whether the rate could be checked.
    async fn drain(&self, namespace: &Namespace, number: usize) -> bool {
        let mut backlog = Backlog::new(namespace, number);
        let key = Priority {
            fairness_key: "key".into(),
            ..Priority::default()
        };
        backlog
            .fill(&vec![
                (self.source == Source::FairnessKey).then_some(key);
                self.rate as usize * SECONDS
            ])
            .await;
        if self.source != Source::Workers {
            self.configure(namespace, &backlog.queue).await;
        }
        let before = Topology::read(namespace).await;
        // An owner that lags learns of the configuration later.
        let mut failures = 0;
        while self.source != Source::Workers && !self.is_configured(&backlog.describe().await) {
            back_off(&mut failures).await;
        }
        let asked = match self.source {
            Source::Workers => Some(f64::from(self.rate)),
            Source::Operator | Source::FairnessKey => None,
            Source::OperatorOverWorkers => Some(f64::from(HIGH_RATE)),
        };
        let (begun, mut received) = (trace::now(), Vec::new());
        while backlog.left() > 0 {
            let deliveries = backlog.poll(self.pollers.min(backlog.left()), asked).await;
            for delivery in &deliveries {
                coverage::met("rate-limited-task");
                received.push((delivery.identity.clone(), trace::now() - begun));
            }
            join_all(deliveries.iter().map(|delivery| backlog.complete(delivery))).await;
        }
        let is_bypassed = self.has_eager_activity && backlog.gets_eager_activity().await;
        // An owner that has restarted has forgotten polls, and has a full bucket again.
        let matched = match_times(&backlog.describe().await, &received);
        let is_checked =
            matched.len() == received.len() && Topology::is_unchanged(namespace, before).await;
        if is_checked {
            coverage::met("check-dispatch-rate");
            ensure(
                is_within(self.rate, &matched),
                Invariant::RateLimitsHold,
                || format!("{self:?}: by the owner's clock, tasks were dispatched at {matched:?}"),
            );
            // Less exact, but it does not take the server's word.
            let mut counted = (1..).zip(&received);
            let is_slow = counted
                .all(|(count, (_, after))| allows(self.rate, count, after.mul_f64(FASTEST_CLOCK)));
            ensure(is_slow, Invariant::RateLimitsHold, || {
                format!("{self:?}: tasks were received after {received:?}")
            });
            ensure(!is_bypassed, Invariant::RateLimitsHold, || {
                format!("{self:?}: an eager activity was handed out")
            });
        }
        backlog.terminate().await;
        is_checked
    }

    async fn configure(&self, namespace: &Namespace, queue: &str) {
        coverage::met("configure-task-queue");
        let limit = |rate: u32| RateLimitUpdate {
            rate_limit: Some(RateLimit {
                requests_per_second: rate as f32,
            }),
            reason: String::new(),
        };
        let request = api::UpdateTaskQueueConfigRequest {
            namespace: namespace.name.into(),
            task_queue: queue.into(),
            task_queue_type: TaskQueueType::Activity as i32,
            update_queue_rate_limit: Some(limit(self.queue_rate())),
            update_fairness_key_rate_limit_default: (self.source == Source::FairnessKey)
                .then(|| limit(self.rate)),
            ..Default::default()
        };
        succeed!(namespace, stub.update_task_queue_config, request);
    }

    fn queue_rate(&self) -> u32 {
        if self.source == Source::FairnessKey {
            HIGH_RATE
        } else {
            self.rate
        }
    }

    fn is_configured(&self, described: &api::DescribeTaskQueueResponse) -> bool {
        described.effective_rate_limit.is_some_and(|limit| {
            limit.rate_limit_source() == RateLimitSource::Api
                && limit.requests_per_second == self.queue_rate() as f32
        })
    }
}

/// When the polls that received a task were matched, by the owner's clock and in order: that is their last access.
fn match_times(
    described: &api::DescribeTaskQueueResponse,
    received: &[(String, Duration)],
) -> Vec<Duration> {
    let served = described
        .pollers
        .iter()
        .filter(|poller| received.iter().any(|(name, _)| *name == poller.identity));
    let times = served.filter_map(|poller| poller.last_access_time);
    let mut times: Vec<Duration> = times
        .map(|time| Duration::new(time.seconds as u64, time.nanos as u32))
        .collect();
    times.sort_unstable();
    times
}

/// Whether so many tasks may go within this time.
fn allows(rate: u32, count: u32, span: Duration) -> bool {
    Duration::from_secs(count.into()) / rate <= span + BURST + ROUNDING
}

/// Whether that holds between any two of these times.
fn is_within(rate: u32, times: &[Duration]) -> bool {
    let holds_from = |first: usize| {
        (1..)
            .zip(&times[first..])
            .all(|(count, last)| allows(rate, count, *last - times[first]))
    };
    (0..times.len()).all(holds_from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_one_second_of_the_rate_however_long_the_queue_was_idle() {
        let is_allowed = |millis: &[u64]| {
            is_within(
                2,
                &millis
                    .iter()
                    .copied()
                    .map(Duration::from_millis)
                    .collect::<Vec<_>>(),
            )
        };
        assert!(is_allowed(&[0, 0, 500, 1_000, 9_000, 9_000]));
        assert!(!is_allowed(&[0, 0, 499]));
        assert!(!is_allowed(&[0, 9_000, 9_000, 9_000]));
    }
}
