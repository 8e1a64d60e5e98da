//! Entries that fail in apply, and the verdicts on them. `docs/internals/mechanisms/discards.md` has the design.

mod callers;
mod contract;
mod episode;
mod late_answer;
mod plan;
mod replays;
mod replicas;
mod second_absence;
mod sole_replica;
mod sound_leader;

use std::time::Duration;

use futures_util::FutureExt;
use mainstay_api::admin::alarm::Kind as AlarmKind;
use mainstay_base::Slot;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};

use super::driving::{await_no_lack, limit_entries, on_clients, within};
use crate::conventions::workflow_id;
use crate::engine_panic;
use crate::fault::{Fault, Kind, recent};
use crate::oracle::{replicas_agree, slots, voters};
use crate::play::{PATIENCE, Report, boot};
use crate::scenario::focus::discards::Story;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure, violated};
use crate::world::{World, engine_bug, membership};
use callers::{Callers, Target, Told, VICTIM};
use episode::{Episode, promptly};
use plan::{Fix, Intervention, Plan, Roles};

/// After the fix and the return of all nodes: restarts, hand-overs, and a rebuild of each replica.
const AGREED_WITHIN: Duration = Duration::from_secs(60);
/// Longer than the longest absence, and all that follows it.
const RUN_WITHIN: Duration = PATIENCE.saturating_mul(3);
/// Several times what a run needs, with all retries of the work that fails.
const ENTRIES_MAX: u64 = 2_500;
/// By then the leaders of a new cluster have handed their groups to the nodes that should lead them.
const LEADERS_SETTLE_WITHIN: Duration = Duration::from_secs(7);
/// A follower applies an entry within this time.
const FOLLOWER_LAG: Duration = Duration::from_millis(1_200);

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    let world = &booted.world;
    contract::watch(world);
    limit_entries(world, ENTRIES_MAX);

    let flush_every = shape.purges.expect("the scenario draws them").every;
    let playing = match Story::of(shape.seed) {
        Story::Drawn if draw(0..12) == 0 => play_new_release(world).boxed_local(),
        Story::Drawn | Story::LongAbsence => {
            play_bug(shape, world, Some(flush_every)).boxed_local()
        }
        Story::SoleReplica => sole_replica::play(world).boxed_local(),
        Story::SpreadingBug => sound_leader::play_spreading_bug(world).boxed_local(),
        Story::RestartInQuarantine => {
            sound_leader::play_restart_in_quarantine(world, flush_every).boxed_local()
        }
        Story::LateAnswer => late_answer::play(world).boxed_local(),
        Story::SecondAbsence => second_absence::play(world, shape.rest).boxed_local(),
    };
    within_run(playing).await;
    Report::default()
}

/// The contract watches the verdicts of the whole run.
pub(super) fn watch_run(world: &World) {
    contract::watch(world);
}

/// A run that has had no engine bug amid its faults gets one now.
pub(super) async fn after_recovery(shape: &Shape, world: &World) {
    if !shape
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, Kind::EngineBug(_)))
    {
        within_run(play_bug(shape, world, None)).await;
    }
}

async fn within_run(playing: impl Future<Output = ()>) {
    let complaint = "the calls around an engine bug have not ended";
    within(
        RUN_WITHIN,
        Invariant::EverythingCompletes,
        complaint,
        playing,
    )
    .await;
}

