//! What a node reports about expired runs that wait for their archival.

/// The expired runs in the shards that a node leads.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArchivalBacklog {
    /// When the retention of the oldest one ended, if one is known.
    pub oldest_due_ns: Option<i64>,
    /// Why these runs cannot go to archival, if that is known.
    pub problem: Option<String>,
}

impl ArchivalBacklog {
    /// The message for operators while archival has a problem.
    pub(crate) fn notice(&self) -> Option<String> {
        let problem = self.problem.as_ref()?;
        Some(format!(
            "archival is behind, so expired workflows are not deleted and the disk grows: {problem}"
        ))
    }
}
