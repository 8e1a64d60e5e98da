//! Fault injection: applies a drawn fault to the world at its time, and heals it afterwards.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join;
use mainstay_base::{features, mark};
use mainstay_consensus::offline;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_node::{RESERVE_BYTES, SimNode, USUAL_DISK};
use mainstay_sim_runtime::net::{self, Effect, Rule};
use mainstay_sim_runtime::{
    Crash, Handle, NodeId, SimRuntime, delays, draw, fatals, hang_disk, marks, stall_log, trace,
};
use tokio::sync::oneshot;

use super::{SUPERVISOR_WITHIN, World, engine_bug, membership, splits};
use crate::conventions::seed_of;
use crate::coverage;
use crate::fault::timeline::Scope;
use crate::fault::{Blow, Fault, Kind, TARGETS, recent};

/// How long a fault waits for a node to reach its mark.
const AIM_FOR: Duration = Duration::from_secs(20);
/// A node whose clock is further off than this leads nothing.
const CLOCK_OFF_MILLIS: u64 = 1_000;
/// Time for a node to meet its damaged rows, and for the others to show that they serve without it.
const FAILING_FOR: Duration = Duration::from_secs(12);
/// A node that will start from an old copy is down for so long, so that the others have chosen leaders that know what
/// it acknowledged. Raft cannot survive a voter that forgets before anybody could notice.
const OLD_COPY_DOWN: Duration = Duration::from_secs(4);

/// Hangs the next so many tasks of a node that apply entries.
fn hang_applies(node: NodeId, mut groups: u64, until: Duration) {
    marks::break_at(TARGETS[Kind::AT_ANSWER], move |machine| {
        let is_over = trace::now() >= until;
        if machine == node && !is_over {
            delays::hang_running_task(until);
            groups -= 1;
        }
        is_over || groups == 0
    });
}

impl Fault {
    /// Waits for its time, injects the fault, and heals it.
    pub async fn strike(self, world: &World) {
        SimRuntime::sleep(self.at.saturating_sub(trace::now())).await;
        if matches!(
            self.kind,
            Kind::Join
                | Kind::Release(_)
                | Kind::Remove
                | Kind::DamagedBlock
                | Kind::OldCopy
                | Kind::OldCopyBesideLaggard
                | Kind::OldCopyDuringRestarts
        ) {
            world.await_founding().await;
        }
        // An operator changes one member at a time, and waits until the cluster has all its replicas again.
        let _turn = match self.kind {
            Kind::LostDisk | Kind::FailingDisk(_) | Kind::DamagedBlock | Kind::Remove => {
                Some(world.maintenance.lock().await)
            }
            _ => None,
        };
        if world.is_removed(self.node) {
            return;
        }
        if self.kind == Kind::LostDisk {
            world.is_losing_disk.set(true);
            engine_bug::await_agreement(world).await;
        }
        trace::event(format!(
            "fault: {:?} at node {} for {:?}",
            self.kind, self.node, self.lasts
        ));
        coverage::begins(self.kind.name());
        let _disturbance = recent::begin(self.kind.name());
        let impairment = self.scope(world).map(|scope| world.timeline.begin(scope));
        self.inject(world).await;
        if let (Kind::ClockJump(_), Some(impairment)) = (self.kind, impairment) {
            impairment.keep();
            std::mem::forget(recent::begin(self.kind.name()));
        }
        coverage::ends(self.kind.name());
        trace::event(format!("fault over: {:?}", self.kind));
    }

