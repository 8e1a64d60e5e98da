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

/// Where rows of a group are still to be read from.
struct Range {
    group: u32,
    from: Vec<u8>,
    to: Vec<u8>,
}

/// The rows that are still to be sent.
struct Cursor<R: Runtime> {
    node: Node<R>,
    /// None once everything was sent.
    checkpoints: Option<Checkpoints<R>>,
    ranges: VecDeque<Range>,
}

/// The restore point first, then all rows, then an empty part.
pub(crate) fn parts<R: Runtime>(
    node: Node<R>,
    checkpoints: Checkpoints<R>,
    point: BackupPoint,
) -> BackupParts {
    let range = |group: &BackupGroup| {
        let (_, from, to, _) = node.shard(group.group).ok()?.range();
        Some(Range {
            group: group.group,
            from,
            to,
        })
    };
    let ranges = point.groups.iter().filter_map(range).collect();
    let rows = stream::try_unfold(
        Cursor {
            node,
            checkpoints: Some(checkpoints),
            ranges,
        },
        next_part,
    );
    let first = BackupPart {
        point: Some(point),
        ..BackupPart::default()
    };
    Box::pin(stream::once(ready(Ok(first))).chain(rows))
}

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
        let part = match source {
            Some(source) => read_remote(&cursor.node, source, checkpoints.backup, &range).await?,
            None => {
                let (local, from, to) = (checkpoints.local, range.from.clone(), range.to.clone());
                let (local, part) = R::disk(move || {
                    let part = read_part(&*local, &from, &to);
                    (local, part)
                })
                .await;
                checkpoints.local = local;
                part.map_err(unreadable)?
            }
        };
        if checkpoints.renewed + RENEW_EVERY.get() < R::Instant::now() {
            renew_remote(&cursor.node, &checkpoints, false).await?;
            checkpoints.renewed = R::Instant::now();
        }
        if let Some((rows, next)) = part {
            let group = range.group;
            range.from = next;
            cursor.ranges.push_front(range);
            cursor.checkpoints = Some(checkpoints);
            return Ok(Some((
                BackupPart {
                    point: None,
                    group,
                    rows,
                },
                cursor,
            )));
        }
    }
    // If a node cannot be reached, its lease expires.
    let _ended = renew_remote(&cursor.node, &checkpoints, true).await;
    // On a blocking thread, because this deletes files.
    R::disk(move || drop(checkpoints.local)).await;
    Ok(Some((BackupPart::default(), cursor)))
}

/// Rows of a group that has no replica here, and the key at which those after them begin.
async fn read_remote<R: Runtime>(
    node: &Node<R>,
    source: u64,
    backup: u64,
    range: &Range,
) -> Result<Option<(Bytes, Vec<u8>)>, Error> {
    let request = ReadView {
        backup,
        group: range.group,
        from: range.from.clone().into(),
    };
    let ViewRows { rows, next } =
        call_source(node, source, "ReadView", call::Call::ReadView(request)).await?;
    Ok((!rows.is_empty()).then(|| (rows, next.into())))
}

/// Renews the leases of all remote checkpoints, or ends them.
async fn renew_remote<R: Runtime>(
    node: &Node<R>,
    checkpoints: &Checkpoints<R>,
    ends: bool,
) -> Result<(), Error> {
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
            ends,
        };
        call_source::<R, ()>(node, source, "KeepView", call::Call::KeepView(request)).await?;
    }
    Ok(())
}

async fn call_source<R: Runtime, T: Wire>(
    node: &Node<R>,
    source: u64,
    name: &'static str,
    call: call::Call,
) -> Result<T, Error> {
    let lost = |error: PeerError| {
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
    .map_err(lost)?
    .result()
}
