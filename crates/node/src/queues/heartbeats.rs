//! Passes the heartbeats of workers on to all nodes, so that each of them lists the workers of the whole cluster.

use std::time::Duration;

use mainstay_api::peer::{WorkerHeartbeats, call::Call};
use mainstay_api::temporal::worker::v1::WorkerHeartbeat;
use mainstay_base::{Knob, features};
use mainstay_runtime::{Runtime, join_all};

use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::routing::leader_calls;

const TELL_WITHIN: Knob<Duration> =
    Knob::near("queues heartbeats: tell within", Duration::from_secs(1));

pub(crate) async fn record<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    heartbeats: Vec<WorkerHeartbeat>,
) {
    let all = WorkerHeartbeats {
        namespace_id: namespace_id.into(),
        heartbeats,
    };
    record_here(node, all.clone());
    if all.heartbeats.is_empty() || node.level().now() < features::SHARED_WORKER_HEARTBEATS {
        return;
    }
    let cluster = node.state().members.now();
    // A node that this does not reach learns of the worker with its next heartbeat.
    let told = mainstay_shard::live(&cluster)
        .filter(|member| member.node_id != node.id())
        .map(|member| {
            let call = Call::WorkerHeartbeats(all.clone());
            leader_calls::call_node::<_, ()>(
                node,
                member.node_id,
                (SHARED_NAME, Role::Matching),
                call,
                TELL_WITHIN.get(),
            )
        });
    let _told = join_all(told).await;
}

pub(crate) fn record_here<R: Runtime>(node: &Node<R>, all: WorkerHeartbeats) {
    for heartbeat in all.heartbeats {
        node.state()
            .workers
            .record(&all.namespace_id, heartbeat, node.now());
    }
}
