//! The last backup of the cluster that was reported to be whole, as a row of the metadata group: so that it can be told when there is none any more.

use mainstay_api::record::BackupRecord;
use mainstay_storage::StorageError;
use prost::Message;

use crate::overlay::Overlay;
use crate::{Shard, decode};

/// What the row is called if it does not decode.
const WHAT: &str = "the last backup";

/// Stores a backup, unless a later one is known.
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