/// `flush_every`: set if nodes flush so often that the bug can wait for it. Only then may they restart during the bug, since
/// no real engine fails on an entry that the same binary has applied before.
async fn play_bug(shape: &Shape, world: &World, flush_every: Option<Duration>) {
    let _disturbance = recent::begin(Kind::EngineBug(VICTIM).name());
    let callers = Callers::new(world.member_addresses());
    let namespace_id = on_clients(world, callers.clone().begin()).await;
    let (mut group, mut roles) = find_roles(world, &namespace_id).await;
    engine_panic::record(VICTIM);

    let has_former_leader = !roles.followers.is_empty() && draw(0..5) == 0;
    if has_former_leader {
        depose_by_discard(world, &callers, roles.leader).await;
        (group, roles) = find_roles(world, &namespace_id).await;
    }

    let plan = if shape.sole_focus.is_some() && !shape.rest.is_zero() {
        let meanwhile = [Intervention::Move, Intervention::Removal][shape.seed as usize % 2];
        Plan::of_long_absence(&roles, shape.rest, meanwhile)
    } else {
        Plan::draw(&roles, flush_every.is_some(), has_former_leader)
    };
    trace::event(format!(
        "node {} leads shard {group}; {plan:?}",
        roles.leader
    ));

    let quiet_for = FOLLOWER_LAG + flush_every.unwrap_or_default();
    if plan.has_background_work {
        let duration = quiet_for + Duration::from_millis(draw(2_500..4_000));
        on_clients(world, callers.clone().start_timers(duration)).await;
    }
    SimRuntime::sleep(FOLLOWER_LAG).await;
    if flush_every.is_some() {
        await_flush(world).await;
    }

    let earlier_waits = replicas::alarms(world, AlarmKind::VerdictWaits);
    let episode = Episode {
        world,
        callers: &callers,
        plan: &plan,
        group,
        leader: roles.leader,
    };
    let is_victim_deleted = episode.play().await;

    check_outcome(
        world,
        &callers,
        is_victim_deleted,
        plan.may_lose_acknowledged(),
    )
    .await;

    // A verdict waits only for a node that is away.
    if plan.absence.is_none() && !matches!(plan.fix, Fix::Restart(_)) && shape.delays.is_none() {
        let waits = &replicas::alarms(world, AlarmKind::VerdictWaits) - &earlier_waits;
        ensure(waits.is_empty(), Invariant::HealthIsTrue, || {
            format!("no node was away: {waits:?}")
        });
    }
}

/// After the fix all work goes on, each caller has been told the truth, and the replicas are equal.
async fn check_outcome(
    world: &World,
    callers: &Callers,
    is_victim_deleted: bool,
    may_lose_acknowledged: bool,
) {
    recover(world).await;
    let mut targets = vec![Target::Namesake, Target::Neighbour];
    targets.extend((!is_victim_deleted).then_some(Target::Victim));
    let timers = on_clients(world, callers.clone().await_timers(targets.clone()));
    promptly("a timer does not fire after the fix", timers).await;

    let answers = callers
        .clone()
        .check_answers(targets, may_lose_acknowledged);
    on_clients(world, answers).await;
    let finishing = callers
        .clone()
        .finish(is_victim_deleted, may_lose_acknowledged);
    on_clients(world, finishing).await;

    replicas_agree::check(&world.running_machines(), world.groups()).await;
    engine_bug::check_no_other(world);
    if let Some(refusal) = replays::refusal_of_repeated_verdict(world) {
        violated(Invariant::VerdictsAgree, refusal);
    }
}

/// The workflows and the replicas of a story, before anything fails.
struct Stage<'a> {
    world: &'a World,
    callers: Callers,
    namespace_id: String,
    /// The victim's shard.
    group: u32,
    roles: Roles,
}

impl<'a> Stage<'a> {
    /// Starts the workflows. Afterwards no replica has an entry to apply, or to apply again, on which a bug could strike.
    async fn set(world: &'a World) -> Self {
        let callers = Callers::new(world.member_addresses());
        let namespace_id = on_clients(world, callers.clone().begin()).await;
        SimRuntime::sleep(LEADERS_SETTLE_WITHIN).await;
        await_flush(world).await;

        let (group, roles) = find_roles(world, &namespace_id).await;
        trace::event(format!("node {} leads shard {group}", roles.leader));
        Self {
            world,
            callers,
            namespace_id,
            group,
            roles,
        }
    }

    /// From now on the engines of these nodes fail for the victim, too.
    fn break_engines(&self, nodes: &[usize]) {
        trace::event(format!("the engines of the nodes {nodes:?} begin to fail"));
        engine_panic::record(VICTIM);
        for node in nodes {
            self.world.failpoints[*node].set(Some(workflow_id(VICTIM)));
        }
    }

    /// Sends a signal once, through this node.
    async fn signal(&self, target: Target, node: usize) -> Told {
        on_clients(self.world, self.callers.clone().signal(target, node)).await
    }

    /// Waits until no replica of the victim's shard is to be moved.
    async fn await_placement(&self) {
        await_no_lack(AGREED_WITHIN, Invariant::GroupsHaveAllVoters, || {
            replicas::unplaced(self.world, self.group)
        })
        .await;
    }

