//! The state store on RocksDB. It has no write-ahead log, so it is durable only up to the last flush.
//!
//! There is one column family, so a flush writes whole batches, in order. RocksDB also flushes when its buffer is full,
//! and when it is closed.
//!
//! A view is a RocksDB snapshot: while it exists, compaction keeps the old rows that it shows. An export is a RocksDB
//! checkpoint: hard links to the current files in a directory of their own, which do not hold compaction back.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use mainstay_storage::{
    StateBatch, StateOp, StateStore, StateView, StorageError, StoreFigures, Usage, Visit,
};
use rocksdb::checkpoint::Checkpoint;
use rocksdb::{
    DB, DBRawIteratorWithThreadMode, FlushOptions, Range, ReadOptions, ReadTier, WriteBatch,
    WriteOptions,
};

use crate::blobs::{self, BlobCollector};
use crate::{EXPORTS, OPEN_FILES_OF_EXPORT, figures, options, storage_error, table_options, usage};

const WRITE_BUFFER_BYTES: usize = 16 << 20;
const CACHE_BYTES: usize = 32 << 20;
/// The bits for each key in the Bloom filters of tables.
const BLOOM_BITS: f64 = 10.0;
/// Begins a new block for a row that does not fit the current one, so a large row has a block to itself. The bindings
/// have no setter for this option.
const OWN_BLOCKS: &str = "block_based_table_factory={block_size_deviation=99}";
/// The share of a write buffer that its Bloom filter takes. A write-back looks up many keys that do not exist.
const BUFFER_BLOOM_SHARE: f64 = 0.02;
/// Before a batch of more than this size is written, freed memory is returned to the system.
const HUGE_BATCH_BYTES: usize = 128 << 20;

/// The options for Zstandard. The rows of different workflows resemble each other, but a block holds those of only one,
/// so each table gets a dictionary that is trained on samples of its blocks.
const ZSTD: [(&str, &str); 2] = [
    ("bottommost_compression", "kZSTD"),
    (
        "bottommost_compression_opts",
        "{level=1;max_dict_bytes=16384;max_dict_buffer_bytes=4194304;enabled=true}",
    ),
];

/// A state store in a directory.
pub struct RocksState {
    db: DB,
    directory: PathBuf,
    /// The number of the next export, which names its directory.
    exports: AtomicU64,
    blob_collector: BlobCollector,
}

/// The file that records that a checksum has failed. The damaged block stays in its table, and fails every compaction
/// of it.
const DAMAGED: &str = "DAMAGED";
/// The block cache of each state that is open only for reading.
const EXPORT_CACHE_BYTES: usize = 4 << 20;

impl RocksState {
    /// Opens or creates the state.
    ///
    /// # Errors
    /// If the directory cannot be used, another process holds it, or what it holds is damaged.
    pub fn open(directory: &Path) -> Result<Self, StorageError> {
        let mut table = table_options(CACHE_BYTES);
        table.set_bloom_filter(BLOOM_BITS, false);

        let mut options = options(WRITE_BUFFER_BYTES)?;
        blobs::share_files(&mut options);
        options.set_atomic_flush(true);
        options.set_memtable_prefix_bloom_ratio(BUFFER_BLOOM_SHARE);
        options.set_memtable_whole_key_filtering(true);
        options.set_block_based_table_factory(&table);
        let options = options
            .get_options_from_string(OWN_BLOCKS)
            .map_err(storage_error)?;
        let db = crate::open(&options, directory)?;

        // A killed process may have left exports behind.
        if let Err(error) = fs::remove_dir_all(directory.join(EXPORTS))
            && error.kind() != std::io::ErrorKind::NotFound
        {
            return Err(StorageError::Io(error.to_string()));
        }

        Ok(Self {
            db,
            directory: directory.to_path_buf(),
            exports: AtomicU64::new(0),
            blob_collector: BlobCollector::new(),
        })
    }

    /// Makes compaction write the last level, which holds most of a large store, with Zstandard until the store is
    /// closed. Releases before feature level 3 cannot read such tables.
    ///
    /// # Errors
    /// If RocksDB cannot write its file of options.
    pub fn allow_zstd(&self) -> Result<(), StorageError> {
        self.db.set_options(&ZSTD).map_err(storage_error)
    }

