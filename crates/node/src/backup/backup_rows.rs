//! The rows of a backup, read from one moment's views while the cluster works on.

use std::collections::VecDeque;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use mainstay_api::admin::{BackupGroup, BackupPart, BackupPoint};
use mainstay_api::peer::{KeepView, ReadView, ViewRows, call};
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_consensus::{PeerError, read_part};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_storage::StateView;

use crate::metrics::Role;
use crate::node::Node;
use crate::peer_messages::Wire;
use crate::routing::full_disks;
use crate::routing::leader_calls;
use crate::service::BackupParts;
use crate::state::lent_views::KEPT_FOR;
use crate::unreadable;

/// How often lenders are asked to keep their views, so that none is closed while rows of others are read.
const KEEP_EVERY: Duration = Duration::from_secs(30);
const _: () =
    assert!(3 * KEEP_EVERY.as_nanos() < KEPT_FOR.as_nanos() as u128, "a view would be closed in a short pause");
/// How long another node may take to answer.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);

/// A node that lends a view, for a group that has no replica here.
pub(crate) struct Lender {
    pub(crate) group: u32,
    pub(crate) node: u64,
}

/// What all groups hold at one moment.
pub(crate) struct View<R: Runtime> {
    pub(crate) own: Box<dyn StateView>,
    pub(crate) lenders: Vec<Lender>,
    /// By which lenders know what they lent.
    pub(crate) backup: u64,
    /// When the lenders were asked last to keep their views.
    kept: R::Instant,
}

impl<R: Runtime> View<R> {
    /// A view of this node's store. Lenders are added.
    pub(crate) fn new(own: Box<dyn StateView>) -> Self {
        Self { own, lenders: Vec::new(), backup: R::random() as u64, kept: R::Instant::now() }
    }
}

/// Where rows of a group are still to be read from.
struct Range {
    group: u32,
    from: Vec<u8>,
    to: Vec<u8>,
}

/// The rows that are still to be sent.
struct Rest<R: Runtime> {
    node: Node<R>,
    /// None once everything was sent.
    view: Option<View<R>>,
    ranges: VecDeque<Range>,
}

/// The point first, then all rows, then an empty part.
pub(crate) fn parts<R: Runtime>(node: Node<R>, view: View<R>, point: BackupPoint) -> BackupParts {
    let range = |group: &BackupGroup| {
        let (_, from, to, _) = node.shard(group.group).ok()?.range();
        Some(Range { group: group.group, from, to })
    };
    let ranges = point.groups.iter().filter_map(range).collect();
    let rest = stream::try_unfold(Rest { node, view: Some(view), ranges }, next_part);
    let first = BackupPart { point: Some(point), ..BackupPart::default() };
    Box::pin(stream::once(ready(Ok(first))).chain(rest))
}

async fn next_part<R: Runtime>(mut rest: Rest<R>) -> Result<Option<(BackupPart, Rest<R>)>, Error> {
    let Some(mut view) = rest.view.take() else { return Ok(None) };
    while let Some(mut range) = rest.ranges.pop_front() {
        // The view keeps files that would be deleted otherwise.
        if full_disks::is_full(&rest.node) {
            return Err(Error::ResourceExhausted {
                cause: ResourceExhaustedCause::PersistenceStorageLimit,
                message: "the server's disk is full, so the backup was given up; make room there first".into(),
            });
        }
        let lender = view.lenders.iter().find(|lender| lender.group == range.group).map(|lender| lender.node);
        let part = match lender {
            Some(lender) => read_lent(&rest.node, lender, view.backup, &range).await?,
            None => {
                let (own, from, to) = (view.own, range.from.clone(), range.to.clone());
                let (own, part) = R::disk(move || {
                    let part = read_part(&*own, &from, &to);
                    (own, part)
                })
                .await;
                view.own = own;
                part.map_err(unreadable)?
            }
        };
        if view.kept + KEEP_EVERY < R::Instant::now() {
            keep_lent(&rest.node, &view, false).await?;
            view.kept = R::Instant::now();
        }
        if let Some((rows, next)) = part {
            let group = range.group;
            range.from = next;
            rest.ranges.push_front(range);
            rest.view = Some(view);
            return Ok(Some((BackupPart { point: None, group, rows }, rest)));
        }
    }
    // Who cannot be told lets its view go by itself.
    let _told = keep_lent(&rest.node, &view, true).await;
    // Away from the async workers: files are removed.
    R::disk(move || drop(view.own)).await;
    Ok(Some((BackupPart::default(), rest)))
}

/// Rows of a group that has no replica here, and the key at which those after them begin.
async fn read_lent<R: Runtime>(
    node: &Node<R>,
    lender: u64,
    backup: u64,
    range: &Range,
) -> Result<Option<(Bytes, Vec<u8>)>, Error> {
    let asked = ReadView { backup, group: range.group, from: range.from.clone().into() };
    let ViewRows { rows, next } = ask(node, lender, "ReadView", call::Call::ReadView(asked)).await?;
    Ok((!rows.is_empty()).then(|| (rows, next.into())))
}

/// Has all lenders keep their views, or let them go.
async fn keep_lent<R: Runtime>(node: &Node<R>, view: &View<R>, ends: bool) -> Result<(), Error> {
    let mut lenders: Vec<u64> = view.lenders.iter().map(|lender| lender.node).collect();
    lenders.sort_unstable();
    lenders.dedup();
    for lender in lenders {
        let asked = KeepView { backup: view.backup, ends };
        ask::<R, ()>(node, lender, "KeepView", call::Call::KeepView(asked)).await?;
    }
    Ok(())
}

async fn ask<R: Runtime, T: Wire>(
    node: &Node<R>,
    lender: u64,
    name: &'static str,
    call: call::Call,
) -> Result<T, Error> {
    let lost = |error: PeerError| {
        Error::Unavailable(format!("a node that took part in the backup does not answer any more ({error}); try again"))
    };
    leader_calls::call_node(node, lender, (name, Role::History), call, ANSWERS_WITHIN).await.map_err(lost)?.result()
}
