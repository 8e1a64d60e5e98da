//! Liveness with a bound: while a healthy majority is connected, it serves, however long the fault lasts. And what a
//! node says of its health agrees with what its clients experience.
//!
//! The evidence is how long the probe of each node has waited, and the timeline of faults. Injected delays of tasks are
//! not counted. A node that a fault can be blamed on may stall, and so may all nodes while no majority is healthy.

use std::ops::Range;
use std::time::Duration;

use mainstay_base::sometimes;
use mainstay_sim_runtime::trace;

use crate::fault::delays::{self, undelayed};
use crate::fault::recent;
use crate::fault::timeline::{Period, Timeline};
use crate::violation::{Invariant, ensure};

/// The longest that a probe's step may take, counted from when the last fault began or ended. It allows 5 s for a
/// failover, and the rest for a call that the fault has swallowed and a task that must time out.
pub const BOUND: Duration = Duration::from_secs(10);
/// Tighter bounds for the kinds of faults that must cost less, in ascending order. Of several, the largest applies.
const BOUNDS: [(Duration, &[&str]); 2] = [
    // Nothing has to be detected: leaders and queues are handed over, or not touched.
    (
        Duration::from_secs(3),
        &[
            "planned-stop",
            "drain",
            "move",
            "join",
            "worker-link",
            "workers-die",
            "store-outage",
            // The time of the delays is not counted, and the election gets no more than that.
            delays::LATE_LEADER,
        ],
    ),
    // One node is silent to all others.
    (
        Duration::from_secs(8),
        &[
            "boot",
            "crash",
            "crash-in-disk",
            "crash-in-start",
            "new-address",
            "pause",
            "release",
        ],
    ),
];
/// Without faults, a task reaches a waiting poll within this time.
const DISPATCH_BOUND: Duration = Duration::from_millis(1_500);

/// What the probe of a node has seen.
#[derive(Clone, Debug, Default)]
pub struct Observation {
    /// The step that has not succeeded yet, and from when its time counts. That may lie ahead, while the timeout of a lost
    /// task runs that has grown.
    pub waits: Option<(&'static str, Duration)>,
    /// Why its last try failed.
    pub last_error: String,
    /// Since when the node says that it is ready, while the probe waits.
    pub ready_since: Option<Duration>,
    /// The same for its check of all shards.
    pub all_shards_since: Option<Duration>,
    /// Since when `cluster check` at the node finds nothing, while the probe waits.
    pub content_since: Option<Duration>,
}

/// Returns the bound for a step that began at this time, from the faults that the cluster may not have recovered from.
fn bound_since(began: Duration) -> Duration {
    let has_only = |last: &usize| {
        !recent::any_since(began.saturating_sub(BOUND), |fault| {
            !BOUNDS[..=*last]
                .iter()
                .any(|(_, kinds)| kinds.contains(&fault))
        })
    };
    (0..BOUNDS.len())
        .find(has_only)
        .map_or(BOUND, |last| BOUNDS[last].0)
}

/// Checks that no node stalls without a fault that explains it, and that no stalled node reports good health. `period`
/// has the active faults. `probes` has each node's number and what its probe, a client that tests it, has seen.
///
/// `pairs` are the pairs of nodes on which the faults can be blamed, in a cluster that tolerates two failures.
pub fn check(period: &Period, pairs: &[[usize; 2]], probes: &[(usize, Observation)]) {
    let now = trace::now();
    let lasted = |since: Duration| undelayed(since.max(period.since).min(now)..now);
    let is_late = |since: Duration| lasted(since) > bound_since(since);
    let stalled = Vec::from_iter(
        probes
            .iter()
            .filter(|(_, observation)| observation.waits.is_some_and(|(_, since)| is_late(since))),
    );

    if stalled.is_empty() {
        return;
    }

    // Service is owed if all faults can be blamed on one node, or on a pair. The 8 bounds the node numbers to try.
    let has_majority = period.faults.is_empty() || (probes.len() >= 3 && period.has_majority(8));
    let is_owed = has_majority || !pairs.is_empty();
    sometimes!(
        !is_owed,
        "excuse: a probe waits while more nodes fail than the replicas bear"
    );

    let is_excused = !is_owed
        || matches!(stalled[..], [(node, _)] if period.blames(*node))
        || pairs
            .iter()
            .any(|pair| stalled.iter().all(|(node, _)| pair.contains(node)));
    ensure(is_excused, Invariant::MajorityServes, || {
        format!(
            "since {:?} the faults are {:?}, and these nodes wait beyond their bound: {stalled:?}",
            period.since, period.faults
        )
    });

    // A node that has served nothing for so long must not report that it is healthy, unless a fault slows calls down.
    for (node, observation) in stalled.into_iter().filter(|_| !period.is_slow()) {
        let waited = observation.waits.map_or(Duration::ZERO, |(_, since)| since);
        // Each `since` is the time from which one health check has passed while the probe waits: the node's readiness,
        // its check of all shards, or `cluster check` (`content_since`).
        let claims =
            |since: Option<Duration>| since.is_some_and(|since| lasted(since.max(waited)) > BOUND);

        // If every shard has its majority, the fault is the node's own. Otherwise the probe may wait for a lost shard,
        // which must not take the node out of the load balancer.
        let is_wrongly_ready = is_owed && claims(observation.ready_since);
        ensure(
            !is_wrongly_ready
                && !claims(observation.all_shards_since)
                && !claims(observation.content_since),
            Invariant::HealthIsTrue,
            || {
                format!(
                    "under {:?} node {node} serves nothing for {BOUND:?} and reports no problem: {observation:?}",
                    period.faults
                )
            },
        );
    }
}

/// Judges a poll that came back empty although a task was there for it during all of `span`. Only a recent fault
/// excuses that.
pub fn check_dispatch(timeline: &Timeline, workflow_id: &str, span: &Range<Duration>) {
    let period = timeline.now();
    let is_calm = period.faults.is_empty() && period.since + BOUND < span.start;
    ensure(
        !is_calm || undelayed(span.clone()) < DISPATCH_BOUND,
        Invariant::PromptDispatch,
        || {
            format!(
                "the task of {workflow_id} was there during {span:?}, and the poll that waited got nothing"
            )
        },
    );
}
