//! The cluster's last backup that was reported as complete, as a row of the metadata group. It lets operators see when backups have stopped.

use mainstay_api::record::BackupRecord;
use mainstay_storage::StorageError;
use prost::Message;

use crate::overlay::Overlay;
use crate::{Shard, decode};

/// The row's name in the error if it does not decode.
const WHAT: &str = "the last backup";

/// Records a backup, unless the recorded one is at least as recent.
pub(crate) fn put(overlay: &mut Overlay<'_>, backup: &BackupRecord) -> Result<(), StorageError> {
    let key = overlay.keys.last_backup();
    let stored = overlay
        .value(&key)?
        .map(|value| decode::<BackupRecord>(WHAT, &value))
        .transpose()?;

    if stored.is_none_or(|stored| stored.taken_ns < backup.taken_ns) {
        overlay.put(key, backup.encode_to_vec().into());
    }
    Ok(())
}

impl Shard {
    /// The last backup of the cluster, as this group's log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn last_backup(&self) -> Result<Option<BackupRecord>, StorageError> {
        self.store()
            .get(&self.keys().last_backup())?
            .map(|value| decode(WHAT, &value))
            .transpose()
    }
}
