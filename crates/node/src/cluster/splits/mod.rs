//! Splits shards: a new group takes over half of a shard's slots while both shards serve.
//!
//! A split is a row of the metadata group. Every node opens the new group when it learns of the split, and the voters
//! of the source vote there too. The source's leader does the rest. Each step can be repeated by the next leader:
//!
//! 1. Copy all rows, and then those that changed meanwhile, until they are few.
//! 2. Freeze the slots at the source. From here on calls for them wait.
//! 3. Copy the last changes, and compare the copy with a majority of the source's replicas ([`verify`]).
//! 4. Commit the split in the metadata group. Until then it can be aborted ([`abort`]).
//! 5. Let the target serve the slots.
//! 6. Change the table of slots, which sends the calls to the target.
//! 7. Delete the source's rows, after a while, because lists may still read by the old table.
//!
//! Only one leader copies at a time: the target's log names the session that may copy, and refuses others.

pub(crate) mod abort;
mod copy;
pub(crate) mod verify;

use std::time::Duration;

use futures_util::future::join;
use mainstay_api::admin::SplitShardResponse;
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, DropSlots, PutSplit};
use mainstay_api::record::split_record::Phase;
use mainstay_api::record::{SplitRecord, SplitVoter};
use mainstay_base::{Knob, features, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use mainstay_shard::{METADATA_GROUP, SPLITS_MAX, replicas_of};

use crate::cluster::replica_planner;
use crate::node::Node;
use crate::routing::{leader_calls, propose, reads};
use crate::{groups, unreadable};

/// How often a node checks for work while a split is under way.
const LOOK_EVERY: Knob<Duration> =
    Knob::near("cluster splits: look every", Duration::from_millis(250));
/// How often a node checks for work while no split is under way, unless a change of the table wakes it.
pub(crate) const IDLE_FOR: Knob<Duration> = Knob::new(
    "cluster splits: idle for",
    Duration::from_secs(60),
    &[Duration::from_secs(5)],
);
/// The pause after a failed attempt.
const RETRY_AFTER: Knob<Duration> =
    Knob::near("cluster splits: retry after", Duration::from_secs(1));

/// How long the source keeps the moved rows, since lists may still read by the old table. It must not be shorter: a
/// list may wait ten seconds for a replica before it reads.
const DROP_AFTER: Knob<Duration> = Knob::new(
    "split: time before moved rows are dropped",
    Duration::from_secs(15),
    &[Duration::from_secs(30)],
);

/// How many rows one entry deletes.
const DROPPED_TOGETHER: Knob<u32> = Knob::new("split: rows dropped by an entry", 1_000, &[16, 128]);

/// Carries splits out until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    join(lead_splits(&node), abort::limit_freezes(&node)).await;
}

/// Takes the steps of each split whose source this node leads.
async fn lead_splits<R: Runtime>(node: &Node<R>) {
    // The target of the last split that this node saw in the phase `Served`, and since when. The source's rows are
    // dropped some time after that. Followers note it too, or each change of leaders would delay the end of the split,
    // and with it moves and removals.
    let mut served: Option<(u32, R::Instant)> = None;

    while !node.is_stopped() {
        let changed = node.state().slots.changed.notified();
        let Some(split) = node.state().slots.placement().under_way().cloned() else {
            node.sleep_or_wake(IDLE_FOR.get(), changed).await;
            continue;
        };

        served = served.filter(|(target, _)| *target == split.target);
        if split.phase() == Phase::Served {
            served.get_or_insert_with(|| (split.target, R::Instant::now()));
        }

        let mut pause = LOOK_EVERY.get();
        // A held cluster, such as a restored one, does no work until it is released, and the release must find each
        // schedule in one shard. So a held cluster goes on with a split only if that is frozen or aborted.
        let is_held = node.is_held()
            && !split.is_aborted()
            && !node.state().serving(split.source).has_left_to(split.target);
        if node.state().leads(split.source)
            && !is_held
            && let Err(error) = go_on_with(node, &split, served.map(|(_, since)| since)).await
        {
            let shard = split.source;
            let target = split.target;
            tracing::warn!(component = "splits", "shard-id" = shard, target, %error, "the split failed and will be retried");
            sometimes!("split: attempt failed");
            pause = RETRY_AFTER.get();
        }

        // Calls may be waiting for the end of a freeze, so an abort is carried out at once.
        if split.is_aborted() {
            node.sleep(pause).await;
        } else {
            node.sleep_or_wake(pause, abort::aborted(node, split.target))
                .await;
        }
    }
}

