//! Deletes replicas that this node is not to have any more, and revives those that it is to have again.
//!
//! [`crate::cluster::replica_planner`] decides where replicas are, and [`crate::cluster::replica_reconciler`] moves
//! them.

use std::time::Duration;

use mainstay_base::{Knob, sometimes};
use mainstay_runtime::Runtime;
use mainstay_shard::replicas_of;

use crate::node::Node;

/// How long to wait after a replica could not be deleted.
const RETRY_AFTER: Knob<Duration> = Knob::near(
    "cluster local replicas: retry after",
    Duration::from_secs(1),
);
/// How long to wait for a change of the assignments before all replicas are checked anyway.
const IDLE_FOR: Knob<Duration> = Knob::new(
    "cluster local replicas: idle for",
    Duration::from_secs(60),
    &[Duration::from_secs(5)],
);

/// Makes this node's replicas match the assignments whenever those change, until the node stops. A replica that is
/// assigned elsewhere becomes *dormant*: its rows are deleted, and the group stays open so that it can be revived.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        // The wait is registered before the assignments are read, so that no change is missed.
        let changed = node.state().replica_assignments.changed.notified();
        let assignments = node.state().replica_assignments.now();
        let mut pause = IDLE_FOR.get();

        for (number, group) in (0..).zip(node.groups()) {
            let Some(assignment) = replicas_of(&assignments, number) else {
                // An earlier process may have deleted its rows to make room for a snapshot.
                if group.members().voters.contains(&node.id()) {
                    group.end_dormancy();
                }
                continue;
            };

            if assignment.nodes.contains(&node.id()) {
                group.end_dormancy();
            } else if assignment.placed && !group.is_dormant() {
                // The move is complete, so no other node needs the replica here.
                match group.make_dormant().await {
                    Ok(()) => {
                        sometimes!("replica move: old replica deleted");
                        tracing::info!(
                            component = "replicas",
                            "shard-id" = number,
                            "the replica here was removed"
                        );
                    }
                    Err(error) => {
                        tracing::warn!(component = "replicas", "shard-id" = number, %error, "a replica is removed later");
                        pause = RETRY_AFTER.get();
                    }
                }
            }
        }

        node.sleep_or_wake(pause, changed).await;
    }
}
