//! Shards that are split amid writes of every kind of row, while something goes wrong at any step.
//!
//! `oracle::split_steps` checks each step as it is committed. The work checks what clients see.

mod engine_bugs;
mod episode;
mod restored;
mod troubles;

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join;
use mainstay_api::admin::{GetClusterStatusResponse, alarm};
use mainstay_api::record::SplitRecord;
use mainstay_base::features;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use crate::fault::recent;
use crate::ledger::Ledger;
use crate::oracle::{self, replicas_agree, slots, split_steps};
use crate::play::{self, Report, wrong_rows};
use crate::shape::{Shape, WrongRow};
use crate::violation::{Invariant, ensure};
use crate::workload::tenants::split_work::{SplitWork, Victim};
use crate::world::{World, engine_bug, membership, splits};
use episode::Episode;
use troubles::{Harm, Trouble};

/// The knob that lets a few long keys be more than a split can track.
const TRACKED_BYTES: &str = "split: bytes of changed keys";
/// The knob that shortens the timeout of a freeze to five seconds.
const FREEZE_TIMEOUT: &str = "split: timeout of the freeze";
/// How long a node may take to get its share of leaderships back.
const LOOKS_FOR_LEADERSHIP: u32 = 4;
const LOOK_FOR_LEADERSHIP_EVERY: Duration = Duration::from_secs(10);

/// What a run has, beside the work and what its shape says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plot {
    /// So many splits with troubles. A later one meets what an earlier one has left: a retired shard, a base of sequences,
    /// or a stalled leader.
    Splits(u64),
    /// One such split, of slots with a workflow that is set aside.
    SetAside,
    /// One split whose only trouble is an entry that both followers discard.
    DiscardAtFollowers,
    /// One split whose leader dies after the commit, so that a discard gets no verdict.
    DiscardAfterCommit,
    /// One split whose only trouble is a row that cannot be copied, as by a bug of splits.
    UncopyableRow,
    /// One split after whose commit no replica has the committed digest.
    LostDigest,
    /// One split that meets a row which does not decode, until that is repaired.
    UndecodableRow,
    /// A split whose leader is replaced while it waits for digests, and then one that this node must lead.
    FormerLeader,
}

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = play::boot(shape);
    let world = &booted.world;
    split_steps::watch(world.disks(), &world.clients);

    // The writers are their own workers.
    world.kill_workers();
    world.await_founding().await;
    membership::await_full_voters(world, 0).await;

    if shape.wrong_row.is_none() && draw(0..10) == 0 {
        let restored = restored::restore_amid_split(shape, world, &booted.ledger).await;
        check_rows(&restored, &booted.ledger);
        return Report::default();
    }

    let plot = draw_plot(shape);
    let faults = split_amid_work(shape, world, plot).await;
    if shape.wrong_row.is_none() {
        check_rows(world, &booted.ledger);
    }
    if shape.wrong_row.is_none() && matches!(plot, Plot::Splits(_) | Plot::FormerLeader) {
        check_no_alarm(world).await;
    }
    engine_bug::check_no_other(world);
    Report {
        faults,
        ..Report::default()
    }
}

/// The splits of the usual work are held to the contract.
pub(super) fn watch_run(world: &World) {
    split_steps::watch(world.disks(), &world.clients);
}

/// Where nothing speaks against it, a run gets one more split, with the work and the troubles of the scenario.
pub(super) async fn after_recovery(shape: &Shape, world: &World) {
    // A planted row would fail the checks of a crashed node's rows, and the autoscaler would ask for splits of its own. The
    // oracles of a backup or an archive expect the usual work alone, and the writers expect no chaos.
    let is_kept_apart = shape.wrong_row.is_some()
        || shape.has_chaos
        || shape.autoscaling.is_some()
        || shape.archives
        || shape.backups.is_some();
    let has_features = shape.level >= features::AUTO_SCALING;
    // A node that was removed cannot be a victim.
    let bears_troubles = world.nodes.iter().all(SimNode::is_up);

    if !is_kept_apart && has_features && bears_troubles {
        split_amid_work(shape, world, Plot::Splits(1)).await;
    }
}

