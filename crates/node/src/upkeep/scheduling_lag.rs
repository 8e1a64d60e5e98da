//! Scheduling lag probe: sleeps briefly and measures how late it wakes up, which is how long tasks wait for a CPU.
//!
//! [Admission control](crate::state::admission) needs this while workers are behind, and the log's batching while it
//! syncs often. Otherwise the probe is idle.

use std::time::Duration;

use mainstay_base::Knob;
use mainstay_consensus::CpuLoad;
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::routing::admission::nanos;
use crate::state::admission::Workers;
use crate::state::admission::lag::Lag;

const SLEEP: Knob<Duration> = Knob::near("upkeep scheduling lag: sleep", Duration::from_millis(10));
/// How often the probe checks whether it is needed.
const CHECK_EVERY: Knob<Duration> = Knob::near(
    "upkeep scheduling lag: check every",
    Duration::from_millis(250),
);
/// The log is busy with so many syncs between two checks. Batches of proposals must not bring it below that.
const BUSY_SYNCS: u64 = 8;

/// Measures the scheduling lag, which is how late a short sleep ends, until the node stops. It probes only while the
/// log syncs often or workers are behind, and passes the result to the log or to admission control, respectively.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let log = &node.0.opener.log;
    let mut lag = Lag::default();
    let mut syncs = 0;

    while !node.is_stopped() {
        let next_check = R::Instant::now() + CHECK_EVERY.get();
        let earlier_syncs = std::mem::replace(&mut syncs, log.figures().syncs);
        let is_log_busy = syncs - earlier_syncs >= BUSY_SYNCS;
        log.set_cpu_load(if is_log_busy {
            lag.cpu_load()
        } else {
            CpuLoad::Light
        });

        let are_workers_behind = node.state().dispatch.workers(node.now()) == Workers::AreBehind;
        if !are_workers_behind && !is_log_busy {
            lag = Lag::default();
            node.sleep_until(next_check).await;
            continue;
        }

        while R::Instant::now() < next_check && !node.is_stopped() {
            let due = R::Instant::now() + SLEEP.get();
            node.sleep_until(due).await;
            let late = nanos(R::Instant::now().saturating_duration_since(due));
            lag.record(late);
            if are_workers_behind {
                node.state()
                    .command_limiter
                    .set_cpu_saturated(lag.is_cpu_saturated());
            }
        }
    }
}
