//! An operator who fences the cluster and lifts the fence, and the check that a fenced cluster stands still.

pub mod contract;
pub mod failing_disk;
pub mod straggler;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::{FenceClusterRequest, GetClusterStatusRequest, ReleaseClusterRequest};
use mainstay_api::record::{FenceRecord, fence_record::Phase};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{Shard, kind_of_row};
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use mainstay_storage::StateStore;

use super::World;
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::violation::{Invariant, violated};

const LOOK_EVERY: Duration = Duration::from_millis(300);
/// Other faults may be active meanwhile.
const WITHIN: Duration = Duration::from_secs(240);
/// An archiver begins by reading every full copy's record. With many copies that hardly ever succeeds while a tenth of the requests fail,
/// which the client of a real store would retry.
const STORE_FAILS_FOR: Duration = Duration::from_secs(90);

/// Runs something as the operator.
pub async fn operate<T: Send + 'static, F>(
    world: &World,
    what: &str,
    work: impl FnOnce(Client) -> F,
) -> T
where
    F: Future<Output = T> + Send + 'static,
{
    let mut working = world
        .clients
        .spawn(work(Client::new(&world.addresses(), 0, "operator")));
    let mut ended = SimRuntime::timeout(STORE_FAILS_FOR, &mut working).await;
    if ended.is_err() {
        world.bucket.iter().for_each(|bucket| bucket.stop_failing());
        ended = SimRuntime::timeout(WITHIN - STORE_FAILS_FOR, working).await;
    }
    trace::event(format!("the operator has ended: {what}"));
    ended
        .unwrap_or_else(|_| violated(Invariant::OnePrimary, format!("{what} did not end")))
        .expect("the operator lives")
}

/// The fence, and whether the archive has everything up to it.
pub async fn status(operator: &Client) -> (FenceRecord, bool) {
    SimRuntime::sleep(LOOK_EVERY).await;
    let status = insist!(
        operator.admin,
        CALL_TIMEOUT,
        get_cluster_status,
        GetClusterStatusRequest {}
    )
    .unwrap_or_default();
    let fence = status.fence.unwrap_or_default();
    let is_archived = status
        .nodes
        .iter()
        .flat_map(|node| &node.archive)
        .any(|it| it.fenced_epoch == fence.epoch);
    (fence.clone(), is_archived && fence.phase() == Phase::Fenced)
}

/// Returns when the archive has everything.
pub async fn raise(operator: Client) {
    let request = FenceClusterRequest {
        drain_ms: draw(0..3) * 700,
    };
    // It is refused until the archive is open.
    loop {
        let is_accepted = insist!(operator.admin, CALL_TIMEOUT, fence_cluster, request).is_ok();
        if status(&operator).await.1 && is_accepted {
            return;
        }
    }
}

/// Returns whether the cluster works again. Otherwise a standby was promoted.
pub async fn lift(operator: Client, request: ReleaseClusterRequest) -> bool {
    loop {
        if insist!(operator.admin, CALL_TIMEOUT, release_cluster, request).is_err() {
            return false;
        }
        let (fence, _) = status(&operator).await;
        if fence.epoch > 0 && fence.phase() == Phase::Open {
            return true;
        }
    }
}

/// A switchover that is cancelled.
pub(super) async fn inject(world: &World, lasts: Duration) {
    operate(world, "the fence", raise).await;
    SimRuntime::sleep(lasts).await;
    let flag = draw(0..8);
    let request = ReleaseClusterRequest {
        force: flag == 0,
        without_archive: flag == 1,
        ..Default::default()
    };
    operate(world, "the release", |operator| lift(operator, request)).await;
}

/// The batches of history on all disks, by their keys without the shard, which a split may change.
pub fn histories(world: &World) -> BTreeSet<Vec<u8>> {
    let disks = world.disks();
    let of_disks = disks
        .iter()
        .map(|disk| histories_in(&disk.state(), world.groups()));
    of_disks.flatten().collect()
}

/// The same in one store, which has so many groups.
pub fn histories_in(state: &Arc<dyn StateStore>, groups: u32) -> BTreeSet<Vec<u8>> {
    let mut found = BTreeSet::new();
    for group in 1..groups {
        let (rows, from, to, _) = Shard::new(group, Arc::clone(state)).range();
        let scanned = rows.scan(&from, &to, &mut |key, _| {
            found.extend((kind_of_row(key) == "a part of a history").then(|| key[4..].to_vec()));
            true
        });
        scanned.expect("memory can be read");
    }
    found
}
