//! Replays an archived log on the rows of a full copy, for a restore or a standby.
//!
//! The log can be replayed only on the rows as they were. So they are written unchanged, the commands are applied, and
//! only then are the rows converted for a new cluster.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_base::{Failpoint, Knob, sometimes};
use mainstay_shard::{Shard, confirmed_by};
use mainstay_storage::{RowCache, StateBatch, StateStore, StorageError, WriteBackCache};

use crate::resources::APPLY_BATCH_BYTES;

/// A replay stores a shard's position as this prefix and the last applied index. The rows of a full copy come with a
/// position in Raft's format, which lacks the prefix.
const POSITION_PREFIX: &[u8] = b"replayed:";
const RECENT_BYTES: Knob<usize> = Knob::new(
    "replay: bytes of a generation of the row cache",
    2 << 20,
    &[512, 16_384],
);
const DIRTY_BYTES: Knob<usize> = Knob::new("replay: dirty bytes", 32 << 20, &[1_024, 32 << 10]);

/// The rows of another cluster, while its log is applied to them.
#[derive(Clone)]
pub struct Replay {
    /// The rows.
    pub state: Arc<dyn StateStore>,
    /// Fault injection for tests.
    pub failpoint: Failpoint,
}

impl Replay {
    /// A replay that writes to this store.
    #[must_use]
    pub fn new(state: Arc<dyn StateStore>) -> Self {
        Self {
            state,
            failpoint: Failpoint::default(),
        }
    }

    /// Adds the caches of a server to a store.
    #[must_use]
    pub fn cached(state: Arc<dyn StateStore>) -> Arc<dyn StateStore> {
        let rows = Arc::new(RowCache::new(
            state,
            mainstay_shard::is_looked_up,
            RECENT_BYTES.get(),
        ));
        Arc::new(WriteBackCache::new(rows, DIRTY_BYTES.get(), Box::new(drop)))
    }

    /// The state machine of a group.
    #[must_use]
    pub fn shard(&self, group: u32) -> Shard {
        Shard::new(group, Arc::clone(&self.state)).with_failpoint(self.failpoint.clone())
    }

    /// Writes rows of a full copy as they are.
    ///
    /// # Errors
    /// If the store fails.
    pub fn take(&self, rows: Vec<(Vec<u8>, Bytes)>) -> Result<(), StorageError> {
        let mut batch = StateBatch::new();
        for (key, value) in rows {
            batch.put(key, value);
        }
        self.state.write(batch)
    }

    /// Removes all rows.
    ///
    /// # Errors
    /// If the store fails.
    pub fn clear(&self) -> Result<(), StorageError> {
        let mut all = StateBatch::new();
        all.delete_range(Vec::new(), vec![u8::MAX; 4]);
        self.state.write(all)
    }

    /// Applies commands of a group's log, each with its index, and skips those that were applied before. `discarded`:
    /// entries that the group discarded, as far as is known ([`confirmed_by`]).
    ///
    /// # Errors
    /// If another entry fails, or the store does. Nothing of that entry is written.
    pub fn apply(
        &self,
        group: u32,
        commands: &[(u64, Bytes)],
        discarded: BTreeSet<u64>,
    ) -> Result<(), StorageError> {
        apply(&self.shard(group).discarding(discarded).strict(), commands)
    }

    /// As [`Self::apply`], but discards what fails, and skips verdicts that do not fit.
    ///
    /// # Errors
    /// If the store fails.
    pub fn force(
        &self,
        group: u32,
        commands: &[(u64, Bytes)],
        discarded: BTreeSet<u64>,
    ) -> Result<(), StorageError> {
        let shard = self.shard(group).discarding(discarded);

        for command in commands {
            let (_, payload) = command;
            let has_verdict = || !confirmed_by(payload).is_empty();
            match apply(&shard, std::slice::from_ref(command)) {
                Err(StorageError::Corrupt(_)) if has_verdict() => {}
                result => result?,
            }
        }
        Ok(())
    }
}

/// Applies the commands after the shard's position, in batches of limited size. `commands` are sorted by their indexes.
fn apply(shard: &Shard, commands: &[(u64, Bytes)]) -> Result<(), StorageError> {
    let position = replayed_index(shard)?;
    let applied_before = commands.partition_point(|(index, _)| Some(*index) <= position);
    sometimes!(applied_before > 0, "replay: resumed inside a log part");

    let mut remaining = &commands[applied_before..];
    while !remaining.is_empty() {
        let position_after = |count: usize| {
            let (last_index, _) = remaining[count - 1];
            [POSITION_PREFIX, &last_index.to_be_bytes()].concat().into()
        };
        let applied_count = shard
            .apply_first(remaining, APPLY_BATCH_BYTES.get(), &position_after)?
            .len();
        remaining = &remaining[applied_count..];
    }
    Ok(())
}

/// The index of the last command that a replay has applied to a shard. `None` if it has applied none.
fn replayed_index(shard: &Shard) -> Result<Option<u64>, StorageError> {
    let index_bytes = shard
        .applied()?
        .and_then(|position| position.strip_prefix(POSITION_PREFIX)?.try_into().ok());
    Ok(index_bytes.map(u64::from_be_bytes))
}
