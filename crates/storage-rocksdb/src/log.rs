//! The log store on RocksDB. A key is the group, a kind and an index, all big-endian. Values are stored as they are
//! given.
//!
//! A batch of operations is one record of the write-ahead log, so it is stored completely or not at all. `tail.rs`
//! handles what a crash leaves of the last record, and `pair.rs` detects a lost end. The bounds of each group are
//! cached in memory, because every operation is checked against them.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};

use bytes::{Buf, Bytes};
use mainstay_base::sync::lock;
use mainstay_storage::{LogBounds, LogOp, LogStore, StorageError, StoreFigures, Usage};
use rocksdb::{DB, ReadOptions, WriteBatch};

use crate::pair::SyncRecorder;
use crate::tail::Tail;
use crate::{figures, options, storage_error, table_options, tail, usage};

// The kinds of keys. Only entries have an index; the others use index 0.
/// An entry of the log.
const ENTRY: u8 = 1;
/// The index of the last purged entry, followed by the purge mark.
const PURGED: u8 = 2;
/// The group's Raft vote.
const VOTE: u8 = 3;
/// The group's commit position.
const COMMITTED: u8 = 4;
/// The position of the last purge. It is not part of the value of [`PURGED`], which earlier releases must be able to
/// read.
const PURGE_POSITION: u8 = 5;

/// The size of the write buffer. It also bounds how much of the write-ahead log is replayed on opening.
const WRITE_BUFFER_BYTES: usize = 16 << 20;
/// The block cache is small, since entries are rarely read back: only for a lagging follower, and on opening.
const CACHE_BYTES: usize = 4 << 20;
/// So many flushed tables begin a compaction, twice RocksDB's default. By then most of their entries are purged, and
/// are not copied.
const TABLES_TO_COMPACT: i32 = 8;
const READAHEAD_BYTES: usize = 256 << 10;

/// A log store in a directory.
pub struct RocksLog {
    db: DB,
    directory: PathBuf,
    /// Whether [`LogStore::sync`] syncs the write-ahead log, or only hands it to the operating system.
    waits_for_disk: bool,
    /// Records each sync in the pair file, once there is one.
    recorder: Mutex<Option<SyncRecorder>>,
    /// The bounds of the groups that have been used since the log was opened.
    bounds: Mutex<BTreeMap<u32, LogBounds>>,
}

/// The group (4 bytes), the kind (1) and the index (8).
type Key = [u8; 13];

fn key(group: u32, kind: u8, index: u64) -> Key {
    let mut key = [0; 13];
    key[..4].copy_from_slice(&group.to_be_bytes());
    key[4] = kind;
    key[5..].copy_from_slice(&index.to_be_bytes());
    key
}

/// A key that is greater than that of every entry of the group.
fn end_of_entries(group: u32) -> Key {
    key(group, ENTRY + 1, 0)
}

/// The index in an entry's key.
fn index_of(key: &[u8]) -> Result<u64, StorageError> {
    let index = key
        .get(5..)
        .and_then(|index| <[u8; 8]>::try_from(index).ok());
    index
        .map(u64::from_be_bytes)
        .ok_or_else(|| StorageError::Corrupt("a key of the log has a wrong length".into()))
}

impl RocksLog {
    /// Opens or creates the log.
    ///
    /// # Errors
    /// If the directory cannot be used, another process holds it, or what it holds is damaged.
    pub fn open(directory: &Path) -> Result<Self, StorageError> {
        Self::open_with_tail(directory, &tail::read(directory)?)
    }

    /// Opens or creates a log that does not wait for the disk: it survives its process, but not a power loss. For data
    /// that is thrown away at the end.
    ///
    /// # Errors
    /// As [`RocksLog::open`].
    pub fn open_unsynced(directory: &Path) -> Result<Self, StorageError> {
        Self::open_with(directory, &tail::read(directory)?, false)
    }

    /// Like [`RocksLog::open`], for a caller that has read the write-ahead logs already.
    pub(crate) fn open_with_tail(directory: &Path, tail: &Tail) -> Result<Self, StorageError> {
        Self::open_with(directory, tail, true)
    }

    fn open_with(
        directory: &Path,
        tail: &Tail,
        waits_for_disk: bool,
    ) -> Result<Self, StorageError> {
        let mut options = options(WRITE_BUFFER_BYTES)?;

        // `tail::read` has refused a log with real damage. What is left to repair is a torn last record.
        tail::cut(tail)?;
        options.set_wal_recovery_mode(rocksdb::DBRecoveryMode::TolerateCorruptedTailRecords);
        options.set_level_zero_file_num_compaction_trigger(TABLES_TO_COMPACT);
        options.set_block_based_table_factory(&table_options(CACHE_BYTES));

        let db = crate::open(&options, directory)?;
        Ok(Self::of(db, directory, waits_for_disk))
    }

