//! How much space a database takes on its disk. The sizes come from the file system, because RocksDB does not count its
//! write-ahead log and files that it is about to delete.

use std::io;
use std::path::Path;

use mainstay_storage::{StorageError, Usage};
use rocksdb::{DB, properties};

use crate::{background_jobs, failed, figures};

/// What one compaction writes at most before it frees its input. RocksDB's limit is half of it, since the last table that it adds to a
/// compaction may overlap as much again. The whole first level with its base level is less.
pub(crate) const COMPACTION_BYTES: u64 = 1 << 30;

/// The files of a database, with `in_memory` bytes that are still to be written, and the disk that it is on.
pub(crate) fn of(db: &DB, directory: &Path, in_memory: u64) -> Result<Usage, StorageError> {
    let told = |error: io::Error| StorageError::Io(format!("{}: {error}", directory.display()));
    let (mut used, mut table_files) = (in_memory + figures::blob_bytes(db), 0);
    for entry in std::fs::read_dir(directory).map_err(told)? {
        let entry = entry.map_err(told)?;
        let name = entry.file_name().into_encoded_bytes();
        // There may be too many to ask the system about each.
        if name.ends_with(b".blob") {
            continue;
        }
        let bytes = match entry.metadata() {
            Ok(metadata) => metadata.len(),
            // A compaction may delete a file at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            Err(error) => return Err(told(error)),
        };
        used += bytes;
        table_files += if name.ends_with(b".sst") { bytes } else { 0 };
    }
    let live = db
        .property_int_value(properties::LIVE_SST_FILES_SIZE)
        .map_err(failed)?
        .unwrap_or_default();
    // At least one background job is for flushes.
    let at_once = u64::from(background_jobs().unsigned_abs() - 1);
    let being_written = table_files.saturating_sub(live);
    let for_compaction = live
        .min(at_once * COMPACTION_BYTES)
        .saturating_sub(being_written);
    let disk = rustix::fs::statvfs(directory).map_err(|errno| told(errno.into()))?;
    Ok(Usage {
        used,
        available: disk.f_bavail.saturating_mul(disk.f_frsize),
        for_compaction,
    })
}