/// A command with this operation and no other field.
fn command(op: Op) -> Command {
    Command {
        op: Some(op),
        ..Command::default()
    }
}

/// Records the split of a shard in the metadata group, if the shard can be split now. The source's leader carries it out.
pub(crate) async fn decide_split<R: Runtime>(
    node: &Node<R>,
    shard: u32,
    reason: String,
) -> Result<SplitShardResponse, Error> {
    let refused = |reason: String| Err(Error::FailedPrecondition(reason));
    if node.is_single_node() && node.level().now() < features::AUTO_SCALING {
        return refused(format!(
            "splits on a single node need feature level {}; `mainstay cluster upgrade` tells what keeps it from rising",
            features::AUTO_SCALING
        ));
    }

    reads::catch_up(node, METADATA_GROUP).await?;
    let placement = node.state().slots.placement();
    if let Some(split) = placement.under_way() {
        return refused(format!(
            "shard {} is being split; one at a time",
            split.source
        ));
    }
    if replicas_of(&node.state().replica_assignments.now(), shard)
        .is_some_and(|assignment| !assignment.placed)
    {
        return refused(format!(
            "a replica of shard {shard} is moving; when that is done it can be split"
        ));
    }

    // These are the bounds of the slots that move. Slots are the hash buckets by which workflows are given to shards.
    let (from, to) = match placement.half_of(shard) {
        Ok(half) => half,
        Err(reason) => return refused(reason),
    };
    if placement.splits().len() >= SPLITS_MAX as usize {
        return refused(format!(
            "a cluster can have {SPLITS_MAX} splits, aborted ones included, and this one has had them"
        ));
    }
    if replica_planner::is_undecided(node, shard) {
        return refused(format!(
            "which nodes have replicas of shard {shard} is about to be decided; try again in a moment"
        ));
    }

    let voters = voters_of(node, shard)?;
    let source = shard;
    let target = placement.shards() + 1;
    let split = SplitRecord {
        source,
        target,
        from,
        to,
        phase: Phase::Copying as i32,
        voters,
        reason,
        is_abortable: node.level().now() >= features::ABORTABLE_SPLITS,
        abort: None,
        verified_digest: None,
    };

    // The entry also records how many shards the cluster was founded with.
    let shards = placement.first_shards();
    propose::propose(
        node,
        METADATA_GROUP,
        command(Op::PutSplit(PutSplit {
            split: Some(split.clone()),
            shards,
        })),
    )
    .await?;

    // Two nodes may have chosen the same target at the same time. The table tells whose split was recorded.
    reads::catch_up(node, METADATA_GROUP).await?;
    match node
        .state()
        .slots
        .placement()
        .splits()
        .iter()
        .find(|recorded| recorded.target == target)
    {
        Some(recorded) if (recorded.source, recorded.from) == (source, from) => {
            Ok(SplitShardResponse { split: Some(split) })
        }
        _ => refused("another split was decided at the same time; try again".into()),
    }
}

