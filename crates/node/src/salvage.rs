//! Copies the damaged state of a member into a new store, before the node starts.

use std::sync::Arc;

use mainstay_consensus::Salvage;
use mainstay_shard::{SPLITS_MAX, Shard};
use mainstay_storage::{StateStore, StorageError};

use crate::backup::surviving_logs::range_of;

/// Copies every group that a cluster can have if it was founded with this number of `shards`, and flushes the new store.
/// Returns the numbers of the groups that were quarantined.
///
/// # Errors
/// As [`Salvage::copy_group`].
pub fn salvage_state(
    from: &Salvage<'_>,
    to: &Arc<dyn StateStore>,
    shards: u32,
) -> Result<Vec<u32>, StorageError> {
    let mut quarantined = Vec::new();
    for group in 0..=shards + SPLITS_MAX {
        let range = range_of(&Shard::new(group, Arc::clone(to)));
        let is_quarantined = from.copy_group(group, &range)?;
        if is_quarantined {
            quarantined.push(group);
        }
    }

    to.flush()?;
    Ok(quarantined)
}
