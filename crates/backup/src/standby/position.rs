//! What the rows of a standby hold. The record is a row itself, so it never claims what a crash has lost.

use mainstay_storage::{StateBatch, StateStore, StorageError};
use serde::{Deserialize, Serialize};

use crate::archive::{Copy, End};

/// Above the keys of every group.
const KEY: &[u8] = b"\xff\xff\xffstandby";

/// How much of the archive the rows of a standby contain.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Position {
    /// The full copy that it began with, without the checksums of its objects.
    pub(super) copy: Copy,
    /// How many of those objects it has.
    pub(super) copy_parts: u64,
    /// The number and checksum of the last part of the log that was applied as a whole.
    pub(super) part: (u64, String),
    /// The last restore point that was applied as a whole. None while the copy is loaded.
    pub(super) point: Option<End>,
    /// The feature level at that point.
    pub(super) level: u32,
    /// Why a promotion has begun to discard the entries that fail here.
    pub(super) forced: Option<String>,
}

impl Position {
    /// Reads the position from the rows. A new standby gets the default.
    pub(super) fn read(state: &dyn StateStore) -> Result<Self, StorageError> {
        let Some(row) = state.get(KEY)? else {
            return Ok(Self::default());
        };
        toml::from_str(&String::from_utf8_lossy(&row)).map_err(|error| {
            StorageError::Corrupt(format!("the standby's position: {}", error.message()))
        })
    }

    /// Writes the position to the rows. It becomes durable with their next flush.
    pub(super) fn write(&self, state: &dyn StateStore) -> Result<(), StorageError> {
        let text = toml::to_string(self).map_err(|error| StorageError::Io(error.to_string()))?;
        let mut batch = StateBatch::new();
        batch.put(KEY, text.into_bytes());
        state.write(batch)
    }

    pub(super) fn remove(state: &dyn StateStore) -> Result<(), StorageError> {
        let mut batch = StateBatch::new();
        batch.delete(KEY);
        state.write(batch)
    }
}
