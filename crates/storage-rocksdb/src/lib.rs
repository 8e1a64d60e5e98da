//! The log store and the state store on RocksDB, as two databases. The log has a write-ahead log that is synced for
//! each batch. The state has none, and is flushed from time to time. No other crate depends on RocksDB.
//!
//! Both start small: a development server uses a few megabytes of memory, and more under load. This crate does not
//! limit a store's growth. `usage` reports the sizes, and the node refuses commands before the disk is full.

mod allocator;
mod blobs;
mod figures;
mod log;
mod malloc;
mod pair;
mod state;
mod tail;
mod usage;

pub use allocator::{Allocator, allocated_bytes};
pub use log::RocksLog;
pub use malloc::{malloc_bytes, release_freed_memory, tune_allocator};
pub use pair::{Pair, Place};
pub use state::{RocksState, open_for_reading};
pub use usage::RESERVE_BYTES;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use mainstay_storage::StorageError;

/// Opens a database, or creates one in a directory without data.
fn open(options: &rocksdb::Options, directory: &Path) -> Result<rocksdb::DB, StorageError> {
    // If only `CURRENT` is lost, RocksDB would create a new database and delete the old files at the next start.
    let current = directory.join("CURRENT");
    if !current.exists()
        && has_data(directory).map_err(|error| StorageError::Io(error.to_string()))?
    {
        return Err(StorageError::Corrupt(format!(
            "{} is missing",
            current.display()
        )));
    }

    rocksdb::DB::open(options, directory).map_err(storage_error)
}

/// Whether a directory has a table, blob file or write-ahead log that is not empty. A server that was killed while it
/// created the database has left none.
fn has_data(directory: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };

    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let is_data = [".sst", ".blob", ".log"]
            .iter()
            .any(|suffix| name.to_string_lossy().ends_with(suffix));

        if is_data && entry.metadata()?.len() > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Converts an error of RocksDB, distinguishing damaged data from a failing disk.
fn storage_error(error: rocksdb::Error) -> StorageError {
    // RocksDB looks for a blob file only when its value is read, and reports a missing one as an I/O error.
    let message: &str = error.as_ref();
    let is_blob_missing = message.contains(".blob") && message.contains("No such file");

    if error.kind() == rocksdb::ErrorKind::Corruption || is_blob_missing {
        StorageError::Corrupt(error.into_string())
    } else {
        StorageError::Io(error.into_string())
    }
}

/// Converts an I/O error into one that names the file.
fn io_error_at(path: &Path, error: &io::Error) -> StorageError {
    StorageError::Io(format!("{}: {error}", path.display()))
}

/// The directory of exports. It is inside that of the state, since hard links cannot cross file systems.
const EXPORTS: &str = "exports";

/// The size at which RocksDB rotates its own diagnostic log.
const INFO_LOG_BYTES: usize = 1 << 20;
/// The size at which RocksDB begins a new manifest.
const MANIFEST_BYTES: usize = 4 << 20;
/// The most files that a store keeps open.
const OPEN_FILES_MAX: u64 = 256;
/// The most files that an export keeps open. It is read once from end to end, and each group may have one.
const OPEN_FILES_OF_EXPORT: i32 = 32;

/// How many files a store keeps open: an eighth of the process's limit, but at least 32 and at most [`OPEN_FILES_MAX`].
fn open_files() -> i32 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit
        .map_or(OPEN_FILES_MAX, |limit| limit / 8)
        .clamp(32, OPEN_FILES_MAX) as i32
}

/// How many flushes and compactions of a store run at once: one for every four CPUs, but 2 to 8.
fn background_jobs() -> i32 {
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    (cpus / 4).clamp(2, 8) as i32
}

/// With this much memory, caches and write buffers have their full sizes.
const FULL_MEMORY: u64 = 1 << 30;
/// The memory for which stores are sized. See [`limit_memory`].
static MEMORY: AtomicU64 = AtomicU64::new(FULL_MEMORY);

/// Sets how much memory the process may use. Below 1 GiB, stores that are opened from now on have smaller caches and
/// write buffers, down to a quarter.
pub fn limit_memory(bytes: u64) {
    MEMORY.store(bytes.clamp(FULL_MEMORY / 4, FULL_MEMORY), Ordering::Relaxed);
}

