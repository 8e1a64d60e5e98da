//! Point-in-time recovery: replays the archived log on the rows of a backup, in a new cluster's first node.
//!
//! The log can be replayed only on the rows as they were. So they are written unchanged, the commands are applied, and
//! only then are the rows converted for a new cluster.

use crate::resources::APPLY_BATCH_BYTES;
use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_shard::{Effect, Shard, settled};
use mainstay_storage::{StateBatch, StorageError};

use super::first_node::FirstNode;

/// Rows that are looked at for one batch.
const CHUNK: usize = 10_000;

impl FirstNode<'_> {
    /// Takes rows of a backup as they are.
    ///
    /// # Errors
    /// If the store fails.
    pub fn take_unsettled(&self, rows: Vec<(Vec<u8>, Bytes)>) -> Result<(), StorageError> {
        let mut batch = StateBatch::new();
        rows.into_iter().for_each(|(key, value)| batch.put(key, value));
        self.state.write(batch)
    }

    /// Removes all rows that were taken.
    ///
    /// # Errors
    /// If the store fails.
    pub fn clear(&self) -> Result<(), StorageError> {
        let mut all = StateBatch::new();
        all.delete_range(Vec::new(), vec![u8::MAX; 4]);
        self.state.write(all)
    }

    /// Applies commands of a group's log, each with its index, to rows that are not settled yet. `discarded`: entries that the group
    /// discarded, as far as is known ([`mainstay_shard::confirmed_by`]).
    ///
    /// # Errors
    /// If one of them or a row does not decode, or the store fails.
    pub fn apply(
        &self,
        group: u32,
        mut commands: &[(u64, Bytes)],
        discarded: BTreeSet<u64>,
    ) -> Result<(), StorageError> {
        let shard = Shard::new(group, Arc::clone(&self.state)).discarding(discarded);
        while !commands.is_empty() {
            // The position is written when the group begins.
            let applied = shard.apply_first(commands, APPLY_BATCH_BYTES.get(), &|_| Bytes::new())?;
            commands = &commands[applied.len()..];
            // The cluster may have applied and acknowledged what fails here.
            let failure = applied.into_iter().flat_map(|applied| applied.effects).find_map(|effect| match effect {
                Effect::Discarded(discard) => discard.reason,
                _ => None,
            });
            failure.map_or(Ok(()), |reason| Err(StorageError::Corrupt(reason)))?;
        }
        Ok(())
    }

    /// Converts the rows of a group for a new cluster, after which the group can begin. Returns the group's time.
    ///
    /// # Errors
    /// If a row does not decode, or the store fails.
    pub fn settle(&self, group: u32) -> Result<i64, StorageError> {
        let shard = Shard::new(group, Arc::clone(&self.state));
        let now = shard.now()?;
        let (_, mut from, to, _) = shard.range();
        loop {
            let (mut batch, mut last, mut seen, mut failed) = (StateBatch::new(), Vec::new(), 0, None);
            self.state.scan(&from, &to, &mut |key, value| {
                match settled(key, Bytes::copy_from_slice(value)) {
                    Ok(None) => batch.delete(key),
                    Ok(Some(new)) if new != value => batch.put(key, new),
                    Ok(Some(_)) => {}
                    Err(error) => failed = Some(error),
                }
                last = key.to_vec();
                seen += 1;
                seen < CHUNK && failed.is_none()
            })?;
            failed.map_or(Ok(()), Err)?;
            self.state.write(batch)?;
            if seen < CHUNK {
                return Ok(now);
            }
            // The first key after the last.
            last.push(0);
            from = last;
        }
    }
}