    fn of(db: DB, directory: &Path, waits_for_disk: bool) -> Self {
        Self {
            db,
            directory: directory.to_path_buf(),
            waits_for_disk,
            recorder: Mutex::default(),
            bounds: Mutex::default(),
        }
    }

    /// Opens a log read-only, without changing any file. A torn last record is left out.
    ///
    /// # Errors
    /// If it cannot be read, or is damaged.
    pub fn open_for_reading(directory: &Path) -> Result<Self, StorageError> {
        tail::read(directory)?;
        Ok(Self::of(Self::read_only(directory)?, directory, false))
    }

    /// Opens the intact beginning of a damaged log: everything before the first change that is missing or corrupt.
    /// Unless it is opened `for_reading`, the rest is discarded for good.
    ///
    /// # Errors
    /// [`StorageError::Lost`] if there is nothing to read. Another error if not even the beginning can be read.
    pub fn open_up_to_damage(directory: &Path, for_reading: bool) -> Result<Self, StorageError> {
        if for_reading && !directory.join("CURRENT").exists() {
            return Err(StorageError::Lost(format!(
                "{} is missing or empty",
                directory.display()
            )));
        }

        let db = if for_reading {
            Self::read_only(directory)?
        } else {
            crate::open(&Self::point_in_time_options()?, directory)?
        };
        Ok(Self::of(db, directory, true))
    }

    /// Options with which RocksDB replays the write-ahead log up to its first damage.
    fn point_in_time_options() -> Result<rocksdb::Options, StorageError> {
        let mut options = options(WRITE_BUFFER_BYTES)?;
        options.set_wal_recovery_mode(rocksdb::DBRecoveryMode::PointInTime);
        options.set_block_based_table_factory(&table_options(CACHE_BYTES));
        Ok(options)
    }

    fn read_only(directory: &Path) -> Result<DB, StorageError> {
        // This stops silently at any damage. A caller that needs the whole log has ruled that out with `tail::read`.
        let mut options = Self::point_in_time_options()?;
        options.create_if_missing(false);
        DB::open_for_read_only(&options, directory, false).map_err(storage_error)
    }

    /// The sequence number of the last change of a log that no process has open. It changes no file.
    pub(crate) fn last_change(directory: &Path) -> Result<u64, StorageError> {
        Ok(Self::read_only(directory)?.latest_sequence_number())
    }

    /// Makes `recorder` record every later sync.
    pub(crate) fn record_syncs_with(&self, recorder: SyncRecorder) {
        *lock(&self.recorder) = Some(recorder);
    }

    /// Reads one of a group's values that are not entries.
    fn value(&self, group: u32, kind: u8) -> Result<Option<Bytes>, StorageError> {
        let value = self.db.get(key(group, kind, 0)).map_err(storage_error)?;
        Ok(value.map(Bytes::from))
    }

    fn lock_bounds(&self) -> MutexGuard<'_, BTreeMap<u32, LogBounds>> {
        // The bounds are consistent even after a panic: they change in one step, after the write.
        lock(&self.bounds)
    }

    /// A group's bounds from `cache`, which is filled from the database on first use.
    fn cached_bounds(
        &self,
        cache: &mut BTreeMap<u32, LogBounds>,
        group: u32,
    ) -> Result<LogBounds, StorageError> {
        if let Some(bounds) = cache.get(&group) {
            return Ok(bounds.clone());
        }

        let bounds = self.stored_bounds(group)?;
        cache.insert(group, bounds.clone());
        Ok(bounds)
    }

    /// Reads a group's bounds from the database.
    fn stored_bounds(&self, group: u32) -> Result<LogBounds, StorageError> {
        let mut purged = None;
        let mut purge_mark = None;
        // The value is the last purged index, followed by the caller's description of that entry (its mark).
        if let Some(mut value) = self.value(group, PURGED)? {
            let too_short =
                || StorageError::Corrupt(format!("the purge mark of group {group} is too short"));
            purged = Some(value.try_get_u64().map_err(|_| too_short())?);
            purge_mark = Some(value);
        }

        let first_possible = purged.map_or(0, |index| index.saturating_add(1));
        let mut read = ReadOptions::default();
        read.set_iterate_lower_bound(key(group, ENTRY, first_possible));
        read.set_iterate_upper_bound(end_of_entries(group));
        let mut entries = self.db.raw_iterator_opt(read);
        entries.seek_to_first();
        let first = entries.key().map(index_of).transpose()?;
        entries.seek_to_last();
        let last = entries.key().map(index_of).transpose()?;
        entries.status().map_err(storage_error)?;

        let purge_position = self.value(group, PURGE_POSITION)?;
        Ok(LogBounds {
            purged,
            purge_mark,
            purge_position,
            first,
            last: last.or(purged),
        })
    }
}

