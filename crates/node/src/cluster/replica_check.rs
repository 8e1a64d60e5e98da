//! Checks replicas: leaders compare the rows of their groups' replicas now and then, and the log tells which replicas
//! are quarantined.
//!
//! The `consensus` crate quarantines and rebuilds replicas. If a leader's replica is quarantined, its callers go to the
//! next leader, as if it had died.

use std::time::Duration;

use mainstay_api::admin::alarm::Kind;
use mainstay_base::Knob;
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;

/// How often the node checks for quarantined replicas, and for a comparison that is due.
const LOOK_EVERY: Knob<Duration> =
    Knob::near("cluster replica check: look every", Duration::from_secs(1));

/// How often a group's replicas are compared if the group has changed.
const COMPARE_EVERY: Knob<Duration> = Knob::new(
    "digests: time between comparisons",
    Duration::from_secs(900),
    &[Duration::from_secs(5), Duration::from_secs(20)],
);
/// How often the replicas of a group without changes are compared, since disks decay.
const COMPARE_QUIET_EVERY: Knob<Duration> = Knob::new(
    "digests: time between comparisons of an idle group",
    Duration::from_hours(24),
    &[Duration::from_secs(30)],
);

/// How long replicas may take to read all of their rows.
const COMPARISON_TIMEOUT: Knob<Duration> = Knob::new(
    "digests: time for a comparison",
    Duration::from_secs(300),
    &[Duration::from_secs(3), Duration::from_secs(10)],
);

/// When a group was last compared, and up to which entry.
struct LastComparison<R: Runtime> {
    at: R::Instant,
    index: u64,
    /// Whether the replica here was quarantined at the last check.
    quarantined: bool,
}

/// Compares replicas and logs their quarantines until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    // The state of a group that has not been compared yet. It is the same for every group number.
    let unknown = |_| LastComparison::<R> {
        at: R::Instant::now(),
        index: 0,
        quarantined: false,
    };
    let mut comparisons: Vec<_> = Vec::new();

    while node.every(LOOK_EVERY.get()).await {
        // Splits add groups.
        comparisons.extend((comparisons.len() as u32..node.group_count()).map(unknown));
        for (number, last) in (0..).zip(&mut comparisons) {
            log_quarantine(&node, number, last);
        }

        // One group at a time, because a comparison reads all rows.
        if let Some((number, last)) = (0..)
            .zip(&mut comparisons)
            .find(|(number, last)| is_due(&node, *number, last))
        {
            last.at = R::Instant::now();
            // The result is not needed: the comparison itself has a differing replica rebuilt, or raises an alarm.
            node.compare_replicas(number, COMPARISON_TIMEOUT.get())
                .await;
            last.index = node.applied(number).unwrap_or_default();
        }
    }
}

/// Logs when a replica is quarantined, and when it was rebuilt.
fn log_quarantine<R: Runtime>(node: &Node<R>, number: u32, last: &mut LastComparison<R>) {
    let reason = node
        .group(number)
        .ok()
        .and_then(mainstay_consensus::Group::fault);
    match &reason {
        Some(reason) if !last.quarantined => {
            tracing::error!(
                component = "shard",
                "shard-id" = number,
                reason,
                "the replica is quarantined and will be rebuilt"
            );
        }
        None if last.quarantined => {
            tracing::info!(
                component = "shard",
                "shard-id" = number,
                "the replica was rebuilt"
            );
        }
        _ => {}
    }

    last.quarantined = reason.is_some();
}

/// Whether this node leads a group, and must compare its replicas now.
fn is_due<R: Runtime>(node: &Node<R>, number: u32, last: &LastComparison<R>) -> bool {
    let since = R::Instant::now() - last.at;
    if since < COMPARE_EVERY.get() || !node.state().leads(number) {
        return false;
    }

    // A single new entry does not count as a change.
    since >= COMPARE_QUIET_EVERY.get() || node.applied(number).unwrap_or_default() > last.index + 1
}

impl<R: Runtime> Node<R> {
    /// Compares the rows of all replicas of a group that this node leads, at one position of the log. A replica that
    /// differs from the majority is rebuilt.
    ///
    /// Returns whether all replicas agree. `None` if that is unknown: this node does not lead, or no replica differs
    /// but one did not answer within `timeout`.
    pub async fn compare_replicas(&self, group: u32, timeout: Duration) -> Option<bool> {
        let compared = self.group(group).ok()?.compare(timeout).await;
        let Ok(comparison) = compared else {
            return None;
        };
        if comparison.differ.is_empty() {
            return comparison.silent.is_empty().then_some(true);
        }

        // Without a majority it is unknown which rows are right, so an operator must decide.
        if comparison.agree.is_empty() {
            let text = format!(
                "the replicas of group {group} on the nodes {:?} differ at entry {}, and none of them has a majority, so none is \
                 rebuilt. Start the nodes that are down. If none is, go back to a backup: mainstay backup restore",
                comparison.differ, comparison.index
            );
            self.evidence()
                .raise(Kind::Divergence, group, text, self.now());
        }
        Some(false)
    }
}