    /// Fixes the bug, and checks the outcome. Nothing that was acknowledged may be lost.
    async fn finish(self) {
        engine_bug::set_everywhere(self.world, None);
        check_outcome(self.world, &self.callers, false, false).await;
    }
}

/// Injects a fault now, and returns when it is over.
async fn inject(world: &World, kind: Kind, node: usize, lasts: Duration) {
    let fault = Fault {
        at: Duration::ZERO,
        lasts,
        node,
        kind,
    };
    fault.strike(world).await;
}

async fn await_flush(world: &World) {
    await_no_lack(AGREED_WITHIN, Invariant::EverythingCompletes, || {
        replicas::unflushed(world)
    })
    .await;
}

/// Waits until all replicas are usable, and have the verdicts on their discards.
async fn await_agreement(world: &World) {
    await_no_lack(AGREED_WITHIN, Invariant::VerdictsAgree, || {
        replicas::disagreement(world)
    })
    .await;
}

/// The leader alone fails on an entry, and is rebuilt. When it leads again, it must not take later discards for its own.
async fn depose_by_discard(world: &World, callers: &Callers, leader: usize) {
    trace::event(format!("the engine of node {leader} fails for a moment"));
    world.failpoints[leader].set(Some(workflow_id(VICTIM)));
    on_clients(world, callers.clone().signal(Target::Victim, leader)).await;
    world.failpoints[leader].set(None);

    await_agreement(world).await;
}

/// Returns the victim's shard, and what each node is to it.
async fn find_roles(world: &World, namespace_id: &str) -> (u32, Roles) {
    let slot = Slot::of(namespace_id, &workflow_id(VICTIM)).get();
    loop {
        membership::await_full_voters(world, 0).await;
        let disk = &world.running_machines()[0].disk;
        let group = slots::table(disk, world.shards).group_of(slot);

        let status = membership::status(world).await.unwrap_or_default();
        let leaders = voters::leaders(&status).unwrap_or_default();
        let Some(replica) = leaders.get(group as usize) else {
            continue;
        };
        let id_of = |node: &usize| world.nodes[*node].id();
        let Some(leader) = world
            .members()
            .into_iter()
            .find(|node| id_of(node) == replica.leader)
        else {
            continue;
        };

        let others = world.members().into_iter().filter(|node| *node != leader);
        let (followers, spares) = others.partition(|node| replica.voters.contains(&id_of(node)));
        return (
            group,
            Roles {
                leader,
                followers,
                spares,
            },
        );
    }
}

/// After the fix all replicas come to agree, and an operator resumes what was set aside.
async fn recover(world: &World) {
    await_agreement(world).await;

    let mut innocent = replicas::set_aside(world);
    innocent.remove(&workflow_id(VICTIM));
    ensure(innocent.is_empty(), Invariant::VerdictsAgree, || {
        format!("{innocent:?} are set aside for the failures of another workflow")
    });

    engine_bug::resume_in(world);
    SimRuntime::sleep(FOLLOWER_LAG).await;
    await_no_lack(AGREED_WITHIN, Invariant::VerdictsAgree, || {
        replicas::disagreement(world).or_else(|| replicas::waiting_work(world))
    })
    .await;
}

/// All nodes restart with a release that fails on an entry which the one before has just acknowledged. They must not discard it.
async fn play_new_release(world: &World) {
    let _disturbance = recent::begin(Kind::EngineBug(VICTIM).name());
    let callers = Callers::new(world.member_addresses());
    on_clients(world, callers.clone().begin()).await;
    while on_clients(world, callers.clone().signal(Target::Namesake, 0)).await != Told::Applied {}

    trace::event("a release with a bug is installed");
    for node in &world.nodes {
        world.kill(node, Crash::Process);
        node.change_engine();
    }
    engine_panic::record(VICTIM);
    engine_bug::set_everywhere(world, Some(&workflow_id(VICTIM)));
    for node in 0..world.nodes.len() {
        world.restart(node).await;
    }

    SimRuntime::sleep(Duration::from_millis(draw(2_000..5_000))).await;
    engine_bug::set_everywhere(world, None);
    on_clients(
        world,
        callers.clone().check_answers(vec![Target::Namesake], false),
    )
    .await;
    recover(world).await;
    on_clients(
        world,
        callers.clone().check_answers(vec![Target::Namesake], false),
    )
    .await;
    on_clients(world, callers.finish(false, false)).await;
}
