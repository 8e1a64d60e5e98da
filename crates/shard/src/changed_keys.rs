//! The keys that a replica writes while a split copies its rows. With them, the freeze lasts only until those rows are copied
//! again, and needs no comparison of all rows.

use std::collections::BTreeSet;

use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use mainstay_storage::{StateBatch, StateOp, StorageError};

use crate::Shard;
use crate::moving::{Section, Slots};

/// The memory limit of the tracked keys. Beyond it tracking is given up.
const BYTES_MAX: Knob<usize> = Knob::new("split: bytes of changed keys", 16 << 20, &[64 << 10]);
/// The memory that a tracked key takes beyond its bytes.
const KEY_OVERHEAD: usize = 48;

/// The keys that were written since they were last taken, without the shard's number.
pub(crate) struct ChangedKeys {
    /// The key ranges that are tracked.
    sections: Vec<Section>,
    keys: BTreeSet<Vec<u8>>,
    bytes: usize,
}

/// Tracks changes until it is dropped. A shard has one at a time. It does not see rows that a snapshot installs.
pub struct ChangeTracker<'a>(&'a Shard);

impl Shard {
    /// Begins to track the writes that may concern these slots.
    ///
    /// # Errors
    /// If a slot's number is out of range.
    pub fn track_changes(&self, slots: (u32, u32)) -> Result<ChangeTracker<'_>, StorageError> {
        let sections = Slots::of(slots.0, slots.1)?.sections().into();
        let earlier = lock(&self.changed).replace(ChangedKeys {
            sections,
            keys: BTreeSet::new(),
            bytes: 0,
        });
        debug_assert!(
            earlier.is_none(),
            "two trackers would take each other's keys"
        );

        Ok(ChangeTracker(self))
    }

    /// Tracks the keys of a batch and writes it. Readers of these keys must call [`Self::await_write`] first.
    pub(crate) fn write_tracked(&self, batch: StateBatch) -> Result<(), StorageError> {
        let _write_lock = lock(&self.write_lock);
        self.track(&batch);
        self.write_digested(batch)
    }

    /// Blocks until the write that is under way has ended. Its keys may have been taken already, or it may have begun before
    /// the tracker did. In both cases the old values would be copied, and nothing would correct them.
    pub(crate) fn await_write(&self) {
        drop(lock(&self.write_lock));
    }

    /// Adds the keys of a batch, or gives up tracking if it cannot. The lock of the keys is released before the write, which
    /// may hang, since async tasks take it.
    fn track(&self, batch: &StateBatch) {
        let mut changed = lock(&self.changed);
        if changed
            .as_mut()
            .is_some_and(|changed| !changed.add(batch, self.keys.number().len()))
        {
            sometimes!("split: too many changed keys");
            *changed = None;
        }
    }
}

impl ChangedKeys {
    /// Adds the keys of a batch, less their first `prefix` bytes. Returns false if the batch deletes a range, or the keys pass
    /// their memory limit.
    fn add(&mut self, batch: &StateBatch, prefix: usize) -> bool {
        batch.ops().iter().all(|op| {
            let (StateOp::Put(key, _) | StateOp::Delete(key)) = op else {
                return false;
            };

            let key = key.get(prefix..).unwrap_or_default();
            if self.sections.iter().any(|section| section.contains(key))
                && self.keys.insert(key.to_vec())
            {
                self.bytes += key.len() + KEY_OVERHEAD;
            }

            self.bytes <= BYTES_MAX.get()
        })
    }
}

impl ChangeTracker<'_> {
    /// Whether the keys should be taken now, well before their limit. Also true once tracking was given up.
    #[must_use]
    pub fn is_filling(&self) -> bool {
        lock(&self.0.changed)
            .as_ref()
            .is_none_or(|changed| changed.bytes > BYTES_MAX.get() / 16)
    }

    /// Takes the keys that were written since the last call. None once tracking was given up.
    #[must_use]
    pub fn take(&self) -> Option<BTreeSet<Vec<u8>>> {
        lock(&self.0.changed).as_mut().map(|changed| {
            changed.bytes = 0;
            std::mem::take(&mut changed.keys)
        })
    }
}

impl Drop for ChangeTracker<'_> {
    fn drop(&mut self) {
        *lock(&self.0.changed) = None;
    }
}
