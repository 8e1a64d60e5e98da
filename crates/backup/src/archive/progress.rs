//! How far a restore from an archive has come, so that the next one can resume it.
//!
//! The record is a row of the state that is being filled. A state keeps its batches in order, so the record never
//! claims rows that a crash has lost, and it disappears with them. It is absent from the moment that rows are converted
//! for the new cluster.

use mainstay_storage::{StateBatch, StateStore, StateView, StorageError};
use serde::{Deserialize, Serialize};

use super::RestorePoint;

/// Above the keys of every group.
const KEY: &[u8] = b"\xff\xff\xffrestore";

/// How much of an archive an unfinished restore has put into a state store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Progress {
    /// The name of the full copy. It has a random part, so no other archive has a copy of this name.
    copy: String,
    /// How many objects of that copy it has.
    pub(super) copy_parts: u64,
    /// The number and checksum of the last part of the log that was applied.
    pub(super) log_part: Option<(u64, String)>,
    /// Whether some of the next part was applied, too. The position of each group says how much.
    #[serde(default)]
    pub(super) is_inside_part: bool,
    /// How many commands were applied.
    pub(super) commands: u64,
}

impl Progress {
    pub(super) fn new(point: &RestorePoint) -> Self {
        Self {
            copy: point.copy.name.clone(),
            ..Self::default()
        }
    }

    /// Reads the progress that an unfinished restore has left in a state. `None` if there is none, or
    /// if a restore to `point` cannot resume from it: it is of another copy, or already past the point.
    #[must_use]
    pub fn toward(point: &RestorePoint, state: &dyn StateView) -> Option<Self> {
        let row = state.get(KEY).ok()??;
        let progress: Self = toml::from_str(str::from_utf8(&row).ok()?).ok()?;

        let last_applied = progress
            .log_part
            .as_ref()
            .map_or(point.copy.after, |(number, _)| *number);
        let last_begun = last_applied + u64::from(progress.is_inside_part);
        if progress.copy != point.copy.name || last_begun > point.last {
            return None;
        }
        Some(progress)
    }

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
