//! Splits shards, and takes work from busy nodes, without an operator. The metadata group's leader decides, one change at a time.
//!
//! Shards are never merged, so each trigger must hold in every sample for minutes. A new leader begins to wait anew.

mod load_moves;
mod observation;
mod split_triggers;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_api::record::ShardReplicas;
use mainstay_base::{features, sometimes};
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::cluster::{replica_planner, splits, status};
use crate::node::Node;
use observation::Observation;

/// The condition that calls for a change. The autoscaler tracks for how long each one has held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trigger {
    /// Too few shards for the members of this epoch.
    Nodes(u64),
    /// This shard has more bytes than the limit.
    LargeShard(u32),
    /// This shard applies entries most of the time, while its leader has idle CPUs.
    BusyShard(u32),
    /// The node with this id uses far more of its CPUs than the mean.
    BusyNode(u64),
}

/// What the autoscaler asks the metadata group for.
#[derive(Debug, PartialEq)]
enum Change {
    /// Splits a shard. Operators see the reason.
    Split { shard: u32, reason: String },
    /// Moves a shard's leadership, or one of its replicas, by this new assignment.
    Move(ShardReplicas),
}

/// What a leader remembers between two samples. Times are since any fixed instant.
#[derive(Default)]
struct Autoscaler {
    /// Since when each trigger has held in every sample.
    since: BTreeMap<Trigger, Duration>,
    /// The load after a change says little before this time.
    settles_at: Duration,
}

impl Autoscaler {
    /// Takes one sample into account. Returns the first change whose trigger has held for long enough and that is
    /// possible now. A *trigger* is the condition that calls for a change: too few shards for the nodes
    /// (`Trigger::Nodes`), a large or busy shard, or a busy node. `self.since` has the time at which each began to
    /// hold.
    fn decide(&mut self, seen: &Observation<'_>, now: Duration) -> Option<Change> {
        let mut wanted = split_triggers::all(seen);
        // Right after a change the load says little, so no work is moved before `settles_at`.
        if let Some(load_move) = load_moves::best(seen)
            && now >= self.settles_at
        {
            wanted.push(load_move);
        }

        // While the cluster changes, only the trigger that counts nodes is reliable: copying a shard adds load, and
        // the samples may still show a shard as it was before its split.
        let is_stable = seen.is_stable();
        wanted.retain(|(trigger, _)| is_stable || matches!(trigger, Trigger::Nodes(_)));

        // A trigger that does not hold in this sample is forgotten.
        self.since = wanted
            .iter()
            .map(|(trigger, _)| (*trigger, self.since.get(trigger).copied().unwrap_or(now)))
            .collect();

        let is_due = |(trigger, change): &(Trigger, Change)| {
            let delay = if matches!(trigger, Trigger::Nodes(_)) {
                seen.scaling.delay
            } else {
                seen.scaling.delay / 2
            };
            let is_possible = match change {
                // No shard is split while admission control sheds load, that is rejects calls, on any node.
                Change::Split { shard, .. } => {
                    seen.allows_splits()
                        && !seen.is_shedding()
                        && split_triggers::obstacle(seen, *shard).is_none()
                }
                Change::Move(_) => true,
            };
            is_stable && is_possible && now - self.since[trigger] >= delay
        };
        let (trigger, change) = wanted.into_iter().find(is_due)?;

        sometimes!(
            matches!(trigger, Trigger::Nodes(_)),
            "autoscaler: split for more nodes"
        );
        sometimes!(
            matches!(trigger, Trigger::LargeShard(_)),
            "autoscaler: large shard split"
        );
        sometimes!(
            matches!(trigger, Trigger::BusyShard(_)),
            "autoscaler: busy shard split"
        );
        sometimes!(
            matches!(trigger, Trigger::BusyNode(_)),
            "autoscaler: work taken from a busy node"
        );

        // The change alters sizes and loads, so their triggers begin to wait anew.
        self.since
            .retain(|trigger, _| matches!(trigger, Trigger::Nodes(_)));
        self.settles_at = now + seen.scaling.delay / 2;
        Some(change)
    }
}

/// Samples the cluster and asks for changes while this node leads the metadata group, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let begun = R::Instant::now();
    let mut autoscaler = Autoscaler::default();

    while node.every(node.config().scaling.get().sample_every()).await {
        let state = node.state();
        // A held cluster, such as a restored one that an operator has not released yet, is not scaled.
        let is_in_charge = state.leads(METADATA_GROUP)
            && !node.is_held()
            && node.level().now() >= features::AUTO_SCALING;
        if !is_in_charge {
            autoscaler = Autoscaler::default();
            continue;
        }

        let status = status::status_of_all(&node).await;
        let placement = state.slots.placement();
        let seen = Observation {
            status: &status,
            placement: &placement,
            scaling: node.config().scaling.get(),
        };
        if let Some(change) = autoscaler.decide(&seen, begun.elapsed()) {
            propose(&node, change).await;
        }
    }
}

/// Proposes a change to the metadata group, and logs the outcome. If it fails, its trigger will call for it again.
async fn propose<R: Runtime>(node: &Node<R>, change: Change) {
    let (shard, reason) = match &change {
        Change::Split { shard, reason } => (*shard, reason.clone()),
        Change::Move(replicas) => (replicas.group, replicas.reason.clone()),
    };
    let outcome = match change {
        Change::Split { shard, reason } => {
            splits::decide_split(node, shard, reason).await.map(drop)
        }
        Change::Move(replicas) => replica_planner::put_replicas(node, replicas).await,
    };

    match outcome {
        Ok(()) => tracing::info!(
            component = "autoscaler",
            "shard-id" = shard,
            reason,
            "decided"
        ),
        Err(error) => {
            tracing::info!(component = "autoscaler", "shard-id" = shard, reason, %error, "postponed")
        }
    }
}

/// A remark for operators about a split that is needed and will not happen by itself. There is none if automatic splits
/// are turned off.
pub(super) fn remark<R: Runtime>(
    node: &Node<R>,
    status: &GetClusterStatusResponse,
) -> Option<String> {
    let seen = Observation {
        status,
        placement: &node.state().slots.placement(),
        scaling: node.config().scaling.get(),
    };

    for (_, change) in split_triggers::all(&seen) {
        if seen.allows_splits()
            && let Change::Split { shard, reason } = change
            && let Some(obstacle) = split_triggers::obstacle(&seen, shard)
        {
            return Some(format!(
                "shard {shard} should be split ({reason}), but {obstacle}"
            ));
        }
    }
    None
}
