//! The state on RocksDB, without a write-ahead log: durable as of the last flush.
//!
//! There is only one column family, so a flush writes whole batches, in order. RocksDB also flushes when its buffer is
//! full, and when it is closed.
//!
//! A view is a RocksDB snapshot: while it exists, compaction keeps the old rows that it shows. An export is a RocksDB
//! checkpoint: links to the current files in a directory of their own. Compaction can go on meanwhile.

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

use crate::{OPEN_FILES_OF_EXPORT, failed, figures, options, table, usage};

const WRITE_BUFFER_BYTES: usize = 16 << 20;
const CACHE_BYTES: usize = 32 << 20;
const BLOOM_BITS: f64 = 10.0;
/// A row that does not fit into a block begins the next one, so a large row shares its block with no other. The bindings have no setter.
const OWN_BLOCKS: &str = "block_based_table_factory={block_size_deviation=99}";
/// The share of a write buffer that its Bloom filter takes. A write-back asks for many keys that are not there.
const BUFFER_BLOOM_SHARE: f64 = 0.02;

/// The rows of workflows resemble each other, but a block holds only those of one. So each table has a dictionary, of samples of its blocks.
const ZSTD: [(&str, &str); 2] = [
    ("bottommost_compression", "kZSTD"),
    (
        "bottommost_compression_opts",
        "{level=1;max_dict_bytes=16384;max_dict_buffer_bytes=4194304;enabled=true}",
    ),
];

/// A state in a directory.
pub struct RocksState {
    db: DB,
    directory: PathBuf,
    /// Numbers exports.
    exports: AtomicU64,
}

/// The directory of exports, inside that of the state: links do not reach other file systems.
const EXPORTS: &str = "exports";
/// A file that says that a checksum has failed. The damaged block stays in its table, and fails every compaction of it.
const DAMAGED: &str = "DAMAGED";
const EXPORT_CACHE_BYTES: usize = 4 << 20;

impl RocksState {
    /// Opens or creates the state.
    ///
    /// # Errors
    /// If the directory cannot be used, another process holds it, or what it holds is damaged.
    pub fn open(directory: &Path) -> Result<Self, StorageError> {
        let mut table = table(CACHE_BYTES);
        table.set_bloom_filter(BLOOM_BITS, false);
        let mut options = options(WRITE_BUFFER_BYTES)?;
        options.set_atomic_flush(true);
        options.set_memtable_prefix_bloom_ratio(BUFFER_BLOOM_SHARE);
        options.set_memtable_whole_key_filtering(true);
        options.set_block_based_table_factory(&table);
        let options = options
            .get_options_from_string(OWN_BLOCKS)
            .map_err(failed)?;
        let db = crate::open(&options, directory)?;
        // Exports of an earlier process that was killed.
        match fs::remove_dir_all(directory.join(EXPORTS)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(StorageError::Io(error.to_string()))
            }
            _ => Ok(Self {
                db,
                directory: directory.to_path_buf(),
                exports: AtomicU64::new(0),
            }),
        }
    }

    /// Until it is closed, compaction writes its last level, which has most of a large store, with Zstandard. Releases before feature
    /// level 3 cannot read such tables.
    ///
    /// # Errors
    /// If RocksDB cannot write its file of options.
    pub fn allow_zstd(&self) -> Result<(), StorageError> {
        self.db.set_options(&ZSTD).map_err(failed)
    }

    /// Links the current files into a new directory, which then is a state of its own. It must be on the same file system,
    /// or the files are copied.
    ///
    /// # Errors
    /// If the directory exists, or cannot be written.
    pub fn checkpoint(&self, directory: &Path) -> Result<(), StorageError> {
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(directory))
            .map_err(failed)
    }

    /// Whether a process has met corruption in the state in this directory.
    #[must_use]
    pub fn was_found_damaged(directory: &Path) -> bool {
        directory.join(DAMAGED).exists()
    }

    fn noting_damage<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(StorageError::Corrupt(what)) = &result {
            // If this fails, the damage is met again.
            let _noted = fs::write(self.directory.join(DAMAGED), what);
        }
        result
    }
}

/// Opens a state to look at it. No file is changed. A state that its node did not flush lacks what is in the log.
///
/// # Errors
/// If it cannot be read, or is damaged.
pub fn open_for_reading(directory: &Path) -> Result<Box<dyn StateView>, StorageError> {
    Ok(Box::new(Export {
        db: Some(read_only(directory)?),
        temporary: None,
    }))
}

fn read_only(directory: &Path) -> Result<DB, StorageError> {
    let mut options = options(WRITE_BUFFER_BYTES)?;
    options.create_if_missing(false);
    options.set_max_open_files(OPEN_FILES_OF_EXPORT);
    options.set_block_based_table_factory(&table(EXPORT_CACHE_BYTES));
    DB::open_for_read_only(&options, directory, false).map_err(failed)
}

