//! Declines the eager execution of activities where it would bypass a limit. SDKs expect that a server may.
//!
//! An eager activity goes to the completing worker without passing its task queue. That is declined if the queue has a rate limit, if
//! the shard gives out no tasks, as with a full disk, or if results wait for memory.

use mainstay_api::temporal::command::v1::{Command, command::Attributes};
use mainstay_base::sometimes;
use mainstay_matching::{QueueKey, QueueKind};
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::queue_calls;

/// Whether results of the namespace's workers wait for memory on this node.
fn are_results_waiting<R: Runtime>(node: &Node<R>, namespace_id: &str) -> bool {
    let namespace = node.state().registry.by_id(namespace_id);
    namespace.is_some_and(|namespace| {
        node.resources()
            .are_results_waiting(&namespace.name, R::wall_clock())
    })
}

/// Clears the request for eager execution in those `commands` that must not have it. `dispatches` says whether the shard gives out tasks now.
pub(super) async fn decline_where_limited<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    dispatches: bool,
    commands: &mut [Command],
) {
    for command in commands {
        let Some(Attributes::ScheduleActivityTaskCommandAttributes(activity)) =
            &mut command.attributes
        else {
            continue;
        };

        activity.request_eager_execution &= dispatches;
        if !activity.request_eager_execution {
            continue;
        }
        let Some(queue) = &activity.task_queue else {
            continue;
        };

        let queue = QueueKey {
            namespace_id: namespace_id.into(),
            name: queue.name.clone(),
            kind: QueueKind::Activity,
        };
        if are_results_waiting(node, namespace_id) {
            activity.request_eager_execution = false;
        } else if Box::pin(queue_calls::is_rate_limited(node, queue)).await {
            sometimes!("matching: eager activity declined for a rate limit");
            activity.request_eager_execution = false;
        }
    }
}
