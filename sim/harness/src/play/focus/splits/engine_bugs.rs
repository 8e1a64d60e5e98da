//! Splits that meet a bug of the engine: a workflow that is set aside, or a discard that has no verdict yet.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join3;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Crash, SimRuntime, delays, draw, marks, trace};
use tokio::sync::oneshot;

use super::await_task;
use super::episode::Episode;
use crate::conventions::workflow_id;
use crate::engine_panic;
use crate::fault::timeline::Scope;
use crate::fault::{Fault, Kind, recent};
use crate::oracle::replicas_agree;
use crate::shape::Shape;
use crate::workload::tenants::split_work::Victim;
use crate::world::{World, engine_bug, membership, splits};

/// The victim's timer is due after so long, and then fails.
const RUN_TIMEOUT: Duration = Duration::from_secs(2);
const SET_ASIDE_TIMEOUT: Duration = Duration::from_secs(20);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Followers have applied the victim's signal by then, also after an election.
const BUG_LASTS: Duration = Duration::from_secs(5);
/// A commit that was proposed has been applied by then.
const COMMIT_LASTS: Duration = Duration::from_millis(200);
const STALL_UNTIL_CRASH: Duration = Duration::from_secs(600);

/// Has a workflow in the moving slots set aside. Its mark is a row that the split must move.
pub(super) async fn set_aside(shape: &Shape, world: &World, moving: Range<u32>) -> Victim {
    let starting = Victim::start(world.addresses(), moving, Some(RUN_TIMEOUT));
    let victim = await_task(shape, world, starting).await;

    let _bug = recent::begin("engine-bug");
    engine_panic::record(victim.number);
    world.nodes.iter().for_each(SimNode::change_engine);
    switch_bug(world, Some(&workflow_id(victim.number))).await;

    // Under delays the timer may have fired before the bug began.
    let deadline = trace::now() + SET_ASIDE_TIMEOUT;
    while trace::now() < deadline && !is_any_set_aside(world).await {
        SimRuntime::sleep(LOOK_EVERY).await;
    }

    trace::event(format!(
        "the victim is set aside: {}",
        trace::now() < deadline
    ));
    switch_bug(world, None).await;
    victim
}

/// Waits until all replicas are at the same entries, so that none is quarantined for applying one with another engine.
async fn switch_bug(world: &World, workflow_id: Option<&str>) {
    replicas_agree::check(&Vec::from_iter(&world.nodes), world.groups()).await;
    engine_bug::set_everywhere(world, workflow_id);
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
    let stall = Duration::from_millis(draw(1..100));
    let stalled_leader = stall_leader_at(world, splits::BEFORE_FREEZE, stall);

    async move {
        let node = stalled_leader.await;
        let _bug = recent::begin("engine-bug");
        engine_panic::record(victim.number);

        engine_bug::set_everywhere(world, Some(&workflow_id(victim.number)));
        world.failpoints[node].set(None);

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

        engine_bug::set_everywhere(world, None);
        signal.expect("the client lives")
    }
}

/// After the commit the leader acknowledges a signal to a workflow that stays, and dies. Both followers discard that signal, and
/// their verdict waits for the dead node. No abort can end the freeze any more, so the hand-over must not wait for that verdict.
pub(super) fn discard_after_commit<'a>(
    episode: &'a Episode<'a>,
    victim: Victim,
) -> impl Future<Output = ()> + 'a {
    let world = episode.world;
    let stalled_leader = stall_leader_at(world, splits::BEFORE_COMMIT, STALL_UNTIL_CRASH);

    async move {
        let leader = stalled_leader.await;
        let _bug = recent::begin("engine-bug");
        let _crash = recent::begin("crash");
        let _impairment = world.timeline.begin(Scope::Node(leader));
        SimRuntime::sleep(COMMIT_LASTS).await;

        engine_panic::record(victim.number);
        engine_bug::set_everywhere(world, Some(&workflow_id(victim.number)));
        world.failpoints[leader].set(None);
        let signalling = world.clients.spawn(victim.signal(leader));
        signalling.await.expect("the client lives");
        world.nodes[leader].crash(Crash::Process);

        episode.await_decision().await;
        engine_bug::set_everywhere(world, None);
        world.restart(leader).await;
    }
}

/// Stalls the next task that reaches a mark, and returns its node. The breakpoint is set at once.
fn stall_leader_at<'a>(
    world: &'a World,
    mark: &'static str,
    stall: Duration,
) -> impl Future<Output = usize> + 'a {
    let (tell, told) = oneshot::channel();
    let mut tell = Some(tell);
    marks::break_at(mark, move |machine| {
        delays::hang_running_task(trace::now() + stall);
        let _is_awaited = tell.take().map(|tell| tell.send(machine));
        true
    });

    async move {
        let leader = told.await.expect("the breakpoint stays until it acts");
        let is_leader = |node: &SimNode| node.handle.id() == leader;
        world.nodes.iter().position(is_leader).unwrap_or_default()
    }
}
