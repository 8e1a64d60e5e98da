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

/// How the position of a replay begins. That of a full copy's rows is Raft's.
const POSITION: &[u8] = b"replayed:";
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
    /// On these rows.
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

    /// Takes rows of a full copy as they are.
    ///
    /// # Errors
    /// If the store fails.
    pub fn take(&self, rows: Vec<(Vec<u8>, Bytes)>) -> Result<(), StorageError> {
        let mut batch = StateBatch::new();
        rows.into_iter()
            .for_each(|(key, value)| batch.put(key, value));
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
        commands.iter().try_for_each(
            |command| match apply(&shard, std::slice::from_ref(command)) {
                Err(StorageError::Corrupt(_)) if !confirmed_by(&command.1).is_empty() => Ok(()),
                applied => applied,
            },
        )
    }
}

fn apply(shard: &Shard, all: &[(u64, Bytes)]) -> Result<(), StorageError> {
    let position = shard
        .applied()?
        .and_then(|it| it.strip_prefix(POSITION)?.try_into().ok())
        .map(u64::from_be_bytes);
    let mut commands = &all[all.partition_point(|(index, _)| Some(*index) <= position)..];
    sometimes!(
        commands.len() < all.len(),
        "replay: resumed inside a log part"
    );
    while !commands.is_empty() {
        let position_after = |count: usize| {
            [POSITION, &commands[count - 1].0.to_be_bytes()]
                .concat()
                .into()
        };
        commands = &commands[shard
            .apply_first(commands, APPLY_BATCH_BYTES.get(), &position_after)?
            .len()..];
    }
    Ok(())
}
