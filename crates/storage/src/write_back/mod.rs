//! Write-back cache over any state store.
//!
//! Three of four row changes are overwritten or deleted while their workflow runs. Here they meet in memory, and the
//! store gets what is left of them. It gets the dirty rows of all shards as one batch, so it is always as it was after
//! some write, as [`StateStore`] demands.
//!
//! Reads and writes go on during a write-back: its rows are frozen, and stay readable until the store has them.

mod key;
mod part;
mod snapshot;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;

use crate::merge::{Scan, Visit};
use crate::{StateBatch, StateOp, StateStore, StateView, StorageError, StoreFigures, Usage};
use part::{PARTS, Part};
use snapshot::Snapshot;

/// A store with a cache of its changed rows. Dropping it loses them, as a crash does.
pub struct WriteBackCache {
    store: Arc<dyn StateStore>,
    dirty: Arc<Dirty>,
}

/// The rows that have changed and that the store does not have yet.
struct Dirty {
    parts: Vec<Mutex<Part>>,
    /// The size of the rows that are not frozen. It changes only under the lock of a part.
    bytes: AtomicUsize,
    /// The value of `bytes` above which the next write first writes the rows back.
    limit: usize,
    /// Held while the store is written.
    writer: Mutex<()>,
    /// Called with the number of row changes in each batch that reaches the store.
    on_written: Box<dyn Fn(usize) + Send + Sync>,
}

impl WriteBackCache {
    /// A write that finds more than `limit` dirty bytes writes them back first; with a limit of 0 the cache is
    /// write-through. `on_written` is told how many row changes reach the store.
    #[must_use]
    pub fn new(
        store: Arc<dyn StateStore>,
        limit: usize,
        on_written: Box<dyn Fn(usize) + Send + Sync>,
    ) -> Self {
        let parts = (0..PARTS).map(|_| Mutex::default()).collect();
        let dirty = Dirty {
            parts,
            bytes: AtomicUsize::new(0),
            limit,
            writer: Mutex::default(),
            on_written,
        };
        Self {
            store,
            dirty: Arc::new(dirty),
        }
    }

    /// The same dirty rows over another handle of the same store, for a test that reads past its injected faults.
    /// Nothing may be written through it.
    #[must_use]
    pub fn over(&self, store: Arc<dyn StateStore>) -> Self {
        Self {
            store,
            dirty: Arc::clone(&self.dirty),
        }
    }

    /// Whether rows have changed since the last write-back began.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.dirty.bytes.load(Ordering::Relaxed) > 0
    }

    /// The bytes of dirty rows, and their limit.
    #[must_use]
    pub fn bytes_and_limit(&self) -> (usize, usize) {
        (self.dirty.bytes.load(Ordering::Relaxed), self.dirty.limit)
    }

    /// Gives the store all that was written so far. That does not make it durable. Blocks.
    ///
    /// # Errors
    /// If the store cannot be written. The rows stay dirty.
    pub fn write_back(&self) -> Result<(), StorageError> {
        self.write_back_as(&lock(&self.dirty.writer))
    }

    /// Like [`Self::write_back`], for a caller that holds the writer's lock.
    fn write_back_as(&self, writer: &MutexGuard<'_, ()>) -> Result<(), StorageError> {
        // A failed write-back leaves frozen rows. They are older, so they go first.
        self.write_frozen(writer)?;

        // All parts are frozen at one moment, so that the store gets the state as it was after some write.
        let mut parts = self.lock_all();
        for part in &mut parts {
            part.freeze();
        }
        self.dirty.bytes.store(0, Ordering::Relaxed);
        drop(parts);

        self.write_frozen(writer)
    }

    /// Writes the frozen rows of all parts to the store as one batch, and drops them. After an error they stay frozen.
    ///
    /// Frozen rows are the dirty rows that a write-back has taken; they stay readable until the store has them. A part
    /// has the dirty rows that share one lock.
    fn write_frozen(&self, writer: &MutexGuard<'_, ()>) -> Result<(), StorageError> {
        let frozen: Vec<_> = self
            .dirty
            .parts
            .iter()
            .map(|part| lock(part).frozen())
            .collect();
        if frozen.iter().all(|rows| rows.is_empty()) {
            return Ok(());
        }

        // A view, so that these keys do not fill a cache below.
        let stored = self.store.view();
        let mut batch = StateBatch::new();
        for (key, row) in frozen.iter().flat_map(|rows| rows.iter()) {
            let key = key.bytes();
            match &row.value {
                Some(value) => batch.put(key, value.clone()),
                // A row that was put and deleted here needs no tombstone, unless the put replaced a stored row. If that
                // read fails, the tombstone is written.
                None if row.may_be_new && stored.get(key) == Ok(None) => {
                    sometimes!("write-back: row deleted before it was stored");
                }
                None => batch.delete(key),
            }
        }
        drop(stored);

        self.write_through(batch, writer)?;

        // `frozen` frees the rows afterwards, outside the locks.
        for part in &self.dirty.parts {
            lock(part).drop_frozen();
        }
        Ok(())
    }

    /// Writes a batch directly to the store. `_writer` proves that the caller holds the writer's lock.
    fn write_through(
        &self,
        batch: StateBatch,
        _writer: &MutexGuard<'_, ()>,
    ) -> Result<(), StorageError> {
        let changes = batch.ops().len();
        self.store.write(batch)?;
        (self.dirty.on_written)(changes);
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.dirty.bytes.load(Ordering::Relaxed) > self.dirty.limit
    }

    fn lock_all(&self) -> Vec<MutexGuard<'_, Part>> {
        self.dirty.parts.iter().map(lock).collect()
    }

    /// A view of all dirty rows and the store, as they are now.
    ///
    /// Here and in `read`, the store's view is taken under the lock: no newer change can be frozen and reach it first.
    fn snapshot(&self) -> Snapshot<'_> {
        let parts = self.lock_all();
        Snapshot {
            parts: parts.iter().map(|part| Part::clone(part)).collect(),
            store: self.store.view(),
        }
    }

    /// Scans the store with the dirty rows laid over it. A scan within one part locks only that part.
    fn read(&self, scan: Scan<'_>, visit: Visit<'_>) -> Result<(), StorageError> {
        let Some(at) = part::of_scan(scan) else {
            return self.snapshot().read(scan, visit);
        };

        let (part, stored) = {
            let part = lock(&self.dirty.parts[at]);
            (part.snapshot_for(scan), self.store.view())
        };
        snapshot::read(&part.layers(), &*stored, scan, visit)
    }
}

