//! Reads from a replica that this node does not lead. They are as fresh as the leader's own: the leader says how far
//! the log is committed, and the read waits until the replica here has applied that much.
//!
//! So a list, which reads all shards, asks other nodes for rows only where this node has no replica
//! ([`crate::lists::gather`]).

use std::time::Duration;

use mainstay_api::peer::{Empty, ReadIndex, call};
use mainstay_base::mark::{self, Fact};
use mainstay_base::{Knob, features, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;

use crate::groups;
use crate::node::Node;
use crate::routing::full_disks;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::service::Namespace;
use crate::state::slots::Place;

/// How long a read waits for the replica here.
const CATCH_UP_TIMEOUT: Knob<Duration> =
    Knob::near("routing reads: caught up within", Duration::from_secs(10));
const LOOK_EVERY: Knob<Duration> =
    Knob::near("routing reads: look every", Duration::from_millis(2));

/// A replica that misses more entries is not waited for.
const LAG_MAX: Knob<u64> = Knob::new(
    "reads: entries that the local replica may lack",
    1_000,
    &[0, 4],
);

/// Returns when the replica here has everything that was committed before this call. Fails if the leader cannot be
/// asked, or if the replica stays behind for too long.
pub(crate) async fn catch_up<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), Error> {
    if node.is_single_node() {
        return Ok(());
    }

    // The replica of a shard that exists may still be opening.
    while node.group(group).is_err()
        && group <= node.state().slots.placement().shards()
        && !node.is_stopped()
    {
        R::sleep(LOOK_EVERY.get()).await;
    }

    let began = R::Instant::now();
    let committed = committed_at_leader(node, group).await?;
    if await_applied(node, group, committed).await? {
        // This only informs the simulator.
        tell_read(node, group, began);
        return Ok(());
    }
    Err(Error::Unavailable(format!(
        "the replica of shard {group} here is behind; try again"
    )))
}

/// Asks the leader of a group how far its log is committed.
pub(crate) async fn committed_at_leader<R: Runtime>(
    node: &Node<R>,
    group: u32,
) -> Result<u64, Error> {
    let answer = leader_calls::at_leader(node, CommittedIndex { group }, Duration::ZERO).await?;
    Ok(answer.index)
}

/// Asks the leader of a group for the time of its last entry. None if it has none, or is of an earlier level.
pub(crate) async fn time_at_leader<R: Runtime>(
    node: &Node<R>,
    group: u32,
) -> Result<Option<i64>, Error> {
    let ReadIndex { now_ns, .. } =
        leader_calls::at_leader(node, CommittedIndex { group }, Duration::ZERO).await?;
    Ok((now_ns > 0).then_some(now_ns))
}

/// Asks how far the log of a group is committed.
#[derive(Clone)]
pub(crate) struct CommittedIndex {
    pub(crate) group: u32,
}

impl LeaderCall for CommittedIndex {
    const NAME: &'static str = "ReadIndex";
    type Response = ReadIndex;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::ReadIndex(Empty {})
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<ReadIndex, Error> {
        let has_time = node.level().now() >= features::SHARD_TIME_IN_READ_INDEX;
        let now_ns = if has_time {
            node.shard(attempt.group)?
                .now()
                .map_err(crate::unreadable)?
        } else {
            0
        };

        // From the rows, since Raft's metrics may lack an entry that was acknowledged already.
        let index = groups::applied_position(node.shard(attempt.group)?.applied())
            .map_err(crate::unreadable)?;
        Ok(ReadIndex { index, now_ns })
    }
}

/// Waits until the replica here has applied this entry. Returns whether it did so in time.
pub(crate) async fn await_applied<R: Runtime>(
    node: &Node<R>,
    group: u32,
    index: u64,
) -> Result<bool, Error> {
    let deadline = R::Instant::now() + CATCH_UP_TIMEOUT.get();
    while node.applied(group)? < index || groups::is_quarantined(node, group) {
        if R::Instant::now() >= deadline || !node.has_replica(group) {
            sometimes!("reads: gave up waiting for the local replica");
            return Ok(false);
        }
        R::sleep(LOOK_EVERY.get()).await;
    }
    Ok(true)
}

/// Whether a read can use the replica here: it has everything that was committed before this call, or will in a moment.
/// Otherwise the group's leader must be asked.
pub(crate) async fn is_at_hand<R: Runtime>(node: &Node<R>, group: u32) -> Result<bool, Error> {
    // A follower on a full disk may take no entries.
    let lacks_room = full_disks::is_full(node) && !node.state().leads(group);
    let stands_still = lacks_room || node.state().health.is_apply_hung(group);
    if !node.has_replica(group) || node.group(group).is_err() || stands_still {
        return Ok(false);
    }

    let began = R::Instant::now();
    let index = committed_at_leader(node, group).await?;
    let is_near = node.applied(group)? + LAG_MAX.get() >= index;
    if !is_near || groups::is_quarantined(node, group) {
        sometimes!("lists: local replica too far behind to be read");
        return Ok(false);
    }

    // A replica may not be read while an entry that failed here has no verdict: another replica may have applied it.
    let is_usable = await_applied(node, group, index).await?
        && groups::ensure_confirmed(node, group, &*node.0.stores.state).is_ok();
    if is_usable {
        // This only informs the simulator.
        tell_read(node, group, began);
    }
    Ok(is_usable)
}

/// Tells the simulator how fresh the replica was for a read that began at `began`.
fn tell_read<R: Runtime>(node: &Node<R>, group: u32, began: R::Instant) {
    mark::tell(|| Fact::Read {
        group,
        index: node.applied(group).unwrap_or(u64::MAX),
        waited: R::Instant::now() - began,
    });
}

/// Finds a namespace that another node or a stored record names. This node may have started a moment ago and know less,
/// so it catches up before it says that the namespace does not exist.
pub(crate) async fn named_namespace<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
) -> Result<Namespace, Error> {
    if let Some(namespace) = node.state().registry.by_id(namespace_id) {
        return Ok(namespace);
    }

    catch_up(node, METADATA_GROUP).await?;
    let namespace = node.state().registry.by_id(namespace_id);
    namespace.ok_or_else(|| Error::NamespaceNotFound(namespace_id.to_string()))
}
