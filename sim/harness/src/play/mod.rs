//! One run from its boot to its verdict.

pub mod byte_bounds;
mod divergence;
mod focus;
mod partial_outage;
mod probing;
mod recorded_log;
mod repairs;
mod scripted;
mod settle;
mod wrong_rows;

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{Either, join, join_all, join3, select};
use mainstay_base::{failpoint, features, knob, sometimes};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{
    Crash, Outcome, Settings, SimRuntime, draw, fatals, run, script, trace,
};

use crate::client::{Client, balancer};
use crate::conventions::BUILDS;
use crate::fault::{Kind, delays, recent};
use crate::journal::Journal;
use crate::ledger::Ledger;
use crate::oracle::{self, Remembered, Run};
use crate::scenario::backup::{self, Source};
use crate::scenario::kept_tokens::KeptTokens;
use crate::scenario::versions::{self, retirement};
use crate::scenario::{access, archive, conformance, lost_majority, standby, upgrade};
use crate::shape::{Extent, Shape};
use crate::violation::{Invariant, ensure, violated};
use crate::worker::plan::Plan;
use crate::worker::progress::Progress;
use crate::workload::Performer;
use crate::workload::operation::Operation;
use crate::world::{World, autoscaling, engine_bug, partner, splits};
use crate::{conventions, coverage, observations, usage};
use settle::{End, go_on, listed, settle};

/// After the last fault, everything completes within this time; later by as much as a clock was ahead, since what was
/// dated by it waits.
const PATIENCE: Duration = Duration::from_secs(240);
/// What a slow disk needs after the last fault.
const STILL_SLOW: Range<Duration> = Duration::from_millis(350)..Duration::from_millis(450);
/// Probes continue this long after the last fault: by then every node accepts only valid keys.
const PROBED_AFTER: Duration = Duration::from_secs(15);
/// Availability probes go on for so long, so that some of them meet the cluster that the last fault has left.
const PROBED_CALM: Duration = Duration::from_secs(3);
/// What is paused when clients have worked for so long after the last fault goes on.
const GOES_ON_AFTER: Duration = Duration::from_secs(60);

/// What a run came to.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Report {
    /// Runs of workflows.
    pub runs: usize,
    /// Events in their histories.
    pub events: usize,
    /// Tries of client operations.
    pub tries: usize,
    /// Faults on the way.
    pub faults: usize,
    /// Whether a node refused to go on with what was damaged.
    pub stopped: bool,
    /// Which faults met which capabilities.
    #[serde(with = "coverage::as_pairs")]
    pub coverage: coverage::Table,
    /// Which methods and request fields were used.
    pub usage: usage::Usage,
    /// The sizes of its entries, batches and logs.
    pub bytes: byte_bounds::Measurements,
    /// The log of each group, if it was asked for.
    pub logs: Vec<(u32, Vec<u8>)>,
}

/// What is kept of a run beside its report.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kept {
    /// What travelled on the network.
    pub messages: bool,
    /// The logs of all groups.
    pub logs: bool,
}

impl Report {
    /// Of a run that ends in another cluster, with these runs.
    fn of_successor(shape: &Shape, journal: &Journal, runs: &[Run]) -> Self {
        Self {
            runs: runs.len(),
            faults: shape.faults.len(),
            tries: journal.all().len(),
            ..Self::default()
        }
    }

    /// Of a run that ends here, as a node refuses to go on.
    fn stopped(self) -> Self {
        Self {
            stopped: true,
            coverage: coverage::take(),
            ..self
        }
    }
}

/// Plays a shape.
#[must_use]
pub fn play(shape: &Shape, print: bool) -> Outcome<Report> {
    play_with(shape, print, Kept::default())
}

/// Plays a shape, and keeps what it is told to.
#[must_use]
pub fn play_with(shape: &Shape, print: bool, kept: Kept) -> Outcome<Report> {
    // Outside the run, as `descriptors` demands.
    let _ = usage::names();
    let shape = shape.clone();
    let settings = Settings {
        messages: kept.messages,
        ..shape.settings(print)
    };
    run(&settings, move || judge(shape, kept))
}

