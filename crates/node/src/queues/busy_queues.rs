//! Task queues that must not be left behind when another version gets workflows: those of the current version in which there is work.

use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{ChangeDeployment, DeploymentPoll};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::DescribeTaskQueueRequest;
use mainstay_deployments::left_behind;
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::queues::task_queues;
use crate::service::Namespace;

/// Notes in a change of routing which queues are busy, so that it is refused if the new version lacks one of them.
pub(crate) async fn note<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    change: &mut ChangeDeployment,
) {
    let busy = busy_queues(node, namespace, change).await;
    match &mut change.change {
        Some(Change::SetCurrent(set)) => set.busy_queues = busy,
        Some(Change::SetRamping(set)) => set.busy_queues = busy,
        _ => {}
    }
}

/// The task queues of the current version that the version in `change` lacks, and in which tasks wait or came lately.
/// Queues that another deployment has taken over are left out.
async fn busy_queues<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    change: &ChangeDeployment,
) -> Vec<DeploymentPoll> {
    let Some(deployment) = node.state().deployments.get(&namespace.id, &change.name) else {
        return Vec::new();
    };

    let mut busy = Vec::new();
    for queue in left_behind(&deployment, &change.build_id) {
        let current = node
            .state()
            .deployments
            .routing(&namespace.id, &queue.task_queue, queue.r#type())
            .current;
        let is_routed_here = current.is_some_and(|current| current.deployment == change.name);
        if is_routed_here && is_busy(node, namespace, &queue).await {
            busy.push(queue);
        }
    }
    busy
}

/// Whether a queue has a backlog, or has had new tasks lately. False if its owner does not answer.
async fn is_busy<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    queue: &DeploymentPoll,
) -> bool {
    let request = DescribeTaskQueueRequest {
        task_queue: Some(TaskQueue {
            name: queue.task_queue.clone(),
            ..TaskQueue::default()
        }),
        task_queue_type: queue.r#type,
        report_stats: true,
        ..DescribeTaskQueueRequest::default()
    };
    let described = task_queues::describe_queue(node, namespace, request, None).await;
    let stats = described.ok().and_then(|described| described.stats);
    stats.is_some_and(|stats| stats.approximate_backlog_count > 0 || stats.tasks_add_rate > 0.0)
}
