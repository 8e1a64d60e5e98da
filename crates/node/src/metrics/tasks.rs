//! Counts what a shard's leader does later and by itself: timers that fire, and messages that are delivered. Temporal's
//! `task_*` family.

use std::time::Duration;

use mainstay_api::record::entity_message::Body;
use mainstay_api::record::timer_row::Kind;
use metrics::{Counter, Histogram, counter, histogram};

use super::HandleCache;

/// The metrics of a leader's timers and messages, by operation.
pub(crate) struct Tasks(HandleCache<&'static str, Task>);

impl Default for Tasks {
    fn default() -> Self {
        Self(HandleCache::new(64))
    }
}

/// The handles for the tasks of one operation.
struct Task {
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
    fn new(operation: &'static str) -> Self {
        let labels = [("operation", operation), ("service_name", "history")];
        Self {
            requests: counter!("task_requests", &labels),
            errors: counter!("task_errors", &labels),
            attempts: histogram!("task_attempt", &labels),
            latency: histogram!("task_latency", &labels),
            processing: histogram!("task_latency_processing", &labels),
            queue: histogram!("task_latency_queue", &labels),
        }
    }
}

impl Tasks {
    /// Counts a task that is done. `since_due` is how long it has been due, if that is known.
    pub(crate) fn done(
        &self,
        operation: &'static str,
        took: Duration,
        since_due: Option<Duration>,
    ) {
        let task = self.0.get(&operation, |_| Task::new(operation));
        task.requests.increment(1);
        task.attempts.record(1.0);
        task.latency.record(took.as_secs_f64());
        task.processing.record(took.as_secs_f64());
        if let Some(since_due) = since_due {
            task.queue.record(since_due.as_secs_f64());
        }
    }

    /// Counts an attempt that failed and will be retried.
    pub(crate) fn failed(&self, operation: &'static str) {
        let task = self.0.get(&operation, |_| Task::new(operation));
        task.requests.increment(1);
        task.errors.increment(1);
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
