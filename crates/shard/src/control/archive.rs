//! Where the cluster archives itself, as a row of the metadata group: so all nodes agree, and the next one goes on with it.

use mainstay_api::record::ArchiveRecord;
use mainstay_storage::StorageError;
use prost::Message;

use crate::overlay::Overlay;
use crate::{Shard, decode};

/// What the row is called if it does not decode.
const WHAT: &str = "the place of the archive";

/// Stores a new record, removes the one that there is, or changes it. A change of a record that is gone meanwhile does nothing.
pub(crate) fn put(
    overlay: &mut Overlay<'_>,
    record: &ArchiveRecord,
    now_ns: i64,
) -> Result<(), StorageError> {
    let key = overlay.keys.archive();
    if record.address.is_empty() {
        overlay.delete(key);
        return Ok(());
    }
    let is_new = record.begun_ns == 0;
    let stored = overlay
        .value(&key)?
        .map(|value| decode::<ArchiveRecord>(WHAT, &value))
        .transpose()?;
    if is_new || stored.is_some_and(|stored| stored.begun_ns == record.begun_ns) {
        let begun_ns = if is_new { now_ns } else { record.begun_ns };
        overlay.put(
            key,
            ArchiveRecord {
                begun_ns,
                ..record.clone()
            }
            .encode_to_vec()
            .into(),
        );
    }
    Ok(())
}

impl Shard {
    /// Where the cluster archives itself, as this group's log says. None: nowhere.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn archive(&self) -> Result<Option<ArchiveRecord>, StorageError> {
        self.store()
            .get(&self.keys().archive())?
            .map(|value| decode(WHAT, &value))
            .transpose()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use mainstay_api::log::{Command, Entry, command::Op};
    use mainstay_base::features;
    use mainstay_storage::MemoryState;

    use super::*;
    use crate::METADATA_GROUP;

    #[test]
    fn what_is_stopped_or_replaced_is_not_changed_any_more() {
        let shard = Shard::new(METADATA_GROUP, Arc::new(MemoryState::default()));
        let after = |index: u64, record: ArchiveRecord| {
            let command = Command {
                op: Some(Op::PutArchive(record)),
                ..Command::default()
            };
            let entry = Entry {
                now_ns: index as i64,
                version: features::OPERATION_PUT_ARCHIVE,
                command: Some(command),
                ..Entry::default()
            };
            let applied = shard.apply(
                &[(index, entry.encode_to_vec().into())],
                Bytes::from_static(b"mark"),
            );
            assert!(applied.expect("applies")[0].reply.is_ok());
            shard.archive().expect("reads")
        };
        let new = ArchiveRecord {
            address: "/a".into(),
            ..ArchiveRecord::default()
        };
        let first = after(7, new.clone()).expect("is stored");
        assert_eq!(
            first,
            ArchiveRecord {
                begun_ns: 7,
                ..new.clone()
            }
        );
        let open = ArchiveRecord {
            is_open: true,
            ..first
        };
        assert_eq!(after(8, open.clone()), Some(open.clone()));
        assert_eq!(after(9, ArchiveRecord::default()), None);
        assert_eq!(after(10, open.clone()), None);
        assert_eq!(
            after(11, new.clone()).map(|record| record.begun_ns),
            Some(11)
        );
        assert_eq!(after(12, open).map(|record| record.begun_ns), Some(11));
    }
}
