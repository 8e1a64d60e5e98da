//! Continuous backup (log archiving). It runs on the leader of the metadata group; after a failover the next leader
//! continues where the archive ends. It writes a [`crate::archive`], and has nothing to do with [`crate::archival`].
//!
//! Four tasks run concurrently. `restore_points` creates a restore point every few seconds. `log_upload` uploads
//! the log between them, and waits while the object store is unreachable. `full_copy` copies all rows now and then.
//! After each copy, another task deletes what has expired. Callers wait only for the milliseconds of a restore point's
//! write barrier.

mod error;
mod full_copy;
mod lease;
mod log_upload;
mod preflight;
mod promotion_check;
mod restore_points;
mod schedule;
mod source;
mod status;
mod task;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join4;
use mainstay_api::record::ArchiveRecord;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, Select2, select2};

pub use schedule::Schedule;
pub use source::ArchiveSource;

use crate::archive::{Archive, End, Store, checksum_of};
use crate::{Key, Problem};
use error::ArchiverError;
use log_upload::LogUploader;
use restore_points::RestorePoints;
use status::StatusReporter;

/// How long this node's replicas may take to catch up with the end of the archive.
const CATCH_UP_TIMEOUT: Knob<Duration> =
    Knob::near("backup archiver: catch up within", Duration::from_secs(10));

/// Opens the object store at an address, without a request to it.
pub type OpenStore = Arc<dyn Fn(&str) -> Result<Arc<dyn Store>, Problem> + Send + Sync>;

/// The archiver of one node. Every node has one, and all but the leader's wait.
#[derive(Clone)]
pub struct Archiver {
    /// The node.
    pub node: Arc<dyn ArchiveSource>,
    /// Opens the object store at an address.
    pub open_store: OpenStore,
    /// Its intervals.
    pub schedule: Schedule,
}

impl Archiver {
    /// Archives the cluster whenever this node is to do it, until the future is dropped.
    pub async fn run<R: Runtime>(self) {
        join4(
            self.archive_while_leader::<R>(),
            self.watch_for_promotion::<R>(),
            self.keep_lease::<R>(),
            preflight::watch::<R>(&self),
        )
        .await;
    }

    /// Writes the archive whenever this node is the archiver, and starts over after every error.
    async fn archive_while_leader<R: Runtime>(&self) {
        loop {
            let Some(record) = self.node.archive_to_write() else {
                R::sleep(self.schedule.poll_every).await;
                continue;
            };

            let reporter = StatusReporter::new(&*self.node, &record);
            let retry = async {
                while let Err(error) = self.archive::<R>(&record, &reporter).await {
                    // Until the next attempt has read the end of the archive, it is unknown what may be purged.
                    self.node.note_archived(None);
                    reporter.problem(error.to_string());
                    R::sleep(self.schedule.reopen_after()).await;
                }
            };
            // The attempts are cancelled when this node is no longer the archiver, or the archive is stopped or
            // replaced.
            select2(self.wait_until_relieved::<R>(&record), retry).await;

            sometimes!("archive: a running node ceased to be the archiver");
            self.node.note_archived(None);
            // Clear the status with its problem, or it would hide the status of the next leader.
            reporter.clear();
        }
    }

    /// The current settings of an archive, if this node is still to write it.
    fn still_to_write(&self, original: &ArchiveRecord) -> Option<ArchiveRecord> {
        self.node
            .archive_to_write()
            .filter(|current| current.begun_ns == original.begun_ns)
    }

    /// Returns when this node is no longer the archiver, or the archive was stopped or replaced.
    async fn wait_until_relieved<R: Runtime>(&self, record: &ArchiveRecord) {
        while self.still_to_write(record).is_some() {
            R::sleep(self.schedule.poll_every).await;
        }
    }

