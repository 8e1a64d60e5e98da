//! The starts of workflow tasks and activities by polls: how long they have waited, and which attempt they are.

use mainstay_engine::note::{TaskKind, TaskStarted};
use metrics::{Histogram, histogram};

use super::by_namespace::ByNamespace;
use super::outcomes::label;
use super::workflow_tasks::IN_WORKFLOW;
use super::{HandleCache, OTHER, measured};
use crate::namespace_registry::Registry;

/// How many task queues have histograms of their own. One with workflows and activities takes three places.
const QUEUES_TIMED: usize = 60;

/// The metrics of all starts of tasks.
pub(super) struct TaskStarts {
    /// By namespace id, task queue and kind.
    waits: HandleCache<(String, String, TaskKind), Histogram>,
    /// For the queues that have no place in `waits`.
    other_waits: HandleCache<TaskKind, Histogram>,
    workflow_task_attempts: ByNamespace<(), Histogram>,
}

impl Default for TaskStarts {
    fn default() -> Self {
        Self {
            waits: HandleCache::new(QUEUES_TIMED),
            other_waits: HandleCache::new(usize::MAX),
            workflow_task_attempts: ByNamespace::default(),
        }
    }
}

impl TaskStarts {
    /// Records the start of a task.
    pub(super) fn started(&self, registry: &Registry, started: TaskStarted) {
        let kind = started.kind;
        if kind != TaskKind::Activity {
            let attempts = &self.workflow_task_attempts;
            let attempts = attempts.get(registry, &started.namespace_id, &(), |label| {
                let labels = [
                    ("operation", IN_WORKFLOW.to_owned()),
                    ("service_name", "history".to_owned()),
                    ("namespace", label.of_histograms.clone()),
                ];
                histogram!("workflow_task_attempt", &labels)
            });
            attempts.record(started.attempt);
        }

        let Some(seconds) = measured(started.waited) else {
            return;
        };
        let key = (started.namespace_id, started.task_queue, kind);
        let (namespace_id, task_queue, _) = &key;
        let own = self.waits.own(&key, || {
            wait_histogram(&label(registry, Some(namespace_id)), task_queue, kind)
        });
        let waits = own.unwrap_or_else(|| {
            self.other_waits
                .get(&kind, |_| wait_histogram(OTHER, OTHER, kind))
        });
        waits.record(seconds);
    }
}

fn wait_histogram(namespace: &str, task_queue: &str, kind: TaskKind) -> Histogram {
    let (operation, task_type, partition) = match kind {
        TaskKind::Workflow => ("RecordWorkflowTaskStarted", "Workflow", "__normal__"),
        TaskKind::StickyWorkflow => ("RecordWorkflowTaskStarted", "Workflow", "__sticky__"),
        TaskKind::Activity => ("RecordActivityTaskStarted", "Activity", "__normal__"),
    };
    let labels = [
        ("operation", operation),
        ("service_name", "history"),
        ("namespace", namespace),
        ("taskqueue", task_queue),
        ("task_type", task_type),
        ("partition", partition),
    ]
    .map(|(name, value)| (name, value.to_owned()));

    histogram!("task_schedule_to_start_latency", &labels)
}
