//! An archive gets its restore points and full copies in time, and loses what has expired. No restore point or backup is dated
//! before something that it holds.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, select};
use mainstay_api::admin::BackupPoint;
use mainstay_backup::archive::{Archive, Copy};
use mainstay_base::mark::Fact;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{SimRuntime, draw};
use serde_json::json;

use super::{CalmCluster, demand};
use crate::client::Client;
use crate::oracle::{contracts, restore_points};
use crate::play::focus::caller::data_of;
use crate::scenario::{archive, backup};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::world::bucket::ADDRESS;

/// The longest intervals of a simulated archiver, with the time for an upload.
const RESTORE_POINT_WITHIN: Duration = Duration::from_secs(2 + 3);
const COPY_WITHIN: Duration = Duration::from_secs(8 + 5);
/// Enough log to count as a change within the shortest interval of full copies.
const SIGNAL_BYTES: u64 = 1 << 10;
const SIGNAL_EVERY: Duration = Duration::from_millis(200);
/// How far a clock drifts during such a run.
const DRIFT_NS: i64 = 30_000_000;

/// The true time at which each command was first applied, by group and index.
type AppliedAt = BTreeMap<(u32, u64), i64>;

pub(super) async fn check_archive(cluster: &CalmCluster<'_>, shape: &Shape) {
    let world = cluster.world;
    let bucket = world.bucket.as_ref().expect("the cluster has a store");
    bucket.stop_failing();
    let applied_at = watch_applies();

    let keep = Duration::from_secs(draw(1..4));
    let request = json!({"archive": {"address": ADDRESS, "keep_s": keep.as_secs()}});
    cluster.caller.change("PutArchive", request).await;
    let archive = archive::await_copy(bucket).await;

    let id = "archived";
    cluster.caller.start(id, json!({})).await;
    let signals = async {
        loop {
            cluster.caller.signal(id, &data_of(SIGNAL_BYTES)).await;
            SimRuntime::sleep(SIGNAL_EVERY).await;
        }
    };
    select(pin!(signals), pin!(demand_progress(&archive, keep))).await;

    let behind_ns = shape.clocks.iter().map(|(offset, _)| -offset).max();
    let tolerance_ns = behind_ns.unwrap_or(0) + DRIFT_NS;
    for point in world.archivers.points() {
        check_time_of_point(&point, &applied_at.borrow(), tolerance_ns);
    }
}

/// While the cluster writes all the time.
async fn demand_progress(archive: &Archive, keep: Duration) {
    demand_restore_point(archive).await;
    let second = demand_copy_after(archive, SimRuntime::wall_clock().as_nanos()).await;
    demand_restore_point(archive).await;

    // Once the retention begins after the second copy, the first one is needed no more. Each new copy ends such ones.
    let expires_ns = second.taken_ns + keep.as_nanos() as i64;
    let mut newest = second.clone();
    while newest.taken_ns <= expires_ns {
        newest = demand_copy_after(archive, newest.taken_ns).await;
    }
    demand(COPY_WITHIN, async || {
        let copies = archive.copies().await.map_err(|it| it.to_string())?;
        match copies.iter().find(|copy| copy.taken_ns < second.taken_ns) {
            Some(copy) => Err(format!("the full copy {} has not expired", copy.name)),
            None => Ok(()),
        }
    })
    .await;
}

async fn demand_restore_point(archive: &Archive) {
    let now_ns = SimRuntime::wall_clock().as_nanos();
    demand(RESTORE_POINT_WITHIN, async || {
        let end = archive.end().await.map_err(|it| it.to_string())?;
        match end {
            Some(end) if end.is_complete && end.taken_ns >= now_ns => Ok(()),
            _ => Err(format!("the archive does not reach {now_ns}: {end:?}")),
        }
    })
    .await;
}

async fn demand_copy_after(archive: &Archive, after_ns: i64) -> Copy {
    demand(COPY_WITHIN, async || {
        let mut copies = archive.copies().await.map_err(|it| it.to_string())?;
        let newest = copies.pop().filter(|copy| copy.taken_ns > after_ns);
        newest.ok_or_else(|| format!("the archive has no full copy after {after_ns}"))
    })
    .await
}

fn watch_applies() -> Rc<RefCell<AppliedAt>> {
    let applied_at = Rc::<RefCell<AppliedAt>>::default();
    let recorded = Rc::clone(&applied_at);

    // The listener runs on a node, whose own wall clock is off.
    let origin_ns = SimRuntime::wall_clock().as_nanos() - elapsed_ns();
    contracts::listen(move |_, fact| {
        if let Fact::Applied { group, index } = fact {
            let mut recorded = recorded.borrow_mut();
            recorded
                .entry((group, index))
                .or_insert(origin_ns + elapsed_ns());
        }
    });
    applied_at
}

fn elapsed_ns() -> i64 {
    mainstay_sim_runtime::trace::now().as_nanos() as i64
}

/// A restore to the time of this point must bring back nothing that happened later.
fn check_time_of_point(point: &BackupPoint, applied_at: &AppliedAt, tolerance_ns: i64) {
    for group in &point.groups {
        let mut held = applied_at.range((group.group, 0)..=(group.group, group.applied));
        let Some((entry, at_ns)) = held.next_back() else {
            continue;
        };
        ensure(
            *at_ns <= point.taken_ns + tolerance_ns,
            Invariant::DueDecisionsAreMade,
            || format!("{point:?} has the entry {entry:?}, which was applied at {at_ns}"),
        );
    }
}

/// Through each node, right after all shards have written. The clocks of their leaders may be ahead of that node's.
pub(super) async fn check_times_of_backups(cluster: &CalmCluster<'_>) {
    let world = cluster.world;
    let all_slots = (1..world.groups()).map(|shard| cluster.slots_of(shard));
    // The shard of an aborted split has no slots.
    let served = all_slots.filter(|slots| !slots.is_empty());
    let ids = Vec::from_iter(served.map(|slots| cluster.id_in(&slots)));
    join_all(ids.iter().map(|id| cluster.caller.start(id, json!({})))).await;

    for node in world.running_nodes() {
        join_all(ids.iter().map(|id| cluster.caller.signal(id, ""))).await;
        let operator = Client::new(&[world.nodes[node].address], 0, "operator");
        let making = async move { backup::make(&operator, Arc::default()).await };

        // The write barrier of an archive may have come between.
        if let Some(copy) = world.clients.spawn(making).await.expect("the client lives") {
            let invariant = Invariant::DueDecisionsAreMade;
            restore_points::check_time(&copy.point, &copy.state, invariant);
        }
    }
    join_all(ids.iter().map(|id| cluster.caller.terminate(id))).await;
}