    /// What it impairs from its beginning to its end. None: clients may notice nothing.
    fn scope(&self, world: &World) -> Option<Scope> {
        let other = |further| world.another(self.node, further);
        match self.kind {
            Kind::Crash(_)
            | Kind::CrashInDisk(..)
            | Kind::CrashInStart(_)
            | Kind::DiskError(_)
            | Kind::DamagedLog
            | Kind::DamagedState
            | Kind::Partition { .. }
            | Kind::Pause
            | Kind::LostDisk
            | Kind::FailingDisk(_)
            | Kind::DamagedBlock
            | Kind::Join
            | Kind::PlannedStop
            | Kind::Release(_)
            | Kind::HungDisk
            | Kind::HungLog
            | Kind::HungApply(_)
            | Kind::ClosedPort { .. }
            | Kind::NewAddress
            | Kind::Remove => Some(Scope::Node(self.node)),
            Kind::ClockJump(millis) => {
                (millis.unsigned_abs() > CLOCK_OFF_MILLIS).then_some(Scope::Node(self.node))
            }
            Kind::StalledDisk
            | Kind::SlowDisk
            | Kind::Resets(_)
            | Kind::LostAnswers(_)
            | Kind::DistantNode(_) => Some(Scope::SlowNode(self.node)),
            Kind::NodeLink(further) => {
                other(further).map(|other| Scope::Links(vec![(self.node, other)]))
            }
            Kind::SlowLink(further, _) => {
                other(further).map(|other| Scope::SlowLink(self.node, other))
            }
            Kind::Graph(bits) => Some(edges(bits, world))
                .filter(|edges| !edges.is_empty())
                .map(Scope::Links),
            // Leaders refuse commands while any replica's disk is full.
            Kind::FullDisk | Kind::FullLaggard | Kind::Loss(_) | Kind::SlowNetwork => {
                Some(Scope::Cluster)
            }
            Kind::WorkerLink
            | Kind::WorkersDie
            | Kind::EngineBug(_)
            | Kind::Drain
            | Kind::AbortSplit(_)
            | Kind::Move(_) => None,
            // The write barrier holds all proposals back until it expires.
            Kind::StalledArchiver => Some(Scope::Cluster),
            Kind::Fence => Some(Scope::Cluster),
            Kind::StoreOutage => None,
            // These find their victim, or their moment, later.
            Kind::Aimed(..)
            | Kind::AimedAtFirst(..)
            | Kind::AimedAtMark(..)
            | Kind::OldCopy
            | Kind::OldCopyBesideLaggard
            | Kind::OldCopyDuringRestarts => None,
        }
    }

