//! Disk reserve: limits how much a node still stores of what its leaders send.
//!
//! A failed write ends the node. Its own proposals stop well before the disk is full, but leaders on other nodes go on
//! for as long as they have a majority. So a replica refuses their entries in time, and falls behind as one does that
//! is cut off.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

/// The reason with which a leader's entries or snapshot are refused.
const FULL: &str = "this node's disk is full";

/// Guards the reserve of a node's disk: counts the bytes that all its replicas may still fill.
#[derive(Debug)]
pub struct DiskReserve {
    /// The bytes that may still be written before the next sample of the disk.
    left: AtomicI64,
    /// The bytes of all [`StagedBytes`].
    staged: AtomicU64,
    has_garbage: AtomicBool,
}

/// Counts the stored parts of one snapshot that is arriving. Drop it when the snapshot is installed or discarded.
pub(crate) struct StagedBytes {
    reserve: Arc<DiskReserve>,
    bytes: u64,
}

impl StagedBytes {
    pub fn new(reserve: Arc<DiskReserve>) -> Self {
        Self { reserve, bytes: 0 }
    }

    /// Counts a part of the snapshot. It fails if the disk has no room for it.
    pub fn add(&mut self, bytes: usize) -> Result<(), String> {
        self.reserve.take(bytes)?;

        self.reserve
            .staged
            .fetch_add(bytes as u64, Ordering::Relaxed);
        self.bytes += bytes as u64;
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }
}

impl Drop for StagedBytes {
    fn drop(&mut self) {
        self.reserve.staged.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Default for DiskReserve {
    fn default() -> Self {
        Self {
            left: AtomicI64::new(i64::MAX),
            staged: AtomicU64::new(0),
            has_garbage: AtomicBool::new(false),
        }
    }
}

impl DiskReserve {
    /// Sets the bytes that are left, after the disk was sampled.
    pub fn set(&self, bytes: u64) {
        self.left
            .store(i64::try_from(bytes).unwrap_or(i64::MAX), Ordering::Relaxed);
    }

    /// The bytes that the arriving snapshots will write when they are installed. As much must stay free.
    pub fn staged_bytes(&self) -> u64 {
        self.staged.load(Ordering::Relaxed)
    }

    /// Whether snapshots have deleted rows or parts since the last call, or a compaction has left garbage.
    pub fn take_garbage(&self) -> bool {
        self.has_garbage.swap(false, Ordering::Relaxed)
    }

    /// Makes the next [`Self::take_garbage`] return true.
    pub fn note_garbage(&self) {
        self.has_garbage.store(true, Ordering::Relaxed);
    }

    /// Takes bytes that are about to be stored from the budget. It fails if they do not fit.
    pub(crate) fn take(&self, bytes: usize) -> Result<(), String> {
        // Everything is written twice: an entry to the log and to the state, and a part of a snapshot where it is staged and where it belongs.
        let needed = i64::try_from(bytes.saturating_mul(2)).unwrap_or(i64::MAX);
        let subtract = |left: i64| {
            let fits = left > 0 && left >= needed;
            fits.then(|| left - needed)
        };

        self.left
            .try_update(Ordering::Relaxed, Ordering::Relaxed, subtract)
            .map(drop)
            .map_err(|_| FULL.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_taken_counts_until_the_disk_is_sampled_again() {
        let disk_reserve = DiskReserve::default();
        assert_eq!(
            disk_reserve.take(1 << 40),
            Ok(()),
            "nothing is known of the disk"
        );
        disk_reserve.set(100);
        assert_eq!(
            [
                disk_reserve.take(30),
                disk_reserve.take(30),
                disk_reserve.take(20)
            ],
            [Ok(()), Err(FULL.to_owned()), Ok(())]
        );
        assert!(disk_reserve.take(0).is_err(), "not even a state is begun");
        disk_reserve.set(100);
        assert_eq!(disk_reserve.take(50), Ok(()));
    }
}
