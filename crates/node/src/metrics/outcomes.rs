//! Counts what happened to workflows, activities and schedules. Only the leader of their shard counts, when it applies
//! entries, so each event is counted once in a cluster.

use std::sync::Arc;

use mainstay_api::record::VisibilityRecord;
use mainstay_api::temporal::enums::v1::{
    CommandType, TimeoutType, WorkflowExecutionStatus as Status,
};
use mainstay_engine::note::{ActivityEnd, Note, ScheduleNote, Subject};
use metrics::{Counter, Histogram, counter, histogram};

use super::activities::{self, Activities};
use super::by_namespace::{NAMESPACES, NAMESPACES_TIMED};
use super::by_queue::{ByQueue, SubjectLabels};
use super::task_starts::TaskStarts;
use super::workflow_tasks::WorkflowTasks;
use super::{HandleCache, OTHER, Room};
use crate::namespace_registry::Registry;

/// How many workflow types have labels of their own, and how many have histograms of their own.
const WORKFLOW_TYPES: usize = 200;
const WORKFLOW_TYPES_TIMED: usize = 50;

/// The metrics of what entities did: by namespace, by workflow type, and by type of command.
pub(crate) struct Outcomes {
    namespaces: HandleCache<String, InNamespace>,
    closed_runs: ByQueue<ClosedRuns>,
    run_latencies: ByQueue<Histogram>,
    activities: Activities,
    workflow_tasks: WorkflowTasks,
    task_starts: TaskStarts,
    commands: HandleCache<CommandType, Counter>,
    namespaces_timed: Room,
}

impl Default for Outcomes {
    fn default() -> Self {
        Self {
            namespaces: HandleCache::new(NAMESPACES),
            closed_runs: ByQueue::new(WORKFLOW_TYPES),
            run_latencies: ByQueue::new(WORKFLOW_TYPES_TIMED),
            activities: Activities::default(),
            workflow_tasks: WorkflowTasks::default(),
            task_starts: TaskStarts::default(),
            commands: HandleCache::new(64),
            namespaces_timed: Room::new(NAMESPACES_TIMED),
        }
    }
}

/// A namespace's name for a label. It is [`OTHER`] without an id, and for a namespace that is not known.
pub(crate) fn label(registry: &Registry, namespace_id: Option<&str>) -> String {
    let namespace = namespace_id.and_then(|id| registry.by_id(id));
    namespace.map_or_else(|| OTHER.to_owned(), |namespace| namespace.name.clone())
}

/// The handles of one namespace.
struct InNamespace {
    transitions: Histogram,
    history_count: Histogram,
    history_size: Histogram,
    activity_timeouts: Timeouts,
    workflow_task_timeouts: Timeouts,
    acted: Counter,
    action_delay: Histogram,
    action_errors: Counter,
    missed: Counter,
    overruns: Counter,
    notices_given_up: Counter,
}

impl InNamespace {
    /// Creates the metric handles of a namespace. `histogram_label` is the namespace's name if it has histograms of its
    /// own, else [`OTHER`].
    fn new(namespace: &str, histogram_label: &str) -> Self {
        let labels = [
            ("namespace", histogram_label.to_owned()),
            ("service_name", "history".to_owned()),
        ];
        let delays = [
            ("namespace", histogram_label.to_owned()),
            ("service_name", "worker".to_owned()),
        ];
        let schedules = [
            ("namespace", namespace.to_owned()),
            ("service_name", "worker".to_owned()),
        ];

        Self {
            transitions: histogram!("state_transition_count", &labels),
            history_count: histogram!("history_count", &labels),
            history_size: histogram!("history_size", &labels),
            activity_timeouts: Timeouts::new(activities::TIMED_OUT, namespace),
            workflow_task_timeouts: Timeouts::new("TimerActiveTaskWorkflowTaskTimeout", namespace),
            acted: counter!("schedule_action_success", &schedules),
            action_delay: histogram!("schedule_action_delay", &delays),
            action_errors: counter!("schedule_action_errors", &schedules),
            missed: counter!("schedule_missed_catchup_window", &schedules),
            overruns: counter!("schedule_buffer_overruns", &schedules),
            notices_given_up: counter!(
                "mainstay_close_notices_given_up_total",
                "namespace" => namespace.to_owned()
            ),
        }
    }
}

/// The counters of the timeouts of one kind of task.
struct Timeouts {
    schedule_to_start: Counter,
    start_to_close: Counter,
    schedule_to_close: Counter,
    heartbeat: Counter,
}

impl Timeouts {
    fn new(operation: &str, namespace: &str) -> Self {
        let labels = [
            ("operation", operation.to_owned()),
            ("namespace", namespace.to_owned()),
            ("service_name", "history".to_owned()),
        ];
        Self {
            schedule_to_start: counter!("schedule_to_start_timeout", &labels),
            start_to_close: counter!("start_to_close_timeout", &labels),
            schedule_to_close: counter!("schedule_to_close_timeout", &labels),
            heartbeat: counter!("heartbeat_timeout", &labels),
        }
    }

    fn count(&self, kind: TimeoutType) {
        match kind {
            TimeoutType::ScheduleToStart => self.schedule_to_start.increment(1),
            TimeoutType::StartToClose => self.start_to_close.increment(1),
            TimeoutType::ScheduleToClose => self.schedule_to_close.increment(1),
            TimeoutType::Heartbeat => self.heartbeat.increment(1),
            TimeoutType::Unspecified => {}
        }
    }
}