/// A node may stop itself when its disk fails, or rather than lose an entry, and only then.
fn needless(shape: &Shape, reason: &str) -> Option<String> {
    let faults = Vec::from_iter(
        shape
            .faults
            .iter()
            .map(|fault| fault.kind)
            .chain(scripted::faults()),
    );
    let failing = faults.iter().any(|kind| matches!(kind, Kind::DiskError(_)));
    if reason.contains("the store is full") {
        return Some(format!("[{}] {reason}", Invariant::FullDiskRefuses));
    }
    let is_damaged = shape.beyond
        || faults
            .iter()
            .any(|kind| matches!(kind, Kind::FailingDisk(_) | Kind::DamagedBlock));
    let is_removed = faults.contains(&Kind::Remove);
    if shape
        .stops_for
        .iter()
        .any(|expected| reason.contains(expected))
    {
        return None;
    }
    if reason.contains(failpoint::PANIC) && reason.contains("may have acknowledged") {
        sometimes!("excuse: a node stops rather than discard what it may have acknowledged");
    } else if !(failing && reason.contains("the medium does not answer")
        || is_damaged && reason.contains("checksum")
        || is_removed && reason.contains("was removed from the cluster"))
    {
        return Some(format!("[{}] {reason}", Invariant::NoNeedlessStop));
    }
    None
}

/// Plays the run, and looks whether each node that stopped itself had a reason.
async fn judge(shape: Shape, kept: Kept) -> Report {
    usage::begin();
    knob::choose(shape.chosen_knobs.clone());
    let _logs = shape.script.map(|it| {
        script::begin(it.seed);
        conventions::encrypt();
        observations::begin()
    });
    let report = match shape.sole_focus {
        Some(sole_focus) => focus::alone(sole_focus, &shape).await,
        None => cluster(&shape, kept).await,
    };
    oracle::contracts::check();
    oracle::memory::check_needed_no_correction();
    wrong_rows::check_no_other(&shape);
    for name in shape.chosen_knobs.keys().filter(|_| shape.script.is_some()) {
        assert!(
            knob::changed().contains_key(name.as_str()),
            "the knob `{name}` was never read, or lacks that alternative"
        );
    }
    if let Some(needless) = fatals()
        .iter()
        .find_map(|fatal| needless(&shape, &fatal.reason))
    {
        panic!("{needless}");
    }
    Report {
        usage: usage::take(),
        ..report
    }
}

/// A cluster that has just been booted.
struct Booted {
    world: World,
    ledger: Arc<Ledger>,
    /// The faults of the shape that last for the whole run.
    _lasting_faults: [Option<recent::Disturbance>; 3],
}

/// Boots the machines of a shape, with the oracles that watch a run from its beginning.
fn boot(shape: &Shape) -> Booted {
    trace::event(format!(
        "{} operations, {} faults, {} shards",
        shape.operations.len(),
        shape.faults.len(),
        shape.shards
    ));
    access::forget();
    balancer::forget();
    byte_bounds::begin();

    let ledger = Arc::new(Ledger::default());
    ledger.promises().tolerance = oracle::never_early::TOLERANCE + shape.trusted_jump();
    ledger.promises().clock_behind = shape.behind();

    recent::watch();
    if shape.delays.is_some() {
        delays::watch_elections();
    }
    let lasting_faults = [
        shape.beyond.then(|| recent::begin("damage")),
        shape.disks.is_some().then(|| recent::begin("slow-disk")),
        (shape.loss > 0).then(|| recent::begin("loss")),
    ];

    let world = World::boot(shape, &ledger);
    oracle::contracts::begin(world.nodes.iter().map(|node| node.handle.id()).collect());

    Booted {
        world,
        ledger,
        _lasting_faults: lasting_faults,
    }
}

async fn cluster(shape: &Shape, kept: Kept) -> Report {
    let Booted {
        world,
        ledger,
        _lasting_faults,
    } = boot(shape);
    focus::watch_from_boot(shape, &world);

    if let Some(part) = shape.conformance_part {
        conformance::play(&world, &ledger, shape, part).await;
        return Report {
            logs: if kept.logs {
                recorded_log::of(&world)
            } else {
                Vec::new()
            },
            ..Report::default()
        };
    }
    if shape.script.is_none() {
        let mut work = Box::pin(work_and_verify(shape, &world, ledger, kept));

        // A discarded entry sets its workflow aside. Unless it is looked for before each step of the run, the hang or the
        // alarm that follows would be reported in its place.
        return poll_fn(|context| {
            if !shape.beyond {
                engine_bug::check_no_other(&world);
            }
            work.poll_unpin(context)
        })
        .await;
    }
    match select(
        pin!(scripted::serve(&world)),
        Box::pin(work_and_verify(shape, &world, ledger, kept)),
    )
    .await
    {
        Either::Left(_) => unreachable!("scripts are served for ever"),
        Either::Right((report, _)) => report,
    }
}

