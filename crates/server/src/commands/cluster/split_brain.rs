//! Split-brain check: before a restored cluster is released, its archive shows whether another cluster may serve the
//! same workflows.
//!
//! The command checks, and not the server: the operator who restores has the archive's credentials, and the new servers
//! need none.

use clap::Args;
use mainstay_api::record::RestoredRecord;

use super::error::SplitBrainError;
use crate::commands::backup::archive::find;

/// The flags that override the check.
#[derive(Debug, Args)]
pub struct SplitBrainFlags {
    /// Overrides the split-brain check for this cluster, which the archive shows may serve the same workflows.
    /// Repeatable.
    #[arg(long, value_name = "CLUSTER_ID")]
    pub beside: Vec<String>,
    /// Skips the split-brain check, and does not record this release in the archive.
    #[arg(long, conflicts_with = "beside")]
    pub without_archive: bool,
}

impl SplitBrainFlags {
    /// Guards the release of the restored cluster `cluster_id`, after which it begins to work. Fails if the archive
    /// shows another cluster that may serve the same workflows, and that `--beside` does not name. Otherwise, if
    /// `records_release` is set, records the release in the archive.
    ///
    /// Nothing is checked or recorded with `--without-archive`, or if the cluster was not restored from an archive.
    pub async fn check(
        &self,
        cluster_id: &str,
        restored: &RestoredRecord,
        records_release: bool,
    ) -> Result<(), SplitBrainError> {
        if self.without_archive || restored.archive.is_empty() {
            return Ok(());
        }
        let archive = find(&restored.archive, Some(&restored.cluster_id), None).await?;

        loop {
            let check = archive
                .check_split_brain(cluster_id, restored.archive_end)
                .await?;
            let conflicts: Vec<_> = check
                .known
                .iter()
                .filter(|conflict| !self.beside.contains(&conflict.cluster))
                .cloned()
                .collect();
            if !conflicts.is_empty() {
                return Err(SplitBrainError::Conflicts { conflicts });
            }
            if !records_release {
                return Ok(());
            }

            // The record is not written if another release has come in between. Then the check is repeated.
            let is_recorded = archive.note_release(cluster_id, &check).await?;
            if is_recorded {
                return Ok(());
            }
        }
    }
}
