//! The autoscaler splits a shard that is too large or too busy, and takes a leadership from a busy node.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{join_all, select};
use mainstay_api::admin::GetClusterStatusResponse;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use serde_json::json;

use super::{CalmCluster, demand};
use crate::oracle::{balance, voters};
use crate::play::focus::caller::data_of;
use crate::shape::Autoscaling;
use crate::world::membership;

/// Beyond the delay of a trigger: for the samples to show it, and for the change to be committed.
const DECIDED_WITHIN: Duration = Duration::from_secs(10);
/// Above what makes a shard busy, and below what leaves its leader no idle CPU.
const BUSY_SHARD: f64 = 0.8;
/// No such shard is busy, but a node that leads two of them is.
const HALF_BUSY_SHARD: f64 = 0.5;
const INPUT_BYTES: u64 = 4_000;

/// Makes due the one trigger that these settings allow.
pub(super) async fn check(cluster: &CalmCluster<'_>, settings: Autoscaling) {
    let shard = 1 + draw(0..cluster.world.shards.into()) as u32;

    if settings.shards_max == cluster.world.shards {
        check_busy_node(cluster, settings).await;
    } else if settings.entry_cost.is_zero() {
        fill(cluster, shard, settings.shard_bytes_max).await;
        demand_split(cluster, shard, settings).await;
    } else {
        let load = keep_busy(cluster, shard, settings.entry_cost.div_f64(BUSY_SHARD));
        select(pin!(load), pin!(demand_split(cluster, shard, settings))).await;
    }
}

async fn check_busy_node(cluster: &CalmCluster<'_>, settings: Autoscaling) {
    let world = cluster.world;
    balance::check(&world.nodes, world.groups()).await;

    let leaders = leaders(cluster).await;
    let busy_node = world.nodes[draw(0..world.nodes.len() as u64) as usize].id();
    let led_by_it = |leaders: BTreeMap<u32, u64>| {
        let led = leaders.into_iter().filter(|(_, node)| *node == busy_node);
        Vec::from_iter(led.map(|(shard, _)| shard))
    };
    let busy_shards = led_by_it(leaders);

    let interval = settings.entry_cost.div_f64(HALF_BUSY_SHARD);
    let load = busy_shards
        .iter()
        .map(|shard| keep_busy(cluster, *shard, interval));
    let relief = demand(settings.delay + DECIDED_WITHIN, async || {
        let led = led_by_it(self::leaders(cluster).await);
        if busy_shards.iter().all(|shard| led.contains(shard)) {
            return Err(format!(
                "node {busy_node} leads all shards that have work: {busy_shards:?}"
            ));
        }
        Ok(())
    });
    select(join_all(load), pin!(relief)).await;
}

async fn demand_split(cluster: &CalmCluster<'_>, shard: u32, settings: Autoscaling) {
    demand(settings.delay + DECIDED_WITHIN, async || {
        let splits = status(cluster).await.splits;
        if splits.iter().any(|split| split.source == shard) {
            return Ok(());
        }
        Err(format!(
            "shard {shard} is not split with {settings:?}; the splits are {splits:?}"
        ))
    })
    .await;
}

/// Slots that stay at a split, and slots that move: it helps only if both have a part of the load.
///
/// The server rounds the boundary up, so the slots just above the middle may stay too. They are left out.
fn halves(slots: Range<u32>) -> [Range<u32>; 2] {
    let middle = slots.start.midpoint(slots.end);
    let last_quarter = middle.midpoint(slots.end);
    [slots.start..middle, last_quarter..slots.end]
}

/// Stores more than so many bytes in a shard.
async fn fill(cluster: &CalmCluster<'_>, shard: u32, bytes: u64) {
    for _ in 0..bytes.div_ceil(2 * INPUT_BYTES) {
        for half in halves(cluster.slots_of(shard)) {
            let input = json!({"input": {"payloads": [{"data": data_of(INPUT_BYTES)}]}});
            cluster.caller.start(&cluster.id_in(&half), input).await;
        }
    }
}

/// Has a shard apply one entry in each interval. Never ends.
async fn keep_busy(cluster: &CalmCluster<'_>, shard: u32, interval: Duration) {
    let ids = halves(cluster.slots_of(shard)).map(|half| cluster.id_in(&half));
    for id in &ids {
        cluster.caller.start(id, json!({})).await;
    }

    let mut next = trace::now();
    for id in ids.iter().cycle() {
        cluster.caller.signal(id, "").await;
        next += interval;
        SimRuntime::sleep(next.saturating_sub(trace::now())).await;
    }
}

async fn status(cluster: &CalmCluster<'_>) -> GetClusterStatusResponse {
    let status = membership::status(cluster.world).await;
    status.expect("a calm cluster tells its status")
}

/// The id of the node that leads each shard.
async fn leaders(cluster: &CalmCluster<'_>) -> BTreeMap<u32, u64> {
    loop {
        // Amid a transfer, a shard has none.
        if let Ok(groups) = voters::leaders(&status(cluster).await) {
            let shards = groups.iter().filter(|it| it.group > 0);
            return shards.map(|it| (it.group, it.leader)).collect();
        }
        SimRuntime::sleep(super::LOOK_EVERY).await;
    }
}