fn draw_plot(shape: &Shape) -> Plot {
    // Under delays, the next leader could hand the copy over before the rows are changed.
    let has_timely_commit = shape.level >= features::ABORTABLE_SPLITS && shape.delays.is_none();
    match shape.wrong_row {
        Some(WrongRow::Untracked) if draw(0..2) == 0 => return Plot::UncopyableRow,
        Some(WrongRow::Untracked) if has_timely_commit && draw(0..2) == 0 => {
            return Plot::LostDigest;
        }
        Some(_) => return Plot::Splits(1),
        None => {}
    }

    // Delays could change the leader, and then any two replicas might discard the entry.
    let has_steady_leader = shape.clocks.len() == 3 && shape.delays.is_none();
    match draw(0..14) {
        0 => Plot::SetAside,
        1 | 2 if has_steady_leader => Plot::DiscardAtFollowers,
        3 if has_steady_leader => Plot::FormerLeader,
        // A snapshot that is on its way could bring the row back after its repair.
        4 if shape.purges.is_none() => Plot::UndecodableRow,
        5 if has_steady_leader && has_timely_commit => Plot::DiscardAfterCommit,
        _ => Plot::Splits(troubles::pick(&[1, 1, 2, 2, 2, 3])),
    }
}

/// Plays the splits of a plot, and checks the work. Returns the number of troubles.
async fn split_amid_work(shape: &Shape, world: &World, plot: Plot) -> usize {
    trace::event(format!("the plot of the splits: {plot:?}"));
    let (source, moving) = draw_source(world);
    let work = prepare_work(shape, world, moving.clone()).await;
    split_steps::watch_repeats(world.disks(), &world.clients);

    let played = match plot {
        Plot::Splits(count) => play_splits(shape, world, work, source, count).await,
        Plot::SetAside => {
            let victim = engine_bugs::set_aside(shape, world, moving).await;
            let played = play_splits(shape, world, work, source, 1).await;
            engine_bugs::resume(shape, world, victim).await;
            played
        }
        Plot::DiscardAtFollowers => play_with_discard(shape, world, work, source, moving).await,
        Plot::UncopyableRow => play_with_uncopyable_row(shape, world, work, source, moving).await,
        Plot::DiscardAfterCommit => {
            play_with_late_discard(shape, world, work, source, moving).await
        }
        Plot::LostDigest => play_with_lost_digest(shape, world, work, source).await,
        Plot::UndecodableRow => play_with_undecodable_row(shape, world, work, source).await,
        Plot::FormerLeader => play_with_former_leader(shape, world, work, source).await,
    };

    await_rest(shape, world).await;
    oracle::memory::check_follows_rows(&world.nodes, true).await;
    await_task(shape, world, played.work.finish()).await;
    check_refusals(world).await;
    if plot != Plot::UncopyableRow {
        check_replicas(shape, world, &played.last_split).await;
    }
    played.trouble_count
}

/// Draws one of the first shards. Returns it with the slots that its split would move.
fn draw_source(world: &World) -> (u32, Range<u32>) {
    let source = 1 + draw(0..world.shards.into()) as u32;
    let table = slots::table(&world.nodes[0].disk, world.shards);
    let (from, to) = table.half_of(source).expect("it has many slots");
    (source, from..to)
}

async fn prepare_work(shape: &Shape, world: &World, moving: Range<u32>) -> SplitWork {
    let has_long_ids = shape.chosen_knobs.contains_key(TRACKED_BYTES) && draw(0..2) == 0;
    let preparing = SplitWork::prepare(world.addresses(), moving, has_long_ids);
    await_task(shape, world, preparing).await
}

/// What the splits of a run have come to.
struct Played {
    work: SplitWork,
    last_split: SplitRecord,
    trouble_count: usize,
}

