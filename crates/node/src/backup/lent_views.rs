//! Views of this node's store for backups: its own, and those of other nodes, which have no replica of some groups and borrow a view.
//!
//! All groups stand still while views are taken, so those of several nodes show one moment.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::peer::{self, ViewLent, ViewRows, call};
use mainstay_consensus::{applied_index, is_being_replaced, read_part};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_storage::{StateView, StorageError};

use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::state::slots::Place;
use crate::unreadable;

/// Writes to the disk what is not there yet, while everything goes on: so a view is taken fast.
pub(crate) async fn prepare<R: Runtime>(node: &Node<R>) -> Result<(), Error> {
    let state = Arc::clone(&node.0.stores.state);
    R::disk(move || state.flush()).await.map_err(unreadable)
}

/// The store as it is now.
pub(crate) async fn take<R: Runtime>(node: &Node<R>) -> Result<Box<dyn StateView>, Error> {
    let store = Arc::clone(&node.0.stores.state);
    R::disk(move || store.export()).await.map_err(unreadable)
}

/// The last entry of a group that a view contains, and the time of that entry.
pub(crate) fn stand_of<R: Runtime>(node: &Node<R>, view: &dyn StateView, group: u32) -> Result<(u64, i64), Error> {
    if is_being_replaced(view, group).map_err(unreadable)? {
        return Err(Error::Aborted(format!("the replica of shard {group} is being replaced")));
    }
    let shard = node.shard(group)?;
    // Another replica may have applied that entry. Then these rows are not what the log leads to.
    if !shard.discards_in(view).map_err(unreadable)?.unconfirmed.is_empty() {
        return Err(Error::Aborted(format!("the replicas of shard {group} have not agreed on a failed entry yet")));
    }
    let (.., mark) = shard.range();
    Ok((position(view.get(&mark))?, shard.now().map_err(unreadable)?))
}

/// The index of the last entry that rows contain.
pub(crate) fn position(stored: Result<Option<bytes::Bytes>, StorageError>) -> Result<u64, Error> {
    let index = stored.and_then(|stored| stored.map_or(Ok(None), applied_index)).map_err(unreadable)?;
    Ok(index.unwrap_or_default())
}

/// Lends the view of a group's leader.
#[derive(Clone)]
pub(crate) struct LendView {
    pub(crate) group: u32,
    pub(crate) asked: peer::LendView,
}

impl LeaderCall for LendView {
    const NAME: &'static str = "LendView";
    const READS: bool = false;
    type Answer = ViewLent;

    fn place(&self) -> Place {
        Place::Group(self.group)
    }

    fn message(&self) -> call::Call {
        call::Call::LendView(self.asked)
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<ViewLent, Error> {
        if self.asked.prepare {
            return prepare(node).await.map(|()| ViewLent::default());
        }
        let view = lend(node, self.asked.backup).await?;
        let (applied, now_ns) = stand_of(node, &*view, self.group)?;
        Ok(ViewLent { node: node.id(), applied, now_ns })
    }
}

/// The view for a backup, made when it is asked for first.
async fn lend<R: Runtime>(node: &Node<R>, backup: u64) -> Result<Arc<dyn StateView>, Error> {
    let views = &node.state().lent_views;
    let _one_at_a_time = views.making.lock().await;
    if let Some(view) = views.find(backup, node.now()) {
        return Ok(view);
    }
    let view: Arc<dyn StateView> = Arc::from(take(node).await?);
    views.lend(backup, Arc::clone(&view), node.now());
    drop(R::spawn(take_back(node.for_itself(), backup)));
    Ok(view)
}

/// Closes a view when nobody has asked for it for some time, or the node stops.
async fn take_back<R: Runtime>(node: Node<R>, backup: u64) {
    while let Some(stays) = node.state().lent_views.stays(backup, node.now()).filter(|_| !node.is_stopped()) {
        node.rest_until(R::Instant::now() + Duration::from_nanos(stays.as_nanos().unsigned_abs())).await;
    }
    close::<R>(node.state().lent_views.take(backup)).await;
}

/// Away from the async workers: files are removed.
async fn close<R: Runtime>(view: Option<Arc<dyn StateView>>) {
    R::disk(move || drop(view)).await;
}

/// Reads the next rows of a group.
pub(crate) async fn read<R: Runtime>(node: &Node<R>, asked: &peer::ReadView) -> Result<ViewRows, Error> {
    let view = lent(node, asked.backup)?;
    let (_, begin, to, _) = node.shard(asked.group)?.range();
    let from = if asked.from.is_empty() { begin } else { asked.from.to_vec() };
    let part = R::disk(move || read_part(&*view, &from, &to)).await.map_err(unreadable)?;
    Ok(part.map_or_else(ViewRows::default, |(rows, next)| ViewRows { rows, next: next.into() }))
}

/// Keeps a view for some time more, or closes it.
pub(crate) async fn keep<R: Runtime>(node: &Node<R>, asked: &peer::KeepView) -> Result<(), Error> {
    if asked.ends {
        close::<R>(node.state().lent_views.take(asked.backup)).await;
        return Ok(());
    }
    lent(node, asked.backup).map(drop)
}

fn lent<R: Runtime>(node: &Node<R>, backup: u64) -> Result<Arc<dyn StateView>, Error> {
    let lost = || Error::Aborted("a node that took part in the backup was started again meanwhile; try again".into());
    node.state().lent_views.find(backup, node.now()).ok_or_else(lost)
}
