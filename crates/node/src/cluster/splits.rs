//! Splits shards: a new group takes over half of a shard's slots while both shards serve.
//!
//! A split is a row of the metadata group. Every node opens the new group when it learns of the split, and the voters
//! of the source vote there too. The source's leader does the rest. Each step can be repeated by the next leader:
//!
//! 1. Copy rows until few differ.
//! 2. Freeze the slots at the source. From here on calls for them wait.
//! 3. Copy the rest, until nothing differs.
//! 4. Let the target serve the slots.
//! 5. Change the table of slots, which sends the calls to the target.
//! 6. Delete the source's rows, after a while, because lists may still read by the old table.
//!
//! Only one leader copies at a time: the target's log names the session that may copy, and refuses others.

use std::time::Duration;

use mainstay_api::admin::{SplitShardRequest, SplitShardResponse};
use mainstay_api::log::command::Op;
use mainstay_api::log::{BeginArrival, Command, DropSlots, EndArrival, HoldSlots, ImportRows, PutSplit};
use mainstay_api::record::split_record::Phase;
use mainstay_api::record::{SlotsLeft, SplitRecord, SplitVoter};
use mainstay_base::{Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::replicas_of;

use crate::cluster::replica_planner;
use crate::leader::takeover;
use crate::node::Node;
use crate::routing::{leader_calls, propose, reads};
use crate::{groups, unreadable};

/// How often nodes look for work if nothing wakes them: while a split is under way, and otherwise.
const LOOK_EVERY: Knob<Duration> = Knob::near("cluster splits: look every", Duration::from_millis(250));
pub(crate) const IDLE_FOR: Knob<Duration> =
    Knob::new("cluster splits: idle for", Duration::from_secs(60), &[Duration::from_secs(5)]);
const RETRY_AFTER: Knob<Duration> = Knob::near("cluster splits: retry after", Duration::from_secs(1));

/// The slots are frozen when no more rows than this differed at the last comparison, or after this many comparisons.
const ROWS_LEFT: Knob<usize> = Knob::new("split: rows left when slots are frozen", 100, &[0, 100_000]);
const COMPARISONS_MAX: usize = 8;

/// How long lists may read by the old table. Not less: a list may wait ten seconds for a replica before it reads.
const DROP_AFTER: Knob<Duration> =
    Knob::new("split: time before moved rows are dropped", Duration::from_secs(15), &[Duration::from_secs(30)]);

/// How many rows one entry deletes.
const DROPPED_TOGETHER: Knob<u32> = Knob::new("split: rows dropped by an entry", 1_000, &[16, 128]);

/// Carries splits out until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let changed = node.state().slots.changed.notified();
        let Some(split) = node.state().slots.placement().under_way().cloned() else {
            node.sleep_or_wake(IDLE_FOR.get(), changed).await;
            continue;
        };
        let mut rest = LOOK_EVERY.get();
        if node.state().leads(split.source)
            && let Err(error) = go_on_with(&node, &split).await
        {
            let (shard, target) = (split.source, split.target);
            tracing::warn!(component = "splits", "shard-id" = shard, target, %error, "the split failed and will be retried");
            sometimes!("split: attempt failed");
            rest = RETRY_AFTER.get();
        }
        node.sleep(rest).await;
    }
}

fn command(op: Op) -> Command {
    Command { op: Some(op), ..Command::default() }
}

/// The right to copy, as the target's log knows it.
struct Session {
    id: u64,
    /// The number of the last import.
    number: u64,
}

