//! Splits that meet a bug of the engine: a workflow that is set aside, or a discard that has no verdict yet.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join3;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Crash, SimRuntime, delays, draw, marks, trace};
use tokio::sync::oneshot;

use super::await_task;
use crate::conventions::workflow_id;
use crate::engine_panic;
use crate::fault::{Fault, Kind, recent};
use crate::shape::Shape;
use crate::workload::tenants::split_work::Victim;
use crate::world::{World, engine_bug, membership, splits};

/// The victim's timer is due after so long, and then fails.
const RUN_TIMEOUT: Duration = Duration::from_millis(500);
const SET_ASIDE_TIMEOUT: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Followers have applied the victim's signal by then, also after an election.
const BUG_LASTS: Duration = Duration::from_secs(5);
const BEFORE_APPLY: &str = "apply: about to apply committed entries";

/// Has a workflow in the moving slots set aside. Its mark is a row that the split must move.
pub(super) async fn set_aside(shape: &Shape, world: &World, moving: Range<u32>) -> Victim {
    let starting = Victim::start(world.addresses(), moving, Some(RUN_TIMEOUT));
    let victim = await_task(shape, world, starting).await;

    let _bug = recent::begin("engine-bug");
    engine_panic::record(victim.number);
    world.config.failpoint.set(Some(workflow_id(victim.number)));
    let deadline = trace::now() + SET_ASIDE_TIMEOUT;
    while trace::now() < deadline && !is_any_set_aside(world).await {
        SimRuntime::sleep(LOOK_EVERY).await;
    }

    world.config.failpoint.set(None);
    world.nodes.iter().for_each(SimNode::change_engine);
    victim
}

async fn is_any_set_aside(world: &World) -> bool {
    let status = membership::status(world).await.unwrap_or_default();
    let mut replicas = status.nodes.iter().flat_map(|node| &node.groups);
    replicas.any(|replica| !replica.set_aside.is_empty())
}

/// The operator must find that workflow in whichever shard has it now, or it would never go on.
pub(super) async fn resume(shape: &Shape, world: &World, victim: Victim) {
    engine_bug::resume_in(world);
    await_task(shape, world, victim.await_timeout()).await;
}

/// Just before the next freeze the leader acknowledges a signal that both followers discard. They must neither outvote it,
/// nor hand their own rows over if it dies. Returns whether the signal was acknowledged.
pub(super) fn discard_at_followers<'a>(
    world: &'a World,
    victim: &'a Victim,
) -> impl Future<Output = bool> + 'a {
    let (tell, told) = oneshot::channel();
    let mut tell = Some(tell);
    let stall = Duration::from_millis(draw(1..100));
    marks::break_at(splits::BEFORE_FREEZE, move |machine| {
        delays::hang_running_task(trace::now() + stall);
        let _is_awaited = tell.take().map(|tell| tell.send(machine));
        true
    });

    async move {
        let leader = told.await.expect("the breakpoint stays until it acts");
        let _bug = recent::begin("engine-bug");
        engine_panic::record(victim.number);

        // All nodes share the failpoint, so it is set for each batch.
        let is_fixed = Rc::new(Cell::new(false));
        let (failpoint, id) = (world.config.failpoint.clone(), workflow_id(victim.number));
        let has_fix = Rc::clone(&is_fixed);
        marks::break_at(BEFORE_APPLY, move |machine| {
            let fails = machine != leader && !has_fix.get();
            failpoint.set(fails.then(|| id.clone()));
            has_fix.get()
        });

        let is_leader = |node: &SimNode| node.handle.id() == leader;
        let node = world.nodes.iter().position(is_leader).unwrap_or_default();
        let fault = |kind| Fault {
            at: trace::now(),
            lasts: Duration::from_millis(draw(1_000..5_000)),
            node,
            kind,
        };

        // A follower that can ask the leader about the entry is soon quarantined, and has no digest to answer with.
        let hiding = fault(Kind::ClosedPort { inbound: true }).strike(world);
        let signalling = async {
            let signal = world.clients.spawn(victim.clone().signal(node)).await;
            if draw(0..3) == 0 {
                fault(Kind::Crash(Crash::Process)).strike(world).await;
            }
            signal
        };
        let (signal, ..) = join3(signalling, hiding, SimRuntime::sleep(BUG_LASTS)).await;

        is_fixed.set(true);
        signal.expect("the client lives")
    }
}