    /// Creates a copy of the state in a new directory, from hard links to the current files. On another file system the
    /// files are copied.
    ///
    /// # Errors
    /// If the directory exists, or cannot be written.
    pub fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(directory))
            .map_err(storage_error)
    }

    /// Whether a process has found corruption in the state in this directory.
    #[must_use]
    pub fn was_found_damaged(directory: &Path) -> bool {
        directory.join(DAMAGED).exists()
    }

    /// Passes a result through, and creates the [`DAMAGED`] file if it reports corruption.
    fn record_damage<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(StorageError::Corrupt(what)) = &result {
            // If this write fails, the next read of the damaged block tries again.
            let _ = fs::write(self.directory.join(DAMAGED), what);
        }
        result
    }
}

/// A failure to steer the garbage collection, as when too many files are open, harms no row and need not end the node.
/// The next flush tries again.
fn warn_if_uncollected(result: Result<(), StorageError>) {
    if let Err(error) = result {
        tracing::warn!(component = "storage", %error, "the space of deleted large values cannot be collected now");
    }
}

/// Opens a state read-only, without changing any file. It lacks the changes that its node had not flushed, which only
/// the log has.
///
/// # Errors
/// If it cannot be read, or is damaged.
pub fn open_for_reading(directory: &Path) -> Result<Box<dyn StateView>, StorageError> {
    Ok(Box::new(ReadOnlyState {
        db: Some(read_only(directory)?),
        export_directory: None,
    }))
}

fn read_only(directory: &Path) -> Result<DB, StorageError> {
    let mut options = options(WRITE_BUFFER_BYTES)?;
    options.create_if_missing(false);
    options.set_max_open_files(OPEN_FILES_OF_EXPORT);
    options.set_block_based_table_factory(&table_options(EXPORT_CACHE_BYTES));
    DB::open_for_read_only(&options, directory, false).map_err(storage_error)
}

/// The options for iterating over the keys `from..to`.
fn bounded(from: &[u8], to: &[u8]) -> ReadOptions {
    let mut read = ReadOptions::default();
    read.set_iterate_lower_bound(from);
    read.set_iterate_upper_bound(to);
    read
}

/// Visits rows in ascending order until `visit` returns false.
fn scan_forward(
    mut rows: DBRawIteratorWithThreadMode<'_, DB>,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    rows.seek_to_first();
    while let Some((key, value)) = rows.item() {
        if !visit(key, value) {
            break;
        }
        rows.next();
    }
    rows.status().map_err(storage_error)
}

/// Visits rows in descending order until `visit` returns false.
fn scan_backward(
    mut rows: DBRawIteratorWithThreadMode<'_, DB>,
    visit: Visit<'_>,
) -> Result<(), StorageError> {
    rows.seek_to_last();
    while let Some((key, value)) = rows.item() {
        if !visit(key, value) {
            break;
        }
        rows.prev();
    }
    rows.status().map_err(storage_error)
}

impl StateView for RocksState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self.record_damage(self.db.get(key).map_err(storage_error))?;
        Ok(value.map(Bytes::from))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let rows = self.db.raw_iterator_opt(bounded(from, to));
        self.record_damage(scan_forward(rows, visit))
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let rows = self.db.raw_iterator_opt(bounded(from, to));
        self.record_damage(scan_backward(rows, visit))
    }
}

/// A view of the state at one moment.
struct Snapshot<'a> {
    snapshot: rocksdb::Snapshot<'a>,
    state: &'a RocksState,
}

impl StateView for Snapshot<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self
            .state
            .record_damage(self.snapshot.get(key).map_err(storage_error))?;
        Ok(value.map(Bytes::from))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let rows = self.snapshot.raw_iterator_opt(bounded(from, to));
        self.state.record_damage(scan_forward(rows, visit))
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let rows = self.snapshot.raw_iterator_opt(bounded(from, to));
        self.state.record_damage(scan_backward(rows, visit))
    }
}

