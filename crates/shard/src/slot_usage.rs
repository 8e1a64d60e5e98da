//! How a replica's data and load are distributed over its slots. These estimates decide about
//! splits, and never affect rows.

use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use mainstay_api::log::Command;
use mainstay_base::Slot;

use crate::keys::after;
use crate::listed::SLOTS_COUNTED;
use crate::{SPLITS_MAX, Shard};

/// Counts commands, with one counter for each range of [`SLOTS_COUNTED`] slots.
pub(crate) struct CommandCounts {
    by_range: [AtomicU32; SPLITS_MAX as usize],
}

impl CommandCounts {
    pub(crate) fn new() -> Self {
        Self {
            by_range: std::array::from_fn(|_| AtomicU32::new(0)),
        }
    }

    /// Counts a command, if it is for an entity.
    pub(crate) fn add(&self, command: &Command) {
        if !command.workflow_id.is_empty() {
            let slot = Slot::of(&command.namespace_id, &command.workflow_id).get();
            self.by_range[usize::from(slot / SLOTS_COUNTED)].fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Shard {
    /// The numbers of commands for entities since the last call: first for the slots below `slot`,
    /// then for the others. `slot` is rounded up to the next boundary between counters.
    pub fn take_command_counts(&self, slot: u32) -> [u64; 2] {
        let mut lower = 0;
        let mut upper = 0;
        for (range, counter) in (0..).zip(&self.commands.by_range) {
            let count = u64::from(counter.swap(0, Ordering::Relaxed));
            let first_slot = range * u32::from(SLOTS_COUNTED);
            if first_slot < slot {
                lower += count;
            } else {
                upper += count;
            }
        }
        [lower, upper]
    }

    /// Estimates the bytes of the entities in `slots`. This call blocks.
    ///
    /// Rows that a split has deleted belong to other slots, so they do not count while they wait
    /// for compaction.
    #[must_use]
    pub fn estimate_bytes(&self, slots: Range<u32>) -> u64 {
        let first_key_of = |slot: u32| {
            let mut key = self.keys.entities();
            key.extend_from_slice(&(slot as u16).to_be_bytes());
            key
        };
        let (from, to) = (first_key_of(slots.start), first_key_of(slots.end));

        let table_bytes = self.store.estimate_bytes(&from, &to);
        table_bytes + self.estimate_blob_bytes(table_bytes)
    }

    /// Estimates the bytes in blob files of those entities of this shard that take `table_bytes` in tables.
    ///
    /// Workflows are spread over shards and slots by a hash, so a share of the tables has about the same share of the
    /// large values. Within a shard nearly all of those belong to entities, so its indexes get none.
    fn estimate_blob_bytes(&self, table_bytes: u64) -> u64 {
        let blob_bytes = self.store.live_blob_bytes();
        if blob_bytes == 0 {
            return 0;
        }

        let bytes_in = |from: &[u8], to: &[u8]| self.store.estimate_bytes(from, to).max(1) as f64;
        let (shard_from, shard_to) = self.keys.whole();
        let entities = self.keys.entities();

        let share_of_store = bytes_in(&shard_from, &shard_to) / bytes_in(&[], &[u8::MAX; 8]);
        let share_of_shard = table_bytes as f64 / bytes_in(&entities, &after(&entities));
        (blob_bytes as f64 * share_of_store * share_of_shard) as u64
    }
}
