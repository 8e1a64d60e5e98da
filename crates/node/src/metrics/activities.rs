//! How activities and their attempts end: Temporal's `activity_*` family.

use std::sync::OnceLock;

use mainstay_api::temporal::enums::v1::TimeoutType;
use mainstay_engine::note::{ActivityEnd, ActivityEnded};
use metrics::{Counter, Histogram, counter, histogram};

use super::by_queue::{ByQueue, SubjectLabels};
use super::{camel, measured};
use crate::namespace_registry::Registry;

/// How many combinations of namespace, types and task queue have labels of their own, and how many have histograms.
const SUBJECTS: usize = 300;
const SUBJECTS_TIMED: usize = 25;

/// The values of the label `operation`.
const COMPLETED: &str = "RespondActivityTaskCompleted";
const FAILED: &str = "RespondActivityTaskFailed";
const CANCELED: &str = "RespondActivityTaskCanceled";
const TERMINATED: &str = "ActivityTerminated";
pub(super) const TIMED_OUT: &str = "TimerActiveTaskActivityTimeout";

const TIMEOUT_TYPES: [TimeoutType; 4] = [
    TimeoutType::StartToClose,
    TimeoutType::ScheduleToStart,
    TimeoutType::ScheduleToClose,
    TimeoutType::Heartbeat,
];

/// The metrics of all activities.
pub(super) struct Activities {
    counters: ByQueue<Counters>,
    latencies: ByQueue<LatenciesByEnd>,
}

impl Default for Activities {
    fn default() -> Self {
        Self {
            counters: ByQueue::new(SUBJECTS),
            latencies: ByQueue::new(SUBJECTS_TIMED),
        }
    }
}

impl Activities {
    /// Counts the end of an activity or of one attempt, with its latencies.
    pub(super) fn ended(&self, registry: &Registry, ended: &ActivityEnded) {
        let subject = &ended.subject;
        self.counters
            .get(registry, subject, |labels| Counters::new(&labels))
            .count(ended.end);
        self.latencies
            .get(registry, subject, LatenciesByEnd::new)
            .record(ended);
    }
}

fn labels(subject: &SubjectLabels, operation: &str) -> Vec<(&'static str, String)> {
    vec![
        ("operation", operation.to_owned()),
        ("service_name", "history".to_owned()),
        ("namespace", subject.namespace.clone()),
        ("taskqueue", subject.task_queue.clone()),
        ("workflowType", subject.workflow_type.clone()),
        ("activityType", subject.activity_type.clone()),
    ]
}

/// The counters of one subject. All are created at its first end: Prometheus' `increase` overlooks the first failure of
/// a series that was not there before with 0.
struct Counters {
    succeeded: Counter,
    canceled: Counter,
    terminated: Counter,
    failures: Failures,
    timeouts: [(TimeoutType, Failures); 4],
}

/// The counters for one way in which attempts fail.
struct Failures {
    attempts: Counter,
    /// Only those attempts that no retry follows.
    activities: Counter,
}

impl Failures {
    fn count(&self, is_final: bool) {
        self.attempts.increment(1);
        if is_final {
            self.activities.increment(1);
        }
    }
}

impl Counters {
    fn new(subject: &SubjectLabels) -> Self {
        let timeouts = TIMEOUT_TYPES.map(|kind| {
            let name = camel(kind.as_str_name().trim_start_matches("TIMEOUT_TYPE_"));
            let mut labels = labels(subject, TIMED_OUT);
            labels.push(("timeout_type", name));

            let failures = Failures {
                attempts: counter!("activity_task_timeout", &labels),
                activities: counter!("activity_timeout", &labels),
            };
            (kind, failures)
        });

        Self {
            succeeded: counter!("activity_success", &labels(subject, COMPLETED)),
            canceled: counter!("activity_cancel", &labels(subject, CANCELED)),
            terminated: counter!("activity_terminate", &labels(subject, TERMINATED)),
            failures: Failures {
                attempts: counter!("activity_task_fail", &labels(subject, FAILED)),
                activities: counter!("activity_fail", &labels(subject, FAILED)),
            },
            timeouts,
        }
    }

    fn count(&self, end: ActivityEnd) {
        match end {
            ActivityEnd::Completed => self.succeeded.increment(1),
            ActivityEnd::Canceled => self.canceled.increment(1),
            ActivityEnd::Terminated => self.terminated.increment(1),
            ActivityEnd::Failed { is_final } => self.failures.count(is_final),
            ActivityEnd::TimedOut { kind, is_final } => {
                if let Some((_, timeouts)) = self.timeouts.iter().find(|(of, _)| *of == kind) {
                    timeouts.count(is_final);
                }
            }
        }
    }
}

/// The histograms of one subject. They have many series, so those of each end are created when it first happens.
struct LatenciesByEnd {
    subject: SubjectLabels,
    completed: Latencies,
    failed: Latencies,
    canceled: Latencies,
    timed_out: Latencies,
}

#[derive(Default)]
struct Latencies {
    /// Temporal has two names for the duration of an attempt. Up to 1.28 it has only the second.
    attempt: OnceLock<[Histogram; 2]>,
    activity: OnceLock<Histogram>,
}

impl LatenciesByEnd {
    fn new(subject: SubjectLabels) -> Self {
        Self {
            subject,
            completed: Latencies::default(),
            failed: Latencies::default(),
            canceled: Latencies::default(),
            timed_out: Latencies::default(),
        }
    }

    fn record(&self, ended: &ActivityEnded) {
        let (latencies, operation, is_final) = match ended.end {
            ActivityEnd::Completed => (&self.completed, COMPLETED, true),
            ActivityEnd::Canceled => (&self.canceled, CANCELED, true),
            ActivityEnd::Failed { is_final } => (&self.failed, FAILED, is_final),
            ActivityEnd::TimedOut { is_final, .. } => (&self.timed_out, TIMED_OUT, is_final),
            ActivityEnd::Terminated => return,
        };

        // An attempt that has timed out would only show its timeout.
        let has_timed_out = matches!(ended.end, ActivityEnd::TimedOut { .. });
        if !has_timed_out && let Some(seconds) = measured(ended.since_started) {
            let histograms = latencies.attempt.get_or_init(|| {
                let labels = labels(&self.subject, operation);
                [
                    histogram!("activity_start_to_close_latency", &labels),
                    histogram!("activity_end_to_end_latency", &labels),
                ]
            });
            for histogram in histograms {
                histogram.record(seconds);
            }
        }

        if is_final && let Some(seconds) = measured(ended.since_scheduled) {
            let histogram = latencies.activity.get_or_init(|| {
                let labels = labels(&self.subject, operation);
                histogram!("activity_schedule_to_close_latency", &labels)
            });
            histogram.record(seconds);
        }
    }
}
