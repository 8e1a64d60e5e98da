//! An eager activity goes to the completing worker without passing its task queue, and so past the queue's rate limit.
//! Where there is one, the disk is full or results wait for memory, the request for eager execution is declined, as SDKs expect that a server may.

use mainstay_api::temporal::command::v1::{Command, command::Attributes};
use mainstay_base::sometimes;
use mainstay_matching::{QueueKey, QueueKind};
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::queue_calls;

fn are_results_waiting<R: Runtime>(node: &Node<R>, namespace_id: &str) -> bool {
    let namespace = node.state().registry.by_id(namespace_id);
    namespace.is_some_and(|it| {
        node.resources()
            .are_results_waiting(&it.name, R::wall_clock())
    })
}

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
        let Some(queue) = activity
            .task_queue
            .as_ref()
            .filter(|_| activity.request_eager_execution)
        else {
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
