//! Split-brain check: before a restored cluster is released, its archive shows whether another cluster may serve the
//! same workflows.
//!
//! The command checks, not the server: whoever restores has the archive's credentials, and the new servers need none.

use clap::Args;
use mainstay_api::record::RestoredRecord;
use mainstay_backup::archive::ConflictingCluster;
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;

use crate::Failure;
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
    /// Fails if there is a conflicting cluster that was not named. Otherwise records the release of the cluster `own`,
    /// if it `is_meant`.
    pub async fn check(
        &self,
        own: &str,
        restored: &RestoredRecord,
        is_meant: bool,
    ) -> Result<(), Failure> {
        if self.without_archive || restored.archive.is_empty() {
            return Ok(());
        }
        let archive = find(&restored.archive, Some(&restored.cluster_id), None)
            .await
            .map_err(unusable)?;
        loop {
            let conflicts = archive
                .check_split_brain(own, restored.archive_end)
                .await
                .map_err(unusable)?;
            let unnamed: Vec<&ConflictingCluster> = conflicts
                .known
                .iter()
                .filter(|conflict| !self.beside.contains(&conflict.cluster))
                .collect();
            if !unnamed.is_empty() {
                return Err(refusal(&unnamed));
            }
            if !is_meant
                || archive
                    .note_release(own, &conflicts)
                    .await
                    .map_err(unusable)?
            {
                return Ok(());
            }
        }
    }
}

fn unusable(reason: impl std::fmt::Display) -> Failure {
    format!(
        "the archive tells whether another cluster serves these workflows, and cannot be used here ({reason}); run this where you \
         restored, or make sure yourself and add --without-archive"
    )
}

fn refusal(conflicts: &[&ConflictingCluster]) -> Failure {
    let describe = |ConflictingCluster { cluster, worked_ns }: &&ConflictingCluster| match worked_ns
    {
        Some(nanos) => {
            let until = rfc3339(Timestamp::from_nanos(*nanos));
            format!(
                "cluster {cluster} has worked on after this one was restored from it, until {until} at least"
            )
        }
        None => format!("cluster {cluster} was restored from the same archive and released"),
    };
    let who: Vec<String> = conflicts.iter().map(describe).collect();
    let flags: Vec<String> = conflicts
        .iter()
        .map(|conflict| format!("--beside {}", conflict.cluster))
        .collect();
    format!(
        "{}, and two clusters do everything twice; see that workers reach only this one, and add {}",
        who.join(", and "),
        flags.join(" ")
    )
}
