//! A split that is decided while restore points are taken. It goes on beside the rest of the story.
//!
//! The archiver's own restore points seldom fall into that moment, and its node is seldom behind. So more of them are asked for here.

use std::cell::Cell;

use futures_util::future::join;
use mainstay_api::admin::SplitShardRequest;
use mainstay_api::log::{Entry, command::Op};
use mainstay_shard::METADATA_GROUP;
use mainstay_sim_runtime::{Crash, Disk, draw};
use prost::Message;

use super::primary::{Primary, sleep_millis};
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::violation::{Invariant, ensure};
use crate::world::World;
use crate::world::fence::{operate, straggler};

/// Does nothing amid faults.
pub(super) async fn begin(primary: &Primary<'_>) {
    if !primary.is_calm {
        return;
    }

    let world = primary.world;
    let laggard = hang_metadata_of_follower(world).await;
    let is_decided = Cell::new(false);

    let decide = async {
        let request = SplitShardRequest {
            shard: 1 + draw(0..u64::from(world.shards)) as u32,
        };
        let ask = async move |operator: Client| {
            insist!(operator.admin, CALL_TIMEOUT, split_shard, request).is_ok()
        };
        let is_accepted = operate(world, "the split", ask).await;
        is_decided.set(true);
        is_accepted
    };
    let take_restore_points = async {
        while !is_decided.get() {
            take_restore_point(world, 0).await;
            sleep_millis(draw(0..2)).await;
        }
    };
    let (is_accepted, ()) = join(decide, take_restore_points).await;

    // As an archiver does that was deposed a moment ago.
    if let Some(node) = laggard {
        take_restore_point(world, node).await;
        world.nodes[node].crash(Crash::Process);
        world.restart(node).await;
    }

    if is_accepted {
        check_restore_points_have_new_shard(world);
    }
    primary.await_work("during a split").await;
}

/// Returns the node that will not hear of the split, if there is one.
async fn hang_metadata_of_follower(world: &World) -> Option<usize> {
    let node = world.nodes.len() - 1;
    if node == 0 || straggler::leads_metadata(world, node).await {
        return None;
    }

    straggler::hang_metadata_apply(world, node).await;
    Some(node)
}

/// It may be refused. If not, it is among those that [`World::archivers`] knows.
async fn take_restore_point(world: &World, node: usize) {
    let Some(source) = world.archivers.source(node as u8 + 1) else {
        return;
    };
    let taking = async move { source.archive_restore_point().await };
    let _refused = world.nodes[node].handle.spawn(taking).await;
}

/// A restore point whose metadata names a shard has that shard too, or a cluster that is restored to it would lack those workflows.
fn check_restore_points_have_new_shard(world: &World) {
    let Some(decided_at) = index_of_split(&world.nodes[0].disk) else {
        return;
    };

    let new_shard = world.shards + 1;
    for point in world.archivers.points() {
        let applied = |group| Some(point.groups.iter().find(|it| it.group == group)?.applied);
        let names_new_shard = applied(METADATA_GROUP) >= Some(decided_at);

        ensure(
            !names_new_shard || applied(new_shard).is_some(),
            Invariant::RestorePointsAreWhole,
            || format!("entry {decided_at} has added shard {new_shard}, which {point:?} lacks"),
        );
    }
}

/// The entry of the metadata group that has decided the first split. None if it was purged.
fn index_of_split(disk: &Disk) -> Option<u64> {
    let log = disk.log().entries(METADATA_GROUP, 0..u64::MAX).ok()?;

    log.into_iter().find_map(|(index, stored)| {
        let entry = Entry::decode(mainstay_consensus::data_of_entry(stored).ok()??).ok()?;
        matches!(entry.command?.op?, Op::PutSplit(_)).then_some(index)
    })
}
