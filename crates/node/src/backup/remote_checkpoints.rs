//! Remote checkpoints: a node that takes a backup and has no usable replica of a group reads that group from a
//! checkpoint at its leader. The local checkpoint is taken by the same functions.
//!
//! All checkpoints are taken under the write barrier, so those of several nodes show one restore point.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::peer::{self, ViewLent, ViewRows, call};
use mainstay_consensus::{is_being_replaced, is_dormant_in, read_part};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use mainstay_storage::StateView;

use crate::groups;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::state::slots::Place;
use crate::unreadable;

/// Flushes the store before the write barrier is raised, so that the checkpoint is fast.
pub(crate) async fn prepare<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let state = Arc::clone(&node.0.stores.state);
    R::disk(move || state.flush()).await.map_err(unreadable)
}

/// Takes a checkpoint of this node's store, with the rows of all its groups.
pub(crate) async fn take<R: Runtime>(node: &Node<R>) -> Result<Box<dyn StateView>, Error> {
    let store = Arc::clone(&node.0.stores.state);
    R::disk(move || store.export()).await.map_err(unreadable)
}

/// Returns the index of the last entry of a group that a checkpoint contains, and the shard's time in nanoseconds, which
/// is that of its last applied entry. Fails if the checkpoint's rows of the group are unfit for a backup.
pub(crate) fn position_in<R: Runtime>(
    node: &Node<R>,
    checkpoint: &dyn StateView,
    group: u32,
) -> Result<(u64, i64), Error> {
    if is_being_replaced(checkpoint, group).map_err(unreadable)? {
        return Err(Error::Aborted(format!(
            "the replica of shard {group} is being replaced"
        )));
    }
    if is_dormant_in(checkpoint, group).map_err(unreadable)? {
        return Err(Error::Aborted(format!(
            "the replica of shard {group} has moved to another node"
        )));
    }

    let shard = node.shard(group)?;
    // This fails while the replicas have not agreed on an entry that failed in apply here.
    groups::ensure_confirmed(node, group, checkpoint)?;

    let (.., position_key) = shard.range();
    let applied = groups::applied_position(checkpoint.get(&position_key)).map_err(unreadable)?;
    let now_ns = shard.now().map_err(unreadable)?;
    Ok((applied, now_ns))
}

/// Takes a checkpoint at a group's leader, or only prepares for it.
#[derive(Clone)]
pub(crate) struct CheckpointCall {
    pub(crate) group: u32,
    pub(crate) request: peer::LendView,
}

impl LeaderCall for CheckpointCall {
    const NAME: &'static str = "LendView";
    const READS: bool = false;
    type Response = ViewLent;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::LendView(self.request)
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<ViewLent, Error> {
        if self.request.prepare {
            prepare(node).await?;
            return Ok(ViewLent::default());
        }

        let checkpoint = get_or_take(node, self.request.backup).await?;
        let (applied, now_ns) = position_in(node, &*checkpoint, self.group)?;
        Ok(ViewLent {
            node: node.id(),
            applied,
            now_ns,
        })
    }
}

/// Returns this node's checkpoint for a backup and renews its lease. The first call takes the checkpoint, and calls for
/// other groups share it.
async fn get_or_take<R: Runtime>(node: &Node<R>, backup: u64) -> Result<Arc<dyn StateView>, Error> {
    let checkpoints = &node.state().remote_checkpoints;
    let _one_at_a_time = checkpoints.creating.lock().await;
    if let Some(checkpoint) = checkpoints.renew(backup, node.now()) {
        return Ok(checkpoint);
    }

    let checkpoint: Arc<dyn StateView> = Arc::from(take(node).await?);
    checkpoints.insert(backup, Arc::clone(&checkpoint), node.now());
    R::spawn_supervised(
        "checkpoint expiry",
        close_on_expiry(node.for_itself(), backup),
    );
    Ok(checkpoint)
}

/// Closes a checkpoint when its lease expires, or the node stops.
async fn close_on_expiry<R: Runtime>(node: Node<R>, backup: u64) {
    let checkpoints = &node.state().remote_checkpoints;

    // The lease may be renewed during a sleep.
    while let Some(time_left) = checkpoints.time_left(backup, node.now())
        && !node.is_stopped()
    {
        node.sleep(Duration::from_nanos(time_left.as_nanos().unsigned_abs()))
            .await;
    }
    close::<R>(checkpoints.remove(backup)).await;
}

/// Drops a checkpoint on a blocking thread, because that deletes files.
async fn close<R: Runtime>(checkpoint: Option<Arc<dyn StateView>>) {
    R::disk(move || drop(checkpoint)).await;
}

/// Reads the next rows of a group from the checkpoint that this node keeps for another node's backup, and renews the
/// lease for which it is kept. At the group's end the answer is empty.
pub(crate) async fn read<R: Runtime>(
    node: &Node<R>,
    request: &peer::ReadView,
) -> Result<ViewRows, Error> {
    let checkpoint = leased(node, request.backup)?;
    let (_, begin, to, _) = node.shard(request.group)?.range();
    let from = if request.from.is_empty() {
        begin
    } else {
        request.from.to_vec()
    };

    let part = R::disk(move || read_part(&*checkpoint, &from, &to))
        .await
        .map_err(unreadable)?;
    let Some((rows, next)) = part else {
        return Ok(ViewRows::default());
    };
    Ok(ViewRows {
        rows,
        next: next.into(),
    })
}

/// Renews the lease of a checkpoint, or closes it.
pub(crate) async fn renew_or_close<R: Runtime>(
    node: &Node<R>,
    request: &peer::KeepView,
) -> Result<(), Error> {
    if request.ends {
        close::<R>(node.state().remote_checkpoints.remove(request.backup)).await;
        return Ok(());
    }
    leased(node, request.backup).map(drop)
}

/// Returns a backup's checkpoint and renews its lease. Fails if the lease has expired, or this node has restarted.
fn leased<R: Runtime>(node: &Node<R>, backup: u64) -> Result<Arc<dyn StateView>, Error> {
    let lost =
        || Error::Aborted("a node that took part in the backup has restarted; try again".into());
    node.state()
        .remote_checkpoints
        .renew(backup, node.now())
        .ok_or_else(lost)
}