/// Adds an operation to a batch. `before` are the group's bounds without it.
fn add_to_batch(batch: &mut WriteBatch, op: &LogOp, before: &LogBounds) {
    match op {
        LogOp::Append {
            group,
            first,
            entries,
        } => {
            for (index, entry) in (*first..).zip(entries) {
                batch.put(key(*group, ENTRY, index), entry);
            }
        }
        LogOp::Truncate { group, from } if before.last.is_some_and(|last| *from <= last) => {
            batch.delete_range(key(*group, ENTRY, *from), end_of_entries(*group));
        }
        // A truncation beyond the end, and a purge of what is purged already, change nothing.
        LogOp::Truncate { .. } => {}
        LogOp::Purge { upto, .. } if before.purged.is_some_and(|purged| *upto <= purged) => {}
        LogOp::Purge {
            group,
            upto,
            mark,
            position,
        } => {
            if let Some(first) = before.first.filter(|first| first <= upto) {
                let end = upto
                    .checked_add(1)
                    .map_or_else(|| end_of_entries(*group), |end| key(*group, ENTRY, end));
                batch.delete_range(key(*group, ENTRY, first), end);
            }
            // `mark` describes the entry at `upto`, and `position` how far the state had applied the log. Both are
            // opaque here. The position has a key of its own, which earlier releases do not write.
            batch.put(
                key(*group, PURGED, 0),
                [&upto.to_be_bytes(), mark.as_ref()].concat(),
            );
            batch.put(key(*group, PURGE_POSITION, 0), position);
        }
        LogOp::Vote { group, value } => batch.put(key(*group, VOTE, 0), value),
        LogOp::Committed { group, value } => batch.put(key(*group, COMMITTED, 0), value),
    }
}

impl LogStore for RocksLog {
    fn write(&self, ops: &[LogOp]) -> Result<(), StorageError> {
        let mut cache = self.lock_bounds();
        let mut changed: BTreeMap<u32, LogBounds> = BTreeMap::new();

        // The capacity is reserved, since growing the batch would copy it. The extra is for keys and lengths.
        let capacity = ops.iter().map(|op| op.size() as usize + 256).sum();
        let mut batch = WriteBatch::with_capacity_bytes(capacity);

        // New bounds collect in `changed`, so that the cache stays as it is if an operation is invalid or the write
        // fails.
        for op in ops {
            let before = match changed.remove(&op.group()) {
                Some(bounds) => bounds,
                None => self.cached_bounds(&mut cache, op.group())?,
            };
            add_to_batch(&mut batch, op, &before);
            changed.insert(op.group(), before.after(op)?);
        }

        self.db.write(batch).map_err(storage_error)?;
        cache.extend(changed);
        Ok(())
    }

    fn sync(&self) -> Result<(), StorageError> {
        // The sequence number is read before the sync, so the recorded one is never beyond what is durable.
        let last = self.db.latest_sequence_number();
        self.db
            .flush_wal(self.waits_for_disk)
            .map_err(storage_error)?;

        if let Some(recorder) = lock(&self.recorder).as_mut() {
            recorder.record(last);
        }
        Ok(())
    }

    fn scan(
        &self,
        group: u32,
        range: Range<u64>,
        visit: &mut dyn FnMut(u64, Bytes) -> bool,
    ) -> Result<(), StorageError> {
        if range.is_empty() {
            return Ok(());
        }

        let mut read = ReadOptions::default();
        read.set_iterate_lower_bound(key(group, ENTRY, range.start));
        read.set_iterate_upper_bound(key(group, ENTRY, range.end));
        read.set_readahead_size(READAHEAD_BYTES);
        let mut entries = self.db.raw_iterator_opt(read);
        entries.seek_to_first();

        let mut previous: Option<u64> = None;
        while let Some((key, value)) = entries.item() {
            let index = index_of(key)?;
            if previous.is_some_and(|previous| previous + 1 != index) {
                return Err(StorageError::Corrupt(format!(
                    "log of group {group}: no entry before {index}"
                )));
            }
            previous = Some(index);
            if !visit(index, Bytes::copy_from_slice(value)) {
                break;
            }
            entries.next();
        }
        entries.status().map_err(storage_error)
    }

    fn bounds(&self, group: u32) -> Result<LogBounds, StorageError> {
        self.cached_bounds(&mut self.lock_bounds(), group)
    }

    fn vote(&self, group: u32) -> Result<Option<Bytes>, StorageError> {
        self.value(group, VOTE)
    }

    fn committed(&self, group: u32) -> Result<Option<Bytes>, StorageError> {
        self.value(group, COMMITTED)
    }

    fn reclaim(&self) -> Result<(), StorageError> {
        // The flush lets RocksDB delete the write-ahead log.
        self.db.flush().map_err(storage_error)?;
        self.db.compact_range(None::<&[u8]>, None::<&[u8]>);
        Ok(())
    }

    fn figures(&self) -> StoreFigures {
        figures::of(&self.db)
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        usage::of(&self.db, &self.directory, 0)
    }
}
