//! Runs a probe at each node while faults strike, and checks afterwards that the cluster has recovered all the way.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_base::sometimes;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};

use super::partial_outage;
use crate::fault::timeline::Scope;
use crate::fault::{Fault, Kind, recent};
use crate::oracle::availability;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::workload::probe::{self, Probe};
use crate::world::{World, membership};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// A node keeps its notices of what it refused for a minute.
const CONTENT_WITHIN: Duration = Duration::from_secs(90);

/// Does some work while every member is probed. Each probe runs at least so many workflows.
pub async fn during<T>(world: &World, workflows: u64, work: impl Future<Output = T>) -> T {
    let is_over = Arc::new(AtomicBool::new(false));
    let probes = world
        .nodes
        .iter()
        .enumerate()
        .map(|(number, node)| Probe::new(number, node.address, &world.timeline));
    let probes: Vec<Probe> = probes.collect();
    let tasks = probes.iter().map(|probe| {
        let is_over = Arc::clone(&is_over);
        let run = probe
            .clone()
            .run(move |count| count < workflows || !is_over.load(Ordering::Relaxed));
        [
            world.clients.spawn(run),
            world.clients.spawn(probe.clone().watch_health()),
        ]
    });
    let tasks: Vec<_> = tasks.collect();
    let working = pin!(async {
        let done = work.await;
        is_over.store(true, Ordering::Relaxed);
        let is_blamed = |node: &usize| {
            world.timeline.now().blames(*node) || world.blamed_pairs().concat().contains(node)
        };
        let is_owed = |node: &usize| world.nodes[*node].is_up() && !is_blamed(node);
        let has_majority = || {
            world.timeline.now().has_majority(world.members().len())
                || !world.blamed_pairs().is_empty()
        };
        while has_majority()
            && world
                .members()
                .into_iter()
                .filter(is_owed)
                .any(|node| !tasks[node][0].is_finished())
        {
            SimRuntime::sleep(LOOK_EVERY).await;
        }
        done
    });
    let judging = pin!(async {
        loop {
            SimRuntime::sleep(LOOK_EVERY).await;
            // What only a failed node has agreed to, the others cannot know.
            let (period, nodes) = (world.timeline.now(), world.nodes.len());
            let has_agreed = |node: usize| {
                world.nodes[node].cluster_id().is_some() && !period.isolates(node, nodes)
            };
            let is_formed = nodes == 1 || (0..nodes).any(has_agreed);
            if !is_formed && !period.faults.is_empty() {
                sometimes!("excuse: a cluster does not form without all its founders");
                continue;
            }
            let seen: Vec<_> = world
                .members()
                .into_iter()
                .map(|node| (node, probes[node].observation()))
                .collect();
            availability::check(&period, &world.blamed_pairs(), &seen);
        }
    });
    let (Either::Left((done, _)) | Either::Right((done, _))) = select(working, judging).await;
    tasks.iter().flatten().for_each(|task| task.abort());
    done
}

/// After the last fault: every group has its voters, health says so, retention works, and the next failure is survived.
pub async fn check_recovery(shape: &Shape, world: &World) {
    world.bucket.iter().for_each(|bucket| bucket.stop_failing());
    membership::await_full_voters(world, 0).await;
    let (members, period) = (world.members(), world.timeline.now());
    if !period.has_majority(members.len()) {
        return sometimes!("excuse: recovery is not judged without a majority of right clocks");
    }
    // A node whose clock stays wrong is the one failure that the others tolerate.
    let (wrong, right): (Vec<usize>, Vec<usize>) =
        members.iter().partition(|node| period.blames(**node));
    let asked = right[draw(0..right.len() as u64) as usize];
    let (victim, probe) = (
        *wrong.first().unwrap_or(&asked),
        Probe::new(asked, world.nodes[asked].address, &world.timeline),
    );
    world
        .clients
        .spawn(check_health(probe, shape.probes, may_raise_alarms(shape)))
        .await
        .expect("the probe lives");
    partial_outage::check(shape, world).await;
    if members.len() >= 3 {
        trace::event("the next failure");
        let second = world
            .tolerates_two
            .then(|| (victim + 1 + draw(0..4) as usize) % members.len());
        let victims: Vec<usize> = [victim].into_iter().chain(second).collect();
        let scopes: Vec<_> = victims
            .iter()
            .map(|victim| world.timeline.begin(Scope::Node(*victim)))
            .collect();
        let _impairment = (scopes, recent::begin("crash"));
        victims
            .iter()
            .for_each(|victim| world.kill(&world.nodes[*victim], Crash::Power));
        if let Some(survivor) = members
            .iter()
            .find(|node| !victims.contains(node))
            .filter(|_| draw(0..2) == 0)
        {
            membership::await_leaders(world, *survivor).await;
        }
        during(world, 2, async {}).await;
        check_problems(world, &members, &victims).await;
        for victim in victims {
            world.restart(victim).await;
        }
    }
}