/// Decides to split a shard.
pub(crate) async fn decide_split<R: Runtime>(
    node: &Node<R>,
    request: SplitShardRequest,
) -> Result<SplitShardResponse, Error> {
    let refused = |reason: String| Err(Error::FailedPrecondition(reason));
    if node.is_single_node() {
        return refused("this server is not a cluster; its shards are not split".into());
    }
    reads::catch_up(node, METADATA_GROUP).await?;
    let placement = node.state().slots.placement();
    if let Some(split) = placement.under_way() {
        return refused(format!("shard {} is being split; one at a time", split.source));
    }
    if replicas_of(&node.state().replica_assignments.now(), request.shard).is_some_and(|known| !known.placed) {
        return refused(format!("a replica of shard {} is moving; when that is done it can be split", request.shard));
    }
    let (from, to) = match placement.half_of(request.shard) {
        Ok(half) => half,
        Err(reason) => return refused(reason),
    };
    if replica_planner::is_undecided(node, request.shard) {
        return refused(format!(
            "which nodes have replicas of shard {} is about to be decided; try again in a moment",
            request.shard
        ));
    }
    let voters = voters_of(node, request.shard)?;
    let (source, target) = (request.shard, placement.shards() + 1);
    let split = SplitRecord { source, target, from, to, phase: Phase::Copying as i32, voters };
    let shards = placement.first_shards();
    propose::propose(node, METADATA_GROUP, command(Op::PutSplit(PutSplit { split: Some(split.clone()), shards })))
        .await?;
    reads::catch_up(node, METADATA_GROUP).await?;
    match node.state().slots.placement().splits().iter().find(|known| known.target == target) {
        Some(known) if (known.source, known.from) == (source, from) => Ok(SplitShardResponse { split: Some(split) }),
        _ => refused("another split was decided at the same time; try again".into()),
    }
}

/// The voters of a group, its leader first.
fn voters_of<R: Runtime>(node: &Node<R>, group: u32) -> Result<Vec<SplitVoter>, Error> {
    let (assignments, cluster) = (node.state().replica_assignments.now(), node.state().members.now());
    let leader = groups::known_leader(node, group);
    // In a joint configuration, the old voters may include one that is gone for good.
    let mut nodes: Vec<u64> = node.group(group)?.members().target.into_iter().collect();
    if let Some(decided) = replicas_of(&assignments, group) {
        // A node without a replica does not know the voters.
        nodes.clone_from(&decided.nodes);
    }
    let mut voters: Vec<SplitVoter> = Vec::new();
    for node_id in nodes {
        let member = cluster.members.iter().find(|member| member.node_id == node_id);
        let peer_address = member.map(|member| member.peer_address.clone()).unwrap_or_default();
        voters.push(SplitVoter { node_id, peer_address });
    }
    voters.sort_by_key(|voter| (Some(voter.node_id) != leader, voter.node_id));
    Ok(voters)
}

/// Loads the outboxes of all groups that this node leads again, because some messages have another destination now.
pub(crate) fn reload_outboxes<R: Runtime>(node: &Node<R>) {
    for group in (1..node.group_count()).filter(|group| node.state().leads(*group)) {
        if let Some(state) = node.state().group(group) {
            sometimes!("split: outbox reloaded for new slots");
            state.outbox.clear();
        }
        if let Err(error) = takeover::load_outbox(node, group) {
            groups::cannot_read(node, group, &error);
        }
    }
}

/// Goes on with a split, as the leader of its source.
async fn go_on_with<R: Runtime>(node: &Node<R>, split: &SplitRecord) -> Result<(), Error> {
    let begun = R::Instant::now();
    if split.phase() == Phase::Copying {
        move_slots(node, split).await?;
        sometimes!("split: new shard ready but not yet published");
        put_phase(node, split, Phase::Served).await?;
        let took_ms = (R::Instant::now() - begun).as_millis() as u64;
        let (shard, target) = (split.source, split.target);
        tracing::info!(component = "splits", "shard-id" = shard, target, took_ms, "the new shard serves its slots");
    }
    node.sleep(DROP_AFTER.get()).await;
    while !node.shard(split.source)?.serving().map_err(unreadable)?.has_dropped(split.target) {
        let began = R::Instant::now();
        let some = DropSlots { target: split.target, rows_max: DROPPED_TOGETHER.get() };
        leader_calls::led(node, split.source, propose::propose(node, split.source, command(Op::DropSlots(some))))
            .await?;
        // Leaves half of the time to others.
        node.sleep(began.elapsed()).await;
    }
    put_phase(node, split, Phase::Done).await
}

