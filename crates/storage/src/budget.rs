//! The byte budget: whether a store may grow.
//!
//! The log must never meet a full disk, since each of its errors stops the node. So commands are refused earlier, while
//! there is still a reserve for commands that were accepted before and for compaction. This module only compares
//! numbers, which the stores report.

use crate::StorageError;

/// Bytes that a store takes, and could still take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Bytes in use, on the medium and in write buffers. An estimate.
    pub used: u64,
    /// Bytes that are free on the disk; `u64::MAX` if there is no limit.
    pub available: u64,
    /// Free bytes that compactions may need before they free any.
    pub for_compaction: u64,
}

impl Usage {
    /// The combined usage of two stores on one disk.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self {
            used: self.used.saturating_add(other.used),
            available: self.available.min(other.available),
            for_compaction: self.for_compaction + other.for_compaction,
        }
    }

    /// The free bytes that are left beside those for compactions and `reserve`.
    fn free_beyond(self, reserve: u64) -> u64 {
        self.available
            .saturating_sub(self.for_compaction)
            .saturating_sub(reserve)
    }
}

/// How far stores may grow.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Budget {
    /// How many bytes may be in use at most. None: as many as the disk holds.
    pub max_bytes: Option<u64>,
    /// Bytes of the disk that are kept free, besides those for compactions.
    pub reserve_bytes: u64,
}

impl Budget {
    /// Bytes that may still be added.
    #[must_use]
    pub fn room(&self, usage: Usage) -> u64 {
        let below_max = self
            .max_bytes
            .map_or(u64::MAX, |max| max.saturating_sub(usage.used));
        below_max.min(usage.free_beyond(self.reserve_bytes))
    }

    /// Bytes that results of tasks may still take. They may use 3/8 of the reserve. That is less than replication may use, so that deletions
    /// still reach the replicas afterwards.
    #[must_use]
    pub fn room_for_results(&self, usage: Usage) -> u64 {
        usage.free_beyond(self.reserve_bytes / 8 * 5)
    }

    /// Bytes that a replica may still take from its leader. It may use half of the reserve, so that deletions reach it while no new work is
    /// accepted.
    #[must_use]
    pub fn room_for_replication(&self, usage: Usage) -> u64 {
        usage.free_beyond(self.reserve_bytes / 2)
    }

    /// Whether something else has used up the reserve, so that not even deletions and flushes can be written.
    #[must_use]
    pub fn is_exhausted(&self, usage: Usage) -> bool {
        usage.available < self.reserve_bytes / 16
    }

    /// Admits this many more bytes.
    ///
    /// # Errors
    /// [`StorageError::Full`] if there is no room for them.
    pub fn admit(&self, usage: Usage, wanted: u64) -> Result<(), StorageError> {
        let room = self.room(usage);
        if wanted <= room {
            Ok(())
        } else {
            Err(StorageError::Full {
                used: usage.used,
                wanted,
                room,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_the_own_limit_and_the_reserve_bound_the_room() {
        let usage = Usage {
            used: 60,
            available: 50,
            for_compaction: 0,
        };
        assert_eq!(Budget::default().room(usage), 50);
        assert_eq!(
            Budget {
                max_bytes: Some(100),
                reserve_bytes: 0
            }
            .room(usage),
            40
        );
        let tight = Budget {
            max_bytes: Some(100),
            reserve_bytes: 30,
        };
        assert_eq!(
            (tight.room(usage), tight.room_for_replication(usage)),
            (20, 35)
        );
        assert!(tight.admit(usage, 20).is_ok());
        assert_eq!(
            tight.admit(usage, 21),
            Err(StorageError::Full {
                used: 60,
                wanted: 21,
                room: 20
            })
        );
    }

    #[test]
    fn an_overdrawn_budget_has_no_room() {
        let usage = Usage {
            used: 200,
            available: u64::MAX,
            for_compaction: 0,
        };
        assert_eq!(
            Budget {
                max_bytes: Some(100),
                reserve_bytes: 1
            }
            .room(usage),
            0
        );
    }

    #[test]
    fn new_work_stops_before_results_and_results_before_replication() {
        let (budget, usage) = (
            Budget {
                max_bytes: None,
                reserve_bytes: 80,
            },
            Usage {
                used: 0,
                available: 300,
                for_compaction: 200,
            },
        );
        assert_eq!(
            [
                budget.room(usage),
                budget.room_for_results(usage),
                budget.room_for_replication(usage)
            ],
            [20, 50, 60]
        );
    }
}
