//! Calm runs in which a policy must make a decision. Most oracles only ask whether a decision was allowed, and a server that
//! never decides anything would satisfy them.
//!
//! | policy | demanded in |
//! |---|---|
//! | a split of a large or a busy shard, a leadership taken from a busy node | [`scaling`] |
//! | sticky tasks, eager dispatch, local matching | [`dispatch`] |
//! | restore points and their times, full copies, the expiry of an archive, the time of a backup | [`backups`] |
//! | flushes by time and by bytes, purges of the log | [`upkeep`] |
//! | splits for more nodes, even leaders after splits | `world/autoscaling.rs` |
//! | the balance of replicas and leaders | `oracle/balance.rs` |
//! | the replacement of a node that has lost its disk or is removed | `oracle/voters.rs` |
//! | a drained node leads nothing | `world/membership.rs` |
//! | the comparison of replicas | `play/divergence.rs` |
//! | the retention of closed runs, their archival | `workload/probe.rs`, `workload/tenants/archival.rs` |
//! | the drainage of versions | [`versions`] |

mod backups;
mod dispatch;
mod scaling;
mod upkeep;
mod versions;

use std::ops::Range;
use std::time::Duration;

use mainstay_base::Slot;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use super::caller::Caller;
use crate::models::episode::unique;
use crate::oracle::slots;
use crate::play::{Report, boot};
use crate::shape::Shape;
use crate::violation::{Invariant, violated};
use crate::world::{World, membership};

const NAMESPACE: &str = "due-decisions";
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// After its boot or its last fault, a cluster has moved its leaders and assigned its task queues by then.
const SETTLED_AFTER: Duration = Duration::from_secs(12);

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    booted.world.kill_workers();
    let cluster = CalmCluster::await_calm(&booted.world).await;

    let has_knob = |name: &str| shape.chosen_knobs.contains_key(name);
    if let Some(settings) = shape.autoscaling {
        scaling::check(&cluster, settings).await;
    } else if shape.archives {
        backups::check_archive(&cluster, shape).await;
    } else if shape.backups.is_some() {
        backups::check_times_of_backups(&cluster).await;
    } else if has_knob("flush: applied bytes that cause one") {
        upkeep::check_flush_by_bytes(&cluster).await;
    } else if let Some(purges) = shape.purges {
        upkeep::check_flush_and_purge_by_time(&cluster, purges).await;
    } else if has_knob("matching: tasks a second for a lease") {
        dispatch::check_local_matching(&cluster).await;
    } else {
        dispatch::check_sticky_and_eager(&cluster).await;
        versions::check_drainage(&cluster).await;
    }
    Report::default()
}

/// The other policies need settings of their own, or would change the shards under the oracles that follow.
pub(super) async fn after_recovery(_shape: &Shape, world: &World) {
    let cluster = CalmCluster::await_calm(world).await;
    dispatch::check_sticky_and_eager(&cluster).await;
    backups::check_times_of_backups(&cluster).await;
}

/// A cluster without faults, and a client of all its nodes.
struct CalmCluster<'a> {
    world: &'a World,
    caller: Caller<'a>,
    namespace_id: String,
}

impl<'a> CalmCluster<'a> {
    async fn await_calm(world: &'a World) -> Self {
        membership::await_full_voters(world, 0).await;
        SimRuntime::sleep(SETTLED_AFTER).await;

        let caller = Caller::new(world, NAMESPACE, &world.running_nodes());
        let namespace_id = caller.register().await;
        Self {
            world,
            caller,
            namespace_id,
        }
    }

    /// The slots that a shard serves.
    fn slots_of(&self, shard: u32) -> Range<u32> {
        let node = &self.world.nodes[self.world.running_nodes()[0]];
        slots::table(&node.disk, self.world.shards).slots_of(shard)
    }

    /// A new workflow id that is hashed to one of these slots.
    fn id_in(&self, slots: &Range<u32>) -> String {
        let is_there = |id: &String| slots.contains(&Slot::of(&self.namespace_id, id).get().into());
        let found = std::iter::repeat_with(unique).find(is_there);
        found.expect("ids are drawn for ever")
    }
}

/// Waits until a decision is made. `look` says what is lacking until then.
async fn demand<T>(timeout: Duration, look: impl AsyncFn() -> Result<T, String>) -> T {
    let deadline = trace::now() + timeout;
    loop {
        match look().await {
            Ok(decision) => return decision,
            Err(lack) if trace::now() >= deadline => violated(
                Invariant::DueDecisionsAreMade,
                format!("after {timeout:?}: {lack}"),
            ),
            Err(_) => SimRuntime::sleep(LOOK_EVERY).await,
        }
    }
}
