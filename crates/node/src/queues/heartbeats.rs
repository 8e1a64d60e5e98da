//! Passes the heartbeats of workers on to all nodes, so that each of them lists the workers of the whole cluster.

use std::time::Duration;

use mainstay_api::peer::{WorkerHeartbeats, call::Call};
use mainstay_api::temporal::worker::v1::WorkerHeartbeat;
use mainstay_base::{Knob, features};
use mainstay_runtime::{Runtime, join_all};

use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::routing::leader_calls;

const FORWARD_TIMEOUT: Knob<Duration> =
    Knob::near("queues heartbeats: tell within", Duration::from_secs(1));

/// Records heartbeats that a client has sent to this node, and forwards them to the other live members.
pub(crate) async fn record<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    heartbeats: Vec<WorkerHeartbeat>,
) {
    let batch = WorkerHeartbeats {
        namespace_id: namespace_id.into(),
        heartbeats,
    };
    record_here(node, batch.clone());
    if batch.heartbeats.is_empty() || node.level().now() < features::SHARED_WORKER_HEARTBEATS {
        return;
    }

    let cluster = node.state().members.now();
    // A node that this does not reach learns of the worker with its next heartbeat.
    let calls = mainstay_shard::live(&cluster)
        .filter(|member| member.node_id != node.id())
        .map(|member| {
            let call = Call::WorkerHeartbeats(batch.clone());
            leader_calls::call_node::<_, ()>(
                node,
                member.node_id,
                (SHARED_NAME, Role::Matching),
                call,
                FORWARD_TIMEOUT.get(),
            )
        });
    let _replies = join_all(calls).await;
}

/// Records heartbeats on this node only.
pub(crate) fn record_here<R: Runtime>(node: &Node<R>, batch: WorkerHeartbeats) {
    for heartbeat in batch.heartbeats {
        node.state()
            .workers
            .record(&batch.namespace_id, heartbeat, node.now());
    }
}
