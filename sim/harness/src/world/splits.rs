//! An operator who splits shards and aborts splits at chosen moments, and the oracle of aborts.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::{AbortSplitRequest, SplitShardRequest};
use mainstay_api::record::SplitRecord;
use mainstay_api::record::split_record::Phase;
use mainstay_base::knob;
use mainstay_base::sync::lock;
use mainstay_consensus::applied_index;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_sim_runtime::{Disk, SimRuntime, draw, marks, trace};
use tokio::sync::oneshot;
use tonic::{Code, Status};

use super::{World, membership};
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::fault::Moment;
use crate::oracle::{slots, voters};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};

/// The mark between the copy of all rows and the freeze.
pub(crate) const BEFORE_FREEZE: &str = "split: replicas scan their rows for a digest";
pub(crate) const FROZEN: &str = "split: slots frozen";
/// The mark between the verification of the copy and the commit.
pub(crate) const BEFORE_COMMIT: &str = "split: about to commit";
/// The mark between the commit and the entry that lets the new shard serve.
pub(crate) const AFTER_COMMIT: &str = "split: about to hand over";

/// The marks that a split passes if nothing aborts it.
pub(crate) const STEPS: [&str; 5] = [
    BEFORE_FREEZE,
    FROZEN,
    AFTER_COMMIT,
    "split: new shard ready but not yet published",
    "split: moved rows dropped",
];
/// Those of an abort that comes during the freeze.
pub(crate) const STEPS_OF_ABORT: [&str; 2] =
    ["split: freeze ended by an abort", "split: abort completed"];

/// How long a split may take to reach a mark. It deletes its rows after 15 or 30 seconds.
const MARK_TIMEOUT: Duration = Duration::from_secs(35);

/// Returns when any node reaches a mark, counting from this call on.
fn await_mark(mark: &str) -> impl Future<Output = ()> + Send + use<> {
    let (reached, is_reached) = oneshot::channel();
    let mut reached = Some(reached);
    marks::break_at(mark, move |_| {
        let _is_awaited = reached.take().map(|reached| reached.send(()));
        true
    });

    // The breakpoint stays until it acts, or the run ends.
    async move { drop(is_reached.await) }
}

/// The record of the split that an operator's call has decided on. None if the call was refused, as it may be.
fn unless_refused(response: Result<Option<SplitRecord>, Status>) -> Option<SplitRecord> {
    trace::event(format!("the operator of splits is told: {response:?}"));
    response.unwrap_or_else(|status| {
        assert_eq!(status.code(), Code::FailedPrecondition, "{status:?}");
        None
    })
}

/// Asks for a split. It is refused while another one is under way, or a replica moves.
pub(crate) fn split(
    world: &World,
    shard: u32,
) -> impl Future<Output = Option<SplitRecord>> + use<> {
    let operator = membership::operator(world);
    let request = SplitShardRequest { shard };

    let call = world.clients.spawn(async move {
        let response = insist!(operator.admin, CALL_TIMEOUT, split_shard, request);
        unless_refused(response.map(|response| response.split))
    });
    async move { call.await.expect("the operator lives") }
}

/// Has an operator abort the next split that reaches this moment, whenever that is. The split may be committed first.
pub(super) fn abort_next(world: &World, moment: Moment) {
    let reached = await_mark(match moment {
        Moment::BeforeFreeze => BEFORE_FREEZE,
        Moment::DuringFreeze => FROZEN,
    });
    let operator = membership::operator(world);
    let disks = Vec::from_iter(world.nodes.iter().map(|node| Arc::clone(&node.disk)));
    let aborted_splits = Arc::clone(&world.aborted_splits);

    drop(world.clients.spawn(async move {
        reached.await;
        let Some(shard) = source_of_last_split(&disks) else {
            return;
        };

        if let Some(split) = ask_to_abort(operator, shard).await {
            lock(&aborted_splits).insert(split.target);
        }
    }));
}

