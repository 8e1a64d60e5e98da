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
/// The page does not wait longer for a queue, whose node may be down. It shows no warning then.
const WITHIN: Duration = Duration::from_secs(2);

/// The queues without pollers in which a run has tasks.
#[derive(Debug, Default)]
pub struct UnpolledQueues(Vec<(TaskQueueType, String)>);

impl UnpolledQueues {
    pub async fn of(
        ui: &Ui,
        namespace: &str,
        described: &DescribeWorkflowExecutionResponse,
    ) -> Self {
        // In a held cluster the hold is the reason, and the banner says so.
        if ui.api.is_held() {
            return Self::default();
        }
        let mut asked = Vec::new();
        for (kind, name) in waiting(described).into_iter().take(QUEUES_MAX) {
            asked.push(async move {
                let queue =
                    tokio::time::timeout(WITHIN, task_queues::describe(ui, namespace, &name, kind))
                        .await;
                matches!(queue, Ok(Ok(queue)) if queue.pollers.is_empty()).then_some((kind, name))
            });
        }
        Self(join_all(asked).await.into_iter().flatten().collect())
    }

    /// A hash of the run and this warning.
    pub fn print(&self, described: &DescribeWorkflowExecutionResponse) -> live::Print {
        let mut hasher = DefaultHasher::new();
        (live::print(described)?, &self.0).hash(&mut hasher);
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
fn waiting(described: &DescribeWorkflowExecutionResponse) -> BTreeSet<(TaskQueueType, String)> {
    let info = described.workflow_execution_info.as_ref();
    let Some(info) = info.filter(|info| info.status() == WorkflowExecutionStatus::Running) else {
        return BTreeSet::new();
    };
    let task = described.pending_workflow_task.iter();
    let task = task.filter(|task| task.state() == PendingWorkflowTaskState::Scheduled);
    let activities = described
        .pending_activities
        .iter()
        .filter(|activity| activity.state() == PendingActivityState::Scheduled)
        .filter_map(|activity| activity.activity_options.as_ref()?.task_queue.as_ref())
        .map(|queue| (TaskQueueType::Activity, queue.name.clone()));
    task.map(|_| (TaskQueueType::Workflow, info.task_queue.clone()))
        .chain(activities)
        .collect()
}
