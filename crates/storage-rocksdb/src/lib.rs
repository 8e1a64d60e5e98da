//! The two stores on RocksDB, as two databases: the log with a write-ahead log that is synced per batch, the state
//! without one, flushed now and then. The only crate that names RocksDB.
//!
//! Both begin small: a development server uses a few megabytes of memory, and more with its load. This crate does not
//! decide whether a store may grow. `usage` reports the sizes, and the node refuses commands before the disk is full.

mod allocator;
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

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use mainstay_storage::StorageError;

/// Opens a database, or makes one where there is none. Where only the file `CURRENT` is lost, RocksDB would make a new one too, and remove
/// the old files at the next start.
fn open(options: &rocksdb::Options, directory: &Path) -> Result<rocksdb::DB, StorageError> {
    let current = directory.join("CURRENT");
    if !current.exists()
        && has_data(directory).map_err(|error| StorageError::Io(error.to_string()))?
    {
        return Err(StorageError::Corrupt(format!(
            "{} is missing",
            current.display()
        )));
    }
    rocksdb::DB::open(options, directory).map_err(failed)
}

/// Whether there are tables or logs with something in them. A server that was killed while it made a database has left none.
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
            .any(|end| name.to_string_lossy().ends_with(end));
        if is_data && entry.metadata()?.len() > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

fn failed(error: rocksdb::Error) -> StorageError {
    match error.kind() {
        rocksdb::ErrorKind::Corruption => StorageError::Corrupt(error.into_string()),
        // RocksDB looks for a blob file only when its value is read.
        _ if [".blob", "No such file"]
            .iter()
            .all(|part| error.as_ref().contains(part)) =>
        {
            StorageError::Corrupt(error.into_string())
        }
        _ => StorageError::Io(error.into_string()),
    }
}

const INFO_LOG_BYTES: usize = 1 << 20;
const MANIFEST_BYTES: usize = 4 << 20;
const OPEN_FILES_MAX: u64 = 256;
/// For an export. It is read once from end to end, and each group may have one.
const OPEN_FILES_OF_EXPORT: i32 = 32;

/// How many files a store keeps open. If the process may have only few, it is an eighth of them.
fn open_files() -> i32 {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit
        .map_or(OPEN_FILES_MAX, |limit| limit / 8)
        .clamp(32, OPEN_FILES_MAX) as i32
}

/// Flushes and compactions of a store that run at once: one for four CPUs.
fn background_jobs() -> i32 {
    (std::thread::available_parallelism().map_or(0, usize::from) / 4).clamp(2, 8) as i32
}

/// With this much memory, caches and write buffers have their full sizes.
const FULL_MEMORY: u64 = 1 << 30;
static MEMORY: AtomicU64 = AtomicU64::new(FULL_MEMORY);

/// Says how much memory the process may use. Below 1 GiB, stores that are opened from now on have smaller caches and
/// write buffers, down to a quarter.
pub fn limit_memory(bytes: u64) {
    MEMORY.store(bytes.clamp(FULL_MEMORY / 4, FULL_MEMORY), Ordering::Relaxed);
}

fn within_memory(full_bytes: usize) -> usize {
    usize::try_from(full_bytes as u64 * MEMORY.load(Ordering::Relaxed) / FULL_MEMORY)
        .unwrap_or(full_bytes)
}

/// Keys of both databases begin with a group and a kind, five bytes, and the next key of a kind is mostly near the last. So the search for its
/// place in the write buffer begins there. The bindings have no setter for this.
const INSERT_HINTS: &str = "memtable_insert_with_hint_prefix_extractor=capped:5";

/// A value of this size has a blob file of its own. Reads of its neighbours and compactions do not touch it, and the file is removed when a
/// compaction drops the key. Shared files would need garbage collection, whose disk space RocksDB does not bound.
const BLOB_BYTES_MIN: u64 = 512 << 10;

/// Options that both databases share: small in memory, quiet on disk.
fn options(write_buffer_bytes: usize) -> Result<rocksdb::Options, StorageError> {
    let mut options = rocksdb::Options::default()
        .get_options_from_string(INSERT_HINTS)
        .map_err(failed)?;
    options.create_if_missing(true);
    options.set_compression_type(rocksdb::DBCompressionType::Lz4);
    options.set_write_buffer_size(within_memory(write_buffer_bytes));
    options.set_enable_blob_files(true);
    options.set_min_blob_size(BLOB_BYTES_MIN);
    options.set_blob_file_size(1);
    options.set_blob_compression_type(rocksdb::DBCompressionType::Lz4);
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

/// The format of tables. It is chosen here, since RocksDB's default rises with its releases, and an older server could not go back to what a
/// newer one wrote. A higher one belongs to a higher feature level, and to a release after the one that can first read it.
const TABLE_FORMAT: i32 = 7;

/// Bytes of a part of an index or filter.
const PART_BYTES: usize = 4 << 10;

/// One cache of uncompressed blocks, which also holds indexes and filters, so that it bounds what reads keep in memory.
///
/// Indexes and filters are in parts, of which only the list stays in memory. A cache is cut into shards, and a whole
/// index of a large file does not fit one: it would be read and decompressed again for every read.
fn table(cache_bytes: usize) -> rocksdb::BlockBasedOptions {
    let mut table = rocksdb::BlockBasedOptions::default();
    table.set_format_version(TABLE_FORMAT);
    table.set_checksum_type(rocksdb::ChecksumType::XXH3);
    let (mut cache, capacity) = (
        rocksdb::LruCacheOptions::default(),
        within_memory(cache_bytes),
    );
    cache.set_capacity(capacity);
    // A shard has room for several of the largest blocks.
    cache.set_num_shard_bits((capacity as u64 / (4 * BLOB_BYTES_MIN)).max(1).ilog2() as i32);
    table.set_block_cache(&rocksdb::Cache::new_lru_cache_opts(&cache));
    table.set_cache_index_and_filter_blocks(true);
    table.set_index_type(rocksdb::BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(PART_BYTES);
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
