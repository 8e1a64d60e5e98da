//! The protocol for writing metadata that every node keeps in memory: namespaces, API keys, deployments, Nexus endpoints and the
//! configuration of task queues.
//!
//! A write is committed in the metadata group. Its caller then waits until all live nodes have applied the log up to that index, so
//! that a client reads its write at any of them. The wait is bounded: a node that lags sees the write later, and cannot block it.

use std::time::Duration;

use futures_util::future::{BoxFuture, join};
use mainstay_api::log::{Command, Reply};
use mainstay_api::peer::{ReadIndex, call::Call};
use mainstay_base::{Knob, features};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, join_all};
use mainstay_shard::METADATA_GROUP;

use crate::metrics::{Role, SHARED_NAME};
use crate::node::Node;
use crate::peer_messages::Wire;
use crate::routing::{leader_calls, propose, reads};

/// How long a write waits for nodes that lag.
pub(crate) const APPLY_TIMEOUT: Knob<Duration> =
    Knob::near("routing metadata: applied within", Duration::from_secs(1));

/// Commits a command in the metadata group, and waits until the live nodes have applied it.
pub(crate) async fn commit<R: Runtime>(node: &Node<R>, command: Command) -> Result<Reply, Error> {
    let reply = propose::propose(node, METADATA_GROUP, command).await?;
    await_live_nodes(node).await;
    Ok(reply)
}

/// Waits until this node and all other live ones have applied what the metadata group has committed so far. The wait is
/// bounded, and a failure is not reported. This is the second half of [`commit`], for writes that the leader proposes
/// in a call of their own.
pub(crate) fn await_live_nodes<R: Runtime>(node: &Node<R>) -> BoxFuture<'_, ()> {
    let applied = async {
        let Ok(index) = reads::committed_at_leader(node, METADATA_GROUP).await else {
            return;
        };
        let others = async {
            if node.level().now() >= features::AWAIT_METADATA {
                broadcast::<R, ()>(node, Call::AwaitMetadata(ReadIndex { index, now_ns: 0 })).await;
            }
        };
        let _applied = join(reads::await_applied(node, METADATA_GROUP, index), others).await;
    };

    // A single node has applied the write before it got the reply.
    Box::pin(async {
        if !node.is_single_node() {
            node.within(R::Instant::now() + APPLY_TIMEOUT.get(), applied)
                .await;
        }
    })
}

/// Calls all other live members at once, and returns the responses that arrive in time.
pub(crate) async fn broadcast<R: Runtime, T: Wire + Send + 'static>(
    node: &Node<R>,
    call: Call,
) -> Vec<T> {
    let cluster = node.state().members.now();
    let others = mainstay_shard::live(&cluster).filter(|member| member.node_id != node.id());
    let calls = others.map(|member| {
        leader_calls::call_node::<_, T>(
            node,
            member.node_id,
            (SHARED_NAME, Role::History),
            call.clone(),
            APPLY_TIMEOUT.get(),
        )
    });
    join_all(calls)
        .await
        .into_iter()
        .filter_map(|response| response.ok()?.result().ok())
        .collect()
}
