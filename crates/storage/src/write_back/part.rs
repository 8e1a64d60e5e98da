//! The dirty rows of the keys that share a lock: those of one shard, or of a few.

use std::collections::BTreeMap;
use std::collections::btree_map::{Entry, Range};
use std::sync::Arc;

use bytes::Bytes;

use super::key::Key;
use crate::merge::Scan;
use crate::row_cache::{PREFIX, prefix_hash};

pub(super) const PARTS: usize = 32;
/// What a row takes beside its key and value.
const ROW_BYTES: usize = 160;
/// A scan copies up to so many rows. It shares a larger map, which a writer must then copy as a whole.
const COPIED_MAX: usize = 64;

/// The number of a key's part.
pub(super) fn of_key(key: &[u8]) -> usize {
    prefix_hash(key) % PARTS
}

/// The number of the part that has all keys of a scan, if there is one.
pub(super) fn of_scan(scan: Scan<'_>) -> Option<usize> {
    let is_within_one_prefix = scan.from.get(..PREFIX)? == scan.to.get(..PREFIX)?;
    if is_within_one_prefix {
        Some(of_key(scan.from))
    } else {
        None
    }
}

/// How many bytes of memory a change of a row takes, and how many it frees.
pub(super) struct SizeChange {
    pub taken: usize,
    pub freed: usize,
}

/// The last change of a row that the store does not have yet.
#[derive(Clone)]
pub(super) struct DirtyRow {
    /// None if the row was deleted.
    pub value: Option<Bytes>,
    /// The first change was a put, so the store probably lacks the key.
    pub may_be_new: bool,
}

pub(super) type DirtyRows = BTreeMap<Key<'static>, DirtyRow>;

/// The dirty rows that a scan covers.
pub(super) fn within<'a>(
    rows: &'a BTreeMap<Key<'a>, DirtyRow>,
    scan: Scan<'a>,
) -> Range<'a, Key<'a>, DirtyRow> {
    let (from, to) = scan.bounds();
    rows.range((from.map(Key::new), to.map(Key::new)))
}

/// The dirty rows of one part. Clones are snapshots: the maps are copied on write.
#[derive(Clone, Default)]
pub(super) struct Part {
    /// Takes the changes.
    active: Arc<DirtyRows>,
    /// Older changes, while they are written to the store.
    frozen: Arc<DirtyRows>,
}

impl Part {
    /// The last change of a key, if it is dirty.
    pub fn get<'a>(&'a self, key: &'a [u8]) -> Option<&'a DirtyRow> {
        let key = Key::new(key);
        self.layers()
            .into_iter()
            .find_map(|rows: &BTreeMap<Key<'a>, _>| rows.get(&key))
    }

    /// Sets a row, or deletes it if `value` is `None`. Returns how many bytes of memory that takes, and how many it
    /// frees.
    pub fn change(&mut self, key: Vec<u8>, value: Option<Bytes>) -> SizeChange {
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let taken = size(&value);

        match Arc::make_mut(&mut self.active).entry(Key::new(key)) {
            Entry::Occupied(row) => {
                let replaced = std::mem::replace(&mut row.into_mut().value, value);
                SizeChange {
                    taken,
                    freed: size(&replaced),
                }
            }
            Entry::Vacant(place) => {
                // If the first change of a row is a put, the store probably lacks the key. A later deletion may then
                // need no tombstone.
                let key_bytes = place.key().bytes().len();
                place.insert(DirtyRow {
                    may_be_new: value.is_some(),
                    value,
                });
                SizeChange {
                    taken: ROW_BYTES + key_bytes + taken,
                    freed: 0,
                }
            }
        }
    }

    /// Freezes the changes so far for a write-back. Later ones go to an empty map.
    ///
    /// # Panics
    /// If frozen changes are left from an earlier write-back.
    pub fn freeze(&mut self) {
        assert!(
            self.frozen.is_empty(),
            "changes that the store lacks would be lost"
        );
        std::mem::swap(&mut self.active, &mut self.frozen);
    }

    pub fn frozen(&self) -> Arc<DirtyRows> {
        Arc::clone(&self.frozen)
    }

    /// Drops the frozen changes. Call it only once the store has them.
    pub fn drop_frozen(&mut self) {
        self.frozen = Arc::default();
    }

    /// Its maps, newest first.
    pub fn layers(&self) -> [&DirtyRows; 2] {
        [&self.active, &self.frozen]
    }

    /// A snapshot that has at least the rows of a scan.
    pub fn snapshot_for(&self, scan: Scan<'_>) -> Self {
        let rows = within(&self.active, scan);
        if rows.clone().nth(COPIED_MAX).is_some() {
            return self.clone();
        }

        Self {
            active: Arc::new(
                rows.map(|(key, row)| (Key::new(key.bytes().to_vec()), row.clone()))
                    .collect(),
            ),
            frozen: self.frozen(),
        }
    }
}
