//! Samples the load of this node and of its replicas, for the node's status and so for the autoscaler.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_api::admin::{NodeLoad, ShardLoad};
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::state::leader_plan::LEADER_COST;
use crate::{groups, lock};

/// Takes a sample at the configured interval, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    let mut sampled_at = R::Instant::now();
    let mut cpu_time = R::cpu_time();

    while node.every(node.config().scaling.get().sample_every()).await {
        let last_sampled_at = std::mem::replace(&mut sampled_at, R::Instant::now());
        let last_cpu_time = std::mem::replace(&mut cpu_time, R::cpu_time());
        let span = sampled_at - last_sampled_at;

        let sampling_node = node.clone();
        let sample_shards = move || -> Vec<ShardLoad> {
            let groups = 1..sampling_node.group_count();
            groups
                .filter_map(|group| of_shard(&sampling_node, group, span))
                .collect()
        };
        let shards = R::disk(sample_shards).await;

        let scaling = node.config().scaling.get();
        let busy_cores = match (cpu_time, last_cpu_time) {
            (Some(now), Some(before)) => now.saturating_sub(before).div_duration_f64(span),
            _ => estimated_busy_cores(&node, &shards),
        };
        let has_rejected = &node.state().meter.admission.has_rejected;
        *lock(&node.state().sampled_load) = Some(NodeLoad {
            cores: scaling.cores,
            busy_cores,
            is_shedding: has_rejected.swap(false, Ordering::Relaxed),
            disk_room_bytes: node.0.disk.room().max(0).unsigned_abs(),
            allows_splits: scaling.allows_splits,
            shards,
        });
    }
}

/// How many cores the shards keep busy, for a runtime that does not measure CPU time, as in simulations.
fn estimated_busy_cores<R: Runtime>(node: &Node<R>, shards: &[ShardLoad]) -> f64 {
    let cores_of = |shard: &ShardLoad| {
        let cost = if node.state().leads(shard.group) {
            LEADER_COST
        } else {
            1.0
        };
        shard.busy * cost
    };
    shards.iter().map(cores_of).sum()
}

/// The load of one shard's replica over the last `span`, which resets its counters. None if it is not usable here. Blocks.
fn of_shard<R: Runtime>(node: &Node<R>, group: u32, span: Duration) -> Option<ShardLoad> {
    let (entries, took) = std::mem::take(&mut *lock(&node.state().group(group)?.applied));
    let shard = node.shard(group).ok()?;
    if !groups::has_usable_replica(node, group) {
        return None;
    }

    // A split would move the slots from `middle` on.
    let placement = node.state().slots.placement();
    let slots = placement.slots_of(group);
    let middle = placement
        .half_of(group)
        .map_or(slots.end, |(middle, _)| middle);
    let bytes = [slots.start..middle, middle..slots.end].map(|slots| shard.estimate_bytes(slots));
    let moving_share =
        |[staying, moving]: [u64; 2]| moving as f64 / (staying + moving).max(1) as f64;

    // `awaits_verdict` is set if this replica has discarded an entry that another replica may have applied.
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
