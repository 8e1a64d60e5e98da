//! The node's part of the optional lease on the archive: the node is held once its lease has expired, and it shares
//! the lease with its peers.
//!
//! The archiver renews the lease. `docs/internals/standby.md` has the protocol.

use std::ops::RangeInclusive;
use std::time::Duration;

use mainstay_api::command_gate::Condition;
use mainstay_api::peer::{self, call::Call};
use mainstay_api::record::ArchiveRecord;
use mainstay_base::sometimes;
use mainstay_engine::Error;
use mainstay_runtime::{Runtime, try_join_all};
use mainstay_shard::{METADATA_GROUP, Placement, Shard};
use mainstay_storage::StorageError;

use crate::backup::fence;
use crate::groups::UnchangedReplica;
use crate::node::Node;
use crate::routing::{command_gate, metadata, propose};
use crate::state::holds::ArchiveLease;
use crate::unreadable;

/// The allowed lengths of a lease, in seconds. A shorter lease would expire between two renewals, and a longer one
/// would delay a promotion too much.
const LEASE_S: RangeInclusive<u64> = 5..=3_600;

impl<R: Runtime> Node<R> {
    /// Takes a lease, unless this node has a better one. From now on the node works only while it has a lease.
    pub fn extend_archive_lease(&self, lease: ArchiveLease) {
        if self.state().holds.extend_lease(lease, || self.uptime()) {
            resume(self);
        }
    }

    /// Lets this node work without a lease, if the cluster's settings have none any more.
    pub fn drop_unneeded_archive_lease(&self) {
        let holds = &self.state().holds;
        let Some(lease) = holds.lease() else {
            return;
        };

        // Rows that cannot be read, or that a snapshot is replacing, must not pass for a backup that was stopped.
        let Ok(record) = read_whole_metadata(self, Shard::archive) else {
            return;
        };

        let is_needed = record.is_some_and(|record| record.has_lease());
        if !is_needed && holds.drop_lease(lease.begun_ns, || self.uptime()) {
            resume(self);
        }
    }

    /// Copies the fence's epoch into every shard. Afterwards a node that has not heard of the lease cannot work as the
    /// leader of a shard: it is held until its metadata has caught up.
    ///
    /// # Errors
    /// If a shard is unavailable, or the fence is changed meanwhile.
    pub async fn announce_archive_lease(&self) -> Result<(), Error> {
        // The entry that began the lease has raised the fence's epoch. Memory follows the rows a moment later, so these are read.
        let (fence, splits) =
            read_whole_metadata(self, |metadata| Ok((metadata.fence()?, metadata.splits()?)))?;

        // A node opens the shard of a later split only after it has applied the lease.
        let shards = Placement::of(self.config().shards, &splits).shards();
        let copies: Vec<_> = (1..=shards)
            .map(|group| propose::propose(self, group, fence::command(fence.clone())))
            .collect();
        try_join_all(copies).await.map(drop)
    }

    /// Asks the other nodes for their leases. Returns the best one that has not expired, in terms of this node's uptime.
    pub async fn archive_lease_of_peers(&self) -> Option<ArchiveLease> {
        // The lease is counted from before the request, so that it never outlasts the lease that it is taken from.
        let asked_at = self.uptime();
        let answers: Vec<peer::ArchiveLease> =
            metadata::broadcast(self, Call::ArchiveLease(peer::Empty {})).await;

        let leases = answers.into_iter().map(|answer| ArchiveLease {
            begun_ns: answer.begun_ns,
            until: asked_at + Duration::from_millis(answer.remaining_ms),
        });
        leases.filter(|lease| lease.until > asked_at).max()
    }
}

/// Reads rows of the metadata group. It fails if a snapshot replaces them on another thread meanwhile, since a row that is missing for
/// that moment would pass for a cluster without a lease or a fence.
fn read_whole_metadata<R: Runtime, T>(
    node: &Node<R>,
    read: impl FnOnce(&Shard) -> Result<T, StorageError>,
) -> Result<T, Error> {
    let replica = UnchangedReplica::from_now(node, METADATA_GROUP)?;
    let rows = read(node.shard(METADATA_GROUP)?).map_err(unreadable)?;
    replica.ensure(node).map(|()| rows)
}

/// Has the timers read again, since they were passed over while the lease was expired.
fn resume<R: Runtime>(node: &Node<R>) {
    sometimes!("lease: a node resumes after its expiry");
    node.state().read_timers_again();
}

/// What is left of this node's lease, for a peer that asks for it.
pub(crate) fn remaining<R: Runtime>(node: &Node<R>) -> peer::ArchiveLease {
    let lease = node.state().holds.lease().unwrap_or_default();
    let remaining = lease.until.saturating_sub(node.uptime());
    peer::ArchiveLease {
        begun_ns: lease.begun_ns,
        remaining_ms: u64::try_from(remaining.as_millis()).unwrap_or_default(),
    }
}

/// The message for operators while the lease is expired. `None` behind a fence, which is reported instead.
pub(crate) fn problem<R: Runtime>(node: &Node<R>) -> Option<String> {
    let is_expired = node.holds().find(|_| true) == Some(Condition::LeaseExpired);
    is_expired.then(|| command_gate::LEASE_EXPIRED.to_owned())
}

/// Checks the lease in the archive settings that an operator has requested, given the cluster's `current` settings.
/// The lease is how long the cluster works on after it last found its archive open; 0 means for ever.
pub(super) fn validate(
    wanted: &ArchiveRecord,
    current: Option<&ArchiveRecord>,
) -> Result<(), Error> {
    if wanted.lease_s != 0 && !LEASE_S.contains(&wanted.lease_s) {
        return Err(Error::invalid(format!(
            "the lease must be {} to {} s, got {} s",
            LEASE_S.start(),
            LEASE_S.end(),
            wanted.lease_s
        )));
    }

    // A standby waits for the lease that it last saw in the archive, so that one must stay true. An equal `begun_ns`
    // means that the request changes the current archive, and does not begin a new one.
    let changes_lease = current.is_some_and(|current| {
        current.begun_ns == wanted.begun_ns
            && current.lease_s != 0
            && current.lease_s != wanted.lease_s
    });
    // An empty address stops the backup, which is allowed.
    if changes_lease && !wanted.address.is_empty() {
        return Err(Error::FailedPrecondition(
            "the lease of a running backup cannot be changed; end that first: mainstay backup stop"
                .into(),
        ));
    }

    Ok(())
}
