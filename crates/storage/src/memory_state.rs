//! The state in memory. A simulated crash loses the last batches that were not flushed.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_base::sync::lock;

use crate::{Budget, StateBatch, StateOp, StateStore, StateView, StorageError, Usage, Visit};

type Rows = BTreeMap<Vec<u8>, Bytes>;

#[derive(Debug, Default)]
struct Inner {
    /// The rows that reads see. Shared with views, and copied by the first write that finds it shared.
    written: Arc<Rows>,
    /// The rows that survive a crash.
    flushed: Rows,
    /// Batches between the two.
    unflushed: Vec<StateBatch>,
    /// The bytes of keys and values in `written`.
    used: u64,
}

/// A state in memory.
#[derive(Debug, Default)]
pub struct MemoryState {
    inner: Mutex<Inner>,
    budget: Budget,
}

impl MemoryState {
    /// An empty state that refuses to hold more than this many bytes of keys and values.
    #[must_use]
    pub fn with_limit(max_bytes: u64) -> Self {
        Self {
            budget: Budget {
                max_bytes: Some(max_bytes),
                reserve_bytes: 0,
            },
            ..Self::default()
        }
    }

    /// Forgets what was not flushed.
    pub fn crash(&self) {
        self.crash_keeping(0);
    }

    /// Forgets what was not flushed, except the first few batches, as if the store had flushed those by itself.
    pub fn crash_keeping(&self, batches: usize) {
        self.flush_some(batches);

        let mut inner = lock(&self.inner);
        inner.unflushed.clear();
        inner.used = inner
            .flushed
            .iter()
            .map(|(key, value)| size(key, value))
            .sum();
        inner.written = Arc::new(inner.flushed.clone());
    }

    /// A copy of this state as a crash would leave it now, with the first few unflushed batches. This state does not
    /// change.
    #[must_use]
    pub fn after_crash(&self, batches: usize) -> Self {
        let inner = lock(&self.inner);
        let copy = Inner {
            written: Arc::default(),
            flushed: inner.flushed.clone(),
            unflushed: inner.unflushed.clone(),
            used: 0,
        };
        let copy = Self {
            inner: Mutex::new(copy),
            budget: self.budget,
        };

        // This also fills in `written` and `used`.
        copy.crash_keeping(batches);
        copy
    }

    /// Makes the first few unflushed batches durable, as a store may at any time.
    pub fn flush_some(&self, batches: usize) {
        let mut inner = lock(&self.inner);
        let count = batches.min(inner.unflushed.len());
        let rest = inner.unflushed.split_off(count);

        for batch in std::mem::replace(&mut inner.unflushed, rest) {
            // The size of the flushed rows is not tracked.
            let mut ignored_size = 0;
            for op in batch.into_ops() {
                apply(&mut inner.flushed, &mut ignored_size, op);
            }
        }
    }

    /// Batches that a crash may forget.
    #[must_use]
    pub fn unflushed(&self) -> usize {
        lock(&self.inner).unflushed.len()
    }

    fn moment(&self) -> Moment {
        Moment(lock(&self.inner).written.clone())
    }
}

fn size(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + value.len()) as u64
}

/// Applies a change to `rows`, and keeps their size in `used` up to date.
fn apply(rows: &mut Rows, used: &mut u64, op: StateOp) {
    match op {
        StateOp::Put(key, value) => {
            *used = used.saturating_add(size(&key, &value));
            let key_len = key.len();
            if let Some(old) = rows.insert(key, value) {
                *used = used.saturating_sub((key_len + old.len()) as u64);
            }
        }
        StateOp::Delete(key) => {
            if let Some(old) = rows.remove(&key) {
                *used = used.saturating_sub(size(&key, &old));
            }
        }
        StateOp::DeleteRange(from, to) if from < to => {
            let keys: Vec<_> = rows.range(from..to).map(|(key, _)| key.clone()).collect();
            for key in keys {
                apply(rows, used, StateOp::Delete(key));
            }
        }
        StateOp::DeleteRange(..) => {}
    }
}

/// The rows at one moment.
struct Moment(Arc<Rows>);

impl Moment {
    fn range(&self, from: &[u8], to: &[u8]) -> impl DoubleEndedIterator<Item = (&Vec<u8>, &Bytes)> {
        // A range whose start is behind its end panics.
        let to = to.max(from);
        self.0
            .range::<[u8], _>((Bound::Included(from), Bound::Excluded(to)))
    }
}

impl StateView for Moment {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.0.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        for (key, value) in self.range(from, to) {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        for (key, value) in self.range(from, to).rev() {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

impl StateView for MemoryState {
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

impl StateStore for MemoryState {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        let mut inner = lock(&self.inner);
        let inner = &mut *inner;
        if self.budget.max_bytes.is_some() {
            self.budget.admit(
                Usage {
                    used: inner.used,
                    available: u64::MAX,
                    for_compaction: 0,
                },
                batch.size(),
            )?;
        }

        let rows = Arc::make_mut(&mut inner.written);
        for op in batch.ops() {
            apply(rows, &mut inner.used, op.clone());
        }
        inner.unflushed.push(batch);
        Ok(())
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.flush_some(usize::MAX);
        Ok(())
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(lock(&self.inner).flushed.get(key).cloned())
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(self.moment())
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        Ok(Box::new(self.moment()))
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        let used = lock(&self.inner).used;
        Ok(Usage {
            used,
            available: self
                .budget
                .max_bytes
                .map_or(u64::MAX, |max| max.saturating_sub(used)),
            for_compaction: 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite;

    fn put(key: &str, value: &'static str) -> StateBatch {
        let mut batch = StateBatch::new();
        batch.put(key, value);
        batch
    }

    #[test]
    fn passes_the_suite() {
        suite::state(&MemoryState::default());
    }

    #[test]
    fn a_crash_forgets_what_was_not_flushed() {
        let state = MemoryState::default();
        state.write(put("k", "1")).expect("writes");
        state.flush().expect("flushes");
        state.write(put("k", "2")).expect("writes");
        state.write(put("k", "3")).expect("writes");
        assert_eq!(
            state.get_persisted(b"k").expect("reads").as_deref(),
            Some(&b"1"[..])
        );
        state.crash_keeping(1);
        assert_eq!(state.get(b"k").expect("reads").as_deref(), Some(&b"2"[..]));
        state.write(put("k", "4")).expect("writes");
        state.crash();
        assert_eq!(state.get(b"k").expect("reads").as_deref(), Some(&b"2"[..]));
    }

    #[test]
    fn a_full_state_refuses_and_a_delete_makes_room() {
        let state = MemoryState::with_limit(10);
        state.write(put("k", "12345678")).expect("fits");
        assert_eq!(
            state.usage().expect("tells"),
            Usage {
                used: 9,
                available: 1,
                for_compaction: 0
            }
        );
        assert!(matches!(
            state.write(put("l", "1")),
            Err(StorageError::Full { .. })
        ));
        let mut batch = StateBatch::new();
        batch.delete_range("a", "z");
        state.write(batch).expect("writes");
        assert_eq!(state.usage().expect("tells").used, 0);
    }
}
