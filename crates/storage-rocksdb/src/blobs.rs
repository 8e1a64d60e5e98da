//! Keeps the state's large values in shared blob files, and collects the garbage in those files.
//!
//! A value in a table is written again by each compaction. One in a blob file is written once, and the file goes when
//! all its values are deleted. That is the usual case, since the values of a workflow lie side by side, and retention
//! deletes workflows in about the order in which they came.
//!
//! A few long-lived values can keep many files, though. RocksDB's garbage collection copies the live values of the
//! oldest files, here called the *window*, during compactions. Left on, it would copy them for ever, and take any amount
//! of disk space. So it runs only while there is much garbage, and with a window that fits the disk.

use std::path::Path;
use std::sync::Mutex;
use std::{fs, io};

use mainstay_base::sync::lock;
use mainstay_storage::StorageError;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Options};

use crate::{io_error_at, storage_error, usage};

/// A value of at least this size goes into a blob file. Smaller ones gain more from the dictionaries of tables.
const VALUE_BYTES_MIN: u64 = 32 << 10;
/// A blob file ends with the value that brings it to this size. A smaller file is more likely to become garbage as a
/// whole, but each costs a sync.
const FILE_BYTES: u64 = 4 << 20;

/// Less garbage than this is never collected.
const GARBAGE_BYTES_MIN: u64 = FILE_BYTES;
/// A busy store collects while more than one part in so many is garbage. So it copies at most about three bytes for each
/// that it frees.
const PARTS_WHILE_BUSY: u64 = 4;
/// The same for a store that is idle or full.
const PARTS_WHILE_RECLAIMING: u64 = 16;

/// The window is at most one in so many files. Its live values are on the disk twice until it is collected.
const WINDOWS: u64 = 8;
/// With this share of garbage in the window, RocksDB begins compactions for its sake. Below it, only those that happen
/// anyway copy values. With zero, a store that has become idle would never stop.
const FORCING_SHARE: f64 = 0.1;

/// Sets the options for shared blob files. Their garbage collection is off until a [`BlobCollector`] turns it on.
pub(crate) fn share_files(options: &mut Options) {
    options.set_min_blob_size(VALUE_BYTES_MIN);
    options.set_blob_file_size(FILE_BYTES);
    options.set_blob_gc_force_threshold(FORCING_SHARE);
}

/// Turns the garbage collection of one database on and off.
#[derive(Default)]
pub(crate) struct BlobCollector {
    /// The window that RocksDB has, as a share of all blob files. `None` while the collection is off.
    window: Mutex<Option<f64>>,
}

impl BlobCollector {
    /// Lets the compactions of a busy store collect if it has much garbage, and otherwise stops that. It does not wait
    /// for them, and is to be called again and again.
    pub(crate) fn adjust(&self, db: &DB, directory: &Path) -> Result<(), StorageError> {
        // The thread that holds the lock is adjusting too, or reclaiming, which can take long.
        let Ok(mut window) = self.window.try_lock() else {
            return Ok(());
        };
        set_window(
            db,
            &mut window,
            choose_window(db, directory, PARTS_WHILE_BUSY)?,
        )
    }

    /// Collects window after window until little garbage is left, but passes over the files about once at most. Each
    /// window rewrites all tables.
    pub(crate) fn reclaim(&self, db: &DB, directory: &Path) -> Result<(), StorageError> {
        let mut window = lock(&self.window);
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);

        for _ in 0..WINDOWS {
            let next = choose_window(db, directory, PARTS_WHILE_RECLAIMING)?;
            if next.is_none() {
                break;
            }

            set_window(db, &mut window, next)?;
            db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        }
        set_window(db, &mut window, None)
    }
}

/// The window to collect, if more than one of so many `parts` of the store is garbage and the disk has room for it.
fn choose_window(db: &DB, directory: &Path, parts: u64) -> Result<Option<f64>, StorageError> {
    let number = |property: &str| {
        let value = db.property_int_value(property).map_err(storage_error)?;
        Ok::<u64, StorageError>(value.unwrap_or_default())
    };

    // Tables count too, since collecting rewrites them.
    let garbage = number("rocksdb.live-blob-file-garbage-size")?;
    let stored = number("rocksdb.live-blob-file-size")? + number("rocksdb.live-sst-files-size")?;
    if garbage < GARBAGE_BYTES_MIN.max(stored / parts) {
        return Ok(None);
    }

    // The window moves on by itself, so it must fit whichever files come into it. It leaves the compactions of tables
    // their space, and half of the rest to new work.
    let usage = usage::of(db, directory, 0)?;
    let room = usage.available.saturating_sub(usage.for_compaction) / 2;
    let largest = largest_file_bytes(directory).map_err(|error| io_error_at(directory, &error))?;

    Ok(window_of(
        number("rocksdb.num-blob-files")?,
        room / largest.max(1),
    ))
}

/// The share of all `files` that makes a window of at most `files_that_fit`.
fn window_of(files: u64, files_that_fit: u64) -> Option<f64> {
    let window_files = files.div_ceil(WINDOWS).min(files_that_fit);

    // RocksDB multiplies the share by the number of files, and rounds down.
    (window_files > 0).then(|| ((window_files as f64 + 0.5) / files as f64).min(1.0))
}

fn largest_file_bytes(directory: &Path) -> io::Result<u64> {
    let mut largest = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().ends_with(b".blob") {
            continue;
        }

        match entry.metadata() {
            Ok(metadata) => largest = largest.max(metadata.len()),
            // A compaction may delete a file at any time.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(largest)
}

/// Tells RocksDB of a changed window. That writes its file of options.
fn set_window(db: &DB, current: &mut Option<f64>, next: Option<f64>) -> Result<(), StorageError> {
    if *current == next {
        return Ok(());
    }

    let is_enabled = next.is_some().to_string();
    let cutoff = next.unwrap_or(0.0).to_string();
    db.set_options(&[
        ("enable_blob_garbage_collection", &is_enabled),
        ("blob_garbage_collection_age_cutoff", &cutoff),
    ])
    .map_err(storage_error)?;

    *current = next;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_is_an_eighth_of_the_files_or_as_many_as_fit() {
        let files_in_window = |files: u64, files_that_fit| {
            window_of(files, files_that_fit).map(|share| (share * files as f64) as u64)
        };

        assert_eq!(files_in_window(800, 1_000), Some(100));
        assert_eq!(files_in_window(800, 7), Some(7));
        assert_eq!(files_in_window(3, 7), Some(1));
        assert_eq!(files_in_window(1, 7), Some(1));
        assert_eq!(files_in_window(800, 0), None);
        assert_eq!(files_in_window(0, 7), None);
    }
}
