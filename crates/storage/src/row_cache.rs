//! Write-through row cache over any state store, with two generations as an approximation of LRU.
//!
//! Most reads are of rows that the entry before wrote, and the look-up in an ordered store costs many times what it
//! costs here. No reader may see an older value after a newer one. So a row leaves the cache before the store changes it,
//! and is not cached again until the store has the change.

use std::collections::HashMap;
use std::mem::swap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_base::sync::lock;

use crate::{StateBatch, StateOp, StateStore, StateView, StorageError, StoreFigures, Usage, Visit};

/// The number of parts of the cache, each with its own lock.
const PARTS: usize = 32;
/// Keys that are equal in this many first bytes share a part, and its lock: they are written together.
pub(crate) const PREFIX: usize = 4;

/// Hashes the prefix of a key. The result is the same for all keys of a shard.
pub(crate) fn prefix_hash(key: &[u8]) -> usize {
    key.iter()
        .take(PREFIX)
        .fold(0, |sum, byte| sum * 31 + usize::from(*byte))
}

/// What a row takes beside its key and value.
const ROW_BYTES: usize = 96;

/// Cached values by key. `None` records that the store does not have the key.
type Rows = HashMap<Vec<u8>, Option<Bytes>>;
/// The new values of a batch's keys, in the batch's order. `None` is a deletion.
type Changes = Vec<(Vec<u8>, Option<Bytes>)>;

/// A write in flight, from [`RowCache::begin`] to [`RowCache::end`].
struct PendingWrite {
    /// The parts that it changes.
    parts: Vec<PartWrite>,
    /// The rows to cache once the store has them.
    changes: Changes,
}

/// A write's registration in one part.
struct PartWrite {
    part: usize,
    /// The part's [`Part::writes_begun`] just after this write began.
    sequence: u64,
}

impl PendingWrite {
    /// Registers the write in the part with the index `at`, unless it already is.
    fn register(&mut self, at: usize, part: &mut Part) {
        if self.parts.iter().any(|write| write.part == at) {
            return;
        }

        part.writes_in_flight += 1;
        part.writes_begun += 1;
        self.parts.push(PartWrite {
            part: at,
            sequence: part.writes_begun,
        });
    }
}

/// Rows in two generations. When the young one is full, it becomes the old one, and the rows of the previous old one are evicted.
#[derive(Default)]
struct Part {
    young: Rows,
    old: Rows,
    young_bytes: usize,
    /// The size of `old` when it became the old generation. Removals since then are not subtracted.
    old_bytes: usize,
    /// Writes that have begun and not ended.
    writes_in_flight: usize,
    /// All writes that have ever begun. A reader compares it to notice a write during its own read of the store.
    writes_begun: u64,
}

impl Part {
    /// Looks a key up, and moves its row to the young generation. Returns `None` on a miss, and `Some(None)` if the key is known to be absent.
    fn get(&mut self, key: &[u8], limit: usize) -> Option<Option<Bytes>> {
        if let Some(value) = self.young.get(key) {
            return Some(value.clone());
        }

        let (key, value) = self.old.remove_entry(key)?;
        self.put(key, value.clone(), limit);
        Some(value)
    }

    /// Caches a row in the young generation, which holds up to `limit` bytes. A row that is larger than that is not cached.
    fn put(&mut self, key: Vec<u8>, value: Option<Bytes>, limit: usize) {
        let row_bytes = bytes(&key, value.as_ref());
        if row_bytes > limit {
            return self.forget(&key);
        }

        if self.young_bytes + row_bytes > limit {
            // Swapped and cleared, so that the map's allocation is reused.
            swap(&mut self.young, &mut self.old);
            self.young.clear();
            self.old_bytes = self.young_bytes;
            self.young_bytes = 0;
        }

        self.young_bytes += row_bytes;
        let key_length = key.len();
        if let Some(replaced) = self.young.insert(key, value) {
            self.young_bytes -= ROW_BYTES + key_length + replaced.map_or(0, |value| value.len());
        }
    }

    fn forget(&mut self, key: &[u8]) {
        if let Some(value) = self.young.remove(key) {
            self.young_bytes -= bytes(key, value.as_ref());
        }
        self.old.remove(key);
    }

    fn forget_all(&mut self) {
        self.young_bytes = 0;
        self.old_bytes = 0;
        self.young.clear();
        self.old.clear();
    }
}

/// About how much memory a cached row takes.
fn bytes(key: &[u8], value: Option<&Bytes>) -> usize {
    ROW_BYTES + key.len() + value.map_or(0, Bytes::len)
}