async fn work_and_verify(shape: &Shape, world: &World, ledger: Arc<Ledger>, kept: Kept) -> Report {
    let (
        Shape {
            shards, clients, ..
        },
        journal,
    ) = (shape, Arc::new(Journal::default()));
    if shape.access {
        access::begin(world).await;
    }
    let addresses = world.addresses();
    if shape.habits.versioned {
        let operator = Client::new(&addresses, 0, "operator");
        let begun = world
            .clients
            .spawn(async move { versions::make_current(&operator, BUILDS[0]).await });
        begun.await.expect("the operator lives");
    }
    let mut working = Vec::new();
    for number in 0..*clients {
        let own: Vec<Operation> = shape
            .operations
            .iter()
            .filter(|it| it.client == number)
            .cloned()
            .collect();
        let performer = Performer::new(&addresses, number, &journal, &ledger);
        working.push(world.clients.spawn(performer.perform(own)));
    }
    working.extend(
        shape
            .tenants
            .iter()
            .map(|tenant| world.clients.spawn(tenant.clone().work(addresses.clone()))),
    );
    let keeper = Client::new(&addresses, 0, "keeper");
    let copying = shape.backups.map(|span| {
        world.clients.spawn(backup::keep_making(
            keeper,
            Arc::clone(&ledger),
            world.disks(),
            *shards,
            span,
        ))
    });
    let operator = || Client::new(&addresses, 0, "operator");
    let observed = archive::Observed::default();
    if shape.archives {
        drop(world.clients.spawn(archive::begin(operator(), shape.level)));
        observed.begin(world, shape, &ledger);
    }
    let mut follower = standby::Follower::begin(world);
    let mut old_level = (shape.level < features::NEWEST).then(|| recent::begin("old-level"));
    let upgraded = shape.upgrades.then(|| {
        let old_level = old_level.take();
        world
            .clients
            .spawn(upgrade::finalize(operator()).map(move |()| drop(old_level)))
    });
    let promoted = shape.habits.versioned.then(|| {
        let promoting = versions::promote(operator(), world.workers.id(), Arc::clone(&ledger));
        [
            world.clients.spawn(promoting),
            world.clients.spawn(retirement::come_and_go(operator())),
        ]
    });
    let until = shape.healed_at() + PROBED_AFTER;
    let partners = shape
        .tenants
        .iter()
        .filter(|tenant| tenant.has_partner())
        .map(|tenant| partner::run(tenant.at));
    let mistakes = shape.outbox_mistakes.map(|it| it.order(&world.nodes));
    let breaking = join3(
        join_all(shape.faults.iter().map(|fault| fault.strike(world))),
        join_all(partners),
        join_all(mistakes),
    );
    let breaking = async {
        if shape.access {
            join(breaking, access::probe(world, until)).await;
        } else {
            breaking.await;
        }
    };
    let breaking = async {
        if shape.has_balancer {
            balancer::during(&world.clients, &addresses, Box::pin(breaking)).await;
        } else {
            breaking.await;
        }
    };
    if shape.probes {
        probing::during(world, 0, async {
            breaking.await;
            SimRuntime::sleep(PROBED_CALM).await;
        })
        .await;
    } else {
        breaking.await;
    }
    SimRuntime::sleep(shape.rest).await;
    if shape.disks.is_some() {
        // Still too slow for a vote that may take no longer than an election time-out, and fast enough for activities
        // that may take seconds.
        world.nodes.iter().for_each(|node| node.slow(STILL_SLOW));
    }
    if shape.loses_majority {
        let _loss = recent::begin("lost-disk");
        let Some((copy, left)) = lost_majority::lose(world, shape).await else {
            return Report::default();
        };
        let (_, runs) = go_on_in_another(
            shape,
            world,
            &ledger,
            &journal,
            &Source::Copy(&copy),
            Some(left),
        )
        .await;
        return Report::of_successor(shape, &journal, &runs);
    }
    if let Some(follower) = follower.take_if(|_| shape.promotes) {
        let _fence = recent::begin("fence");
        let taking_over = async {
            let tokens = world
                .clients
                .spawn(KeptTokens::take(operator()))
                .await
                .expect("the client lives");
            (
                tokens,
                standby::take_over(world, follower.end().await).await,
            )
        };
        let Some((tokens, (site, promotion))) = patiently(shape, taking_over).await else {
            return Report::default();
        };
        // After a planned switchover: all that the old cluster has acknowledged until now, long after its fence.
        let promised = match promotion.is_lossless {
            true => Arc::new(ledger.lasting()),
            false => observed.acknowledged.by(promotion.point.taken_ns, shape),
        };
        let source = Source::Standby(&site, promised);
        let (new, runs) = go_on_in_another(shape, world, &ledger, &journal, &source, None).await;
        let checking = tokens.check(
            Client::new(&new.addresses(), 0, "reader"),
            runs.clone(),
            promotion.is_lossless,
        );
        patiently(shape, new.clients.spawn(checking)).await;
        return Report::of_successor(shape, &journal, &runs);
    }
    trace::event("no more faults");
    ledger.promises().quiet_since = trace::now();
    let mut report = Report {
        faults: shape.faults.len(),
        ..Report::default()
    };
    if shape
        .script
        .is_some_and(|script| script.extent != Extent::Whole)
    {
        patiently(shape, join_all(working)).await;
        if kept.logs {
            report.logs = recorded_log::of(world);
        }
        return report;
    }
    let done = async {
        let repairing = repairs::repair_planted_losses(shape, world);
        let mut clients = pin!(join(join_all(working), repairing).map(|(ended, ())| ended));
        // An update of a workflow that is paused waits, and its client with it.
        let ended = match select(&mut clients, pin!(SimRuntime::sleep(GOES_ON_AFTER))).await {
            Either::Left((ended, _)) => ended,
            Either::Right(((), clients)) => {
                go_on(world, &ledger).await;
                clients.await
            }
        };
        ended
            .into_iter()
            .for_each(|client| client.expect("the client lives"));
        for operated in upgraded.into_iter().chain(promoted.into_iter().flatten()) {
            operated.await.expect("the operator lives");
        }
        trace::event("all clients are done");
        if !shape.beyond {
            oracle::memory::check_follows_rows(&world.nodes, !shape.faults.is_empty()).await;
            oracle::lost_messages::check_none_is_found(&world.nodes, world.shards);
        }
        let untidy = shape.tenants.iter().filter(|tenant| tenant.leaves_work());
        if untidy.clone().next().is_some() {
            world
                .nodes
                .iter()
                .filter(|node| node.is_up())
                .for_each(|node| world.check_rows(node));
        }
        join_all(untidy.map(|tenant| world.clients.spawn(tenant.clone().go_on(world.addresses()))))
            .await;
        if shape.access {
            access::check_polls_cancelled(world).await;
        }
        settle(world, &ledger).await
    };
    let Some(mut end) = patiently(shape, done).await else {
        return report.stopped();
    };
    if let Some(drawn) = shape.autoscaling {
        autoscaling::check(world, drawn).await;
    }
    if !shape.beyond && shape.disks.is_none() {
        probing::check_recovery(shape, world).await;
        oracle::timeliness::check_timers(&world.timeline, world.nodes.len(), &end.runs);
    }
    if verify(shape, world, &ledger, &journal, &end)
        .await
        .is_none()
    {
        return report.stopped();
    }
    if !shape.beyond {
        report.bytes = byte_bounds::check(shape, world).await;
        oracle::log_replay::check(
            &Vec::from_iter(world.nodes.iter().filter(|node| node.is_up())),
            world.groups(),
        )
        .await;
        let _gone = recent::begin("workers-die");
        world.kill_workers();
        oracle::memory::check_is_released(&world.nodes, !shape.faults.is_empty()).await;
        oracle::metrics::check(&world.nodes, world.groups(), shape.has_chaos).await;
        oracle::metrics::check_events(&end.runs, world.groups());
        divergence::check(shape, world).await;
        wrong_rows::check_split(shape, world).await;
        world.restart_workers();
        focus::after_recovery(shape, world).await;
    }
    // What was shown is still there after another power loss.
    drop(recent::begin("crash"));
    for node in world.nodes.iter().filter(|node| node.is_up()) {
        node.crash(Crash::Power);
        node.restart().await;
    }
    let Some(again) = patiently(shape, settle(world, &ledger)).await else {
        return report.stopped();
    };
    let (runs, mut again) = (std::mem::take(&mut end.runs), again.runs);
    again.sort_by(|a, b| a.execution.run_id.cmp(&b.execution.run_id));
    let mut before: Vec<&Run> = runs.iter().collect();
    before.sort_by(|a, b| a.execution.run_id.cmp(&b.execution.run_id));
    let same =
        before.len() == again.len() && before.iter().zip(&again).all(|(a, b)| a.raw == b.raw);
    ensure(same, Invariant::NothingForgotten, || {
        let changed = before
            .iter()
            .find(|run| !again.iter().any(|other| other.raw == run.raw));
        let changed = changed.map(|run| (&run.execution, run.events.len()));
        format!(
            "histories changed over a power loss: {} runs, then {}; {changed:?}",
            before.len(),
            again.len()
        )
    });
    if let Some(follower) = follower {
        // Without a full copy the standby cannot catch up, which would be the archive's fault and not its own.
        if let Some(bucket) = &world.bucket {
            bucket.stop_failing();
            archive::await_copy(bucket).await;
        }
        patiently(shape, async {
            standby::catch_up(follower.end().await).await
        })
        .await;
    }
    let archived = archive::examine(world, shape, &observed).await;
    // One new cluster takes the place of the old one.
    if let Some(copying) = copying
        && let Some(copy) = patiently(shape, copying)
            .await
            .map(|copy| copy.expect("the keeper lives"))
        && (archived.is_none() || draw(0..2) == 0)
    {
        go_on_in_another(shape, world, &ledger, &journal, &Source::Copy(&copy), None).await;
    } else if let Some((archive, point)) = archived {
        let source = Source::Archive(
            &archive,
            &point,
            observed.acknowledged.by(point.taken_ns, shape),
        );
        go_on_in_another(shape, world, &ledger, &journal, &source, None).await;
    }
    report.runs = runs.len();
    report.events = runs.iter().map(|run| run.events.len()).sum();
    report.tries = journal.all().len();
    report.coverage = coverage::take();
    if kept.logs {
        report.logs = recorded_log::of(world);
    }
    report
}

