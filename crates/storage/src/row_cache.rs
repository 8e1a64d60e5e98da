//! Write-through row cache over any state store, with two generations as an approximation of LRU.
//!
//! Most reads are of rows that the entry before wrote, and the look-up in an ordered store costs many times what it
//! costs here. Nobody may see an older value after a newer one. So a row leaves the cache before the store changes it,
//! and is not cached again until the store has the change.

use std::collections::HashMap;
use std::mem::swap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_base::sync::lock;

use crate::{StateBatch, StateOp, StateStore, StateView, StorageError, StoreFigures, Usage, Visit};

/// Keys whose first four bytes are equal share a part, and its lock: they are written together.
const PARTS: usize = 32;
pub(crate) const PREFIX: usize = 4;

/// The same for all keys of a shard.
pub(crate) fn prefix_hash(key: &[u8]) -> usize {
    key.iter()
        .take(PREFIX)
        .fold(0, |sum, byte| sum * 31 + usize::from(*byte))
}
/// What a row takes beside its key and value.
const ROW_BYTES: usize = 96;

/// None for a key that the store does not have.
type Rows = HashMap<Vec<u8>, Option<Bytes>>;
type Changes = Vec<(Vec<u8>, Option<Bytes>)>;

/// A write in flight: which parts it concerns, each with its number of writes.
type PendingWrite = Vec<(usize, u64)>;

/// Rows in two generations. When the young one is full, it becomes the old one, and the rows that nobody asked for
/// meanwhile are forgotten.
#[derive(Default)]
struct Part {
    young: Rows,
    old: Rows,
    young_bytes: usize,
    /// When it became the old one.
    old_bytes: usize,
    /// Writes that have pending and not ended.
    writing: usize,
    /// Writes that have pending.
    writes: u64,
}

impl Part {
    fn get(&mut self, key: &[u8], limit: usize) -> Option<Option<Bytes>> {
        if let Some(value) = self.young.get(key) {
            return Some(value.clone());
        }
        let (key, value) = self.old.remove_entry(key)?;
        self.put(key, value.clone(), limit);
        Some(value)
    }

    fn put(&mut self, key: Vec<u8>, value: Option<Bytes>, limit: usize) {
        if bytes(&key, value.as_ref()) > limit {
            return self.forget(&key);
        }
        self.young_bytes += bytes(&key, value.as_ref());
        if self.young_bytes > limit {
            swap(&mut self.young, &mut self.old);
            // Its room is used again.
            self.young.clear();
            self.old_bytes = self.young_bytes - bytes(&key, value.as_ref());
            self.young_bytes = bytes(&key, value.as_ref());
        }
        let length = key.len();
        if let Some(replaced) = self.young.insert(key, value) {
            self.young_bytes -= ROW_BYTES + length + replaced.map_or(0, |value| value.len());
        }
    }

    fn forget(&mut self, key: &[u8]) {
        if let Some(value) = self.young.remove(key) {
            self.young_bytes -= bytes(key, value.as_ref());
        }
        self.old.remove(key);
    }

    fn forget_all(&mut self) {
        (self.young_bytes, self.old_bytes) = (0, 0);
        self.young.clear();
        self.old.clear();
    }
}

fn bytes(key: &[u8], value: Option<&Bytes>) -> usize {
    ROW_BYTES + key.len() + value.map_or(0, Bytes::len)
}

/// A store with a cache of its recently used rows.
pub struct RowCache {
    store: Arc<dyn StateStore>,
    /// Whether a key is one that is looked up: others are only found by scans, which the store answers.
    is_looked_up: fn(&[u8]) -> bool,
    parts: Vec<Mutex<Part>>,
    /// Of a part's generation.
    limit: AtomicUsize,
}

impl RowCache {
    /// Keeps rows of keys for which `is_looked_up` answers true: up to twice `limit` bytes for all keys that begin with
    /// the same four bytes.
    #[must_use]
    pub fn new(store: Arc<dyn StateStore>, is_looked_up: fn(&[u8]) -> bool, limit: usize) -> Self {
        let parts = (0..PARTS).map(|_| Mutex::default()).collect();
        Self {
            store,
            is_looked_up,
            parts,
            limit: limit.into(),
        }
    }

    /// Changes the limit. A part that holds more shrinks with its next generations.
    pub fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    /// How many parts so many prefixes use.
    #[must_use]
    pub fn parts_for(prefixes: usize) -> usize {
        prefixes.clamp(1, PARTS)
    }

