//! Dirty rows and the store below them, both of one moment.

use bytes::Bytes;

use super::part::{self, DirtyRows, Part};
use crate::merge::{Scan, Visit};
use crate::{StateView, StorageError};

/// A view of the whole state.
pub(super) struct Snapshot<'a> {
    pub parts: Vec<Part>,
    pub store: Box<dyn StateView + 'a>,
}

impl Snapshot<'_> {
    /// Scans the store with the dirty rows laid over it.
    pub fn read(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), StorageError> {
        let parts = match part::of_scan(scan) {
            Some(at) => &self.parts[at..=at],
            None => &self.parts[..],
        };

        // Each key is in one part only, so the order of layers matters only within a part.
        let has_rows = |layer: &&DirtyRows| part::within(layer, scan).next().is_some();
        let layers: Vec<&DirtyRows> = parts
            .iter()
            .flat_map(Part::layers)
            .filter(has_rows)
            .collect();
        read(&layers, &*self.store, scan, visit)
    }
}

/// Visits the rows of a store as they are after the changes of these layers, of which the first is the newest.
pub(super) fn read(
    layers: &[&DirtyRows],
    store: &dyn StateView,
    scan: Scan<'_>,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    let Some((newest, older)) = layers.split_first() else {
        return scan.of(store, visit);
    };
    let changes = part::within(newest, scan).map(|(key, row)| (key.bytes(), row.value.as_ref()));
    scan.merged(changes, &|visit| read(older, store, scan, visit), visit)
}

impl StateView for Snapshot<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.parts[part::of_key(key)].get(key) {
            Some(row) => Ok(row.value.clone()),
            None => self.store.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.read(
            Scan {
                from,
                to,
                is_reverse: false,
            },
            visit,
        )
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.read(
            Scan {
                from,
                to,
                is_reverse: true,
            },
            visit,
        )
    }
}