    async fn inject(&self, world: &World) {
        let (node, lasting) = (&world.nodes[self.node], || SimRuntime::sleep(self.lasts));
        let stops = fatals().len();
        match self.kind {
            Kind::Crash(crash) => {
                world.kill(node, crash);
                self.stay_down(world, self.node, crash).await;
            }
            Kind::CrashInDisk(operations, crash) => {
                node.disk.set_trap(Some(operations), crash);
                lasting().await;
                if !node.disk.set_trap(None, crash) {
                    SimRuntime::sleep(SUPERVISOR_WITHIN).await;
                }
            }
            Kind::CrashInStart(micros) => {
                node.crash(Crash::Power);
                node.restart().await;
                SimRuntime::sleep(Duration::from_micros(micros)).await;
                let crash = if draw(0..2) == 0 {
                    Crash::Power
                } else {
                    Crash::Process
                };
                world.kill(node, crash);
                self.stay_down(world, self.node, crash).await;
            }
            Kind::StalledDisk => {
                self.slow(node, Duration::from_millis(100)..Duration::from_secs(3))
                    .await
            }
            Kind::SlowDisk => {
                self.slow(node, Duration::from_millis(5)..Duration::from_millis(60))
                    .await
            }
            Kind::HungDisk => {
                hang_disk(node.handle.id(), true);
                lasting().await;
                hang_disk(node.handle.id(), false);
            }
            Kind::HungLog => {
                stall_log(node.handle.id(), true);
                lasting().await;
                stall_log(node.handle.id(), false);
            }
            Kind::HungApply(groups) => {
                hang_applies(node.handle.id(), groups, trace::now() + self.lasts);
                lasting().await;
            }
            Kind::DiskError(operations) => {
                node.disk.set_failure(Some(operations));
                lasting().await;
                node.disk.set_failure(None);
                if fatals().len() > stops {
                    SimRuntime::sleep(SUPERVISOR_WITHIN).await;
                }
            }
            Kind::FullDisk => {
                // The node notices within a second. What it writes until then fits into the reserve.
                node.disk.set_room(Some(RESERVE_BYTES));
                lasting().await;
                node.disk.set_room(None);
            }
            Kind::FullLaggard => {
                let cut_off = isolation(node.handle.id(), true, true);
                self.apply(cut_off.clone()).await;
                node.disk.set_room(Some(RESERVE_BYTES / 2));
                self.apply(cut_off).await;
                lasting().await;
                node.disk.set_room(None);
            }
            Kind::DamagedLog => drop(node.disk.damage_log(world.groups())),
            Kind::DamagedState => drop(node.disk.damage_state()),
            Kind::Partition { .. }
            | Kind::NodeLink(_)
            | Kind::WorkerLink
            | Kind::Loss(_)
            | Kind::SlowNetwork
            | Kind::ClosedPort { .. }
            | Kind::DistantNode(_)
            | Kind::SlowLink(..)
            | Kind::Graph(_) => self.apply(self.rules(world)).await,
            Kind::Resets(percent) => {
                // Again and again, so that some calls are sent many times under the same id.
                let over = trace::now() + self.lasts;
                while trace::now() < over {
                    net::reset_connections(node.handle.id(), percent);
                    SimRuntime::sleep(Duration::from_millis(draw(20..400))).await;
                }
            }
            Kind::LostAnswers(percent) => {
                let (own, port, over) = (
                    node.handle.id(),
                    node.peer_address().port(),
                    trace::now() + self.lasts,
                );
                marks::break_at(TARGETS[Kind::AT_ANSWER], move |machine| {
                    let is_over = trace::now() >= over;
                    if machine == own && !is_over && draw(0..100) < percent {
                        net::reset_accepted(own, port);
                    }
                    is_over
                });
                lasting().await;
            }
            Kind::Pause => {
                node.pause();
                lasting().await;
                node.resume();
            }
            Kind::ClockJump(millis) => node.jump(millis),
            Kind::WorkersDie => {
                world.kill_workers();
                lasting().await;
                world.restart_workers();
            }
            Kind::LostDisk | Kind::FailingDisk(_) => {
                if let Kind::FailingDisk(rows) = self.kind {
                    (0..rows).for_each(|_| _ = node.disk.damage_state());
                    SimRuntime::sleep(FAILING_FOR).await;
                }
                // Before the founding is complete, the other founders would refuse a node that expects another number.
                if world.is_founded() && self.node.is_multiple_of(2) {
                    node.omit_bootstrap_expect();
                }
                node.lose_disk();
                self.stay_down(world, self.node, Crash::Power).await;
                membership::await_full_voters(world, 1).await;
                world.is_losing_disk.set(false);
            }
            Kind::DamagedBlock => {
                // Half of the time at an applied position, without which a group cannot start.
                let (.., position) =
                    Shard::new(draw(0..world.groups().into()) as u32, node.disk.state()).range();
                node.disk
                    .damage_block((draw(0..2) == 0).then_some(position));
                lasting().await;
                world.kill(node, Crash::Process);
                self.stay_down(world, self.node, Crash::Process).await;
                membership::await_full_voters(world, 1).await;
            }
            Kind::Join => world.restart(self.node).await,
            Kind::PlannedStop => {
                world.stop(node).await;
                self.stay_down(world, self.node, Crash::Process).await;
            }
            Kind::NewAddress => {
                world.kill(node, Crash::Process);
                node.change_peer_port();
                self.stay_down(world, self.node, Crash::Process).await;
            }
            Kind::Release(newest) => {
                self.replace_release(world, newest).await;
                lasting().await;
                // Nobody stays with an old release.
                if newest < features::NEWEST {
                    self.replace_release(world, features::NEWEST).await;
                }
            }
            Kind::EngineBug(workflow) => engine_bug::inject(world, workflow, self.lasts).await,
            Kind::Aimed(target, blow) | Kind::AimedAtFirst(target, blow) => {
                self.aim(world, TARGETS[target % TARGETS.len()], blow).await;
            }
            Kind::AimedAtMark(hash, blow) => {
                if let Some(mark) = mark::all()
                    .into_iter()
                    .find(|mark| seed_of(mark.name) == hash)
                {
                    self.aim(world, mark.name, blow).await;
                }
            }
            Kind::OldCopy | Kind::OldCopyBesideLaggard | Kind::OldCopyDuringRestarts => {
                self.go_back(world).await
            }
            Kind::Drain => membership::drain(world, self.node, self.lasts).await,
            Kind::Move(shard) => membership::move_away(world, self.node, shard).await,
            Kind::AbortSplit(moment) => splits::abort_next(world, moment),
            Kind::Remove => membership::remove(world, self.node).await,
            Kind::StoreOutage => {
                world
                    .bucket
                    .iter()
                    .for_each(|bucket| bucket.fail_for(self.lasts));
                lasting().await;
            }
            Kind::Fence => super::fence::inject(world, self.lasts).await,
            Kind::StalledArchiver => {
                world.archivers.stall(self.lasts);
                lasting().await;
            }
        }
    }

