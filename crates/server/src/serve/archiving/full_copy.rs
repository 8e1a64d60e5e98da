//! Full copy (base backup): writes all rows of the cluster into the archive, while the log upload continues.

use std::time::Duration;

use futures_util::StreamExt;
use mainstay_api::admin::{BackupPart, BackupPoint};
use mainstay_api::record::BackupRecord;
use mainstay_backup::archive::{Archive, Copy, CopyWriter, End, Upload};
use mainstay_node::service::BackupParts;
use mainstay_node_tokio::Node;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::time::{Instant, sleep, sleep_until};

use super::spawn_blocking;
use super::status::StatusReporter;
use crate::Failure;

/// The rate limit of a copy, so that it does not add to the latency of calls.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// The checkpoint occupies the node's disk until it is read, so an unreachable store is retried only a few times.
const TRIES: u32 = 4;
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// The stream of all rows at one restore point.
pub struct FullCopy {
    pub point: BackupPoint,
    parts: BackupParts,
}

impl FullCopy {
    /// Asks a node for everything that the cluster holds.
    pub async fn ask(node: &Node) -> Result<Self, Failure> {
        let mut parts = mainstay_node_tokio::back_up(node.clone()).await.map_err(|error| error.to_string())?;
        match parts.next().await {
            Some(Ok(BackupPart { point: Some(point), .. })) => Ok(Self { point, parts }),
            Some(Err(error)) => Err(error.to_string()),
            _ => Err("the node sent no rows".into()),
        }
    }

    /// Writes them as a full copy. `end` is where the archived log ended before their restore point.
    pub async fn copy(
        mut self,
        node: Node,
        archive: Archive,
        end: End,
        reporter: std::sync::Arc<StatusReporter>,
    ) -> Result<Copy, Failure> {
        let begun = Instant::now();
        let mut writer = CopyWriter::new(&self.point, &end, TokioRuntime::random() as u64);
        let (mut read, mut written) = (0, 0);
        while !writer.is_whole() {
            let part =
                self.parts.next().await.ok_or("the node sent too few rows")?.map_err(|error| error.to_string())?;
            read += part.rows.len() as u64;
            writer.take(part);
            if !writer.is_full() {
                continue;
            }
            let of = archive.clone();
            let (back, packed) = spawn_blocking(move || {
                let packed = writer.pack(&of);
                (writer, packed)
            })
            .await?;
            writer = back;
            let packed = packed.map_err(|problem| problem.to_string())?;
            create(&archive, &packed).await?;
            written += packed.bytes();
            reporter.copied(written);
            sleep_until(begun + Duration::from_secs_f64(read as f64 / BYTES_PER_SECOND as f64)).await;
        }
        let (packed, copy) = writer.complete(&archive).map_err(|problem| problem.to_string())?;
        create(&archive, &packed).await?;
        let backup = BackupRecord { taken_ns: copy.taken_ns, bytes: copy.bytes };
        if let Err(error) = mainstay_node_tokio::report_backup(node, backup).await {
            tracing::info!(component = "archive", %error, "the cluster does not count the full copy");
        }
        Ok(copy)
    }
}

async fn create(archive: &Archive, packed: &Upload) -> Result<(), Failure> {
    let mut tries = 1;
    loop {
        match archive.create(packed).await {
            Ok(true) => return Ok(()),
            Ok(false) => return Err("another node is writing the same full copy".into()),
            Err(problem) if tries == TRIES => return Err(problem.to_string()),
            Err(_) => sleep(AGAIN_AFTER * tries).await,
        }
        tries += 1;
    }
}
