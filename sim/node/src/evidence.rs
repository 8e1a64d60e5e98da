//! The alarms and checkpoints in a simulated data directory. They survive every crash.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use mainstay_api::admin::Alarm;
use mainstay_base::sync::lock;
use mainstay_node::{Checkpoint, EvidenceStore};
use mainstay_sim_runtime::Disk;
use mainstay_storage::{StateView, StorageError};

/// The alarms and checkpoints that one node stores for its operator.
pub struct EvidenceFiles {
    disk: Arc<Disk>,
    alarms: Mutex<Vec<Alarm>>,
    checkpoints: Mutex<BTreeMap<String, SavedState>>,
}

/// A checkpoint with its rows.
struct SavedState {
    rows: Box<dyn StateView>,
    checkpoint: Checkpoint,
}

impl EvidenceFiles {
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        Self {
            disk,
            alarms: Mutex::default(),
            checkpoints: Mutex::default(),
        }
    }

    /// Deletes all alarms and checkpoints, as when the directory is replaced.
    pub(crate) fn erase(&self) {
        lock(&self.alarms).clear();
        self.delete_checkpoints();
    }

    /// Deletes all checkpoints, as an operator may.
    pub fn delete_checkpoints(&self) {
        lock(&self.checkpoints).clear();
    }

    /// Whether some checkpoint has a row with this key.
    #[must_use]
    pub fn has_checkpoint_with(&self, key: &[u8]) -> bool {
        lock(&self.checkpoints)
            .values()
            .any(|saved| matches!(saved.rows.get(key), Ok(Some(_))))
    }
}

impl fmt::Debug for EvidenceFiles {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("EvidenceFiles")
            .finish_non_exhaustive()
    }
}

impl EvidenceStore for EvidenceFiles {
    fn load_alarms(&self) -> Vec<Alarm> {
        lock(&self.alarms).clone()
    }

    fn save_alarms(&self, alarms: &[Alarm]) -> io::Result<()> {
        *lock(&self.alarms) = alarms.to_vec();
        Ok(())
    }

    fn checkpoints(&self) -> Result<Vec<Checkpoint>, StorageError> {
        let saved = lock(&self.checkpoints);
        Ok(saved
            .values()
            .map(|saved| saved.checkpoint.clone())
            .collect())
    }

    fn make_checkpoint(&self, name: &str) -> Result<Checkpoint, StorageError> {
        let state = self.disk.stored_state();
        let checkpoint = Checkpoint {
            name: name.into(),
            path: format!("checkpoints/{name}"),
            bytes: state.usage()?.used,
        };

        let saved = SavedState {
            rows: state.export()?,
            checkpoint: checkpoint.clone(),
        };
        lock(&self.checkpoints).insert(name.into(), saved);
        Ok(checkpoint)
    }
}