async fn play_splits(
    shape: &Shape,
    world: &World,
    mut work: SplitWork,
    mut source: u32,
    mut count: u64,
) -> Played {
    let mut trouble_count = 0;
    loop {
        // A split that has timed out gets another try, which nothing disturbs.
        let is_retry = count == 0;
        let troubles = if is_retry {
            Vec::new()
        } else {
            draw_troubles(shape, world)
        };
        count = count.saturating_sub(1);
        trouble_count += troubles.len();

        // The troubles of an earlier split may have ended at this very moment.
        let began = trace::now() + Duration::from_nanos(1);
        let episode = Episode::new(shape, world, source);
        let split;
        (work, split) = in_time(shape, episode.play(work, &troubles, shape.wrong_row)).await;

        let has_timed_out = split.abort.as_ref().is_some_and(|abort| !abort.by_operator);
        ensure(
            !has_timed_out || !episode.is_calm_since(began),
            Invariant::EverythingCompletes,
            || format!("a split has timed out in a calm cluster: {split:?}"),
        );

        let deserves_retry = has_timed_out && !is_retry && shape.wrong_row.is_none();
        if count == 0 && !deserves_retry {
            return Played {
                work,
                last_split: split,
                trouble_count,
            };
        }

        // Most writers' workflows are in the half that has moved.
        let follows = split.is_published() && draw(0..3) != 0;
        source = if follows { split.target } else { split.source };
    }
}

async fn play_with_discard(
    shape: &Shape,
    world: &World,
    work: SplitWork,
    source: u32,
    moving: Range<u32>,
) -> Played {
    let starting = Victim::start(world.addresses(), moving, None);
    let victim = await_task(shape, world, starting).await;

    let discarding = engine_bugs::discard_at_followers(world, &victim);
    let episode = Episode::new(shape, world, source);
    let playing = join(episode.play(work, &[], None), discarding);
    let ((work, last_split), is_acknowledged) = in_time(shape, playing).await;

    membership::await_full_voters(world, 0).await;
    if is_acknowledged {
        await_task(shape, world, victim.check_signal()).await;
    }
    Played {
        work,
        last_split,
        trouble_count: 1,
    }
}

async fn play_with_late_discard(
    shape: &Shape,
    world: &World,
    work: SplitWork,
    source: u32,
    moving: Range<u32>,
) -> Played {
    let table = slots::table(&world.nodes[0].disk, world.shards);
    let staying = table.slots_of(source).start..moving.start;
    let starting = Victim::start(world.addresses(), staying, None);
    let victim = await_task(shape, world, starting).await;

    let episode = Episode::new(shape, world, source);
    let discarding = engine_bugs::discard_after_commit(&episode, victim);
    let playing = join(episode.play(work, &[], None), discarding);
    let ((work, last_split), ()) = in_time(shape, playing).await;

    membership::await_full_voters(world, 0).await;
    Played {
        work,
        last_split,
        trouble_count: 1,
    }
}

/// A copy that stays wrong is never handed over in silence, and does not keep its slots frozen for good.
async fn play_with_uncopyable_row(
    shape: &Shape,
    world: &World,
    work: SplitWork,
    source: u32,
    moving: Range<u32>,
) -> Played {
    let _damage = recent::begin("damage");
    wrong_rows::plant_uncopyable_row(world, source, moving);
    let episode = Episode::new(shape, world, source);
    let (work, last_split) = in_time(shape, episode.play(work, &[], None)).await;

    // A rival operator may have had another shard split.
    if last_split.source == source && last_split.is_published() {
        let can_abort = shape.level >= features::ABORTABLE_SPLITS;
        let has_alarm = in_time(shape, has_alarm(world, last_split.target)).await;
        ensure(!can_abort && has_alarm, Invariant::SplitsKeepRows, || {
            format!("a wrong copy is handed over; with an alarm: {has_alarm}; {last_split:?}")
        });
    }
    Played {
        work,
        last_split,
        trouble_count: 1,
    }
}

/// No abort can end the freeze any more, so the majority's rows are handed over, with an alarm.
async fn play_with_lost_digest(
    shape: &Shape,
    world: &World,
    work: SplitWork,
    source: u32,
) -> Played {
    let _damage = recent::begin("damage");
    let changing = wrong_rows::change_all_rows_after_commit(world);
    let episode = Episode::new(shape, world, source);
    let playing = join(episode.play(work, &[], None), changing);
    let ((work, last_split), ()) = in_time(shape, playing).await;

    if last_split.is_published() {
        let has_alarm = in_time(shape, has_alarm(world, last_split.target)).await;
        ensure(has_alarm, Invariant::SplitsKeepRows, || {
            format!("other rows than the committed ones are handed over in silence: {last_split:?}")
        });
    }
    Played {
        work,
        last_split,
        trouble_count: 1,
    }
}

