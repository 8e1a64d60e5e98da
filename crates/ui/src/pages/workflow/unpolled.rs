//! The warning on a run whose pending tasks wait in a task queue that no worker polls.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::enums::v1::{
    PendingActivityState, PendingWorkflowTaskState, TaskQueueType, WorkflowExecutionStatus,
};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use maud::{Markup, html};

use crate::link::Links;
use crate::pages::task_queues;
use crate::{Ui, live};

/// How many of a run's queues are checked.
const QUEUES_MAX: usize = 10;
/// How long the page waits for a queue, whose node may be down. After a timeout it shows no warning.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The queues without pollers in which a run has tasks.
#[derive(Debug, Default)]
pub struct UnpolledQueues(Vec<(TaskQueueType, String)>);

impl UnpolledQueues {
    /// Checks concurrently which of the queues that the run waits for have no pollers.
    pub async fn of(
        ui: &Ui,
        namespace: &str,
        described: &DescribeWorkflowExecutionResponse,
    ) -> Self {
        // A cluster that is held after a restore runs no tasks, with or without pollers. Its banner already says so.
        if ui.api.is_held() {
            return Self::default();
        }

        let mut checks = Vec::new();
        for (kind, name) in waiting_queues(described).into_iter().take(QUEUES_MAX) {
            checks.push(async move {
                let queue = tokio::time::timeout(
                    DESCRIBE_TIMEOUT,
                    task_queues::describe(ui, namespace, &name, kind),
                )
                .await;
                matches!(queue, Ok(Ok(queue)) if queue.pollers.is_empty()).then_some((kind, name))
            });
        }
        Self(join_all(checks).await.into_iter().flatten().collect())
    }

    /// A fingerprint that changes when the run or this warning does.
    pub fn fingerprint(&self, described: &DescribeWorkflowExecutionResponse) -> live::Fingerprint {
        let mut hasher = DefaultHasher::new();
        (live::fingerprint(described)?, &self.0).hash(&mut hasher);
        Some(hasher.finish())
    }

    pub fn markup(&self, links: &Links<'_>) -> Markup {
        html! {
            div #unpolled data-region {
                @for (kind, name) in &self.0 {
                    p.warning role="note" {
                        b { "No worker polls the task queue " a.mono href=(links.task_queue(name)) { (name) }
                            @if *kind == TaskQueueType::Activity { " for activity tasks." } @else { " for workflow tasks." } }
                        " Start a worker, or check the queue's name and the worker's namespace."
                    }
                }
            }
        }
    }
}

/// The queues of the tasks that no worker has started.
fn waiting_queues(
    described: &DescribeWorkflowExecutionResponse,
) -> BTreeSet<(TaskQueueType, String)> {
    let info = described.workflow_execution_info.as_ref();
    let Some(info) = info.filter(|info| info.status() == WorkflowExecutionStatus::Running) else {
        return BTreeSet::new();
    };

    let workflow_task = described
        .pending_workflow_task
        .iter()
        .filter(|task| task.state() == PendingWorkflowTaskState::Scheduled);

    let activities = described
        .pending_activities
        .iter()
        .filter(|activity| activity.state() == PendingActivityState::Scheduled)
        .filter_map(|activity| activity.activity_options.as_ref()?.task_queue.as_ref())
        .map(|queue| (TaskQueueType::Activity, queue.name.clone()));

    workflow_task
        .map(|_| (TaskQueueType::Workflow, info.task_queue.clone()))
        .chain(activities)
        .collect()
}
