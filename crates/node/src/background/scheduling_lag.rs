//! Scheduling lag probe: sleeps briefly and measures how late it wakes up, which is how long tasks wait for a CPU.
//!
//! Only [admission control](crate::state::admission) needs this, and only while workers are behind. Otherwise the probe
//! is idle.

use std::time::Duration;

use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::routing::admission::nanos;
use crate::state::admission::Workers;

const SLEEP: Duration = Duration::from_millis(10);
/// How often the probe checks whether workers are behind.
const CHECK_EVERY: Duration = Duration::from_millis(250);

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let next_check = R::Instant::now() + CHECK_EVERY;
        if node.state().dispatch.workers(node.now()) != Workers::AreBehind {
            node.rest_until(next_check).await;
            continue;
        }
        while R::Instant::now() < next_check && !node.is_stopped() {
            let due = R::Instant::now() + SLEEP;
            node.rest_until(due).await;
            node.state().command_limiter.record_lag(nanos(R::Instant::now().saturating_duration_since(due)));
        }
    }
}