/// The split must not take that row for the end of the rows. The contract would miss those behind it in the new shard.
async fn play_with_undecodable_row(
    shape: &Shape,
    world: &World,
    work: SplitWork,
    source: u32,
) -> Played {
    let damage = recent::begin("damage");
    let repair = wrong_rows::plant_undecodable_row(world, source);
    let repairing = async {
        SimRuntime::sleep(Duration::from_millis(draw(1_000..5_000))).await;
        repair();
        drop(damage);
    };

    let episode = Episode::new(shape, world, source);
    let playing = join(episode.play(work, &[], None), repairing);
    let ((work, last_split), ()) = in_time(shape, playing).await;
    Played {
        work,
        last_split,
        trouble_count: 1,
    }
}

/// A node leads one split at a time, so it must have given the first one up.
async fn play_with_former_leader(
    shape: &Shape,
    world: &World,
    work: SplitWork,
    source: u32,
) -> Played {
    let former_leader = splits::leader_of(world, source).await;
    let troubles = [Trouble::unanswered_leader()];
    let episode = Episode::new(shape, world, source);
    let (work, _) = in_time(shape, episode.play(work, &troubles, None)).await;

    let next_source = await_shard_led_by(world, former_leader).await;
    trace::event(format!("the former leader leads shard {next_source:?}"));
    let episode = Episode::new(shape, world, next_source.unwrap_or(source));
    let (work, last_split) = in_time(shape, episode.play(work, &[], None)).await;
    Played {
        work,
        last_split,
        trouble_count: 1,
    }
}

/// Returns a shard with slots that this node leads. None if the balancing of leaders gives it none.
async fn await_shard_led_by(world: &World, node_id: Option<u64>) -> Option<u32> {
    for _ in 0..LOOKS_FOR_LEADERSHIP {
        for shard in slots::table(&world.nodes[0].disk, world.shards).serving() {
            if splits::leader_of(world, shard).await == node_id {
                return Some(shard);
            }
        }
        SimRuntime::sleep(LOOK_FOR_LEADERSHIP_EVERY).await;
    }
    None
}

async fn has_alarm(world: &World, group: u32) -> bool {
    loop {
        let status = membership::status(world).await;

        // A node that is late leaves its alarms out.
        let is_complete = |status: &GetClusterStatusResponse| {
            status.nodes.iter().all(|node| !node.groups.is_empty())
        };
        if let Some(status) = status.filter(is_complete) {
            let mut alarms = status.nodes.iter().flat_map(|node| &node.alarms);
            return alarms.any(|alarm| alarm.group == group);
        }
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }
}

fn draw_troubles(shape: &Shape, world: &World) -> Vec<Trouble> {
    let mut troubles = Vec::new();
    match shape.wrong_row {
        // The loss of the leader is trouble enough, and another one could resume that leader before it is killed.
        Some(wrong_row) if wrong_rows::loses_leader(wrong_row) => return troubles,
        // Without the leader's digest the others have no majority, so only its commit can end the freeze.
        Some(WrongRow::InFollower) if draw(0..2) == 0 => return Trouble::late_commit(false),
        Some(_) if world.nodes.len() > 2 && draw(0..3) == 0 => {
            troubles.push(Trouble::outage_of_follower())
        }
        _ => {}
    }

    // One run in ten is about nothing else, since two troubles must meet for it.
    if shape.seed % 10 == 5 && shape.wrong_row.is_none() && world.nodes.len() > 2 {
        return Trouble::overtaken_leader();
    }

    // Another trouble could take the majority that a deaf leader leaves.
    let bears_deaf_leader = shape.wrong_row.is_none() && world.nodes.len() > 2;
    match draw(0..12) {
        0 if bears_deaf_leader => return Trouble::late_commit(draw(0..3) != 0),
        1 if troubles.is_empty() => return Trouble::messages_across_freeze(),
        _ => {}
    }

    let times_out_soon = shape.chosen_knobs.contains_key(FREEZE_TIMEOUT);
    let has_timely_followers = world.nodes.len() > 2 && shape.delays.is_none();
    if times_out_soon && has_timely_followers && troubles.is_empty() && draw(0..8) == 0 {
        return vec![Trouble::long_freeze()];
    }

    let count = troubles::pick(&[0, 1, 1, 2, 2, 3, 4]);
    while troubles.len() < count {
        let trouble = Trouble::draw(world.nodes.len());
        let is_outage = |trouble: &Trouble| trouble.harm == Harm::Outage;
        let loses_majority = is_outage(&trouble) && troubles.iter().any(is_outage);
        let meets_wrong_row = shape.wrong_row.is_some() && trouble.harm.checks_rows();
        if !loses_majority && !meets_wrong_row {
            troubles.push(trouble);
        }
    }
    troubles
}