async fn put_phase<R: Runtime>(node: &Node<R>, split: &SplitRecord, phase: Phase) -> Result<(), Error> {
    let shards = node.state().slots.placement().first_shards();
    let split = SplitRecord { phase: phase as i32, ..split.clone() };
    propose::propose(node, METADATA_GROUP, command(Op::PutSplit(PutSplit { split: Some(split), shards })))
        .await
        .map(drop)
}

/// Copies all rows to the target and lets it serve the slots.
async fn move_slots<R: Runtime>(node: &Node<R>, split: &SplitRecord) -> Result<(), Error> {
    let mut session = Session { id: (R::random() as u64).max(1), number: 0 };
    let id = session.id;
    propose::propose(node, split.target, command(Op::BeginArrival(BeginArrival { session: id }))).await?;
    if has_imported_all(node, split).await? {
        sometimes!("split: resumed after all rows were imported");
        return Ok(());
    }
    for _ in 0..COMPARISONS_MAX {
        if copy(node, split, &mut session).await? <= ROWS_LEFT.get() {
            break;
        }
    }
    // Also before the freeze, since a verdict may have to wait for a node that is down.
    groups::ensure_confirmed(node, split.source, &*node.0.stores.state)?;
    let frozen = R::Instant::now();
    let slots = SlotsLeft { target: split.target, from: split.from, to: split.to, ..SlotsLeft::default() };
    propose::propose(node, split.source, command(Op::HoldSlots(HoldSlots { slots: Some(slots) }))).await?;
    // The frozen rows do not change any more, and this replica has all of them.
    if !node.shard(split.source)?.serving().map_err(unreadable)?.has_left_to(split.target) {
        return Err(Error::Moved);
    }
    sometimes!("split: slots frozen");
    groups::ensure_confirmed(node, split.source, &*node.0.stores.state)?;
    while copy(node, split, &mut session).await? > 0 {}
    let source = node.shard(split.source)?;
    let serving = source.serving().map_err(unreadable)?;
    let end = EndArrival {
        session: id,
        now_ns: source.now().map_err(unreadable)?,
        sequence_base: serving.sequence_base() + node.applied(split.source)?,
    };
    sometimes!("split: about to hand over");
    propose::propose(node, split.target, command(Op::EndArrival(end))).await?;
    if !has_imported_all(node, split).await? {
        return Err(Error::Moved);
    }
    let frozen_ms = (R::Instant::now() - frozen).as_millis() as u64;
    tracing::info!(component = "splits", "shard-id" = split.target, frozen_ms, "all rows are imported");
    Ok(())
}

async fn has_imported_all<R: Runtime>(node: &Node<R>, split: &SplitRecord) -> Result<bool, Error> {
    reads::catch_up(node, split.target).await?;
    Ok(node.shard(split.target)?.serving().map_err(unreadable)?.has_arrived())
}

/// Compares all rows once and sends those that differ. Returns how many of them the target must have exactly.
async fn copy<R: Runtime>(node: &Node<R>, split: &SplitRecord, session: &mut Session) -> Result<usize, Error> {
    reads::catch_up(node, split.target).await?;
    let importing = node.shard(split.target)?.serving().map_err(unreadable)?;
    if !importing.has_taken(session.id, session.number) {
        // Another leader copies, or began to. The target refuses the rows of this session.
        return Err(Error::Moved);
    }
    let (mut position, mut differed) = (Vec::new(), 0);
    loop {
        let (reading, split_here) = (node.clone(), split.clone());
        let found = R::disk(move || {
            let SplitRecord { source, target, from, to, .. } = split_here;
            let (source, target) = (reading.shard(source)?, reading.shard(target)?);
            source.differences(target, (from, to), &position).map_err(unreadable)
        })
        .await?;
        differed += found.exact;
        if !found.rows.is_empty() {
            session.number += 1;
            let (session, number) = (session.id, session.number);
            let import = ImportRows { session, number, rows: found.rows };
            leader_calls::led(
                node,
                split.source,
                propose::propose(node, split.target, command(Op::ImportRows(import))),
            )
            .await?;
        }
        match found.next {
            Some(next) => position = next,
            None => return Ok(differed),
        }
    }
}
