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
const IDLE_FOR: Knob<Duration> = Knob::new(
    "cluster local replicas: idle for",
    Duration::from_secs(60),
    &[Duration::from_secs(5)],
);

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let changed = node.state().replica_assignments.changed.notified();
        let record = node.state().replica_assignments.now();
        let mut rest = IDLE_FOR.get();
        for (number, group) in (0..).zip(node.groups()) {
            let Some(known) = replicas_of(&record, number) else {
                // An earlier process may have deleted its rows to make room for a snapshot.
                if group.members().voters.contains(&node.id()) {
                    group.end_dormancy();
                }
                continue;
            };
            if known.nodes.contains(&node.id()) {
                group.end_dormancy();
            } else if known.placed && !group.is_dormant() {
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
                        rest = RETRY_AFTER.get();
                    }
                }
            }
        }
        node.sleep_or_wake(rest, changed).await;
    }
}
