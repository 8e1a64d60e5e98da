//! The location of archival, to which histories move at the end of their retention, as a row of the metadata group.

use mainstay_api::record::ArchivalRecord;
use mainstay_storage::StorageError;
use prost::Message;

use crate::overlay::Overlay;
use crate::{Shard, decode};

/// Sets the location. An empty address removes it.
pub(crate) fn put(overlay: &mut Overlay<'_>, record: &ArchivalRecord) {
    if record.address.is_empty() {
        overlay.delete(overlay.keys.archival());
    } else {
        overlay.put(overlay.keys.archival(), record.encode_to_vec().into());
    }
}

impl Shard {
    /// The archival location, if there is one.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn archival(&self) -> Result<Option<ArchivalRecord>, StorageError> {
        self.store()
            .get(&self.keys().archival())?
            .map(|value| decode("the archival location", &value))
            .transpose()
    }
}
