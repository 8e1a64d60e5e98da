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

/// Why something should change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Trigger {
    /// Too few shards for the members of this epoch.
    Nodes(u64),
    LargeShard(u32),
    BusyShard(u32),
    BusyNode(u64),
}

#[derive(Debug, PartialEq)]
enum Change {
    Split { shard: u32, reason: String },
    Move(ShardReplicas),
}

/// What a leader remembers between two samples. Times are since any fixed instant.
#[derive(Default)]
struct Autoscaler {
    since: BTreeMap<Trigger, Duration>,
    /// The load after a change says little before this time.
    settles_at: Duration,
}

impl Autoscaler {
    fn decide(&mut self, seen: &Observation<'_>, now: Duration) -> Option<Change> {
        let mut wanted = split_triggers::all(seen);
        wanted.extend(load_moves::best(seen).filter(|_| now >= self.settles_at));
        let is_stable = seen.is_stable();
        // A copy makes load, and leaves samples of shards that were wider.
        wanted.retain(|(trigger, _)| is_stable || matches!(trigger, Trigger::Nodes(_)));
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
        self.since
            .retain(|trigger, _| matches!(trigger, Trigger::Nodes(_)));
        self.settles_at = now + seen.scaling.delay / 2;
        Some(change)
    }
}

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let (begun, mut autoscaler) = (R::Instant::now(), Autoscaler::default());
    while node.every(node.config().scaling.get().sample_every()).await {
        let state = node.state();
        if !state.leads(METADATA_GROUP)
            || node.is_held()
            || node.level().now() < features::AUTO_SCALING
        {
            autoscaler = Autoscaler::default();
            continue;
        }
        let (status, placement) = (status::status_of_all(&node).await, state.slots.placement());
        let seen = Observation {
            status: &status,
            placement: &placement,
            scaling: node.config().scaling.get(),
        };
        let (shard, reason, decided) = match autoscaler.decide(&seen, begun.elapsed()) {
            Some(Change::Split { shard, reason }) => (
                shard,
                reason.clone(),
                splits::decide_split(&node, shard, reason).await.map(drop),
            ),
            Some(Change::Move(to)) => (
                to.group,
                to.reason.clone(),
                replica_planner::put_replicas(&node, to).await,
            ),
            None => continue,
        };
        match decided {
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
}

/// Tells operators of a split that is needed and will not happen by itself.
pub(super) fn remark<R: Runtime>(
    node: &Node<R>,
    status: &GetClusterStatusResponse,
) -> Option<String> {
    let seen = Observation {
        status,
        placement: &node.state().slots.placement(),
        scaling: node.config().scaling.get(),
    };
    split_triggers::all(&seen)
        .into_iter()
        .filter(|_| seen.allows_splits())
        .find_map(|(_, change)| {
            let Change::Split { shard, reason } = change else {
                return None;
            };
            Some(format!(
                "shard {shard} should be split ({reason}), but {}",
                split_triggers::obstacle(&seen, shard)?
            ))
        })
}
