//! How much space a database takes on its disk. The sizes come from the file system, because RocksDB does not count its
//! write-ahead log and files that it is about to delete.

use std::path::Path;
use std::{fs, io};

use mainstay_storage::{StorageError, Usage};
use rocksdb::{DB, properties};

use crate::{background_jobs, figures, io_error_at, storage_error};

/// Free disk space at which new commands are refused. It is needed for work that was already accepted, and for
/// compaction.
pub const RESERVE_BYTES: u64 = 256 << 20;
/// The most that one compaction writes before it frees its input. RocksDB's own limit is set to half of this, since the
/// last table that it adds to a compaction may overlap as much again. Level 0 together with its base level is smaller.
pub(crate) const COMPACTION_BYTES: u64 = 1 << 30;

/// Measures a database and the free space of its disk. `in_memory` bytes are buffered and still to be written.
pub(crate) fn of(db: &DB, directory: &Path, in_memory: u64) -> Result<Usage, StorageError> {
    let failed = |error: io::Error| io_error_at(directory, &error);
    let blob_bytes = figures::blob_bytes(db);
    let files = file_sizes(directory).map_err(failed)?;

    let live_table_bytes = db
        .property_int_value(properties::LIVE_SST_FILES_SIZE)
        .map_err(storage_error)?
        .unwrap_or_default();

    // Compactions need room for a copy of their input, less what they have written already. At least one background job
    // is for flushes.
    let compactions_max = u64::from(background_jobs().unsigned_abs() - 1);
    let being_written = files.tables.saturating_sub(live_table_bytes);
    let for_compaction = live_table_bytes
        .min(compactions_max * COMPACTION_BYTES)
        .saturating_sub(being_written);

    let disk = rustix::fs::statvfs(directory).map_err(|errno| failed(errno.into()))?;
    Ok(Usage {
        used: in_memory + blob_bytes + files.total,
        available: disk.f_bavail.saturating_mul(disk.f_frsize),
        for_compaction,
    })
}

/// The bytes of a database's files, without its blob files.
#[derive(Default)]
struct FileSizes {
    total: u64,
    /// The part of `total` that is in tables.
    tables: u64,
}

/// Adds up the sizes of a database's files, in total and for its tables alone. Blob files are left out.
fn file_sizes(directory: &Path) -> io::Result<FileSizes> {
    let mut sizes = FileSizes::default();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().into_encoded_bytes();

        // There may be too many blob files for a system call on each.
        if name.ends_with(b".blob") {
            continue;
        }

        let bytes = file_bytes(&entry)?;
        sizes.total += bytes;
        if name.ends_with(b".sst") {
            sizes.tables += bytes;
        }
    }
    Ok(sizes)
}

/// The size of a file of a database. It is 0 if the file is gone, since a compaction may delete one at any time.
pub(crate) fn file_bytes(entry: &fs::DirEntry) -> io::Result<u64> {
    match entry.metadata() {
        Ok(metadata) => Ok(metadata.len()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}
