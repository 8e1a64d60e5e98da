//! Work whose payloads, batches and pages pass the small alternatives of the limits in bytes. It goes through all nodes, so
//! that requests and answers between peers are large too. All of it must complete, and be read back whole at every node.
//!
//! The limits of archives, standbys, archival, migrations and salvage are reached by the runs that have those features.

mod lists;
mod workflows;

use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, SimRuntime, draw};
use serde_json::json;

use super::caller::{Caller, within};
use crate::client::namespace::pick;
use crate::fault::recent;
use crate::oracle::replicas_agree;
use crate::play::{Report, boot};
use crate::shape::Shape;
use crate::violation::{Invariant, violated};
use crate::world::{World, membership};
use lists::Lists;
use workflows::Workflow;

const NAMESPACE: &str = "byte-limits";
/// Each step of the work takes a few seconds.
const DONE_WITHIN: Duration = Duration::from_secs(60);
/// After a change of members, the leaders and the owners of task queues have moved by then. A task that is under way
/// meanwhile could be lost until its timeout.
const SETTLED_AFTER: Duration = Duration::from_secs(8);

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    let world = &booted.world;
    world.kill_workers();
    let _throttled = begin_throttling();
    in_time("the founding", membership::await_full_voters(world, 0)).await;

    // A node that is down meanwhile gets the large rows by appends, or by a snapshot if the log is purged.
    let is_one_down = world.nodes.len() > 1 && draw(0..2) == 0;
    let down = is_one_down.then(|| pick(&world.running_nodes()));
    if let Some(node) = down {
        world.kill(&world.nodes[node], Crash::Process);
    }
    let written = Written::write(world).await;

    if let Some(node) = down {
        let flush_interval = shape.purges.map(|purges| purges.every);
        SimRuntime::sleep(2 * flush_interval.unwrap_or_default()).await;
        world.restart(node).await;
    }
    if draw(0..3) == 0 {
        in_time("a split", split(world)).await;
    }
    written.read_back(world).await;

    replicas_agree::check(&Vec::from_iter(&world.nodes), world.groups()).await;
    Report::default()
}

pub(super) async fn after_recovery(_shape: &Shape, world: &World) {
    let _throttled = begin_throttling();
    membership::await_full_voters(world, 0).await;

    let written = Written::write(world).await;
    written.read_back(world).await;
}

/// A call that meets a limit may be told to try again, as after a fault.
fn begin_throttling() -> recent::Disturbance {
    recent::begin("byte-limits")
}

struct Written {
    workflows: Vec<Workflow>,
    lists: Lists,
}

impl Written {
    async fn write(world: &World) -> Self {
        SimRuntime::sleep(SETTLED_AFTER).await;
        let nodes = world.running_nodes();
        let caller = Caller::new(world, NAMESPACE, &nodes);
        in_time("the registration", caller.register()).await;

        // Each has a worker at another node, of which most lead neither its shard nor its queue.
        let workflows = nodes.iter().take(3).map(|node| {
            let worker = Caller::new(world, NAMESPACE, &[*node]);
            Workflow::run(&caller, worker)
        });
        let work = join(join_all(workflows), Lists::fill(&caller));
        let (workflows, lists) = in_time("the work", work).await;
        Self { workflows, lists }
    }

    async fn read_back(&self, world: &World) {
        let read_at = async |node: usize| {
            let reader = Caller::new(world, NAMESPACE, &[node]);
            for workflow in &self.workflows {
                workflow.check_history(&reader).await;
            }
            self.lists.check(&reader).await;
        };
        let reads = world.running_nodes().into_iter().map(read_at);
        in_time("the reading", join_all(reads)).await;
    }
}

/// Returns when the rows have moved.
async fn split(world: &World) {
    let operator = Caller::new(world, NAMESPACE, &world.running_nodes());
    let request = json!({"shard": 1 + draw(0..world.shards.into())});

    // It is refused until a node that has returned has caught up.
    while world.groups() == world.shards + 1 {
        operator.read("SplitShard", request.clone()).await;
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }
    while world.is_split_under_way() {
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }
}

async fn in_time<T>(what: &str, work: impl Future<Output = T>) -> T {
    let ended = within(DONE_WITHIN, work).await;
    ended.unwrap_or_else(|| {
        violated(
            Invariant::ByteLimitsHold,
            format!("{what} has not ended within {DONE_WITHIN:?}"),
        )
    })
}
