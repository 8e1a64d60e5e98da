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
    (scan.from.get(..PREFIX)? == scan.to.get(..PREFIX)?).then(|| of_key(scan.from))
}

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

/// Clones are snapshots: the maps are copied on write.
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

    /// Sets or deletes a row. Returns how many bytes that takes, and how many it frees.
    pub fn change(&mut self, key: Vec<u8>, value: Option<Bytes>) -> (usize, usize) {
        let size = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let taken = size(&value);
        match Arc::make_mut(&mut self.active).entry(Key::new(key)) {
            Entry::Occupied(known) => (
                taken,
                size(&std::mem::replace(&mut known.into_mut().value, value)),
            ),
            Entry::Vacant(place) => {
                let key_bytes = place.key().bytes().len();
                place.insert(DirtyRow {
                    may_be_new: value.is_some(),
                    value,
                });
                (ROW_BYTES + key_bytes + taken, 0)
            }
        }
    }

    /// Begins a new generation of changes.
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

    /// The store has the frozen changes.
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