/// The part that has all keys of a batch. `None` if the batch is empty, spans several parts or deletes a range.
fn part_of(batch: &StateBatch) -> Option<usize> {
    let mut parts = batch.ops().iter().map(|op| match op {
        StateOp::Put(key, _) | StateOp::Delete(key) => Some(part::of_key(key)),
        StateOp::DeleteRange(..) => None,
    });
    let first = parts.next()??;
    if parts.all(|at| at == Some(first)) {
        Some(first)
    } else {
        None
    }
}

impl StateView for WriteBackCache {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let dirty = lock(&self.dirty.parts[part::of_key(key)])
            .get(key)
            .map(|row| row.value.clone());
        match dirty {
            Some(value) => Ok(value),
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

impl StateStore for WriteBackCache {
    /// Keeps a batch in memory until the next write-back, or else writes it through to the store. If the cache is full,
    /// the caller writes it back first.
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        // A part has the dirty rows that share one lock. A batch is cached only if it is within one part, whose lock
        // makes it atomic, and deletes no range. One that is larger than the cache would only be held in memory once
        // more.
        let part_for_batch = part_of(&batch).filter(|_| batch.size() < self.dirty.limit as u64);
        let Some(at) = part_for_batch else {
            // Earlier writes must reach the store before this one.
            let writer = lock(&self.dirty.writer);
            self.write_back_as(&writer)?;
            return self.write_through(batch, &writer);
        };

        if self.is_full() {
            let writer = lock(&self.dirty.writer);
            // Another writer may have made room meanwhile.
            if self.is_full() {
                sometimes!("write-back: cache is full");
                self.write_back_as(&writer)?;
            }
        }

        let mut part = lock(&self.dirty.parts[at]);
        let mut taken = 0;
        let mut freed = 0;
        for op in batch.into_ops() {
            let size_change = match op {
                StateOp::Put(key, value) => part.change(key, Some(value)),
                StateOp::Delete(key) => part.change(key, None),
                StateOp::DeleteRange(..) => unreachable!("no part takes a range"),
            };
            taken += size_change.taken;
            freed += size_change.freed;
        }

        // Adding wraps around, so this subtracts if more was freed.
        self.dirty
            .bytes
            .fetch_add(usize::wrapping_sub(taken, freed), Ordering::Relaxed);
        Ok(())
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.write_back()?;
        self.store.flush()
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(self.snapshot())
    }

    fn reclaim(&self) -> Result<(), StorageError> {
        self.store.reclaim()
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        self.write_back()?;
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
        let stored = self.store.usage()?;
        let dirty = self.dirty.bytes.load(Ordering::Relaxed) as u64;

        Ok(Usage {
            used: stored.used.saturating_add(dirty),
            available: stored.available.saturating_sub(dirty),
            ..stored
        })
    }
}