/// Asks to abort the last split of a shard, and returns it. That is refused once the split is committed.
pub(crate) async fn abort(world: &World, shard: u32) -> Option<SplitRecord> {
    let asking = ask_to_abort(membership::operator(world), shard);
    let response = world.clients.spawn(asking).await;
    response.expect("the operator lives")
}

async fn ask_to_abort(operator: Client, shard: u32) -> Option<SplitRecord> {
    let request = AbortSplitRequest { shard };
    let response = insist!(operator.admin, CALL_TIMEOUT, abort_split, request);
    let split = unless_refused(response.map(|response| response.split))?;

    ensure(
        split.is_aborted() && split.source == shard,
        Invariant::SlotsHaveOneShard,
        || format!("an abort for shard {shard} is answered with {split:?}"),
    );
    Some(split)
}

/// The splits as the running node knows them that is furthest.
pub(crate) fn known_splits(world: &World) -> Vec<SplitRecord> {
    let nodes = world.nodes.iter().filter(|node| node.is_up());

    // A state that is being installed or is damaged may not tell.
    let replicas = nodes.filter_map(|node| {
        let metadata = Shard::new(METADATA_GROUP, node.disk.state());
        let applied = applied_index(metadata.applied().ok()??).ok()?;
        Some((applied, metadata.splits().ok()?.splits))
    });
    let newest = replicas.max_by_key(|(applied, _)| *applied);
    newest.map(|(_, splits)| splits).unwrap_or_default()
}

fn source_of_last_split(disks: &[Arc<Disk>]) -> Option<u32> {
    // A state that is being installed or is damaged may not tell.
    let records = disks
        .iter()
        .filter_map(|disk| Shard::new(METADATA_GROUP, disk.state()).splits().ok());
    let splits = records.flat_map(|record| record.splits);
    splits.max_by_key(|split| split.target).map(|it| it.source)
}

/// Has a shard split, and returns at a drawn step of that split or of its abort.
pub(crate) async fn reach_any_step(world: &World) {
    let is_aborted = draw(0..4) == 0;
    let steps: &[&str] = if is_aborted { &STEPS_OF_ABORT } else { &STEPS };
    let step = steps[draw(0..steps.len() as u64) as usize];
    let reached = await_mark(step);

    if is_aborted {
        abort_next(world, Moment::DuringFreeze);
    }
    // The response may come after the step.
    drop(split(world, 1 + draw(0..u64::from(world.shards)) as u32));

    let is_reached = SimRuntime::timeout(MARK_TIMEOUT, reached).await.is_ok();
    trace::event(format!("a split has reached \"{step}\": {is_reached}"));
}

/// The id of the node that leads a group, if the cluster tells.
pub(crate) async fn leader_of(world: &World, group: u32) -> Option<u64> {
    let status = membership::status(world).await?;
    let groups = voters::leaders(&status).ok()?;
    groups.get(group as usize).map(|group| group.leader)
}

/// In a cluster at rest: an abort that was acknowledged has been carried out, and no split has aborted itself without a fault.
pub(crate) fn check_aborts(shape: &Shape, world: &World) {
    let is_calm = shape.faults.is_empty()
        && shape.delays.is_none()
        && shape.disks.is_none()
        && shape.script.is_none()
        && shape.loss == 0
        && !shape.splits_at_loss;
    // With tiny pages, a comparison of all rows may take longer than the knob's short timeout.
    let may_time_out = !is_calm || knob::changed().contains_key("split: timeout of the freeze");

    for node in world.nodes.iter().filter(|node| node.is_up()) {
        for split in slots::table(&node.disk, world.shards).splits() {
            let was_acknowledged = lock(&world.aborted_splits).contains(&split.target);
            ensure(
                !was_acknowledged || split.phase() == Phase::Aborted,
                Invariant::SlotsHaveOneShard,
                || format!("an abort was acknowledged, and {} has {split:?}", node.name),
            );
            ensure(
                may_time_out || !split.is_aborted(),
                Invariant::SlotsHaveOneShard,
                || format!("a split was aborted in a calm cluster: {split:?}"),
            );
        }
    }
}
