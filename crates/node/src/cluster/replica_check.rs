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

const LOOK_EVERY: Knob<Duration> =
    Knob::near("cluster replica check: look every", Duration::from_secs(1));

/// How often a group's replicas are compared if it has changed. The longer time applies if it has not, since disks
/// decay.
const COMPARE_EVERY: Knob<Duration> = Knob::new(
    "digests: time between comparisons",
    Duration::from_secs(900),
    &[Duration::from_secs(5), Duration::from_secs(20)],
);
const COMPARE_QUIET_EVERY: Knob<Duration> = Knob::new(
    "digests: time between comparisons of an idle group",
    Duration::from_hours(24),
    &[Duration::from_secs(30)],
);

/// How long replicas may take to read all of their rows.
const COMPARE_WITHIN: Knob<Duration> = Knob::new(
    "digests: time for a comparison",
    Duration::from_secs(300),
    &[Duration::from_secs(3), Duration::from_secs(10)],
);

/// When a group was last compared, and up to which entry.
struct LastComparison<R: Runtime> {
    at: R::Instant,
    index: u64,
    quarantined: bool,
}

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let unknown = |_| LastComparison::<R> {
        at: R::Instant::now(),
        index: 0,
        quarantined: false,
    };
    let mut known: Vec<_> = Vec::new();
    while node.every(LOOK_EVERY.get()).await {
        known.extend((known.len() as u32..node.group_count()).map(unknown));
        for (number, known) in (0..).zip(&mut known) {
            tell(&node, number, known);
        }
        // One group at a time, because a comparison reads all rows.
        if let Some((number, known)) = (0..)
            .zip(&mut known)
            .find(|(number, known)| is_due(&node, *number, known))
        {
            known.at = R::Instant::now();
            node.compare_replicas(number, COMPARE_WITHIN.get()).await;
            known.index = node.applied(number).unwrap_or_default();
        }
    }
}

/// Logs when a replica is quarantined, and when it was rebuilt.
fn tell<R: Runtime>(node: &Node<R>, number: u32, known: &mut LastComparison<R>) {
    let reason = node
        .group(number)
        .ok()
        .and_then(mainstay_consensus::Group::fault);
    match &reason {
        Some(reason) if !known.quarantined => {
            tracing::error!(
                component = "shard",
                "shard-id" = number,
                reason,
                "the replica is quarantined and will be rebuilt"
            );
        }
        None if known.quarantined => {
            tracing::info!(
                component = "shard",
                "shard-id" = number,
                "the replica was rebuilt"
            );
        }
        _ => {}
    }
    known.quarantined = reason.is_some();
}

fn is_due<R: Runtime>(node: &Node<R>, number: u32, known: &LastComparison<R>) -> bool {
    let since = R::Instant::now() - known.at;
    if since < COMPARE_EVERY.get() || !node.state().leads(number) {
        return false;
    }
    since >= COMPARE_QUIET_EVERY.get() || node.applied(number).unwrap_or_default() > known.index + 1
}

impl<R: Runtime> Node<R> {
    /// As the leader of a group: compares the rows of all its replicas at one position of the log. Who differs from the majority is rebuilt.
    /// Answers whether all agree, if this node leads and all answered.
    pub async fn compare_replicas(&self, group: u32, within: Duration) -> Option<bool> {
        let compared = self.group(group).ok()?.compare(within).await;
        let Ok(found) = compared else { return None };
        if found.differ.is_empty() {
            return found.silent.is_empty().then_some(true);
        }
        if found.agree.is_empty() {
            let text = format!(
                "the replicas of group {group} on the nodes {:?} differ at entry {}, and none of them has a majority, so none is \
                 rebuilt. Start the nodes that are down. If none is, go back to a backup: mainstay backup restore",
                found.differ, found.index
            );
            self.evidence()
                .raise(Kind::Divergence, group, text, self.now());
        }
        Some(false)
    }
}