/// Scales the size of a cache or buffer down to the process's memory.
fn within_memory(full_bytes: usize) -> usize {
    usize::try_from(full_bytes as u64 * MEMORY.load(Ordering::Relaxed) / FULL_MEMORY)
        .unwrap_or(full_bytes)
}

/// Keys of both databases begin with five bytes of group and kind, and a new key is mostly near the last one with that
/// prefix. This option starts the search in the write buffer there. The bindings have no setter for it.
const INSERT_HINTS: &str = "memtable_insert_with_hint_prefix_extractor=capped:5";

/// No table has a value of this size or more. In the log it gets a blob file of its own, which is removed when a
/// compaction drops the key. The state has [`blobs`] in shared files, from a smaller size on.
const BLOB_BYTES_MIN: u64 = 512 << 10;

/// The options that both databases share.
fn options(write_buffer_bytes: usize) -> Result<rocksdb::Options, StorageError> {
    let mut options = rocksdb::Options::default()
        .get_options_from_string(INSERT_HINTS)
        .map_err(storage_error)?;
    options.create_if_missing(true);
    options.set_compression_type(rocksdb::DBCompressionType::Lz4);
    options.set_write_buffer_size(within_memory(write_buffer_bytes));

    // A blob file is full after one byte, so each holds one value.
    options.set_enable_blob_files(true);
    options.set_min_blob_size(BLOB_BYTES_MIN);
    options.set_blob_file_size(1);
    options.set_blob_compression_type(rocksdb::DBCompressionType::Lz4);

    // Bound the disk space that compactions and RocksDB's own files take.
    options.set_max_compaction_bytes(usage::COMPACTION_BYTES / 2);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(INFO_LOG_BYTES);
    options.set_log_level(rocksdb::LogLevel::Warn);
    options.set_stats_dump_period_sec(0);
    options.set_max_manifest_file_size(MANIFEST_BYTES);

    options.set_max_open_files(open_files());
    options.set_max_background_jobs(background_jobs());
    Ok(options)
}

/// The format version of tables. It is pinned, since RocksDB's default rises with its releases, which would prevent a
/// downgrade. A higher version needs a new feature level, in a release after the first one that can read it.
const TABLE_FORMAT: i32 = 7;

/// The size of a partition of an index or filter.
const PARTITION_BYTES: usize = 4 << 10;

/// The options of tables, with one cache of uncompressed blocks. The cache also holds indexes and filters, so they
/// count against its capacity.
fn table_options(cache_bytes: usize) -> rocksdb::BlockBasedOptions {
    let mut table = rocksdb::BlockBasedOptions::default();
    table.set_format_version(TABLE_FORMAT);
    table.set_checksum_type(rocksdb::ChecksumType::XXH3);

    // Each shard of the cache has room for several of the largest blocks.
    let capacity = within_memory(cache_bytes);
    let mut cache = rocksdb::LruCacheOptions::default();
    cache.set_capacity(capacity);
    cache.set_num_shard_bits((capacity as u64 / (4 * BLOB_BYTES_MIN)).max(1).ilog2() as i32);
    table.set_block_cache(&rocksdb::Cache::new_lru_cache_opts(&cache));

    // Indexes and filters are partitioned. Their top level is pinned, and in level-0 files their partitions are too.
    // The whole index of a large file would not fit a shard of the cache, and would be read and decompressed again for
    // every read.
    table.set_cache_index_and_filter_blocks(true);
    table.set_index_type(rocksdb::BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(PARTITION_BYTES);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_current_file_does_not_make_an_empty_database() {
        let directory = tempfile::tempdir().expect("a directory");
        let table = directory.path().join("000008.sst");
        fs::write(&table, "rows").expect("written");
        for _ in 0..2 {
            let refused = RocksLog::open(directory.path()).err().expect("refused");
            assert!(
                matches!(&refused, StorageError::Corrupt(what) if what.ends_with("CURRENT is missing")),
                "{refused}"
            );
        }
        assert!(table.exists());
        fs::remove_file(&table).expect("removed");
        assert!(RocksLog::open(directory.path()).is_ok());
    }
}
