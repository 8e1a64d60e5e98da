//! How much of a replica's data and work belongs to which slots. It decides about splits, and never about rows.

use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

use mainstay_api::log::Command;
use mainstay_base::Slot;

use crate::listed::SLOTS_COUNTED;
use crate::{SPLITS_MAX, Shard};

/// Commands for each [`SLOTS_COUNTED`] slots.
pub(crate) struct CommandCounts([AtomicU32; SPLITS_MAX as usize]);

impl CommandCounts {
    pub(crate) fn new() -> Self {
        Self(std::array::from_fn(|_| AtomicU32::new(0)))
    }

    pub(crate) fn add(&self, command: &Command) {
        if !command.workflow_id.is_empty() {
            let slot = Slot::of(&command.namespace_id, &command.workflow_id).get();
            self.0[usize::from(slot / SLOTS_COUNTED)].fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Shard {
    /// The commands for entities since the last call: below this slot, and from it on.
    pub fn take_command_counts(&self, slot: u32) -> [u64; 2] {
        let mut counts = [0; 2];
        for (number, count) in (0..).zip(&self.commands.0) {
            counts[usize::from(number * u32::from(SLOTS_COUNTED) >= slot)] +=
                u64::from(count.swap(0, Ordering::Relaxed));
        }
        counts
    }

    /// About how many bytes the entities of these slots take. Rows that a split has deleted are of other slots, so they do not count
    /// while they wait for compaction. Blocks.
    #[must_use]
    pub fn estimate_bytes(&self, slots: Range<u32>) -> u64 {
        let key = |slot: u32| {
            [
                self.keys.entities().as_slice(),
                &(slot as u16).to_be_bytes(),
            ]
            .concat()
        };
        self.store
            .estimate_bytes(&key(slots.start), &key(slots.end))
    }
}
