//! Counts what a shard's leader does later and by itself: timers that fire, and messages that are delivered. Temporal's
//! `task_*` family.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::entity_message::Body;
use mainstay_api::record::timer_row::Kind;
use metrics::{Counter, Histogram, counter, histogram};

use super::by_namespace::{ByNamespace, NamespaceLabel};
use crate::namespace_registry::Registry;

/// The metrics of a leader's timers and messages, by namespace and operation.
pub(crate) struct Tasks {
    tasks: ByNamespace<&'static str, Task>,
    timer_lag: Histogram,
}

impl Default for Tasks {
    fn default() -> Self {
        let labels = [
            ("operation", "ShardInfo"),
            ("service_name", "history"),
            ("task_category", "timer"),
        ];
        Self {
            tasks: ByNamespace::default(),
            timer_lag: histogram!("shardinfo_scheduled_queue_lag", &labels),
        }
    }
}

impl Tasks {
    /// The handles for the tasks of an operation in a namespace.
    pub(crate) fn of(
        &self,
        registry: &Registry,
        namespace_id: &str,
        operation: &'static str,
    ) -> Arc<Task> {
        self.tasks.get(registry, namespace_id, &operation, |label| {
            Task::new(operation, label)
        })
    }

    /// Records for how long the oldest timer of a shard has been due, when its leader tries to fire it.
    pub(crate) fn timers_lag(&self, lag: Duration) {
        self.timer_lag.record(lag.as_secs_f64());
    }
}

/// The handles for the tasks of one operation in one namespace.
pub(crate) struct Task {
    requests: Counter,
    errors: Counter,
    attempts: Histogram,
    /// How long the work itself took. `processing` gets the same samples.
    latency: Histogram,
    processing: Histogram,
    /// The time from when the task was due to its end.
    queue: Histogram,
}

impl Task {
    fn new(operation: &str, namespace: &NamespaceLabel) -> Self {
        let labels = |namespace: &str| {
            [
                ("operation", operation.to_owned()),
                ("service_name", "history".to_owned()),
                ("namespace", namespace.to_owned()),
            ]
        };
        let histogram_labels = labels(&namespace.of_histograms);
        let labels = labels(&namespace.of_counters);

        Self {
            requests: counter!("task_requests", &labels),
            errors: counter!("task_errors", &labels),
            attempts: histogram!("task_attempt", &histogram_labels),
            latency: histogram!("task_latency", &histogram_labels),
            processing: histogram!("task_latency_processing", &histogram_labels),
            queue: histogram!("task_latency_queue", &histogram_labels),
        }
    }

    /// Counts a task that is done. `since_due` is how long it has been due, if that is known.
    pub(crate) fn done(&self, took: Duration, since_due: Option<Duration>) {
        self.requests.increment(1);
        self.attempts.record(1.0);
        self.latency.record(took.as_secs_f64());
        self.processing.record(took.as_secs_f64());
        if let Some(since_due) = since_due {
            self.queue.record(since_due.as_secs_f64());
        }
    }

    /// Counts an attempt that failed and will be retried.
    pub(crate) fn failed(&self) {
        self.requests.increment(1);
        self.errors.increment(1);
    }
}

/// The label `operation` for a timer, in the style of Temporal's timer tasks.
pub(crate) fn timer_operation(kind: Kind) -> &'static str {
    match kind {
        Kind::RunTimeout => "TimerActiveTaskWorkflowRunTimeout",
        Kind::FirstTaskBackoff => "TimerActiveTaskWorkflowBackoffTimer",
        Kind::WorkflowTask => "TimerActiveTaskWorkflowTaskTimeout",
        Kind::Activity => "TimerActiveTaskActivityTimeout",
        Kind::UserTimer => "TimerActiveTaskUserTimer",
        Kind::Retention => "TimerActiveTaskDeleteHistoryEvent",
        Kind::Schedule => "TimerActiveTaskSchedule",
        Kind::FastForward => "TimerActiveTaskTimeSkipping",
        Kind::Batch => "TimerActiveTaskBatchRetention",
        Kind::NexusOperation | Kind::StandaloneOperation => "TimerActiveTaskNexusOperation",
        Kind::Callback => "TimerActiveTaskCallbackBackoff",
        Kind::StandaloneRetention => "TimerActiveTaskNexusOperationRetention",
        Kind::Unspecified => "TimerActiveTaskUnknown",
    }
}

/// The label `operation` for a message between entities, in the style of Temporal's transfer tasks.
pub(crate) fn message_operation(body: Option<&Body>) -> &'static str {
    match body {
        Some(
            Body::StartChild(_)
            | Body::ReleaseChild(_)
            | Body::WithdrawStart(_)
            | Body::AskChild(_),
        ) => "TransferActiveTaskStartChildExecution",
        Some(Body::CloseChild(_) | Body::ChildClosed(_)) => "TransferActiveTaskCloseExecution",
        Some(Body::SignalExternal(_)) => "TransferActiveTaskSignalExecution",
        Some(Body::CancelExternal(_)) => "TransferActiveTaskCancelExecution",
        Some(Body::StartScheduled(_) | Body::StopScheduled(_) | Body::ScheduledClosed(_)) => {
            "TransferActiveTaskSchedule"
        }
        None => "TransferActiveTaskUnknown",
    }
}
