//! Streams the rows of a backup from the checkpoints of one restore point, while the cluster serves.

use std::collections::VecDeque;
use std::future::ready;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use mainstay_api::admin::{BackupGroup, BackupPart, BackupPoint};
use mainstay_api::peer::{KeepView, ReadView, ViewRows, call};
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::Knob;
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
use crate::state::remote_checkpoints::LEASE;
use crate::unreadable;

/// How often the leases of remote checkpoints are renewed, so that none expires while other rows are read.
const RENEW_EVERY: Knob<Duration> = Knob::new(
    "backup backup rows: renew every",
    Duration::from_secs(30),
    &[Duration::from_secs(1)],
);
const _: () = assert!(
    3 * RENEW_EVERY.production().as_nanos() < LEASE.production().as_nanos() as u128,
    "a lease would expire in a short pause"
);
/// The timeout of calls to other nodes.
const CALL_TIMEOUT: Knob<Duration> =
    Knob::near("backup backup rows: call timeout", Duration::from_secs(30));

/// The node that has the checkpoint of a group without a usable replica here.
pub(crate) struct RemoteSource {
    pub(crate) group: u32,
    pub(crate) node: u64,
}

/// The state of all groups at one restore point.
pub(crate) struct Checkpoints<R: Runtime> {
    /// The checkpoint of this node's store. It is read for every group that is not in `remote`.
    pub(crate) local: Box<dyn StateView>,
    pub(crate) remote: Vec<RemoteSource>,
    /// The id by which other nodes find their checkpoints for this backup.
    pub(crate) backup: u64,
    /// When the leases of the remote checkpoints were last renewed.
    renewed: R::Instant,
}

impl<R: Runtime> Checkpoints<R> {
    /// Begins with the checkpoint of this node's store. The caller adds the remote ones.
    pub(crate) fn new(local: Box<dyn StateView>) -> Self {
        Self {
            local,
            remote: Vec::new(),
            backup: R::random() as u64,
            renewed: R::Instant::now(),
        }
    }
}

/// The keys of a group whose rows are still to be read.
struct Range {
    group: u32,
    from: Vec<u8>,
    to: Vec<u8>,
}

/// Some encoded rows, and the key at which the rows after them begin.
type Rows = (Bytes, Vec<u8>);

/// The state of a backup's stream: the rows that are still to be sent.
struct Cursor<R: Runtime> {
    node: Node<R>,
    /// `None` once everything was sent.
    checkpoints: Option<Checkpoints<R>>,
    ranges: VecDeque<Range>,
}

/// The stream of a backup: the restore point first, then the rows of each group, then an empty part that marks the end.
pub(crate) fn parts<R: Runtime>(
    node: Node<R>,
    checkpoints: Checkpoints<R>,
    point: BackupPoint,
) -> BackupParts {
    // The range of store keys that holds a group's rows.
    let range_of = |group: &BackupGroup| {
        let (_, from, to, _) = node.shard(group.group).ok()?.range();
        Some(Range {
            group: group.group,
            from,
            to,
        })
    };
    let ranges = point.groups.iter().filter_map(range_of).collect();
    let cursor = Cursor {
        node,
        checkpoints: Some(checkpoints),
        ranges,
    };
    let rows = stream::try_unfold(cursor, next_part);

    let first = BackupPart {
        point: Some(point),
        ..BackupPart::default()
    };
    Box::pin(stream::once(ready(Ok(first))).chain(rows))
}

