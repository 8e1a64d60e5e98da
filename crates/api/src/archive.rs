//! What follows from the settings of continuous backup.

use crate::record::ArchiveRecord;

impl ArchiveRecord {
    /// Whether nodes may work only while they have a lease. It begins once the archive is open, so that a wrong address stops nothing.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.is_open && self.lease_s != 0
    }
}
