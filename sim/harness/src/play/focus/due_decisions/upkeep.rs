//! A node flushes its state, so that a start has little to replay, and purges the log behind it.

use std::time::Duration;

use mainstay_sim_runtime::draw;
use serde_json::json;

use super::{CalmCluster, demand};
use crate::oracle::contracts;
use crate::play::focus::caller::data_of;
use crate::shape::Purges;
use crate::world::membership;

/// A node looks once a second whether a flush is due, and a follower applies its entries a little later than its leader.
const FLUSHED_WITHIN: Duration = Duration::from_secs(3);
/// More than the alternative of the knob that the scenario chooses, twice over.
const BYTES_FOR_A_FLUSH: u64 = 40 << 10;
const SIGNAL_BYTES: u64 = 2 << 10;

pub(super) async fn check_flush_by_bytes(cluster: &CalmCluster<'_>) {
    let (shard, id) = start_in_any_shard(cluster).await;
    let index = contracts::last_applied(shard).expect("it has applied the start");

    for _ in 0..BYTES_FOR_A_FLUSH / SIGNAL_BYTES {
        cluster.caller.signal(&id, &data_of(SIGNAL_BYTES)).await;
    }
    demand_durable(cluster, shard, index, FLUSHED_WITHIN).await;
}

pub(super) async fn check_flush_and_purge_by_time(cluster: &CalmCluster<'_>, purges: Purges) {
    let (shard, id) = start_in_any_shard(cluster).await;
    for _ in 0..purges.keep + draw(1..20) {
        cluster.caller.signal(&id, "").await;
    }
    let index = contracts::last_applied(shard).expect("it has applied the signals");
    demand_durable(cluster, shard, index, purges.every + FLUSHED_WITHIN).await;

    // No peer lags, so nothing is held for one.
    demand(purges.every + FLUSHED_WITHIN, async || {
        for node in &cluster.world.nodes {
            let bounds = node.disk.log().bounds(shard).expect("the log can be read");
            if bounds.purged < Some(index - purges.keep) {
                return Err(format!(
                    "{} has purged shard {shard} up to {:?}, of {index} entries, with {purges:?}",
                    node.name, bounds.purged
                ));
            }
        }
        Ok(())
    })
    .await;
}

/// Returns the shard and the workflow's id.
async fn start_in_any_shard(cluster: &CalmCluster<'_>) -> (u32, String) {
    let shard = 1 + draw(0..cluster.world.shards.into()) as u32;
    let id = cluster.id_in(&cluster.slots_of(shard));
    cluster.caller.start(&id, json!({})).await;
    (shard, id)
}

/// Waits until no replica of a shard would have to apply this entry again after a crash.
async fn demand_durable(cluster: &CalmCluster<'_>, shard: u32, index: u64, timeout: Duration) {
    demand(timeout, async || {
        let status = membership::status(cluster.world).await;
        let status = status.ok_or("no node tells its status")?;
        let mut replicas = status.nodes.iter().flat_map(|node| &node.groups);

        match replicas.find(|replica| replica.group == shard && replica.durable < index) {
            Some(replica) => Err(format!("entry {index} is not flushed: {replica:?}")),
            None => Ok(()),
        }
    })
    .await;
}