/// Waits for something that must end.
async fn in_time<T>(shape: &Shape, work: impl Future<Output = T>) -> T {
    let ended = play::patiently(shape, work).await;
    ended.expect("nothing is damaged beyond repair")
}

/// Runs a task on the clients' machine. It must end in time.
async fn await_task<T: Send + 'static>(
    shape: &Shape,
    world: &World,
    task: impl Future<Output = T> + Send + 'static,
) -> T {
    let ended = in_time(shape, world.clients.spawn(task)).await;
    ended.expect("the client lives")
}

/// Waits until all nodes know that no split is under way. A request that came late may have begun another one.
async fn await_rest(shape: &Shape, world: &World) {
    let resting = async {
        while world.is_split_under_way() {
            SimRuntime::sleep(Duration::from_secs(1)).await;
        }
    };
    in_time(shape, resting).await;
}

async fn check_replicas(shape: &Shape, world: &World, last_split: &SplitRecord) {
    // A wrong replica of the source may stay wrong until replicas are next compared: it deletes other rows with each entry.
    if let Some(wrong_row) = shape.wrong_row {
        return wrong_rows::check_new_shard(world, wrong_row, last_split);
    }

    membership::await_full_voters(world, 0).await;
    let nodes = Vec::from_iter(world.nodes.iter().filter(|node| node.is_up()));
    replicas_agree::check(&nodes, world.groups()).await;
}

/// An alarm of divergence makes an operator look for lost data, so a sound split raises none.
async fn check_no_alarm(world: &World) {
    let status = membership::status(world).await.unwrap_or_default();
    let mut alarms = status.nodes.iter().flat_map(|node| &node.alarms);
    let alarm = alarms.find(|alarm| alarm.kind() == alarm::Kind::Divergence);
    ensure(alarm.is_none(), Invariant::SplitsKeepRows, || {
        format!("no replica was wrong, and there is {alarm:?}")
    });
}

/// A shard that has no slots cannot be split, and has no split to abort.
async fn check_refusals(world: &World) {
    let known = splits::known_splits(world);
    let retired = known.iter().rfind(|split| split.is_aborted());
    let shard = retired.map_or(world.groups() + 1, |split| split.target);

    let accepted = if draw(0..2) == 0 {
        splits::split(world, shard).await
    } else {
        splits::abort(world, shard).await
    };
    ensure(accepted.is_none(), Invariant::SlotsHaveOneShard, || {
        format!("shard {shard} has no slots, and a request is answered with {accepted:?}")
    });
}

/// Each shard has only rows of its own slots, and `mainstay data check` finds its indexes and counters right.
fn check_rows(world: &World, ledger: &Ledger) {
    if world.is_split_under_way() {
        return;
    }

    // The replicas are equal, so one node stands for all.
    let node = &world.nodes[draw(0..world.nodes.len() as u64) as usize];
    slots::check(ledger, node, world.shards);
    for group in 1..world.groups() {
        if replicas_agree::holders(group, &[node]).is_empty() {
            continue;
        }

        let audit = Shard::new(group, node.disk.state()).audit(&mut |_| {});
        ensure(audit.problems.is_empty(), Invariant::SplitsKeepRows, || {
            format!("after splits, shard {group} has {:?}", audit.problems)
        });
    }
}
