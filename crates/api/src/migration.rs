//! What the server and `mainstay migrate` agree on.

use crate::record::NamespaceRecord;
use crate::record::migration_record::Phase;

/// The identity in the command's requests.
pub const IDENTITY: &str = "mainstay migrate";

impl NamespaceRecord {
    /// Whether nothing may run in it, since the source of its migration is in charge.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.migration.as_ref().is_some_and(|migration| {
            matches!(
                migration.phase(),
                Phase::Copying | Phase::Fenced | Phase::Aborted
            )
        })
    }
}