    /// About how much memory it takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.parts
            .iter()
            .map(lock)
            .map(|part| part.young_bytes + part.old_bytes)
            .sum()
    }

    fn part(&self, key: &[u8]) -> usize {
        prefix_hash(key) % self.parts.len()
    }

    /// Invalidates what a batch changes, and caches nothing from the store until `end`. Returns what is to be cached
    /// then.
    fn begin(&self, batch: &StateBatch) -> (PendingWrite, Changes) {
        let (mut pending, mut changed) = (
            PendingWrite::new(),
            Changes::with_capacity(batch.ops().len()),
        );
        let mut begin = |at: usize, part: &mut Part| {
            if !pending.iter().any(|(known, _)| *known == at) {
                part.writing += 1;
                part.writes += 1;
                pending.push((at, part.writes));
            }
        };
        let (mut held, mut kept) = (None, 0);
        for op in batch.ops() {
            let (key, value) = match op {
                StateOp::Put(key, value) => (key, Some(value)),
                StateOp::Delete(key) => (key, None),
                StateOp::DeleteRange(..) => {
                    held = None;
                    for (at, part) in self.parts.iter().enumerate() {
                        let mut part = lock(part);
                        begin(at, &mut part);
                        part.forget_all();
                    }
                    // Rows that were put before may be in the range.
                    changed.clear();
                    continue;
                }
            };
            if !(self.is_looked_up)(key) {
                continue;
            }
            let at = self.part(key);
            let (_, part) = match held.take() {
                Some((known, part)) if known == at => held.insert((at, part)),
                other => {
                    // One lock at a time.
                    drop(other);
                    held.insert((at, lock(&self.parts[at])))
                }
            };
            begin(at, part);
            part.forget(key);
            // The store frees a large batch while it copies it.
            kept += value.map_or(0, Bytes::len);
            if kept <= 8 * self.limit() {
                changed.push((key.clone(), value.cloned()));
            } else {
                changed.clear();
            }
        }
        (pending, changed)
    }

    /// The batch is in the store, or `changed` is empty.
    fn end(&self, pending: PendingWrite, changed: Changes) {
        let mut changed = changed
            .into_iter()
            .map(|(key, value)| (self.part(&key), key, value))
            .collect::<Vec<_>>();
        for (at, writes) in pending {
            let mut part = lock(&self.parts[at]);
            part.writing -= 1;
            // After another write nobody knows which of the two was the later one.
            let is_last = part.writing == 0 && part.writes == writes;
            for (_, key, value) in changed.extract_if(.., |(part, ..)| *part == at) {
                if is_last {
                    part.put(key, value, self.limit());
                }
            }
        }
    }
}

impl StateView for RowCache {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if !(self.is_looked_up)(key) {
            return self.store.get(key);
        }
        let part = &self.parts[self.part(key)];
        let (is_quiet, writes) = {
            let mut part = lock(part);
            if let Some(value) = part.get(key, self.limit()) {
                return Ok(value);
            }
            (part.writing == 0, part.writes)
        };
        let value = self.store.get(key)?;
        if is_quiet {
            let mut part = lock(part);
            if part.writes == writes {
                part.forget(key);
                part.put(key.to_vec(), value.clone(), self.limit());
            }
        }
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.store.scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.store.scan_reverse(from, to, visit)
    }
}

impl StateStore for RowCache {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        let (pending, changed) = self.begin(&batch);
        let written = self.store.write(batch);
        self.end(pending, if written.is_ok() { changed } else { Vec::new() });
        written
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.store.flush()
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        self.store.view()
    }

    fn reclaim(&self) -> Result<(), StorageError> {
        self.store.reclaim()
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        self.store.export()
    }

    fn estimate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        self.store.estimate_bytes(from, to)
    }

    fn figures(&self) -> StoreFigures {
        self.store.figures()
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.store.usage()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::OnceLock;

    use super::*;
    use crate::MemoryState;

    fn batch(key: &str, value: &'static str) -> StateBatch {
        let mut batch = StateBatch::new();
        batch.put(key, value);
        batch
    }

    /// A store in which somebody writes while a row is read.
    #[derive(Default)]
    struct RacingStore {
        store: MemoryState,
        by: OnceLock<Box<dyn Fn() + Send + Sync>>,
    }

    impl StateView for RacingStore {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
            let value = self.store.get(key);
            self.by.get().into_iter().for_each(|write| write());
            value
        }

        fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
            self.store.scan(from, to, visit)
        }

        fn scan_reverse(
            &self,
            from: &[u8],
            to: &[u8],
            visit: Visit<'_>,
        ) -> Result<(), StorageError> {
            self.store.scan_reverse(from, to, visit)
        }
    }

    impl StateStore for RacingStore {
        fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
            self.store.write(batch)
        }

        fn flush(&self) -> Result<(), StorageError> {
            self.store.flush()
        }

        fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
            self.store.get_persisted(key)
        }

        fn view(&self) -> Box<dyn StateView + '_> {
            self.store.view()
        }

        fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
            self.store.export()
        }

        fn usage(&self) -> Result<Usage, StorageError> {
            self.store.usage()
        }
    }

    #[test]
    fn what_a_reader_was_late_to_see_is_not_cached() {
        let store = Arc::new(RacingStore::default());
        store.write(batch("key", "old")).expect("writes");
        let rows = Arc::new(RowCache::new(
            Arc::clone(&store) as Arc<dyn StateStore>,
            |_| true,
            1 << 20,
        ));
        let writer = Arc::clone(&rows);
        let _first = store.by.set(Box::new(move || {
            writer.write(batch("key", "new")).expect("writes")
        }));
        assert_eq!(
            rows.get(b"key").expect("reads").as_deref(),
            Some(&b"old"[..])
        );
        assert_eq!(
            rows.get(b"key").expect("reads").as_deref(),
            Some(&b"new"[..])
        );
    }

    #[test]
    fn memory_is_bounded_and_rows_in_use_stay() {
        let rows = RowCache::new(
            Arc::new(MemoryState::default()),
            |_| true,
            10 * (ROW_BYTES + 10),
        );
        rows.write(batch("row used", "x")).expect("writes");
        for number in 0..1000 {
            rows.write(batch(&format!("row {number}"), "x"))
                .expect("writes");
            rows.get(b"row used").expect("reads");
        }
        let part = lock(&rows.parts[rows.part(b"row used")]);
        assert!(
            part.young.len() + part.old.len() <= 22,
            "{} and {} rows",
            part.young.len(),
            part.old.len()
        );
        assert!(
            part.young.contains_key(&b"row used"[..]) || part.old.contains_key(&b"row used"[..])
        );
    }

    #[test]
    fn row_that_is_larger_than_a_generation_is_not_kept() {
        let mut part = Part::default();
        part.put(b"k".to_vec(), Some(vec![0; 10].into()), 1_000);
        part.put(b"k".to_vec(), Some(vec![0; 1_000].into()), 1_000);
        assert!(part.young.is_empty() && part.old.is_empty());
    }
}
