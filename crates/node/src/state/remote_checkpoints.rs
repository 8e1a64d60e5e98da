//! Leases on the checkpoints of this node's store from which other nodes read backups.
//!
//! A checkpoint pins files that would be deleted otherwise, so it is closed when its lease expires.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use mainstay_base::{Duration, Knob, Timestamp};
use mainstay_storage::StateView;

use crate::lock;

/// How long a lease lasts. The node that takes a backup renews its leases more often than this.
pub(crate) const LEASE: Knob<Duration> = Knob::new(
    "state remote checkpoints: lease",
    Duration::from_secs(120),
    &[Duration::from_secs(45)],
);

struct Lease {
    checkpoint: Arc<dyn StateView>,
    until: Timestamp,
}

/// The checkpoints, by the id of their backup.
#[derive(Default)]
pub(crate) struct RemoteCheckpoints {
    leases: Mutex<BTreeMap<u64, Lease>>,
    /// Held while a checkpoint is created. The groups of one backup share a checkpoint, so the call for the second one
    /// waits for it.
    pub(crate) creating: tokio::sync::Mutex<()>,
}

impl RemoteCheckpoints {
    /// Begins a lease on the checkpoint for a backup, which must have none yet.
    pub(crate) fn insert(&self, backup: u64, checkpoint: Arc<dyn StateView>, now: Timestamp) {
        let lease = Lease {
            checkpoint,
            until: now + LEASE.get(),
        };
        let earlier = lock(&self.leases).insert(backup, lease);
        debug_assert!(
            earlier.is_none(),
            "groups of one backup would have two checkpoints"
        );
    }

    /// The checkpoint for a backup. Renews its lease.
    pub(crate) fn renew(&self, backup: u64, now: Timestamp) -> Option<Arc<dyn StateView>> {
        let mut leases = lock(&self.leases);
        let lease = leases.get_mut(&backup)?;
        lease.until = now + LEASE.get();
        Some(Arc::clone(&lease.checkpoint))
    }

    /// Ends a lease.
    pub(crate) fn remove(&self, backup: u64) -> Option<Arc<dyn StateView>> {
        lock(&self.leases)
            .remove(&backup)
            .map(|lease| lease.checkpoint)
    }

    /// The time until a lease expires. `None` if there is none, or it has expired.
    pub(crate) fn time_left(&self, backup: u64, now: Timestamp) -> Option<Duration> {
        let until = lock(&self.leases).get(&backup)?.until;
        (until > now).then(|| until - now)
    }
}

#[cfg(test)]
mod tests {
    use mainstay_storage::{MemoryState, StateStore};

    use super::*;

    #[test]
    fn a_checkpoint_stays_as_long_as_its_lease_is_renewed() {
        let (leases, second) = (RemoteCheckpoints::default(), Duration::from_secs(1));
        let at = |seconds: i64| Timestamp::from_nanos(seconds * 1_000_000_000);
        leases.insert(
            7,
            MemoryState::default()
                .export()
                .expect("memory does not fail")
                .into(),
            at(0),
        );
        assert!(leases.renew(8, at(1)).is_none() && leases.time_left(8, at(1)).is_none());
        assert_eq!(leases.time_left(7, at(119)), Some(second));
        assert!(leases.renew(7, at(119)).is_some());
        assert_eq!(leases.time_left(7, at(238)), Some(second));
        assert_eq!(leases.time_left(7, at(239)), None);
        assert!(leases.remove(7).is_some() && leases.renew(7, at(240)).is_none());
    }
}