    /// Opens an archive's store and reads its key, without a request to the store.
    fn store_and_key(
        &self,
        record: &ArchiveRecord,
    ) -> Result<(Arc<dyn Store>, Option<Key>), Problem> {
        let key = if record.key_file.is_empty() {
            None
        } else {
            Some(Key::read(Path::new(&record.key_file))?)
        };
        Ok(((self.open_store)(&record.address)?, key))
    }

    /// Opens the archive, then creates restore points and uploads the log until an error occurs. Returns `Ok` at once
    /// if this node is no longer to write it.
    async fn archive<R: Runtime>(
        &self,
        original: &ArchiveRecord,
        reporter: &Arc<StatusReporter>,
    ) -> Result<(), ArchiverError> {
        let epoch = self.node.fence().epoch;
        // Read the settings again, since an earlier attempt may have set `is_open`, which says that the archive was
        // created.
        let Some(record) = self.still_to_write(original) else {
            return Ok(());
        };
        let (store, key) = self.store_and_key(&record)?;
        let (archive, copies, end) =
            Archive::open(store, &self.node.cluster_id(), key, !record.is_open).await?;

        // A promoted standby has closed the archive. If this cluster was writing it, it is fenced as superseded.
        if let Some(successor) = end.as_ref().and_then(|end| end.successor.clone()) {
            if record.is_open {
                self.supersede(epoch, successor.clone()).await?;
            }
            return Err(ArchiverError::Closed(successor));
        }

        if let Some(end) = &end {
            sometimes!(
                !end.is_complete,
                "archive: continued in the middle of a restore point"
            );
            self.check_not_diverged::<R>(end).await?;
        }
        if !record.is_open {
            self.node
                .put_archive(ArchiveRecord {
                    is_open: true,
                    ..record.clone()
                })
                .await?;
        }

        let points = Arc::new(RestorePoints::default());
        let keep = (record.keep_s > 0).then(|| Duration::from_secs(record.keep_s));
        let every = if record.every_s == 0 {
            self.schedule.restore_point_every
        } else {
            Duration::from_secs(record.every_s)
        };
        let uploader = LogUploader::<R>::new(
            self,
            archive,
            copies,
            end,
            keep,
            reporter.clone(),
            points.clone(),
        );
        match select2(uploader.run(), points.run::<R>(self, every, reporter)).await {
            Select2::First(result) => result,
            Select2::Second(()) => Ok(()),
        }
    }

    /// Checks that the archived log has not diverged from the cluster's. It has if the machines were rolled back to a
    /// snapshot, or if a clone of them runs elsewhere; continuing would mix two histories.
    async fn check_not_diverged<R: Runtime>(&self, end: &End) -> Result<(), ArchiverError> {
        // A new leader's replicas may lag behind the archive for a moment.
        let deadline = R::Instant::now() + CATCH_UP_TIMEOUT.get();
        let group_behind = |log_ends: &[u64]| {
            let log_end = |group: u32| log_ends.get(group as usize).copied().unwrap_or_default();
            end.groups
                .iter()
                .find(|archived| log_end(archived.group) < archived.upto)
                .map(|archived| archived.group)
        };
        while let Some(group) = group_behind(&self.node.log_ends()) {
            if R::Instant::now() > deadline {
                return Err(ArchiverError::ArchiveAhead(group));
            }
            R::sleep(self.schedule.poll_every).await;
        }

        // The last archived command of each group must be the one that the log has at its index.
        for archived in &end.groups {
            let Some(before) = archived.last.checked_sub(1) else {
                continue;
            };
            let part = self
                .node
                .log_part(archived.group, Some(before), archived.last)
                .await?;
            // It may be purged, or not applied yet.
            let Some(part) = part.filter(|part| !part.commands.is_empty()) else {
                continue;
            };

            sometimes!("archive: the last archived command was compared with the log");
            let command = mainstay_consensus::rows(part.commands)
                .ok()
                .and_then(|mut rows| rows.pop());
            if command.is_some_and(|(_, command)| checksum_of(&command) != archived.xxh3) {
                return Err(ArchiverError::Diverged(archived.group));
            }
        }
        Ok(())
    }
}
