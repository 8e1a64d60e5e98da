//! The product's archiver as a simulated process runs it: with short intervals, and perhaps with a deliberate bug.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstay_api::admin::BackupPoint;
use mainstay_api::record::{ArchiveRecord, BackupRecord};
use mainstay_backup::archive::Store;
use mainstay_backup::archiver::{ArchiveSource, Archiver, Schedule};
use mainstay_base::Timestamp;
use mainstay_consensus::LogPart;
use mainstay_engine::Error;
use mainstay_node::service::BackupParts;
use mainstay_node::{ArchiveNote, Node};
use mainstay_sim_runtime::{SimRuntime, draw};

/// A deliberate bug of whoever archives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchivistBug {
    /// Now and then an entry is left out.
    SkipsEntries,
    /// The log is let go before it is in the archive.
    PurgesEarly,
}

/// Archives to this store, whatever address the operator gave, until the future is dropped.
pub(crate) fn run(node: Node<SimRuntime>, store: Arc<dyn Store>, bug: Option<ArchivistBug>) -> BoxFuture<'static, ()> {
    let mut node: Arc<dyn ArchiveSource> = Arc::new(node);
    if let Some(bug) = bug {
        node = Arc::new(BuggySource { node, bug });
    }
    let open_store = Arc::new(move |_: &str| Ok(Arc::clone(&store)));
    Box::pin(Archiver { node, open_store, schedule: draw_schedule() }.run::<SimRuntime>())
}

/// An upload takes about 100 ms, so at the shortest intervals restore points queue up.
fn draw_schedule() -> Schedule {
    Schedule {
        restore_point_every: Duration::from_millis(draw(50..2_000)),
        copy_every: Duration::from_millis(draw(2_000..8_000)),
        unchanged_bytes: 4 << 10,
        preflight_every: Duration::from_secs(10),
        poll_every: Duration::from_millis(200),
        backoff: Duration::from_millis(draw(10..50)),
    }
}

/// A node that misleads its archiver, or is misled by it.
struct BuggySource {
    node: Arc<dyn ArchiveSource>,
    bug: ArchivistBug,
}

impl ArchiveSource for BuggySource {
    fn log_part(&self, group: u32, after: Option<u64>, upto: u64) -> BoxFuture<'_, Result<Option<LogPart>, Error>> {
        let skips = self.bug == ArchivistBug::SkipsEntries && draw(0..5) == 0;
        let after = after.map(|after| if skips && after + 1 < upto { after + 1 } else { after });
        self.node.log_part(group, after, upto)
    }

    fn note_archived(&self, upto: Option<Vec<u64>>) {
        let ahead = if self.bug == ArchivistBug::PurgesEarly { 1_000 } else { 0 };
        self.node.note_archived(upto.map(|upto| upto.into_iter().map(|index| index + ahead).collect()));
    }

    fn cluster_id(&self) -> String {
        self.node.cluster_id()
    }

    fn archive_record(&self) -> Option<ArchiveRecord> {
        self.node.archive_record()
    }

    fn archive_to_write(&self) -> Option<ArchiveRecord> {
        self.node.archive_to_write()
    }

    fn put_archive(&self, record: ArchiveRecord) -> BoxFuture<'_, Result<Option<ArchiveRecord>, Error>> {
        self.node.put_archive(record)
    }

    fn archive_note(&self) -> ArchiveNote {
        self.node.archive_note()
    }

    fn note_archive_preflight_error(&self, error: Option<String>) {
        self.node.note_archive_preflight_error(error);
    }

    fn retention_time(&self) -> Timestamp {
        self.node.retention_time()
    }

    fn archive_restore_point(&self) -> BoxFuture<'_, Result<BackupPoint, Error>> {
        self.node.archive_restore_point()
    }

    fn log_ends(&self) -> Vec<u64> {
        self.node.log_ends()
    }

    fn back_up(&self) -> BoxFuture<'_, Result<BackupParts, Error>> {
        self.node.back_up()
    }

    fn report_backup(&self, backup: BackupRecord) -> BoxFuture<'_, Result<(), Error>> {
        self.node.report_backup(backup)
    }
}
