//! Samples the load of this node and of its replicas, for the node's status and so for the autoscaler.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_api::admin::{NodeLoad, ShardLoad};
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::state::leader_plan::LEADER_COST;
use crate::{groups, lock};

/// Runs until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut last = (R::Instant::now(), R::cpu_time());
    while node.every(node.config().scaling.get().sample_every()).await {
        let before = std::mem::replace(&mut last, (R::Instant::now(), R::cpu_time()));
        let (span, reading) = (last.0 - before.0, node.clone());
        let sample = move || {
            Vec::from_iter(
                (1..reading.group_count()).filter_map(|group| of_shard(&reading, group, span)),
            )
        };
        let shards = R::disk(sample).await;
        let simulated = |shard: &ShardLoad| {
            shard.busy
                * if node.state().leads(shard.group) {
                    LEADER_COST
                } else {
                    1.0
                }
        };
        let measured = last
            .1
            .zip(before.1)
            .map(|(now, then)| now.saturating_sub(then).div_duration_f64(span));
        let scaling = node.config().scaling.get();
        *lock(&node.state().sampled_load) = Some(NodeLoad {
            cores: scaling.cores,
            busy_cores: measured.unwrap_or_else(|| shards.iter().map(simulated).sum()),
            is_shedding: node
                .state()
                .meter
                .admission
                .has_rejected
                .swap(false, Ordering::Relaxed),
            disk_room_bytes: node.0.disk.room().max(0).unsigned_abs(),
            allows_splits: scaling.allows_splits,
            shards,
        });
    }
}

/// Blocks.
fn of_shard<R: Runtime>(node: &Node<R>, group: u32, span: Duration) -> Option<ShardLoad> {
    let (entries, took) = std::mem::take(&mut *lock(&node.state().group(group)?.applied));
    let shard = node
        .shard(group)
        .ok()
        .filter(|_| groups::has_usable_replica(node, group))?;
    let placement = node.state().slots.placement();
    let slots = placement.slots_of(group);
    let middle = placement
        .half_of(group)
        .map_or(slots.end, |(middle, _)| middle);
    let bytes = [slots.start..middle, middle..slots.end].map(|slots| shard.estimate_bytes(slots));
    let moving_share =
        |[staying, moving]: [u64; 2]| moving as f64 / (staying + moving).max(1) as f64;
    Some(ShardLoad {
        group,
        bytes: bytes.iter().sum(),
        busy: (took + node.config().scaling.get().entry_cost * entries)
            .div_duration_f64(span)
            .min(1.0),
        entries_per_second: (f64::from(entries) / span.as_secs_f64()) as u64,
        moving_bytes_share: moving_share(bytes),
        moving_commands_share: moving_share(shard.take_command_counts(middle)),
        awaits_verdict: groups::ensure_confirmed(node, group, &*node.0.stores.state).is_err(),
    })
}