/// The voters of a group, its leader first. They become the first voters of the new shard, and the first one stands
/// for election at once.
fn voters_of<R: Runtime>(node: &Node<R>, group: u32) -> Result<Vec<SplitVoter>, Error> {
    let assignments = node.state().replica_assignments.now();
    let cluster = node.state().members.now();
    let leader = groups::known_leader(node, group);

    // In a joint configuration, the old voters may include one that is gone for good.
    let mut nodes: Vec<u64> = node.group(group)?.members().target.into_iter().collect();
    if let Some(decided) = replicas_of(&assignments, group) {
        // A node without a replica does not know the voters.
        nodes.clone_from(&decided.nodes);
    }

    let mut voters: Vec<SplitVoter> = Vec::new();
    for node_id in nodes {
        let member = cluster
            .members
            .iter()
            .find(|member| member.node_id == node_id);
        let peer_address = member
            .map(|member| member.peer_address.clone())
            .unwrap_or_default();
        voters.push(SplitVoter {
            node_id,
            peer_address,
        });
    }

    voters.sort_by_key(|voter| (Some(voter.node_id) != leader, voter.node_id));
    Ok(voters)
}

/// Takes the remaining steps of a split, as the leader of its source. In the phase `Copying` the rows of the moving
/// slots go to the new shard. In `Served` that shard serves them, and the source's copies are dropped, which leads to
/// `Done`. `served_since` is when this node first saw that the new shard serves.
async fn go_on_with<R: Runtime>(
    node: &Node<R>,
    split: &SplitRecord,
    served_since: Option<R::Instant>,
) -> Result<(), Error> {
    if split.is_aborted() {
        return abort::undo(node, split).await;
    }

    let begun = R::Instant::now();
    if split.phase() == Phase::Copying {
        let copy = Box::pin(copy::move_slots(node, split));
        match select2(abort::aborted(node, split.target), copy).await {
            // The split was aborted meanwhile. The next call undoes it.
            Select2::First(()) => return Ok(()),
            Select2::Second(copied) => copied?,
        }

        sometimes!("split: new shard ready but not yet published");
        put_phase(node, split, Phase::Served).await?;

        let took_ms = (R::Instant::now() - begun).as_millis() as u64;
        let shard = split.source;
        let target = split.target;
        tracing::info!(
            component = "splits",
            "shard-id" = shard,
            target,
            took_ms,
            "the new shard serves its slots"
        );
    }

    // Lists may still read the source's rows by the old table of slots, so the rows are kept for a while.
    node.sleep(
        DROP_AFTER
            .get()
            .saturating_sub(served_since.map_or(Duration::ZERO, |since| since.elapsed())),
    )
    .await;
    if node.is_stopped() {
        // The stop has ended the sleep early, and lists at other nodes may still read the rows.
        return Ok(());
    }

    drop_rows(node, split, split.source).await?;
    put_phase(node, split, Phase::Done).await
}

/// Deletes the rows of a split's slots in the shard that does not serve them: the source, or the target after an abort.
async fn drop_rows<R: Runtime>(
    node: &Node<R>,
    split: &SplitRecord,
    group: u32,
) -> Result<(), Error> {
    loop {
        // Another node may lead the target.
        if group != split.source {
            reads::catch_up(node, group).await?;
        }
        let serving = node.shard(group)?.serving().map_err(unreadable)?;
        if serving.has_dropped(split.target) {
            return Ok(());
        }

        let began = R::Instant::now();
        let drop_batch = DropSlots {
            target: split.target,
            rows_max: DROPPED_TOGETHER.get(),
        };
        // `led` ends the wait with an error as soon as this node no longer leads the source.
        leader_calls::led(
            node,
            split.source,
            propose::propose(node, group, command(Op::DropSlots(drop_batch))),
        )
        .await?;

        // Pause for as long as the batch took, which leaves half of the shard's time to other commands.
        node.sleep(began.elapsed()).await;
    }
}

/// Records the next phase of a split in the metadata group, with the number of shards that the cluster was founded
/// with.
async fn put_phase<R: Runtime>(
    node: &Node<R>,
    split: &SplitRecord,
    phase: Phase,
) -> Result<(), Error> {
    let shards = node.state().slots.placement().first_shards();
    let split = SplitRecord {
        phase: phase as i32,
        ..split.clone()
    };
    propose::propose(
        node,
        METADATA_GROUP,
        command(Op::PutSplit(PutSplit {
            split: Some(split),
            shards,
        })),
    )
    .await
    .map(drop)
}
