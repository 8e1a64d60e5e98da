//! What the server and `mainstay migrate --to` agree on.

use crate::record::migration_record::Phase;
use crate::record::{DepartureRecord, MigrationRecord, NamespaceRecord};

impl NamespaceRecord {
    /// The record of its way back to Temporal, if one has begun.
    #[must_use]
    pub fn departure(&self) -> Option<&DepartureRecord> {
        self.migration.as_ref()?.departure.as_ref()
    }

    /// Whether nothing may run in it, since it is being copied to Temporal, or is in that server's charge.
    #[must_use]
    pub fn is_held_on_departure(&self) -> bool {
        self.departure().is_some_and(|departure| {
            matches!(
                departure.phase(),
                Phase::Fenced | Phase::Open | Phase::Finished
            )
        })
    }
}

impl MigrationRecord {
    /// Why the way in must take no further step, if the namespace's way back rules that out. Its `--finish` would terminate
    /// the copies, and its `--abort` would put a server in charge whose runs are gone. The text follows the namespace's name.
    #[must_use]
    pub fn why_superseded(&self) -> Option<&'static str> {
        let departure = self.departure.as_ref()?;
        if departure.phase() != Phase::Aborted {
            Some(
                "is the source of `mainstay migrate --to`. Abort that, or delete the namespace once it has moved",
            )
        } else if departure.has_deleted {
            Some(
                "has no runs left at the server that it came from: `mainstay migrate --to --replace` has deleted them",
            )
        } else if self.phase() == Phase::Unspecified {
            Some(
                "was the source of `mainstay migrate --to`, and must be deleted before it can be a target",
            )
        } else {
            None
        }
    }
}
