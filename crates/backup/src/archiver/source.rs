//! What the archiver needs of a node. It is a trait so that the simulator can inject faults between the two.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstay_api::admin::BackupPoint;
use mainstay_api::record::{ArchiveRecord, BackupRecord, FenceRecord};
use mainstay_base::Timestamp;
use mainstay_consensus::LogPart;
use mainstay_engine::Error;
use mainstay_node::service::BackupParts;
use mainstay_node::{ArchiveLease, ArchiveNote, Node, Service};
use mainstay_runtime::Runtime;

/// The node that an archiver runs on. Each method is that of [`Node`] or [`Service`] with the same name.
pub trait ArchiveSource: Send + Sync {
    /// The id of its cluster.
    fn cluster_id(&self) -> String;
    /// The archive's settings, as far as the node has applied them.
    fn archive_record(&self) -> Option<ArchiveRecord>;
    /// The archive's settings, if this node is the one to write it now.
    fn archive_to_write(&self) -> Option<ArchiveRecord>;
    /// Changes the archive's settings.
    fn put_archive(
        &self,
        record: ArchiveRecord,
    ) -> BoxFuture<'_, Result<Option<ArchiveRecord>, Error>>;
    /// Where the archiver's status goes.
    fn archive_note(&self) -> ArchiveNote;
    /// Records why this node could not write the archive.
    fn note_archive_preflight_error(&self, error: Option<String>);
    /// Records up to which entry each group is archived, and so may be purged.
    fn note_archived(&self, upto: Option<Vec<u64>>);
    /// The time by which retention is counted.
    fn retention_time(&self) -> Timestamp;
    /// Returns when every group has a leader.
    fn await_leaders(&self) -> BoxFuture<'_, Result<(), Error>>;
    /// The cluster's fence.
    fn fence(&self) -> FenceRecord;
    /// Replaces the fence that has this epoch.
    fn replace_fence(&self, epoch: u64, new: FenceRecord) -> BoxFuture<'_, Result<(), Error>>;
    /// Whether the node is held until it knows that no standby was promoted.
    fn awaits_promotion_check(&self) -> bool;
    /// Ends the hold that [`ArchiveSource::awaits_promotion_check`] reports.
    fn note_promotion_checked(&self);
    /// How long the node has run. Leases are counted in this time.
    fn uptime(&self) -> Duration;
    /// Makes the node depend on a lease, and gives it this one unless it has a longer one.
    fn extend_archive_lease(&self, lease: ArchiveLease);
    /// Lets the node work without a lease, if the archive's settings have none.
    fn drop_unneeded_archive_lease(&self);
    /// Returns when no node can lead a shard in ignorance of the lease.
    fn announce_archive_lease(&self) -> BoxFuture<'_, Result<(), Error>>;
    /// The best lease of the other nodes.
    fn archive_lease_of_peers(&self) -> BoxFuture<'_, Option<ArchiveLease>>;
    /// Creates a restore point.
    fn archive_restore_point(&self) -> BoxFuture<'_, Result<BackupPoint, Error>>;
    /// The last entry of each group.
    fn log_ends(&self) -> Vec<u64>;
    /// A part of a group's log. None: it is purged.
    fn log_part(
        &self,
        group: u32,
        after: Option<u64>,
        upto: u64,
    ) -> BoxFuture<'_, Result<Option<LogPart>, Error>>;
    /// All rows of the cluster, as of one restore point.
    fn back_up(&self) -> BoxFuture<'_, Result<BackupParts, Error>>;
    /// Records that a full copy is complete.
    fn report_backup(&self, backup: BackupRecord) -> BoxFuture<'_, Result<(), Error>>;
}

impl<R: Runtime> ArchiveSource for Node<R> {
    fn cluster_id(&self) -> String {
        Service::cluster_id(self)
    }

    fn archive_record(&self) -> Option<ArchiveRecord> {
        Node::archive_record(self)
    }

    fn archive_to_write(&self) -> Option<ArchiveRecord> {
        Node::archive_to_write(self)
    }

    fn put_archive(
        &self,
        record: ArchiveRecord,
    ) -> BoxFuture<'_, Result<Option<ArchiveRecord>, Error>> {
        Box::pin(Service::put_archive(self, record))
    }

    fn archive_note(&self) -> ArchiveNote {
        Node::archive_note(self)
    }

    fn note_archive_preflight_error(&self, error: Option<String>) {
        Node::note_archive_preflight_error(self, error);
    }

    fn note_archived(&self, upto: Option<Vec<u64>>) {
        Node::note_archived(self, upto);
    }

    fn retention_time(&self) -> Timestamp {
        Node::retention_time(self)
    }

    fn archive_restore_point(&self) -> BoxFuture<'_, Result<BackupPoint, Error>> {
        Box::pin(Node::archive_restore_point(self))
    }

    fn await_leaders(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(Node::await_leaders(self))
    }

    fn fence(&self) -> FenceRecord {
        Node::fence(self)
    }

    fn replace_fence(&self, epoch: u64, new: FenceRecord) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(Node::replace_fence(self, epoch, new))
    }

    fn awaits_promotion_check(&self) -> bool {
        Node::awaits_promotion_check(self)
    }

    fn note_promotion_checked(&self) {
        Node::note_promotion_checked(self);
    }

    fn uptime(&self) -> Duration {
        Node::uptime(self)
    }

    fn extend_archive_lease(&self, lease: ArchiveLease) {
        Node::extend_archive_lease(self, lease);
    }

    fn drop_unneeded_archive_lease(&self) {
        Node::drop_unneeded_archive_lease(self);
    }

    fn announce_archive_lease(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(Node::announce_archive_lease(self))
    }

    fn archive_lease_of_peers(&self) -> BoxFuture<'_, Option<ArchiveLease>> {
        Box::pin(Node::archive_lease_of_peers(self))
    }

    fn log_ends(&self) -> Vec<u64> {
        Node::log_ends(self)
    }

    fn log_part(
        &self,
        group: u32,
        after: Option<u64>,
        upto: u64,
    ) -> BoxFuture<'_, Result<Option<LogPart>, Error>> {
        Box::pin(Node::log_part(self, group, after, upto))
    }

    fn back_up(&self) -> BoxFuture<'_, Result<BackupParts, Error>> {
        // Called on `Node` itself, the compiler cannot prove that the future is `Send`. It can for a
        // generic `Service`.
        fn boxed<S: Service>(node: &S) -> BoxFuture<'_, Result<BackupParts, Error>> {
            Box::pin(node.back_up())
        }
        boxed(self)
    }

    fn report_backup(&self, backup: BackupRecord) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(Service::report_backup(self, backup))
    }
}
