//! The settings of the cluster's continuous backup. They are a row of the metadata group, so all nodes agree on them, and
//! the next archiver goes on where the last one stopped.

use mainstay_api::record::ArchiveRecord;
use mainstay_storage::StorageError;
use prost::Message;

use super::fence;
use crate::apply::Effect;
use crate::overlay::Overlay;
use crate::{Shard, decode};

/// What the row is called if it does not decode.
const WHAT: &str = "the place of the archive";

/// Writes the archive's record. An empty address removes it, and a `begun_ns` of 0 begins a new archive. Any other record
/// changes the archive that began at that time, and does nothing if that one was stopped or replaced meanwhile.
///
/// The archive is the cluster's continuous backup. There are effects only if the record begins a lease on it.
pub(crate) fn put(
    overlay: &mut Overlay<'_>,
    record: &ArchiveRecord,
    now_ns: i64,
) -> Result<Vec<Effect>, StorageError> {
    let key = overlay.keys.archive();
    if record.address.is_empty() {
        overlay.delete(key);
        return Ok(Vec::new());
    }

    let is_new = record.begun_ns == 0;
    let stored = overlay
        .value(&key)?
        .map(|value| decode::<ArchiveRecord>(WHAT, &value))
        .transpose()?;
    let replaced = stored.filter(|stored| stored.begun_ns == record.begun_ns);
    if !is_new && replaced.is_none() {
        return Ok(Vec::new());
    }

    let begun_ns = if is_new { now_ns } else { record.begun_ns };
    let new = ArchiveRecord {
        begun_ns,
        ..record.clone()
    };
    overlay.put(key, new.encode_to_vec().into());

    // With a lease, the cluster works only for a limited time after it last found the archive open. Entries below the
    // feature level of leases never have one.
    let begins_lease = new.has_lease() && !replaced.is_some_and(|old| old.has_lease());
    if !begins_lease {
        return Ok(Vec::new());
    }

    // Raise the epoch of the fence record. Every shard gets it, and so a node that has missed this entry learns that it
    // is behind, and waits. The lease's effect must come first, since the epoch's effect lets such a node go on.
    let fence = fence::raise_epoch(overlay)?;
    Ok(vec![Effect::ArchiveLeaseBegun(begun_ns), fence])
}

impl Shard {
    /// The settings of the continuous backup, as this group's log has them. None if there is none.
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

    #[test]
    fn a_lease_raises_the_epoch_of_the_fence_once_when_it_begins() {
        let shard = Shard::new(METADATA_GROUP, Arc::new(MemoryState::default()));
        let epoch_after = |index: u64, record: &ArchiveRecord| {
            let command = Command {
                op: Some(Op::PutArchive(record.clone())),
                ..Command::default()
            };
            let entry = Entry {
                now_ns: index as i64,
                version: features::ARCHIVE_LEASE,
                command: Some(command),
                ..Entry::default()
            };
            let entries = [(index, entry.encode_to_vec().into())];
            let applied = shard.apply(&entries, Bytes::from_static(b"mark"));
            assert!(applied.expect("applies")[0].reply.is_ok());
            shard.fence().expect("reads").epoch
        };

        let new = ArchiveRecord {
            address: "/a".into(),
            lease_s: 5,
            ..ArchiveRecord::default()
        };
        assert_eq!(epoch_after(7, &new), 0, "it is not open yet");

        let open = ArchiveRecord {
            begun_ns: 7,
            is_open: true,
            ..new
        };
        assert_eq!(epoch_after(8, &open), 1);
        assert_eq!(epoch_after(9, &open), 1);
    }
}
