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
use mainstay_storage::{Budget, StorageError};
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, Options};

use crate::figures::number;
use crate::usage::{self, RESERVE_BYTES, file_bytes};
use crate::{EXPORTS, io_error_at, storage_error};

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
const NO_WINDOW: f64 = 0.0;
/// With this share of garbage in the window, RocksDB begins compactions for its sake. Below it, only those that happen
/// anyway copy values. With zero, a store that has become idle would never stop.
const FORCING_SHARE: f64 = 0.1;

/// Sets the options for shared blob files. Their garbage collection is off until a [`BlobCollector`] turns it on.
pub(crate) fn share_files(options: &mut Options) {
    options.set_min_blob_size(VALUE_BYTES_MIN);
    options.set_blob_file_size(FILE_BYTES);
    options.set_blob_gc_force_threshold(FORCING_SHARE);
}

/// The bytes of the blob files without their garbage. A deleted value counts until a compaction drops its key.
pub(crate) fn live_bytes(db: &DB) -> u64 {
    number(db, "rocksdb.live-blob-file-size")
        .saturating_sub(number(db, "rocksdb.live-blob-file-garbage-size"))
}

/// The garbage that [`BlobCollector::reclaim`] would collect: 0 unless there is enough of it.
pub(crate) fn reclaimable_bytes(db: &DB) -> u64 {
    garbage_above(db, PARTS_WHILE_RECLAIMING).unwrap_or(0)
}

/// Turns the garbage collection of one database on and off.
pub(crate) struct BlobCollector {
    /// The window that RocksDB has, as a share of all blob files. `None` after a failure, when that is not known.
    window: Mutex<Option<f64>>,
}

impl BlobCollector {
    pub(crate) fn new() -> Self {
        Self {
            window: Mutex::new(Some(NO_WINDOW)),
        }
    }

    /// Lets the compactions of a busy store collect if it has much garbage, and otherwise stops that. It does not wait
    /// for them, and is to be called again and again.
    pub(crate) fn adjust(&self, db: &DB, directory: &Path) -> Result<(), StorageError> {
        // The thread that holds the lock is adjusting too, or reclaiming, which can take long.
        let Ok(mut window) = self.window.try_lock() else {
            return Ok(());
        };

        let next = choose_window(db, directory, PARTS_WHILE_BUSY)?;
        set_window(db, &mut window, next)
    }

    /// Collects window after window until little garbage is left, but at most [`WINDOWS`] of them, since each rewrites
    /// all tables. [`reclaimable_bytes`] says whether to call it again.
    pub(crate) fn reclaim(&self, db: &DB, directory: &Path) -> Result<(), StorageError> {
        let mut window = lock(&self.window);
        let mut options = CompactOptions::default();
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);

        for _ in 0..WINDOWS {
            let next = choose_window(db, directory, PARTS_WHILE_RECLAIMING)?;
            if next == NO_WINDOW {
                break;
            }

            set_window(db, &mut window, next)?;
            db.compact_range_opt(None::<&[u8]>, None::<&[u8]>, &options);
        }
        set_window(db, &mut window, NO_WINDOW)
    }
}

/// The bytes of garbage, if they are more than one of so many `parts` of the store.
fn garbage_above(db: &DB, parts: u64) -> Option<u64> {
    let garbage = number(db, "rocksdb.live-blob-file-garbage-size");

    // Tables count too, since collecting rewrites them.
    let stored =
        number(db, "rocksdb.live-blob-file-size") + number(db, "rocksdb.live-sst-files-size");
    (garbage >= GARBAGE_BYTES_MIN.max(stored / parts)).then_some(garbage)
}

/// The window to collect, if more than one of so many `parts` of the store is garbage and the disk has room for it.
fn choose_window(db: &DB, directory: &Path, parts: u64) -> Result<f64, StorageError> {
    // The hard links of an export keep the old files, so copying their values would only take space.
    if garbage_above(db, parts).is_none() || has_exports(directory) {
        return Ok(NO_WINDOW);
    }

    // A full node needs collecting most, so that may use the part of the reserve that the results of workers may use.
    // It leaves half of that room to them.
    let budget = Budget {
        max_bytes: None,
        reserve_bytes: RESERVE_BYTES,
    };
    let room = budget.room_for_results(usage::of(db, directory, 0)?) / 2;

    // The window moves on by itself, so it must fit whichever files come into it.
    let largest = largest_file_bytes(directory).map_err(|error| io_error_at(directory, &error))?;
    let files = number(db, "rocksdb.num-blob-files");
    Ok(window_of(files, room / largest.max(1)))
}

/// The share of all `files` that makes a window of at most `files_that_fit`.
fn window_of(files: u64, files_that_fit: u64) -> f64 {
    let window_files = files.div_ceil(WINDOWS).min(files_that_fit);
    if window_files == 0 {
        return NO_WINDOW;
    }

    // RocksDB multiplies the share by the number of files, and rounds down.
    ((window_files as f64 + 0.5) / files as f64).min(1.0)
}

/// Whether the state in this directory has an export that is still open.
fn has_exports(directory: &Path) -> bool {
    fs::read_dir(directory.join(EXPORTS)).is_ok_and(|mut exports| exports.next().is_some())
}

fn largest_file_bytes(directory: &Path) -> io::Result<u64> {
    let mut largest = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().ends_with(b".blob") {
            largest = largest.max(file_bytes(&entry)?);
        }
    }
    Ok(largest)
}

/// Tells RocksDB of a changed window. That writes its file of options.
fn set_window(db: &DB, current: &mut Option<f64>, next: f64) -> Result<(), StorageError> {
    if *current == Some(next) {
        return Ok(());
    }

    // If only that file cannot be written, RocksDB reports an error and yet has the new options.
    *current = None;
    db.set_options(&[
        (
            "enable_blob_garbage_collection",
            &(next != NO_WINDOW).to_string(),
        ),
        ("blob_garbage_collection_age_cutoff", &next.to_string()),
    ])
    .map_err(storage_error)?;

    *current = Some(next);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn window_is_an_eighth_of_the_files_or_as_many_as_fit() {
        let files_in_window =
            |files: u64, files_that_fit| (window_of(files, files_that_fit) * files as f64) as u64;

        assert_eq!(files_in_window(800, 1_000), 100);
        assert_eq!(files_in_window(800, 7), 7);
        assert_eq!(files_in_window(3, 7), 1);
        assert_eq!(files_in_window(1, 7), 1);
        assert_eq!(files_in_window(800, 0), 0);
        assert_eq!(window_of(0, 7), NO_WINDOW);
    }
}