/// A new cluster is made of a backup or an archive, and everything in it completes. `left`: if it is what was left after a loss.
/// Answers that cluster and its runs.
async fn go_on_in_another(
    shape: &Shape,
    old: &World,
    told: &Ledger,
    journal: &Journal,
    source: &Source<'_>,
    left: Option<Remembered>,
) -> (World, Vec<Run>) {
    let ledger = match source {
        Source::Copy(copy) => Arc::clone(&copy.promised),
        Source::Archive(_, _, promised) | Source::Standby(_, promised) => Arc::clone(promised),
    };
    // How early timers fire is seen in the old cluster; here, clocks change with the machines.
    ledger.promises().tolerance = PATIENCE;
    ledger.allow(told);
    drop(recent::begin("restore"));
    let world = backup::restore(old, shape, source, &ledger).await;
    engine_bug::resume_in(&world);
    lost_majority::end_orphans(
        &world,
        left.iter().flat_map(|left| left.orphans.clone()).collect(),
    );
    // After the loss of a majority, shards are at different points, and a handler may have told a caller that has forgotten it.
    for tenant in shape
        .tenants
        .iter()
        .filter(|tenant| left.is_none() || tenant.leaves_work())
    {
        patiently(
            shape,
            world.clients.spawn(tenant.clone().go_on(world.addresses())),
        )
        .await;
    }
    let Some(End { runs, jobs }) = patiently(shape, settle(&world, &ledger)).await else {
        return (world, Vec::new());
    };
    trace::event("the restored cluster is looked at");
    verify_histories(shape, &ledger, journal, &runs);
    let apart = told.promises().tolerance;
    if let Some(left) = left {
        oracle::children::check_recovered(&runs, &left);
        oracle::schedules::check_recovered(&ledger, &runs, apart, &left);
    } else {
        oracle::children::check(&runs, None);
        oracle::external::check(&runs);
        oracle::schedules::check(&ledger, &runs, apart);
    }
    oracle::jobs::check(&jobs, &runs, false);
    verify_stored(shape, &world, &ledger, &runs).await;
    (world, runs)
}

