//! Methods of the record with the settings of continuous backup.

use crate::record::ArchiveRecord;

impl ArchiveRecord {
    /// Whether nodes may work only while they have a lease on the archive. That begins once the archive has been opened, so that
    /// a wrong address stops nothing.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        self.is_open && self.lease_s != 0
    }
}