    /// The firewall's rules for a fault of the network.
    fn rules(&self, world: &World) -> Vec<Rule> {
        let id = |node: usize| world.nodes[node].handle.id();
        let (own, peers) = (
            id(self.node),
            (0..world.nodes.len()).filter(|other| *other != self.node),
        );
        let both = |other, effect: Effect| {
            [
                Rule::link(own, other, effect.clone()),
                Rule::link(other, own, effect),
            ]
        };
        let delay = |millis| {
            Effect::Delay(Duration::from_millis(millis * 9 / 10)..Duration::from_millis(millis))
        };
        let port = |node: usize| Some(world.nodes[node].peer_address().port());
        let link = |further, effect| {
            world
                .another(self.node, further)
                .map(|other| both(id(other), effect))
        };
        match self.kind {
            Kind::Partition { from, to } => isolation(own, from, to),
            Kind::NodeLink(further) => link(further, Effect::Drop).into_iter().flatten().collect(),
            Kind::SlowLink(further, millis) => {
                link(further, delay(millis)).into_iter().flatten().collect()
            }
            Kind::DistantNode(millis) => peers
                .flat_map(|other| both(id(other), delay(millis)))
                .collect(),
            Kind::WorkerLink => both(world.workers.id(), Effect::Drop).into(),
            Kind::Loss(per_mille) => vec![Rule::all(Effect::Loss(per_mille))],
            Kind::SlowNetwork => vec![Rule::all(Effect::Delay(
                Duration::ZERO..Duration::from_millis(500),
            ))],
            Kind::ClosedPort { inbound: true } => {
                vec![Rule {
                    to: Some(own),
                    port: port(self.node),
                    ..Rule::all(Effect::Drop)
                }]
            }
            Kind::ClosedPort { inbound: false } => peers
                .map(|other| Rule {
                    port: port(other),
                    ..Rule::link(own, id(other), Effect::Drop)
                })
                .collect(),
            Kind::Graph(bits) => edges(bits, world)
                .into_iter()
                .map(|(from, to)| Rule::link(id(from), id(to), Effect::Drop))
                .collect(),
            _ => Vec::new(),
        }
    }

    async fn apply(&self, rules: Vec<Rule>) {
        let rules: Vec<_> = rules.into_iter().map(net::add_rule).collect();
        SimRuntime::sleep(self.lasts).await;
        rules.into_iter().for_each(net::remove_rule);
    }

    /// The kernel of a dead process resets its connections; a machine without power is a black hole.
    async fn stay_down(&self, world: &World, node: usize, crash: Crash) {
        let is_off = crash == Crash::Power;
        self.apply(isolation(world.nodes[node].handle.id(), is_off, is_off))
            .await;
        world.restart(node).await;
    }

    async fn slow(&self, node: &SimNode, takes: std::ops::Range<Duration>) {
        node.slow(takes);
        SimRuntime::sleep(self.lasts).await;
        node.slow(USUAL_DISK);
    }

    async fn replace_release(&self, world: &World, newest: u32) {
        let node = &world.nodes[self.node];
        match draw(0..3) {
            0 => world.kill(node, Crash::Process),
            _ => node.stop().await,
        }
        node.install(newest);
        world.restart(self.node).await;
    }

    async fn aim(&self, world: &World, mark: &'static str, blow: Blow) {
        let disks: Vec<_> = world
            .nodes
            .iter()
            .map(|node| (node.handle.id(), node.disk.clone()))
            .collect();
        let (tell, told) = oneshot::channel();
        let tell = Rc::new(Cell::new(Some(tell)));
        let (own, old_copies) = (Rc::clone(&tell), Rc::clone(&world.old_copies));
        let (awaits_second, mut first) = (matches!(self.kind, Kind::AimedAtFirst(..)), None);
        marks::break_at(mark, move |machine| {
            let Some(here) = disks.iter().position(|(id, _)| *id == machine) else {
                return false;
            };
            let victim = *first.get_or_insert(here);
            if (awaits_second && victim == here) || old_copies.get() > 0 {
                return false;
            }
            let Some(tell) = own.take() else { return true };
            match blow {
                Blow::CrashInDisk(crash) => _ = disks[victim].1.set_trap(Some(1), crash),
                // No other task of it runs before the blow.
                Blow::Crash(_) | Blow::Stall => Handle::current().pause(disks[victim].0),
            }
            tell.send(victim).is_ok()
        });
        let Ok(Ok(victim)) = SimRuntime::timeout(AIM_FOR, told).await else {
            return drop(tell.take());
        };
        trace::event(format!("node {victim} is struck at \"{mark}\""));
        let (node, _impairment) = (
            &world.nodes[victim],
            world.timeline.begin(Scope::Node(victim)),
        );
        match blow {
            Blow::Crash(crash) => {
                world.kill(node, crash);
                self.stay_down(world, victim, crash).await;
            }
            Blow::CrashInDisk(crash) => {
                SimRuntime::sleep(self.lasts).await;
                node.disk.set_trap(None, crash);
                SimRuntime::sleep(SUPERVISOR_WITHIN).await;
            }
            Blow::Stall => {
                SimRuntime::sleep(self.lasts).await;
                node.resume();
            }
        }
    }