/// Reads the next part of a backup. After the last rows it closes the checkpoints and gives the empty part, and then `None`.
async fn next_part<R: Runtime>(
    mut cursor: Cursor<R>,
) -> Result<Option<(BackupPart, Cursor<R>)>, Error> {
    let Some(mut checkpoints) = cursor.checkpoints.take() else {
        return Ok(None);
    };

    while let Some(mut range) = cursor.ranges.pop_front() {
        // The checkpoint pins files that would be deleted otherwise.
        if full_disks::is_full(&cursor.node) {
            return Err(Error::ResourceExhausted {
                cause: ResourceExhaustedCause::PersistenceStorageLimit,
                message:
                    "the server's disk is full, so the backup was aborted; free disk space first"
                        .into(),
            });
        }

        let source = checkpoints
            .remote
            .iter()
            .find(|source| source.group == range.group)
            .map(|source| source.node);
        let next_rows = match source {
            Some(source) => read_remote(&cursor.node, source, checkpoints.backup, &range).await?,
            None => {
                // The checkpoint moves to a blocking thread and back.
                let local = checkpoints.local;
                let from = range.from.clone();
                let to = range.to.clone();
                let (local, next_rows) = R::disk(move || {
                    let next_rows = read_part(&*local, &from, &to);
                    (local, next_rows)
                })
                .await;
                checkpoints.local = local;
                next_rows.map_err(unreadable)?
            }
        };

        // Other nodes keep their checkpoints for this backup only while their leases are renewed.
        if checkpoints.renewed + RENEW_EVERY.get() < R::Instant::now() {
            change_leases(&cursor.node, &checkpoints, LeaseChange::Renew).await?;
            checkpoints.renewed = R::Instant::now();
        }

        // Without rows, this group is complete, and the next one follows.
        if let Some((rows, next_key)) = next_rows {
            let part = BackupPart {
                point: None,
                group: range.group,
                rows,
            };
            range.from = next_key;
            cursor.ranges.push_front(range);
            cursor.checkpoints = Some(checkpoints);
            return Ok(Some((part, cursor)));
        }
    }

    // If a node cannot be reached, its lease expires.
    let _ended = change_leases(&cursor.node, &checkpoints, LeaseChange::End).await;
    // The checkpoint is dropped on a blocking thread, because that deletes files.
    R::disk(move || drop(checkpoints.local)).await;
    Ok(Some((BackupPart::default(), cursor)))
}

/// Reads the first rows of a range from the checkpoint on the node `source`. `None` if the range has none left.
async fn read_remote<R: Runtime>(
    node: &Node<R>,
    source: u64,
    backup: u64,
    range: &Range,
) -> Result<Option<Rows>, Error> {
    let request = ReadView {
        backup,
        group: range.group,
        from: range.from.clone().into(),
    };
    let ViewRows { rows, next } =
        call_source(node, source, "ReadView", call::Call::ReadView(request)).await?;

    if rows.is_empty() {
        return Ok(None);
    }
    Ok(Some((rows, next.into())))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LeaseChange {
    Renew,
    End,
}

/// Renews or ends the leases of the remote checkpoints, node by node. It stops at the first call that fails.
async fn change_leases<R: Runtime>(
    node: &Node<R>,
    checkpoints: &Checkpoints<R>,
    change: LeaseChange,
) -> Result<(), Error> {
    // A node has one checkpoint for all groups that are read from it.
    let mut nodes: Vec<u64> = checkpoints
        .remote
        .iter()
        .map(|source| source.node)
        .collect();
    nodes.sort_unstable();
    nodes.dedup();

    for source in nodes {
        let request = KeepView {
            backup: checkpoints.backup,
            ends: change == LeaseChange::End,
        };
        call_source::<R, ()>(node, source, "KeepView", call::Call::KeepView(request)).await?;
    }
    Ok(())
}

/// Calls a node that has a checkpoint of this backup. `name` is the operation in metrics.
async fn call_source<R: Runtime, T: Wire>(
    node: &Node<R>,
    source: u64,
    name: &'static str,
    call: call::Call,
) -> Result<T, Error> {
    let unanswered = |error: PeerError| {
        Error::Unavailable(format!(
            "a node that took part in the backup no longer responds ({error}); try again"
        ))
    };

    leader_calls::call_node(
        node,
        source,
        (name, Role::History),
        call,
        CALL_TIMEOUT.get(),
    )
    .await
    .map_err(unanswered)?
    .result()
}