/// The counters of the closed runs of one workflow type in one task queue.
struct ClosedRuns {
    completed: Counter,
    failed: Counter,
    timed_out: Counter,
    terminated: Counter,
    canceled: Counter,
    continued: Counter,
}

/// The labels of closed runs. No namespace is passive here, as those of Temporal's standby clusters are.
fn labels_of_runs(subject: SubjectLabels) -> [(&'static str, String); 6] {
    [
        ("operation", "CompletionStats".to_owned()),
        ("namespace", subject.namespace),
        ("workflowType", subject.workflow_type),
        ("service_name", "history".to_owned()),
        ("taskqueue", subject.task_queue),
        ("namespace_state", "active".to_owned()),
    ]
}

impl ClosedRuns {
    fn new(subject: SubjectLabels) -> Self {
        let labels = labels_of_runs(subject);
        Self {
            completed: counter!("workflow_success", &labels),
            failed: counter!("workflow_failed", &labels),
            timed_out: counter!("workflow_timeout", &labels),
            terminated: counter!("workflow_terminate", &labels),
            canceled: counter!("workflow_cancel", &labels),
            continued: counter!("workflow_continued_as_new", &labels),
        }
    }
}

impl Outcomes {
    fn namespace(&self, registry: &Registry, id: &str) -> Arc<InNamespace> {
        self.namespaces.get(id, |id| {
            let name = label(registry, id);
            InNamespace::new(&name, self.namespaces_timed.own(&name))
        })
    }

    /// Counts a state transition of a run.
    pub(crate) fn transition(&self, registry: &Registry, namespace_id: &str) {
        self.namespace(registry, namespace_id)
            .transitions
            .record(1.0);
    }

    /// Counts a run that has closed, with its duration and the size of its history.
    pub(crate) fn closed(&self, registry: &Registry, row: VisibilityRecord) {
        let namespace = self.namespace(registry, &row.namespace_id);
        namespace.history_count.record(row.history_length as f64);
        namespace.history_size.record(row.history_size_bytes as f64);

        let seconds = row.close_ns.saturating_sub(row.start_ns).max(0) as f64 / 1e9;
        let status = row.status();
        let subject = Subject {
            namespace_id: row.namespace_id,
            workflow_type: row.workflow_type,
            activity_type: String::new(),
            task_queue: row.task_queue,
        };

        let closed = self.closed_runs.get(registry, &subject, ClosedRuns::new);
        match status {
            Status::Completed => closed.completed.increment(1),
            Status::Failed => closed.failed.increment(1),
            Status::TimedOut => closed.timed_out.increment(1),
            Status::Terminated => closed.terminated.increment(1),
            Status::Canceled => closed.canceled.increment(1),
            Status::ContinuedAsNew => closed.continued.increment(1),
            _ => {}
        }

        let latency = self.run_latencies.get(registry, &subject, |subject| {
            histogram!(
                "workflow_schedule_to_close_latency",
                &labels_of_runs(subject)
            )
        });
        latency.record(seconds);
    }

    /// Counts an event that no row shows.
    pub(crate) fn noted(&self, registry: &Registry, note: Note) {
        match note {
            Note::TaskStarted(started) => self.task_starts.started(registry, *started),
            Note::WorkflowTaskEnded(ended) => self.workflow_tasks.ended(registry, &ended),
            Note::ActivityEnded(ended) => {
                self.activities.ended(registry, &ended);
                if let ActivityEnd::TimedOut { kind, .. } = ended.end {
                    self.namespace(registry, &ended.subject.namespace_id)
                        .activity_timeouts
                        .count(kind);
                }
            }
            Note::WorkflowTaskTimedOut { namespace_id, kind } => {
                self.namespace(registry, &namespace_id)
                    .workflow_task_timeouts
                    .count(kind);
            }
            Note::Schedule { namespace_id, what } => {
                let namespace = self.namespace(registry, &namespace_id);
                match what {
                    ScheduleNote::Acted { delay_ns } => {
                        namespace.acted.increment(1);
                        namespace.action_delay.record(delay_ns.max(0) as f64 / 1e9);
                    }
                    ScheduleNote::ActionFailed => namespace.action_errors.increment(1),
                    ScheduleNote::MissedCatchupWindow => namespace.missed.increment(1),
                    ScheduleNote::BufferOverrun => namespace.overruns.increment(1),
                }
            }
            Note::NoticeGivenUp { namespace_id } => {
                self.namespace(registry, &namespace_id)
                    .notices_given_up
                    .increment(1);
            }
            // The caller handles these.
            Note::RunEnded(_) | Note::AttemptUnwanted { .. } | Note::MessageBelowMark { .. } => {}
        }
    }

    /// Counts the commands of a completed workflow task.
    pub(crate) fn commands(&self, kinds: impl Iterator<Item = CommandType>) {
        for kind in kinds {
            let counter = self.commands.get(&kind, |kind| {
                let name = crate::metrics::command_name(kind.copied().unwrap_or_default());
                let service = ("service_name", "history".to_owned());
                let operation = ("operation", "RespondWorkflowTaskCompleted".to_owned());
                counter!("command", &[("commandType", name), operation, service])
            });
            counter.increment(1);
        }
    }
}
