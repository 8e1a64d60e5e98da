//! Measures how long tasks wait for a processor: it sleeps for a moment, and sees how much later it runs.
//!
//! Only the [gate of new work](crate::state::admission) wants to know, and only while workers are behind. Otherwise this rests.

use std::time::Duration;

use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::routing::admission::nanos;
use crate::state::admission::Workers;

const SLEEP: Duration = Duration::from_millis(10);
/// How often it is asked whether workers are behind.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let next_look = R::Instant::now() + LOOK_EVERY;
        if node.state().dispatch.workers(node.now()) != Workers::AreBehind {
            node.rest_until(next_look).await;
            continue;
        }
        while R::Instant::now() < next_look && !node.is_stopped() {
            let due = R::Instant::now() + SLEEP;
            node.rest_until(due).await;
            node.state().new_commands.woke(nanos(R::Instant::now().saturating_duration_since(due)));
        }
    }
}
