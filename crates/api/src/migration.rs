//! What the server and `mainstay migrate` agree on.

use crate::record::migration_record::Phase;
use crate::record::{MigrationRecord, NamespaceRecord};

/// The identity in the command's requests.
pub const IDENTITY: &str = "mainstay migrate";

/// The type and the task queue of the workflows by which the command measures how late its source's lists are, and the
/// beginning of their ids. No notice reports their close.
pub const MARKER: &str = "mainstay-migrate-marker";

impl NamespaceRecord {
    /// Whether nothing may run in it, since the other side of its migration is in charge.
    #[must_use]
    pub fn is_held(&self) -> bool {
        if self.is_held_on_departure() {
            return true;
        }
        self.migration.as_ref().is_some_and(|migration| {
            matches!(
                migration.phase(),
                Phase::Copying | Phase::Fenced | Phase::Aborted
            )
        })
    }
}

impl MigrationRecord {
    /// Clears what the cutover has noted for `--finish`, which a cluster below feature level 5 cannot store.
    pub fn forget_cutover(&mut self) {
        self.roster.clear();
        self.roster_since_ns = 0;
        self.list_lag_ns = 0;
    }
}
