//! Split-brain check before a restored cluster is released. Two clusters that serve the same workflows run everything
//! twice, and the archive is the one place that all of them know.

use super::{Archive, End, Upload};
use crate::Problem;

/// Another cluster that has the same workflows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConflictingCluster {
    /// Its id.
    pub cluster: String,
    /// For the archived cluster: until when it is known to have been active. None for a cluster that was promoted, or restored
    /// and released.
    pub worked_ns: Option<i64>,
}

/// The other clusters that an archive knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitBrainCheck {
    /// The clusters that may be active beside the checking one.
    pub known: Vec<ConflictingCluster>,
    /// How many releases the archive has recorded.
    releases: u64,
    /// Whether the release of the checking cluster is among them, as after a release that failed halfway.
    has_own: bool,
}

/// The name of a release's record. The records are numbered without gaps, so only one of two concurrent releases gets the
/// next number, and the other checks again.
fn release_name(number: u64) -> String {
    format!("released/{number:06}")
}

impl Archive {
    /// Finds the clusters that may be active beside `own_cluster`, whose restore began when `last_part` was the last part of
    /// the log. No key is needed for that.
    ///
    /// # Errors
    /// If the archive cannot be read.
    pub async fn check_split_brain(
        &self,
        own_cluster: &str,
        last_part: u64,
    ) -> Result<SplitBrainCheck, Problem> {
        let mut check = SplitBrainCheck::default();

        // The end of the log shows a promoted standby, or an archived cluster that has gone on since the restore began.
        match self.end().await? {
            Some(End {
                successor: Some(cluster),
                ..
            }) if cluster == own_cluster => {}
            Some(End {
                successor: Some(cluster),
                ..
            }) => {
                check.known.push(ConflictingCluster {
                    cluster,
                    worked_ns: None,
                });
            }
            Some(end) if end.number > last_part => {
                check.known.push(ConflictingCluster {
                    cluster: end.cluster,
                    worked_ns: Some(end.taken_ns),
                });
            }
            _ => {}
        }

        // A restored cluster begins to serve when an operator releases it. Each release leaves a numbered object with
        // the cluster's id, so these show the other restored clusters.
        loop {
            let name = self.name(&release_name(check.releases + 1));
            let read = self
                .store
                .read(&name)
                .await
                .map_err(|error| self.failed(&name, &error))?;
            let Some(content) = read else {
                return Ok(check);
            };

            check.releases += 1;
            match String::from_utf8_lossy(&content).trim() {
                // An earlier release of this cluster has failed halfway.
                cluster if cluster == own_cluster => check.has_own = true,
                cluster if check.known.iter().any(|known| known.cluster == cluster) => {}
                cluster => check.known.push(ConflictingCluster {
                    cluster: cluster.to_owned(),
                    worked_ns: None,
                }),
            }
        }
    }

    /// Records that `own_cluster` is about to be released. Returns false if another cluster did so after `seen` was read: the
    /// caller must then check again.
    ///
    /// # Errors
    /// If the request to the object store fails.
    pub async fn note_release(
        &self,
        own_cluster: &str,
        seen: &SplitBrainCheck,
    ) -> Result<bool, Problem> {
        let upload = Upload {
            name: release_name(seen.releases + 1),
            content: format!("{own_cluster}\n").into(),
        };
        Ok(seen.has_own || self.create(&upload).await?)
    }
}