/// Waits, but not for ever. None if a node refuses to go on and may.
async fn patiently<T>(shape: &Shape, work: impl Future<Output = T>) -> Option<T> {
    let (work, patience) = (
        pin!(work),
        pin!(SimRuntime::sleep(
            PATIENCE + shape.ahead() + shape.serial_calls_time()
        )),
    );
    if let Either::Left((done, _)) = select(work, patience).await {
        return Some(done);
    }
    let last = fatals().pop();
    // What is damaged may stay out of reach for ever. Only in `damage`, whose series counts these runs as stopped.
    if shape.beyond {
        return None;
    }
    violated(
        Invariant::EverythingCompletes,
        format!("not everything completed; the last stop: {last:?}"),
    )
}

/// Asks every oracle. None if a node refuses to go on when lists are read from it, and may.
async fn verify(
    shape: &Shape,
    world: &World,
    ledger: &Arc<Ledger>,
    journal: &Arc<Journal>,
    end: &End,
) -> Option<()> {
    let runs = &end.runs[..];
    verify_histories(shape, ledger, journal, runs);
    oracle::linearizable::check(&journal.all(), runs);
    oracle::children::check(runs, Some(ledger.promises().quiet_since));
    oracle::external::check(runs);
    if shape.habits.versioned {
        oracle::versions::check(runs);
        oracle::versions::check_ramps(runs, ledger);
        oracle::versions::check_drained(runs, ledger);
        let addresses = world
            .nodes
            .iter()
            .filter(|node| node.is_up())
            .map(|node| node.address)
            .collect();
        let checking = world
            .clients
            .spawn(retirement::check(addresses, Arc::clone(ledger)));
        patiently(shape, checking).await?.expect("the reader lives");
    }
    let apart = if world.nodes.len() > 1 {
        ledger.promises().tolerance
    } else {
        Duration::ZERO
    };
    oracle::schedules::check(ledger, runs, apart);
    oracle::jobs::check(&end.jobs, runs, true);
    verify_stored(shape, world, ledger, runs).await
}

