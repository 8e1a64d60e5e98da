//! Replaces the damaged state of a cluster's node before it starts. Rebuilding a replica is not enough: the damaged block
//! stays in its table, and RocksDB refuses all writes once a compaction has met it.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;

use mainstay_consensus::Salvage;
use mainstay_node::salvage_state;
use mainstay_storage::{StateStore, StateView, StorageError, Visit};
use mainstay_storage_rocksdb::{Pair, Place, RocksLog, RocksState, open_for_reading};
use prost::bytes::Bytes;

use super::Identity;

/// Opens the stores of a cluster's node. It replaces a state that is known to be damaged, or that does not open.
pub fn open(place: &Place, identity: &Identity) -> Result<Pair, StorageError> {
    replace_state(place, identity, RocksState::was_found_damaged(&place.state))?;

    match Pair::open(place.clone()) {
        Err(StorageError::Corrupt(_)) if is_only_state_corrupt(place) => {
            replace_state(place, identity, true)?;
            Pair::open(place.clone())
        }
        opened => opened,
    }
}

/// Whether the log opens and the state has damaged tables, which is the damage that peers can repair.
fn is_only_state_corrupt(place: &Place) -> bool {
    // RocksDB reads the footers and indexes of tables when it opens. Without `CURRENT` it does not get that far.
    place.state.join("CURRENT").exists()
        && RocksLog::open_for_reading(&place.log).is_ok()
        && matches!(
            RocksState::open(&place.state),
            Err(StorageError::Corrupt(_))
        )
}

/// Stands in for a state that does not open. Every read fails, so every replica is rebuilt from its peers.
struct UnreadableState(StorageError);

impl StateView for UnreadableState {
    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Err(self.0.clone())
    }

    fn scan(&self, _: &[u8], _: &[u8], _: Visit<'_>) -> Result<(), StorageError> {
        Err(self.0.clone())
    }

    fn scan_reverse(&self, _: &[u8], _: &[u8], _: Visit<'_>) -> Result<(), StorageError> {
        Err(self.0.clone())
    }
}

/// If the state `is_damaged`, copies its readable groups into a new state, and swaps the two. In any case it completes
/// a swap that a crash has interrupted.
fn replace_state(place: &Place, identity: &Identity, is_damaged: bool) -> Result<(), StorageError> {
    let new = place.state.with_extension("salvaged");
    let damaged = place.state.with_extension("damaged");
    let io_error =
        |error: io::Error| StorageError::Io(format!("{}: {error}", place.state.display()));

    if is_damaged {
        // Check for a lost end of the log now. The pair file, which records how far the log was synced, is removed
        // below.
        place.check()?;

        ignore_missing(fs::remove_dir_all(&new)).map_err(io_error)?;
        let quarantined = copy_readable_groups(place, &new, identity)
            .inspect_err(|_| drop(fs::remove_dir_all(&new)))?;
        tracing::warn!(
            component = "storage",
            "the state was damaged and is written anew; groups {quarantined:?} are rebuilt from the other nodes. Delete {} when \
             `mainstay cluster check` passes, and replace the disk if this recurs",
            damaged.display()
        );

        // The pair file names the old state. It is written again when the node has started.
        ignore_missing(fs::remove_file(&place.pair))
            .and_then(|()| ignore_missing(fs::remove_dir_all(&damaged)))
            .map_err(io_error)?;
        rename_durably(&place.state, &damaged).map_err(io_error)?;
    }

    // Both hold only between the two renames, whether this call made the first one or a call before a crash.
    if new.exists() && !place.state.exists() {
        rename_durably(&new, &place.state).map_err(io_error)?;
    }
    Ok(())
}

/// Copies what can be read of the state at `from` into a new state at `to`. Returns the Raft groups that it
/// quarantined, whose replicas must be rebuilt from other nodes.
fn copy_readable_groups(
    from: &Place,
    to: &Path,
    identity: &Identity,
) -> Result<Vec<u32>, StorageError> {
    let log = RocksLog::open_for_reading(&from.log)?;
    let old = match open_for_reading(&from.state) {
        Err(damage @ StorageError::Corrupt(_)) => Box::new(UnreadableState(damage)),
        opened => opened?,
    };
    let new: Arc<dyn StateStore> = Arc::new(RocksState::open(to)?);

    salvage_state(
        &Salvage {
            node: identity.node_id,
            log: &log,
            old: old.as_ref(),
        },
        &new,
        identity.shards,
    )
}

fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent()
        .map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

/// Treats the removal of a file that does not exist as a success.
fn ignore_missing(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
