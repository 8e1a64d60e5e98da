//! Clusters that may serve the same workflows as one that was restored. Two of them do everything twice, and the archive is the one place that
//! all of them know.

use super::{Archive, Packed};
use crate::Problem;

/// Another cluster that has the same workflows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rival {
    /// Its id.
    pub cluster: String,
    /// Until when it is known to have worked, if it is the archived one. None: it was restored, too, and released.
    pub worked_ns: Option<i64>,
}

/// What an archive knows of others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rivals {
    /// All of them.
    pub known: Vec<Rival>,
    /// How many releases are noted.
    noted: u64,
    /// Whether that of the cluster which asks is among them, as after a release that failed on its way.
    has_own: bool,
}

/// Notes have numbers without gaps, so that of two releases at one time only one gets the next number, and the other one looks again.
fn note(number: u64) -> String {
    format!("released/{number:06}")
}

impl Archive {
    /// Who may work beside the cluster `own`, whose restore began when the log had this last part. No key is needed for that.
    ///
    /// # Errors
    /// If the archive cannot be read.
    pub async fn rivals(&self, own: &str, last_part: u64) -> Result<Rivals, Problem> {
        let mut rivals = Rivals::default();
        if let Some(end) = self.end().await?.filter(|end| end.number > last_part) {
            rivals.known.push(Rival { cluster: end.cluster, worked_ns: Some(end.taken_ns) });
        }
        loop {
            let name = self.name(&note(rivals.noted + 1));
            let read = self.store.read(&name).await.map_err(|error| self.failed(&name, &error))?;
            let Some(content) = read else { return Ok(rivals) };
            rivals.noted += 1;
            match String::from_utf8_lossy(&content).trim() {
                cluster if cluster == own => rivals.has_own = true,
                cluster => rivals.known.push(Rival { cluster: cluster.to_owned(), worked_ns: None }),
            }
        }
    }

    /// Notes that the cluster `own` is about to be released. Answers false if another one did so after `seen` was read.
    ///
    /// # Errors
    /// If the store does not do it.
    pub async fn note_release(&self, own: &str, seen: &Rivals) -> Result<bool, Problem> {
        let packed = Packed { name: note(seen.noted + 1), content: format!("{own}\n").into() };
        Ok(seen.has_own || self.create(&packed).await?)
    }
}
