//! A state over another that is only read: what is written stays in memory, and is gone with it. For looking at the data of a stopped
//! node as they will be when it has applied the rest of its log.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_base::sync::lock;

use crate::merge::{Scan, Visit};
use crate::{StateBatch, StateOp, StateStore, StateView, StorageError, Usage};

/// What was written to a [`Scratch`]. It takes precedence over the state below.
#[derive(Clone, Debug, Default)]
struct Changes {
    /// None for a row that was removed.
    rows: BTreeMap<Vec<u8>, Option<Bytes>>,
    /// Ranges of rows below that were removed. What was put into them later is in `rows`.
    removed: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Changes {
    fn apply(&mut self, op: StateOp) {
        match op {
            StateOp::Put(key, value) => {
                self.rows.insert(key, Some(value));
            }
            StateOp::Delete(key) => {
                self.rows.insert(key, None);
            }
            StateOp::DeleteRange(from, to) if from < to => {
                self.rows.retain(|key, _| *key < from || *key >= to);
                self.removed.push((from, to));
            }
            StateOp::DeleteRange(..) => {}
        }
    }

    /// Whether a deleted range hides this key of the state below.
    fn is_removed(&self, key: &[u8]) -> bool {
        self.removed
            .iter()
            .any(|(from, to)| from.as_slice() <= key && key < to.as_slice())
    }
}

/// A state whose changes are thrown away.
pub struct Scratch {
    below: Box<dyn StateView>,
    changes: Mutex<Arc<Changes>>,
}

impl Scratch {
    /// A state that begins as the other one.
    #[must_use]
    pub fn over(below: Box<dyn StateView>) -> Self {
        Self {
            below,
            changes: Mutex::default(),
        }
    }

    fn moment(&self) -> Moment<'_> {
        Moment {
            below: &*self.below,
            changes: Arc::clone(&lock(&self.changes)),
        }
    }
}

/// A view of a [`Scratch`] at one moment.
struct Moment<'a> {
    below: &'a dyn StateView,
    changes: Arc<Changes>,
}

impl Moment<'_> {
    fn read(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), StorageError> {
        let changes = self.changes.rows.range::<[u8], _>(scan.bounds());
        // A removed row is skipped, and the scan goes on.
        let below = |visit: Visit<'_>| {
            scan.of(self.below, &mut |key, value| {
                self.changes.is_removed(key) || visit(key, value)
            })
        };
        scan.merged(
            changes.map(|(key, value)| (key.as_slice(), value.as_ref())),
            &below,
            visit,
        )
    }
}

impl StateView for Moment<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        match self.changes.rows.get(key) {
            Some(change) => Ok(change.clone()),
            None if self.changes.is_removed(key) => Ok(None),
            None => self.below.get(key),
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

impl StateView for Scratch {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.moment().get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.moment().scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.moment().scan_reverse(from, to, visit)
    }
}

impl StateStore for Scratch {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        let mut changes = lock(&self.changes);
        let changes = Arc::make_mut(&mut changes);
        for op in batch.into_ops() {
            changes.apply(op);
        }
        Ok(())
    }

    /// Nothing here ever becomes durable.
    fn flush(&self) -> Result<(), StorageError> {
        Ok(())
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.below.get(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(self.moment())
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        Err(StorageError::Io(
            "a state whose changes are thrown away is not exported".into(),
        ))
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        Ok(Usage {
            used: 0,
            available: u64::MAX,
            for_compaction: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::MemoryState;

    fn rows(
        view: &dyn StateView,
        (from, to): (u8, u8),
        limit: usize,
        reverse: bool,
    ) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut found = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            found.push((key.to_vec(), value.to_vec()));
            found.len() < limit
        };
        let read = if reverse {
            StateView::scan_reverse
        } else {
            StateView::scan
        };
        read(view, &[from], &[to], &mut visit).expect("reads");
        found
    }

    proptest! {
        #[test]
        fn it_is_as_if_everything_had_been_written_below(
            ops in prop::collection::vec((0..4_u8, 0..20_u8, 0..20_u8), 0..40), written_below in 0..40_usize,
            from in 0..22_u8, to in 0..22_u8, limit in 1..30_usize, reverse: bool,
        ) {
            let (whole, below) = (MemoryState::default(), MemoryState::default());
            let batches: Vec<StateBatch> = (0_u8..).zip(&ops).map(|(number, (what, a, b))| {
                let mut batch = StateBatch::new();
                match what {
                    0 => batch.delete([*a]),
                    1 => batch.delete_range([*a], [*b]),
                    _ => batch.put([*a], vec![number]),
                }
                batch
            }).collect();
            batches.iter().for_each(|batch| whole.write(batch.clone()).expect("writes"));
            let (first, rest) = batches.split_at(written_below.min(batches.len()));
            first.iter().for_each(|batch| below.write(batch.clone()).expect("writes"));
            let scratch = Scratch::over(below.export().expect("exports"));
            rest.iter().for_each(|batch| scratch.write(batch.clone()).expect("writes"));
            let asked = ((from, to), limit, reverse);
            prop_assert_eq!(rows(&scratch, asked.0, asked.1, asked.2), rows(&whole, asked.0, asked.1, asked.2));
            prop_assert_eq!(scratch.get(&[from]), whole.get(&[from]));
        }
    }
}
