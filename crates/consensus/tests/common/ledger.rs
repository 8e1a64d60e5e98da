//! What clients were told, to be compared with what is there in the end. `sim/consensus` uses it, too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

/// Acknowledged commands by their index.
#[derive(Clone, Default)]
pub struct Ledger(Arc<Mutex<BTreeMap<u64, Bytes>>>);

impl Ledger {
    pub fn acknowledged(&self, index: u64, data: Bytes) {
        let before = self.0.lock().expect("not poisoned").insert(index, data);
        assert_eq!(before, None, "one index was acknowledged twice");
    }

    pub fn count(&self) -> usize {
        self.0.lock().expect("not poisoned").len()
    }

    /// All that was acknowledged is in the rows where it was said to be, and nothing is there twice.
    pub fn check(&self, rows: &[(u64, Bytes)]) {
        let by_index: BTreeMap<u64, &Bytes> =
            rows.iter().map(|(index, data)| (*index, data)).collect();
        for (index, data) in &*self.0.lock().expect("not poisoned") {
            assert_eq!(
                by_index.get(index),
                Some(&data),
                "what was acknowledged at {index}"
            );
        }
        let distinct: BTreeSet<&Bytes> = rows.iter().map(|(_, data)| data).collect();
        assert_eq!(distinct.len(), rows.len(), "something happened twice");
    }
}