/// What holds of histories in every cluster, also in one that has lost a part of its past.
fn verify_histories(shape: &Shape, ledger: &Ledger, journal: &Journal, runs: &[Run]) {
    for run in runs {
        if let Err(offence) = oracle::event_grammar::check(&run.events) {
            show(run);
            violated(
                Invariant::EventGrammar,
                format!("{:?}: {offence}", run.execution),
            );
        }
        result_follows_history(run);
        oracle::timeliness::check_timeouts(run);
    }
    oracle::acknowledged_effects::check(ledger, &journal.all(), runs, shape.level);
    oracle::chains::check(ledger, runs);
    oracle::updates::check(ledger, runs);
}

/// Holds lists and rows against the histories. None as for [`verify`].
async fn verify_stored(shape: &Shape, world: &World, ledger: &Ledger, runs: &[Run]) -> Option<()> {
    engine_bug::check_no_other(world);
    recorded_log::record_usage(world);
    let client = Client::new(&world.addresses(), 0, "reader");
    let copies = runs.to_vec();
    let checking = world.clients.spawn(async move {
        let listed = listed(&client).await;
        oracle::lists_follow_histories::check(&client, &listed, &copies).await;
    });
    patiently(shape, checking).await?.expect("the reader lives");
    let nodes: Vec<&SimNode> = world.nodes.iter().filter(|node| node.is_up()).collect();
    oracle::replicas_agree::check(&nodes, world.groups()).await;
    nodes
        .iter()
        .for_each(|node| oracle::slots::check(ledger, node, world.shards));
    splits::check_aborts(shape, world);
    let mut stored = 0;
    for group in 1..world.groups() {
        let holders = oracle::replicas_agree::holders(group, &nodes);
        let scanned: Vec<_> = holders
            .iter()
            .map(|node| oracle::state_follows_history::check(&node.disk, group))
            .collect();
        // They are equal, as was just shown.
        stored += scanned.first().copied().unwrap_or_default();
    }
    ensure(
        stored == runs.len(),
        Invariant::ListsFollowHistories,
        || format!("{stored} runs are stored and {} listed", runs.len()),
    );
    Some(())
}

fn show(run: &Run) {
    for event in &run.events {
        trace::event(format!(
            "{} {:?} {:?}",
            event.event_id,
            event.event_type(),
            event.attributes
        ));
    }
}

/// An activity answered what it always answers, and the result is what the activities answered.
fn result_follows_history(run: &Run) {
    use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
    let progress = Progress::of(&run.events);
    for (id, answer) in progress.answers() {
        ensure(
            answer == Plan::answer(id),
            Invariant::ResultFollowsHistory,
            || format!("activity {id} of {:?} answered {answer}", run.execution),
        );
    }
    if let Some(Event::WorkflowExecutionCompletedEventAttributes(it)) = run
        .events
        .last()
        .and_then(|event| event.attributes.as_ref())
    {
        let result = crate::conventions::text(it.result.as_ref());
        ensure(
            result == progress.result(),
            Invariant::ResultFollowsHistory,
            || {
                format!(
                    "{:?} has the result {result} instead of {}",
                    run.execution,
                    progress.result()
                )
            },
        );
    }
}