/// `cluster check` names the nodes that are down, and gives the remedy for a cluster with a majority.
async fn check_problems(world: &World, members: &[usize], victims: &[usize]) {
    let Some(asked) = members.iter().find(|node| !victims.contains(node)) else {
        return;
    };
    let (probe, until) = (
        Probe::new(*asked, world.nodes[*asked].address, &world.timeline),
        trace::now() + CONTENT_WITHIN,
    );
    loop {
        let probe = probe.clone();
        let problems = world
            .clients
            .spawn(async move { probe.problems().await })
            .await
            .expect("the probe lives");
        let problems = problems.unwrap_or_default().join("\n");
        let is_named = |node: &usize| {
            problems.contains(&format!(
                "mainstay cluster remove {}",
                world.nodes[*node].name
            ))
        };
        if members
            .iter()
            .all(|node| is_named(node) == victims.contains(node))
            && !problems.contains("no leader")
        {
            return;
        }
        ensure(trace::now() < until, Invariant::HealthIsTrue, || {
            format!("{victims:?} are down, and the problems are: {problems}")
        });
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Whether the run makes replicas differ, or leaves a failed entry to be judged. Crashes and partitions do neither.
fn may_raise_alarms(shape: &Shape) -> bool {
    let has_engine_bug = |fault: &Fault| matches!(fault.kind, Kind::EngineBug(_));
    // A script injects faults of its own.
    shape.script.is_some() || shape.mutant.is_some() || shape.faults.iter().any(has_engine_bug)
}

async fn check_health(probe: Probe, has_workflows: bool, may_raise_alarms: bool) {
    let began = trace::now();
    loop {
        let alarms = probe.clear_alarms().await;
        ensure(
            may_raise_alarms || alarms.is_empty(),
            Invariant::HealthIsTrue,
            || format!("no fault explains these alarms: {alarms:?}"),
        );

        // The faults have left these as they are: the number of nodes, and clocks.
        let is_true = |problem: &String| {
            problem.contains("nodes survive no more") || problem.contains("the clock of")
        };
        let problems = probe.problems().await.map(|all| {
            all.into_iter()
                .filter(|it| !is_true(it))
                .collect::<Vec<_>>()
        });
        let (is_ready, kept) = (
            probe.serves_all_shards().await,
            if has_workflows {
                probe.kept().await
            } else {
                Some(0)
            },
        );
        let (is_content, waited) = (
            is_ready && problems.as_ref().is_some_and(Vec::is_empty),
            trace::now() - began,
        );
        if is_content && kept == Some(0) {
            return;
        }
        ensure(
            is_content || waited < CONTENT_WITHIN,
            Invariant::HealthIsTrue,
            || {
                format!(
                    "{waited:?} after recovery a node is ready: {is_ready}, and has the problems {problems:?}"
                )
            },
        );
        ensure(
            kept == Some(0) || waited < probe::RETENTION + CONTENT_WITHIN,
            Invariant::RetentionHolds,
            || {
                format!(
                    "{kept:?} closed workflows are kept {waited:?} after the last of them closed"
                )
            },
        );
        SimRuntime::sleep(4 * LOOK_EVERY).await;
    }
}