/// A store with a cache of its recently used rows.
pub struct RowCache {
    store: Arc<dyn StateStore>,
    /// Whether a key is one that is looked up: others are only found by scans, which the store answers.
    is_looked_up: fn(&[u8]) -> bool,
    parts: Vec<Mutex<Part>>,
    /// The most bytes of one generation of one part.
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

    /// How many parts are in use, at most, if keys have this many different prefixes.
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

    /// The index of a key's part.
    fn part(&self, key: &[u8]) -> usize {
        prefix_hash(key) % self.parts.len()
    }

    /// Invalidates the rows that a batch changes. Until [`Self::end`], their parts cache nothing that is read from the store.
    ///
    /// A part is a lock stripe of the cache. The result has the rows to cache once the store has written the batch.
    fn begin(&self, batch: &StateBatch) -> PendingWrite {
        let mut pending = PendingWrite {
            parts: Vec::new(),
            changes: Changes::with_capacity(batch.ops().len()),
        };
        // The last part stays locked, since the keys of a batch mostly share one.
        let mut locked = None;
        let mut value_bytes = 0;

        for op in batch.ops() {
            let (key, value) = match op {
                StateOp::Put(key, value) => (key, Some(value)),
                StateOp::Delete(key) => (key, None),
                StateOp::DeleteRange(..) => {
                    // Unlock first: every part is locked in turn.
                    locked = None;
                    self.invalidate_all(&mut pending);
                    continue;
                }
            };
            // Rows that only scans read are never cached.
            if !(self.is_looked_up)(key) {
                continue;
            }

            let at = self.part(key);
            let (_, part) = match locked.take() {
                Some((locked_at, part)) if locked_at == at => locked.insert((at, part)),
                other => {
                    // Only one lock is held at a time, so writers cannot deadlock.
                    drop(other);
                    locked.insert((at, lock(&self.parts[at])))
                }
            };
            // Count the write as in flight in this part, which keeps `get` from caching what it reads meanwhile.
            pending.register(at, part);
            part.forget(key);

            // A large batch is not cached. The store frees its values while it copies them, which these clones would prevent.
            value_bytes += value.map_or(0, Bytes::len);
            if value_bytes <= 8 * self.limit() {
                pending.changes.push((key.clone(), value.cloned()));
            } else {
                pending.changes.clear();
            }
        }
        pending
    }

    /// Empties the whole cache for a write that deletes a range, since a hash map cannot find the keys of a range.
    fn invalidate_all(&self, pending: &mut PendingWrite) {
        for (at, part) in self.parts.iter().enumerate() {
            let mut part = lock(part);
            pending.register(at, &mut part);
            part.forget_all();
        }

        // Rows that the batch has put before may be in the range.
        pending.changes.clear();
    }

    /// Ends a write and caches its changes. If the store has refused the batch, the caller must clear them first.
    fn end(&self, pending: PendingWrite) {
        let mut changes = pending
            .changes
            .into_iter()
            .map(|(key, value)| (self.part(&key), key, value))
            .collect::<Vec<_>>();

        for write in pending.parts {
            let mut part = lock(&self.parts[write.part]);
            part.writes_in_flight -= 1;

            // If another write is in flight, or has begun since this one, it is unknown which of them the store applied last.
            let is_last = part.writes_in_flight == 0 && part.writes_begun == write.sequence;
            for (_, key, value) in changes.extract_if(.., |(at, ..)| *at == write.part) {
                if is_last {
                    part.put(key, value, self.limit());
                }
            }
        }
    }
}

impl StateView for RowCache {
    /// Reads a row from the cache, or else from the store. Unless a write overlaps, it then caches the result, even if
    /// there is no such row. Rows that only scans usually read bypass the cache.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        if !(self.is_looked_up)(key) {
            return self.store.get(key);
        }

        let part = &self.parts[self.part(key)];
        let was_quiet;
        let writes_before;
        {
            let mut part = lock(part);
            if let Some(value) = part.get(key, self.limit()) {
                return Ok(value);
            }
            was_quiet = part.writes_in_flight == 0;
            writes_before = part.writes_begun;
        }

        // The store is read without the lock. If a write overlaps with this read, the value may be stale, and is not cached.
        let value = self.store.get(key)?;
        if was_quiet {
            let mut part = lock(part);
            if part.writes_begun == writes_before {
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
        let mut pending = self.begin(&batch);
        let written = self.store.write(batch);

        if written.is_err() {
            pending.changes.clear();
        }
        self.end(pending);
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

    fn live_blob_bytes(&self) -> u64 {
        self.store.live_blob_bytes()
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
