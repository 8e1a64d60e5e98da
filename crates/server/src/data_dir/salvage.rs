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

/// Opens the stores of a member, with a new state if the old one is known to be damaged or does not open.
pub fn open(place: &Place, identity: &Identity) -> Result<Pair, StorageError> {
    replace_state(place, identity, RocksState::was_found_damaged(&place.state))?;
    match Pair::open(place.clone()) {
        // RocksDB reads the footers and indexes of tables when it opens. Without `CURRENT` it has not got so far.
        Err(StorageError::Corrupt(_))
            if place.state.join("CURRENT").exists()
                && RocksLog::open_for_reading(&place.log).is_ok()
                && matches!(
                    RocksState::open(&place.state),
                    Err(StorageError::Corrupt(_))
                ) =>
        {
            replace_state(place, identity, true)?;
            Pair::open(place.clone())
        }
        opened => opened,
    }
}

/// A state that does not open, so that each replica is rebuilt from its peers.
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

/// A crash at any point leaves what the next call completes.
fn replace_state(place: &Place, identity: &Identity, is_damaged: bool) -> Result<(), StorageError> {
    let (new, damaged) = (
        place.state.with_extension("salvaged"),
        place.state.with_extension("damaged"),
    );
    let io_error =
        |error: io::Error| StorageError::Io(format!("{}: {error}", place.state.display()));
    if is_damaged {
        // The file that tells of a lost end of the log is removed below.
        place.check()?;
        absent(fs::remove_dir_all(&new)).map_err(io_error)?;
        let quarantined =
            copy(place, &new, identity).inspect_err(|_| drop(fs::remove_dir_all(&new)))?;
        tracing::warn!(
            component = "storage",
            "the state was damaged and is written anew; groups {quarantined:?} are rebuilt from the other nodes. Delete {} when \
             `mainstay cluster check` passes, and replace the disk if this recurs",
            damaged.display()
        );
        // It names the old state, and is written again when the node has started.
        absent(fs::remove_file(&place.pair))
            .and_then(|()| absent(fs::remove_dir_all(&damaged)))
            .map_err(io_error)?;
        rename(&place.state, &damaged).map_err(io_error)?;
    }
    if new.exists() && !place.state.exists() {
        rename(&new, &place.state).map_err(io_error)?;
    }
    Ok(())
}

/// Returns the groups that were quarantined.
fn copy(from: &Place, to: &Path, identity: &Identity) -> Result<Vec<u32>, StorageError> {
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

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    to.parent()
        .map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}

fn absent(removed: io::Result<()>) -> io::Result<()> {
    removed.or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(())
        } else {
            Err(error)
        }
    })
}
