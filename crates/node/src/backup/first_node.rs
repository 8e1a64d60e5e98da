//! Restore: fills the empty stores of a new cluster's first node with the rows of a backup.
//!
//! Every group begins with its rows, and with a log that begins after them. The rows are those of the backup, without
//! what refers to the old cluster's nodes and logs ([`mainstay_shard::settled`]). The new cluster is held until an
//! operator releases it.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::record::RestoredRecord;
use mainstay_consensus::begin_with_rows;
use mainstay_shard::{METADATA_GROUP, Shard, settled};
use mainstay_storage::{LogStore, StateBatch, StateStore, StorageError};

/// The first node of a new cluster, while its empty stores are filled.
pub struct FirstNode<'a> {
    /// Its id.
    pub node: u64,
    /// Its log.
    pub log: &'a dyn LogStore,
    /// Its state.
    pub state: Arc<dyn StateStore>,
}

impl FirstNode<'_> {
    /// Converts rows of a backup for the new cluster, and writes them to the state.
    ///
    /// # Errors
    /// If they do not decode, or the store fails.
    pub fn take(&self, rows: Vec<(Vec<u8>, Bytes)>) -> Result<(), StorageError> {
        let mut batch = StateBatch::new();
        for (key, value) in rows {
            if let Some(value) = settled(&key, value)? {
                batch.put(key, value);
            }
        }
        self.state.write(batch)
    }

    /// Begins a group's log after its rows, which must all have been taken. `applied` is the last index that they
    /// contain. The metadata group also gets the record `restored`, which holds the cluster until it is released.
    ///
    /// # Errors
    /// If the group has begun already, or a store fails.
    pub fn begin(
        &self,
        group: u32,
        applied: u64,
        restored: &RestoredRecord,
    ) -> Result<(), StorageError> {
        let position = begin_with_rows(self.log, group, applied, self.node)?;
        let shard = Shard::new(group, Arc::clone(&self.state));

        let (.., position_key) = shard.range();
        let mut batch = StateBatch::new();
        batch.put(position_key, position);
        if group == METADATA_GROUP {
            let (key, value) = shard.restored_row(restored.clone())?;
            batch.put(key, value);
        }
        self.state.write(batch)
    }

    /// Makes all of it durable. After that the node can start.
    ///
    /// # Errors
    /// If a store fails.
    pub fn finish(self) -> Result<(), StorageError> {
        self.state.flush()?;
        self.log.sync()
    }
}