fn bounded(from: &[u8], to: &[u8]) -> ReadOptions {
    let mut read = ReadOptions::default();
    read.set_iterate_lower_bound(from);
    read.set_iterate_upper_bound(to);
    read
}

fn ascend(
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
    rows.status().map_err(failed)
}

fn descend(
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
    rows.status().map_err(failed)
}

impl StateView for RocksState {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self
            .noting_damage(self.db.get(key).map_err(failed))?
            .map(Bytes::from))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            Ok(())
        } else {
            self.noting_damage(ascend(self.db.raw_iterator_opt(bounded(from, to)), visit))
        }
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            Ok(())
        } else {
            self.noting_damage(descend(self.db.raw_iterator_opt(bounded(from, to)), visit))
        }
    }
}

/// The state at one moment.
struct Moment<'a> {
    snapshot: rocksdb::Snapshot<'a>,
    state: &'a RocksState,
}

impl StateView for Moment<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self
            .state
            .noting_damage(self.snapshot.get(key).map_err(failed))?
            .map(Bytes::from))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            Ok(())
        } else {
            self.state.noting_damage(ascend(
                self.snapshot.raw_iterator_opt(bounded(from, to)),
                visit,
            ))
        }
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            Ok(())
        } else {
            self.state.noting_damage(descend(
                self.snapshot.raw_iterator_opt(bounded(from, to)),
                visit,
            ))
        }
    }
}

/// A checkpoint, open for reading; removed when dropped.
struct Export {
    /// None only while it is dropped.
    db: Option<DB>,
    temporary: Option<PathBuf>,
}

impl Export {
    fn db(&self) -> Result<&DB, StorageError> {
        self.db
            .as_ref()
            .ok_or_else(|| StorageError::Io("the export is closed".into()))
    }
}

impl StateView for Export {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.db()?.get(key).map_err(failed)?.map(Bytes::from))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            Ok(())
        } else {
            ascend(self.db()?.raw_iterator_opt(bounded(from, to)), visit)
        }
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        if from >= to {
            Ok(())
        } else {
            descend(self.db()?.raw_iterator_opt(bounded(from, to)), visit)
        }
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        drop(self.db.take());
        if let Some(directory) = &self.temporary {
            // If this fails, the next start removes it.
            let _left = fs::remove_dir_all(directory);
        }
    }
}

impl StateStore for RocksState {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        // Growing it would copy it. The extra is for the lengths, and for the keys of deletions.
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
        // Entries below feature level 4 can write so much, and the memtable would be the third copy.
        if ops.size_in_bytes() > 128 << 20 {
            crate::malloc::release_freed_memory();
        }
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.noting_damage(self.db.write_opt(ops, &options).map_err(failed))
    }

    fn flush(&self) -> Result<(), StorageError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.noting_damage(self.db.flush_opt(&options).map_err(failed))
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let mut read = ReadOptions::default();
        read.set_read_tier(ReadTier::Persisted);
        Ok(self
            .noting_damage(self.db.get_opt(key, &read).map_err(failed))?
            .map(Bytes::from))
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(Moment {
            snapshot: self.db.snapshot(),
            state: self,
        })
    }

    fn reclaim(&self) -> Result<(), StorageError> {
        // RocksDB reports no error here. A failure shows at the next write.
        self.db.compact_range(None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        let parent = self.directory.join(EXPORTS);
        fs::create_dir_all(&parent).map_err(|error| StorageError::Io(error.to_string()))?;
        let directory = parent.join(self.exports.fetch_add(1, Ordering::Relaxed).to_string());
        self.checkpoint(&directory)?;
        let mut export = Export {
            db: None,
            temporary: Some(directory.clone()),
        };
        export.db = Some(read_only(&directory)?);
        Ok(Box::new(export))
    }

    fn estimate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        let sizes = self
            .db
            .get_approximate_sizes(&[Range::new(from, to), Range::new(&[], &[u8::MAX; 8])]);
        let [own, all] = sizes[..] else { return 0 };
        // RocksDB does not know which keys its blob files belong to.
        own + (figures::blob_bytes(&self.db) as f64 * own as f64 / all.max(1) as f64) as u64
    }

    fn figures(&self) -> StoreFigures {
        figures::of(&self.db)
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        let buffered = self
            .db
            .property_int_value(rocksdb::properties::CUR_SIZE_ALL_MEM_TABLES)
            .map_err(failed)?;
        usage::of(&self.db, &self.directory, buffered.unwrap_or(0))
    }
}