/// A state that is open read-only: an export, or the state of a stopped node.
struct ReadOnlyState {
    /// `None` only before the database is opened, and while this is dropped.
    db: Option<DB>,
    /// The checkpoint of an export, which is removed when this is dropped.
    export_directory: Option<PathBuf>,
}

impl ReadOnlyState {
    fn db(&self) -> Result<&DB, StorageError> {
        self.db
            .as_ref()
            .ok_or_else(|| StorageError::Io("the export is closed".into()))
    }
}

impl StateView for ReadOnlyState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.db()?.get(key).map_err(storage_error)?.map(Bytes::from))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        scan_forward(self.db()?.raw_iterator_opt(bounded(from, to)), visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        scan_backward(self.db()?.raw_iterator_opt(bounded(from, to)), visit)
    }
}

impl Drop for ReadOnlyState {
    fn drop(&mut self) {
        // The database must be closed before its files are removed.
        drop(self.db.take());
        if let Some(directory) = &self.export_directory {
            // If this fails, the next start removes it.
            let _left = fs::remove_dir_all(directory);
        }
    }
}

impl StateStore for RocksState {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        // The capacity is reserved, since growing the batch would copy it. The extra is for lengths and the keys of
        // deletions.
        let mut ops =
            WriteBatch::with_capacity_bytes(batch.size() as usize + 128 * batch.ops().len());
        for op in batch.into_ops() {
            match op {
                StateOp::Put(key, value) => ops.put(key, value),
                StateOp::Delete(key) => ops.delete(key),
                StateOp::DeleteRange(from, to) if from < to => ops.delete_range(from, to),
                StateOp::DeleteRange(..) => {}
            }
        }

        // Entries below feature level 4 can write this much, and the memtable is about to make a third copy of it.
        if ops.size_in_bytes() > HUGE_BATCH_BYTES {
            crate::malloc::release_freed_memory();
        }

        let mut options = WriteOptions::default();
        options.disable_wal(true);
        // If the write reports corruption, `record_damage` notes that in a file in the state's directory.
        self.record_damage(self.db.write_opt(ops, &options).map_err(storage_error))
    }

    fn flush(&self) -> Result<(), StorageError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.record_damage(self.db.flush_opt(&options).map_err(storage_error))?;

        warn_if_uncollected(self.blob_collector.adjust(&self.db, &self.directory));
        Ok(())
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let mut read = ReadOptions::default();
        read.set_read_tier(ReadTier::Persisted);
        let value = self.record_damage(self.db.get_opt(key, &read).map_err(storage_error))?;
        Ok(value.map(Bytes::from))
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(Snapshot {
            snapshot: self.db.snapshot(),
            state: self,
        })
    }

    fn reclaim(&self) -> Result<(), StorageError> {
        // RocksDB reports no error here. A failure shows at the next write.
        self.db.compact_range(None::<&[u8]>, None::<&[u8]>);

        // Only after that compaction does RocksDB know which blobs are garbage.
        warn_if_uncollected(self.blob_collector.reclaim(&self.db, &self.directory));
        Ok(())
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        let parent = self.directory.join(EXPORTS);
        fs::create_dir_all(&parent).map_err(|error| StorageError::Io(error.to_string()))?;

        let directory = parent.join(self.exports.fetch_add(1, Ordering::Relaxed).to_string());
        self.checkpoint(&directory)?;

        // The value exists before the database is opened, so that dropping it removes the checkpoint if opening fails.
        let mut export = ReadOnlyState {
            db: None,
            export_directory: Some(directory.clone()),
        };
        export.db = Some(read_only(&directory)?);
        Ok(Box::new(export))
    }

    fn estimate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        let sizes = self.db.get_approximate_sizes(&[Range::new(from, to)]);
        sizes.first().copied().unwrap_or(0)
    }

    fn live_blob_bytes(&self) -> u64 {
        blobs::live_bytes(&self.db)
    }

    fn figures(&self) -> StoreFigures {
        StoreFigures {
            reclaimable_blob_bytes: blobs::reclaimable_bytes(&self.db),
            ..figures::of(&self.db)
        }
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        let buffered = self
            .db
            .property_int_value(rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES)
            .map_err(storage_error)?;
        usage::of(&self.db, &self.directory, buffered.unwrap_or(0))
    }
}
