//! Keeps a node that has just started unready until its replicas have caught up.
//!
//! A rolling restart stops the next node as soon as this one is ready. A shard then needs this node's replica for its
//! majority, and would stand still for as long as that replica is behind.
//!
//! A shard without a quorum is not waited for, or one lost shard would keep every restarted node out of the load balancer.
//! Once the node has caught up, a replica that falls behind later does not make it unready.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, join_all};

use crate::groups;
use crate::node::Node;
use crate::routing::reads;

/// The pause between two checks while the node waits.
const POLL_INTERVAL: Knob<Duration> =
    Knob::near("catch-up: poll interval", Duration::from_millis(50));
/// The timeout of a request to a shard's leader. It allows for an election, and for the longest supported round trip.
const LEADER_TIMEOUT: Knob<Duration> =
    Knob::near("catch-up: leader timeout", Duration::from_secs(3));
/// A shard whose leader has confirmed nothing for so long counts as having no quorum.
const QUORUM_TIMEOUT: Knob<Duration> =
    Knob::near("catch-up: quorum timeout", Duration::from_secs(5));
/// A replica has caught up if it needs no longer than this to apply what its leader has committed.
const LAG_MAX: Knob<Duration> = Knob::near("catch-up: lag max", Duration::from_secs(3));

/// The reason why this node is not ready, until its replicas have caught up.
pub(crate) fn problem<R: Runtime>(node: &Node<R>) -> Option<String> {
    if node.is_single_node() {
        return None;
    }

    let problem = match node.state().health.lagging_shards() {
        None => "this node has just started, and does not know yet how far its replicas are behind"
            .to_owned(),
        Some(shards) if shards.is_empty() => return None,
        Some(shards) => format!(
            "this node has just started, and its replicas of the shards {:?} are still catching up",
            Vec::from_iter(shards)
        ),
    };
    Some(problem)
}

/// Runs until all replicas have caught up, or the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    // Only current metadata tell which shards exist, and which of them have a replica here.
    while !node.state().has_met.load(Ordering::Acquire) {
        if !node.every(POLL_INTERVAL.get()).await {
            return;
        }
    }

    let health = &node.state().health;
    let shards = 1..=node.state().slots.placement().shards();
    health.begin_catch_up(shards.clone().collect());

    let waits = shards.map(async |shard| {
        await_replica(&node, shard).await;
        health.end_catch_up(shard);
    });
    join_all(waits).await;
}

/// Waits until the replica of a shard has caught up or moved away, the shard has no quorum, or the node stops.
async fn await_replica<R: Runtime>(node: &Node<R>, shard: u32) {
    let mut had_quorum_at = R::Instant::now();

    while !node.is_stopped() && node.has_replica(shard) {
        let request = Box::pin(reads::committed_at_leader(node, shard));
        if let Ok(Ok(committed)) = R::timeout(LEADER_TIMEOUT.get(), request).await {
            // After a longer wait the leader has gone on, so it is asked again.
            if applies_in_time(node, shard, committed).await {
                return;
            }
            had_quorum_at = R::Instant::now();
        } else if had_quorum_at.elapsed() > QUORUM_TIMEOUT.get() {
            sometimes!("readiness: a starting node does not wait for a shard without a quorum");
            return;
        } else {
            R::sleep(POLL_INTERVAL.get()).await;
        }
    }
}

/// Waits for up to [`LAG_MAX`] until the replica here has applied this entry. Returns whether it has.
async fn applies_in_time<R: Runtime>(node: &Node<R>, shard: u32, index: u64) -> bool {
    let deadline = R::Instant::now() + LAG_MAX.get();

    loop {
        // A quarantined replica counts entries as applied that it has skipped.
        let has_applied = node.applied(shard).is_ok_and(|applied| applied >= index);
        if has_applied && !groups::is_quarantined(node, shard) {
            return true;
        }
        if R::Instant::now() >= deadline || !node.every(POLL_INTERVAL.get()).await {
            return false;
        }
    }
}