    async fn go_back(&self, world: &World) {
        let node = &world.nodes[self.node];
        let (image, directory) = (node.disk.image(), node.save_directory());
        SimRuntime::sleep(self.lasts).await;
        // Beside another fault the copy could be part of a majority that lacks acknowledged entries.
        membership::await_quiet(world).await;
        let _impairment = world.timeline.begin(Scope::Node(self.node));
        let restore = || {
            node.disk.restore(&image);
            node.restore_directory(&directory);
        };
        world.old_copies.update(|count| count + 1);
        self.start_old_copy(world, restore).await;
        world.old_copies.update(|count| count - 1);
    }

    async fn start_old_copy(&self, world: &World, restore: impl Fn()) {
        let node = &world.nodes[self.node];
        let restart = async || {
            restore();
            world.restart(self.node).await;
        };
        let laggard = world
            .another(self.node, 1)
            .filter(|_| self.kind != Kind::OldCopy);
        let Some(laggard) = laggard else {
            world.kill(node, Crash::Process);
            SimRuntime::sleep(OLD_COPY_DOWN).await;
            return restart().await;
        };
        let others = (0..world.nodes.len()).filter(|other| *other != self.node);
        let _impairments: Vec<_> = others
            .clone()
            .map(|other| world.timeline.begin(Scope::SlowNode(other)))
            .collect();
        let fault = |node, kind| Self {
            node,
            kind,
            lasts: OLD_COPY_DOWN,
            ..*self
        };
        let cut_off = fault(
            laggard,
            Kind::Partition {
                from: true,
                to: true,
            },
        );
        cut_off.apply(cut_off.rules(world)).await;
        if self.kind == Kind::OldCopyDuringRestarts && !is_lag_known(world, laggard, self.node) {
            // The restarts would erase the only knowledge of those commits. The manual says that they may be lost then.
            return trace::event(
                "the old copy is not used: no other node has stored that the laggard lacks commits",
            );
        }
        world.kill(node, Crash::Process);
        let muted = others.filter(|other| *other != laggard);
        let rules = muted
            .clone()
            .flat_map(|other| fault(other, Kind::ClosedPort { inbound: false }).rules(world))
            .collect();
        let restarts = async {
            if self.kind == Kind::OldCopyDuringRestarts {
                // Their greetings get no answer, so they open their groups two seconds after the copy.
                for other in muted.filter(|other| world.nodes[*other].is_up()) {
                    world.kill(&world.nodes[other], Crash::Process);
                    world.restart(other).await;
                }
            }
            restart().await;
        };
        join(
            Self {
                lasts: 2 * OLD_COPY_DOWN,
                ..*self
            }
            .apply(rules),
            restarts,
        )
        .await;
    }
}

/// Whether in each group in which the laggard lacks entries, a third node has stored that one of them is committed.
fn is_lag_known(world: &World, laggard: usize, copy: usize) -> bool {
    (0..world.groups()).all(|group| {
        let stand =
            |node: usize| offline::stand(&*world.nodes[node].disk.log(), group).unwrap_or_default();
        let thirds = Vec::from_iter(
            (0..world.nodes.len())
                .filter(|node| ![laggard, copy].contains(node))
                .map(stand),
        );
        let last = stand(laggard).last;
        thirds.iter().all(|third| third.last <= last)
            || thirds.iter().any(|third| third.committed > last)
    })
}

/// The directed links that a [`Kind::Graph`] drops.
fn edges(bits: u64, world: &World) -> Vec<(usize, usize)> {
    let pairs =
        (0..world.nodes.len()).flat_map(|from| (0..world.nodes.len()).map(move |to| (from, to)));
    pairs
        .filter(|(from, to)| from != to && (bits >> (8 * from + to)) & 1 == 1)
        .collect()
}

/// Drops all that comes from a machine, all that goes to it, or both.
fn isolation(machine: NodeId, from: bool, to: bool) -> Vec<Rule> {
    let (machine, all) = (Some(machine), Rule::all(Effect::Drop));
    let (outgoing, incoming) = (
        Rule {
            from: machine,
            ..all.clone()
        },
        Rule { to: machine, ..all },
    );
    from.then_some(outgoing)
        .into_iter()
        .chain(to.then_some(incoming))
        .collect()
}
