//! A cluster that is restored from a backup which was made amid a split, and is held until an operator releases it.
//!
//! The release must find each schedule in one shard. So it waits for frozen slots, and the held cluster must end a freeze,
//! and must not begin one.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::SplitRecord;
use mainstay_api::record::split_record::Phase;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_sim_runtime::{SimRuntime, delays, draw, marks, trace};
use mainstay_storage::StateStore;
use tokio::sync::oneshot;

use super::troubles::pick;
use super::{await_rest, await_task, draw_source, in_time, prepare_work};
use crate::client::Client;
use crate::fault::recent;
use crate::ledger::Ledger;
use crate::scenario::backup::{self, Copy, Source};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::workload::tenants::split_work::{SplitWork, Turns};
use crate::world::{World, splits};

const TURNS: u64 = 16;
const WORK_LASTS: Duration = Duration::from_millis(300);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The leader's task stands still for longer than a backup takes. It must go on some time, since it may stand amid a
/// proposal, for which the backup's write barrier waits.
const STALL: Duration = Duration::from_secs(90);
/// A single node that is free to do so has published or aborted a small split by then.
const HELD_FOR: Duration = Duration::from_secs(12);

/// How far the first split is in the rows of a whole cluster.
#[derive(Debug)]
struct Stage {
    split: SplitRecord,
    is_frozen: bool,
}

/// Returns the restored cluster, once its split is over and it has all acknowledged work.
pub(super) async fn restore_amid_split(shape: &Shape, old: &World, ledger: &Arc<Ledger>) -> World {
    let (source, moving) = draw_source(old);
    let work = prepare_work(shape, old, moving).await;
    let mut work = work_briefly(old, work).await;

    let outage = recent::begin("crash");
    in_time(shape, stall_split(old, source)).await;
    if draw(0..3) == 0 {
        in_time(shape, splits::abort(old, source)).await;
    }
    let copy = make_backup(shape, old, ledger).await;
    let backed_up = Stage::read(&copy.state);
    trace::event(format!("a cluster is restored at {backed_up:?}"));

    let held = backup::restore_held(old, shape, &Source::Copy(&copy)).await;
    SimRuntime::sleep(HELD_FOR).await;
    check_held(&backed_up, &Stage::read(&held.node.disk.state()));

    // The writers are their own workers.
    let world = in_time(shape, held.release(shape, ledger)).await;
    world.kill_workers();
    drop(outage);

    await_rest(shape, &world).await;
    let addresses = world.addresses();
    let finishing = async move {
        work.reconnect(&addresses);
        work.finish().await;
    };
    await_task(shape, &world, finishing).await;
    world
}

/// The work ends before the backup, which then has all that was acknowledged.
async fn work_briefly(world: &World, work: SplitWork) -> SplitWork {
    let turns = Turns::new();
    turns.grant(TURNS);
    let working = world.clients.spawn(work.work(turns.clone()));

    SimRuntime::sleep(WORK_LASTS).await;
    turns.end();
    working.await.expect("the writers live")
}

/// Has a shard split, and returns when the leader's task stands still at a drawn step.
async fn stall_split(world: &World, source: u32) {
    let step = pick(&[
        splits::BEFORE_FREEZE,
        splits::BEFORE_FREEZE,
        splits::FROZEN,
        splits::BEFORE_COMMIT,
        splits::AFTER_COMMIT,
    ]);
    let (tell, told) = oneshot::channel();
    let mut tell = Some(tell);
    marks::break_at(step, move |_| {
        delays::hang_running_task(trace::now() + STALL);
        let _is_awaited = tell.take().map(|tell| tell.send(()));
        true
    });

    // It is refused while a replica moves.
    while splits::known_splits(world).is_empty() && splits::split(world, source).await.is_none() {
        SimRuntime::sleep(RETRY_AFTER).await;
    }
    told.await.expect("the breakpoint stays until it acts");
}

async fn make_backup(shape: &Shape, world: &World, ledger: &Arc<Ledger>) -> Copy {
    let operator = Client::new(&world.addresses(), 0, "operator");
    let ledger = Arc::clone(ledger);
    let making = async move {
        loop {
            if let Some(copy) = backup::make(&operator, Arc::clone(&ledger)).await {
                return copy;
            }
            SimRuntime::sleep(RETRY_AFTER).await;
        }
    };
    await_task(shape, world, making).await
}

impl Stage {
    fn read(state: &Arc<dyn StateStore>) -> Self {
        let shard = |group| Shard::new(group, Arc::clone(state));
        let table = shard(METADATA_GROUP).splits().expect("the rows are sound");
        let split = table.splits.into_iter().next().expect("it was decided");

        let serving = shard(split.source).serving().expect("the rows are sound");
        Self {
            is_frozen: serving.has_left_to(split.target),
            split,
        }
    }
}

fn check_held(backed_up: &Stage, held: &Stage) {
    let describe = |what: &str| format!("a held cluster {what}: {backed_up:?} has become {held:?}");

    if backed_up.split.is_aborted() {
        ensure(
            held.split.phase() == Phase::Aborted,
            Invariant::EverythingCompletes,
            || describe("does not carry out an abort"),
        );
    } else if backed_up.is_frozen {
        ensure(
            held.split.is_published() || !held.is_frozen,
            Invariant::EverythingCompletes,
            || describe("keeps slots frozen"),
        );
    } else {
        ensure(!held.is_frozen, Invariant::SlotsHaveOneShard, || {
            describe("moves slots")
        });
    }
}
