//! Split-brain check before a restored cluster is released. Two clusters that serve the same workflows run everything
//! twice, and the archive is the one place that all of them know.

use super::{Archive, End, Upload};
use crate::Problem;

/// Another cluster that has the same workflows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConflictingCluster {
    /// Its id.
    pub cluster: String,
    /// Until when it is known to have been active, if it is the archived cluster. None: it was restored, too, and
    /// released.
    pub worked_ns: Option<i64>,
}

/// The other clusters that an archive knows of.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SplitBrainCheck {
    /// All of them.
    pub known: Vec<ConflictingCluster>,
    /// How many releases are noted.
    noted: u64,
    /// Whether the release of the checking cluster is among them, as after a release that failed halfway.
    has_own: bool,
}

/// The records of releases are numbered without gaps, so only one of two concurrent releases gets the next number, and
/// the other checks again.
fn note(number: u64) -> String {
    format!("released/{number:06}")
}

impl Archive {
    /// Finds the clusters that may be active beside the cluster `own`, whose restore began when the log had this last
    /// part. No key is needed for that.
    ///
    /// # Errors
    /// If the archive cannot be read.
    pub async fn check_split_brain(
        &self,
        own: &str,
        last_part: u64,
    ) -> Result<SplitBrainCheck, Problem> {
        let mut check = SplitBrainCheck::default();
        match self.end().await? {
            Some(End {
                successor: Some(cluster),
                ..
            }) => {
                check
                    .known
                    .extend((cluster != own).then_some(ConflictingCluster {
                        cluster,
                        worked_ns: None,
                    }));
            }
            Some(end) if end.number > last_part => {
                check.known.push(ConflictingCluster {
                    cluster: end.cluster,
                    worked_ns: Some(end.taken_ns),
                });
            }
            _ => {}
        }
        loop {
            let name = self.name(&note(check.noted + 1));
            let read = self
                .store
                .read(&name)
                .await
                .map_err(|error| self.failed(&name, &error))?;
            let Some(content) = read else {
                return Ok(check);
            };
            check.noted += 1;
            match String::from_utf8_lossy(&content).trim() {
                cluster if cluster == own => check.has_own = true,
                cluster if check.known.iter().any(|known| known.cluster == cluster) => {}
                cluster => check.known.push(ConflictingCluster {
                    cluster: cluster.to_owned(),
                    worked_ns: None,
                }),
            }
        }
    }

    /// Notes that the cluster `own` is about to be released. Returns false if another one did so after `seen` was read.
    ///
    /// # Errors
    /// If the request to the object store fails.
    pub async fn note_release(&self, own: &str, seen: &SplitBrainCheck) -> Result<bool, Problem> {
        let upload = Upload {
            name: note(seen.noted + 1),
            content: format!("{own}\n").into(),
        };
        Ok(seen.has_own || self.create(&upload).await?)
    }
}
