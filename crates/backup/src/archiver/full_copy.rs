//! Full copy (base backup): writes all rows of the cluster into the archive, while the log upload continues.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use mainstay_api::admin::{BackupPart, BackupPoint};
use mainstay_api::record::BackupRecord;
use mainstay_base::{Knob, sometimes};
use mainstay_node::service::BackupParts;
use mainstay_runtime::{Instant, Runtime};

use super::error::ArchiverError;
use super::status::StatusReporter;
use super::{ArchiveSource, Archiver, Schedule};
use crate::archive::{Archive, Copy, CopyWriter, End, Upload};

/// The rate limit of a copy, so that it does not add to the latency of calls.
const BYTES_PER_SECOND: Knob<u64> = Knob::new(
    "archive: bytes per second of a full copy",
    64 << 20,
    &[256 << 10],
);
/// The checkpoint occupies the node's disk until it is read, so an unreachable store is retried only a few times.
const TRIES: u32 = 4;

/// The stream of all rows at one restore point.
pub struct FullCopy {
    point: BackupPoint,
    parts: BackupParts,
}

impl FullCopy {
    /// Asks a node for everything that the cluster holds.
    pub async fn ask(node: &dyn ArchiveSource) -> Result<Self, ArchiverError> {
        let mut parts = node.back_up().await?;
        match parts.next().await {
            Some(Ok(BackupPart {
                point: Some(point), ..
            })) => Ok(Self { point, parts }),
            Some(Err(error)) => Err(error.into()),
            _ => Err(ArchiverError::NoRows),
        }
    }

    /// Writes the rows as a full copy. `end` is where the archived log ended before their restore point.
    pub async fn copy<R: Runtime>(
        mut self,
        Archiver { node, schedule, .. }: Archiver,
        archive: Archive,
        end: End,
        reporter: Arc<StatusReporter>,
    ) -> Result<Copy, ArchiverError> {
        let started_at = R::Instant::now();
        let mut writer = CopyWriter::new(&self.point, &end, R::random() as u64);
        let mut bytes_read = 0;
        let mut bytes_written = 0;

        // The writer is *whole* once it has taken all rows, and *full* when it has gathered enough for the next object.
        while !writer.is_whole() {
            let part = self.parts.next().await.ok_or(ArchiverError::TooFewRows)??;
            bytes_read += part.rows.len() as u64;
            writer.take(part);
            if !writer.is_full() {
                continue;
            }
            sometimes!(
                bytes_written > 0,
                "archive: a full copy has several objects"
            );

            // Packing is CPU-intensive, so the writer moves to a blocking thread and back.
            let target = archive.clone();
            let (returned_writer, packed) = R::disk(move || {
                let packed = writer.pack(&target);
                (writer, packed)
            })
            .await;
            writer = returned_writer;
            let packed = packed?;

            create::<R>(&archive, &packed, &schedule).await?;
            bytes_written += packed.bytes();
            reporter.copied(bytes_written);

            let time_at_rate_limit =
                Duration::from_secs_f64(bytes_read as f64 / BYTES_PER_SECOND.get() as f64);
            R::sleep_until(started_at + time_at_rate_limit).await;
        }

        let (packed, copy) = writer.complete(&archive)?;
        create::<R>(&archive, &packed, &schedule).await?;

        // The copy is complete even if the cluster fails to record it.
        let backup = BackupRecord {
            taken_ns: copy.taken_ns,
            bytes: copy.bytes,
        };
        if let Err(error) = node.report_backup(backup).await {
            tracing::info!(component = "archive", %error, "the cluster does not count the full copy");
        }
        Ok(copy)
    }
}

/// Uploads one object of a copy, in at most [`TRIES`] attempts.
async fn create<R: Runtime>(
    archive: &Archive,
    packed: &Upload,
    schedule: &Schedule,
) -> Result<(), ArchiverError> {
    let mut tries = 1;
    loop {
        match archive.create(packed).await {
            Ok(true) => return Ok(()),
            Ok(false) => return Err(ArchiverError::CopyConflict),
            Err(problem) if tries == TRIES => return Err(problem.into()),
            Err(_) => R::sleep(schedule.copy_upload_again_after(tries)).await,
        }
        tries += 1;
    }
}
