//! What the phases of a split mean. Their numbers have no order, since a split ends in one of two ways.

use crate::record::SplitRecord;
use crate::record::split_record::Phase;

impl SplitRecord {
    /// Whether the table of slots names the new shard.
    #[must_use]
    pub fn is_published(&self) -> bool {
        matches!(self.phase(), Phase::Served | Phase::Done)
    }

    /// Whether the split was given up, so that the old shard keeps the slots.
    #[must_use]
    pub fn is_aborted(&self) -> bool {
        matches!(self.phase(), Phase::Aborting | Phase::Aborted)
    }

    /// Whether nothing is left to do: only one of the two shards has rows of the slots.
    #[must_use]
    pub fn is_over(&self) -> bool {
        matches!(self.phase(), Phase::Done | Phase::Aborted)
    }
}
