//! The conditions under which a node has no effect on the outside world: a restore that is not released, the fence for a standby, a
//! promotion that is not ruled out yet, an expired lease on the archive, and metadata that may lack a fence or a lease.
//! [`mainstay_api::command_gate`] says what each one stops.
//!
//! A node that has not heard from the metadata group cannot tell, and counts as restored.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstay_api::command_gate::Condition;
use mainstay_api::record::{FenceRecord, fence_record::Phase};
use tokio::sync::Notify;

use crate::lock;

/// The holds of the cluster, as this node knows them. Times are durations of the node's monotonic clock, from any fixed origin.
#[derive(Default)]
pub(crate) struct Holds {
    facts: Mutex<Facts>,
    /// Whether nothing is held and no lease can expire. Then commands pass without the lock and without a look at the clock.
    is_clear: AtomicBool,
    /// Notified when the metadata group's fence was learnt.
    pub(crate) fence_changed: Notify,
    /// Notified after every change, since a hold may have ended.
    pub(crate) changed: Notify,
}

/// What the node knows that decides its holds.
#[derive(Default)]
struct Facts {
    /// Whether the cluster is known to be released, or never to have been restored.
    is_released: bool,
    /// The fence, as the replica of the metadata group has it.
    fence: FenceRecord,
    /// The latest epoch of the fence in the replica of any shard.
    epoch_in_shards: u64,
    /// Whether the node has yet to rule out that a standby was promoted.
    is_promotion_unchecked: bool,
    /// None: the cluster works without a lease.
    lease: Option<ArchiveLease>,
}

/// A node's permission to work. Of two, the one for the later archive counts, and then the longer one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchiveLease {
    /// Which archive it is for: `begun_ns` of its record.
    pub begun_ns: i64,
    /// The node's uptime at which it ends.
    pub until: Duration,
}

impl Facts {
    fn is_lease_expired(&self, now: impl FnOnce() -> Duration) -> bool {
        self.lease.is_some_and(|lease| lease.until <= now())
    }

    /// Whether a shard has a later fence than the metadata here, which may then lack a fence or a lease.
    fn is_metadata_behind(&self) -> bool {
        self.fence.epoch < self.epoch_in_shards
    }
}

/// The holds at one moment. They are ordered by their remedies: the first hold is the one to resolve first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ActiveHolds([Option<Condition>; 5]);

impl ActiveHolds {
    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// The first hold that `matches`.
    pub(crate) fn find(self, matches: impl Fn(Condition) -> bool) -> Option<Condition> {
        self.0.into_iter().flatten().find(|hold| matches(*hold))
    }
}

impl Holds {
    /// The holds that are in force. `now` is called only if the cluster has a lease.
    pub(crate) fn active(&self, now: impl FnOnce() -> Duration) -> ActiveHolds {
        if self.is_clear.load(Ordering::Acquire) {
            return ActiveHolds::default();
        }

        let facts = lock(&self.facts);
        ActiveHolds([
            Condition::of_fence(facts.fence.phase()),
            facts
                .is_lease_expired(now)
                .then_some(Condition::LeaseExpired),
            facts
                .is_metadata_behind()
                .then_some(Condition::MetadataBehind),
            facts
                .is_promotion_unchecked
                .then_some(Condition::PromotionUnchecked),
            (!facts.is_released).then_some(Condition::Restored),
        ])
    }

    /// Changes the facts under the lock, updates `is_clear`, and wakes the tasks that wait for the end of a hold.
    fn change<T>(&self, change: impl FnOnce(&mut Facts) -> T) -> T {
        let mut facts = lock(&self.facts);
        let result = change(&mut facts);

        // Stored under the lock, so that of two changes the later one has the last word.
        let is_clear = facts.is_released
            && facts.fence.phase() == Phase::Open
            && !facts.is_metadata_behind()
            && !facts.is_promotion_unchecked
            && facts.lease.is_none();
        self.is_clear.store(is_clear, Ordering::Release);
        drop(facts);

        self.changed.notify_waiters();
        result
    }

    /// Records whether the cluster was never restored or was released since, as the metadata group says.
    pub(super) fn learn_released(&self, is_released: bool) {
        self.change(|facts| facts.is_released = is_released);
    }

    /// Records the metadata group's fence.
    pub(super) fn learn_fence(&self, fence: FenceRecord) {
        self.change(|facts| facts.fence = fence);
        self.fence_changed.notify_waiters();
    }

    /// Records the epoch of a shard's copy of the fence. The node is held until its replica of the metadata group has come as far.
    pub(super) fn learn_epoch_in_shard(&self, epoch: u64) {
        self.change(|facts| facts.epoch_in_shards = facts.epoch_in_shards.max(epoch));
    }

    pub(crate) fn fence(&self) -> FenceRecord {
        lock(&self.facts).fence.clone()
    }

    /// The fence, unless it is open.
    pub(crate) fn active_fence(&self) -> Option<FenceRecord> {
        Some(self.fence()).filter(|fence| fence.phase() != Phase::Open)
    }

    pub(crate) fn set_promotion_unchecked(&self, is_unchecked: bool) {
        self.change(|facts| facts.is_promotion_unchecked = is_unchecked);
    }

    pub(crate) fn is_promotion_unchecked(&self) -> bool {
        lock(&self.facts).is_promotion_unchecked
    }

    /// Makes the node depend on a lease on this archive. It is held until it gets one, unless it has one already.
    pub(super) fn require_lease(&self, begun_ns: i64) {
        let expired = ArchiveLease {
            begun_ns,
            until: Duration::ZERO,
        };
        self.change(|facts| facts.lease = facts.lease.max(Some(expired)));
    }

    /// Takes a lease, unless the node has a better one. Returns whether that has ended a hold.
    pub(crate) fn extend_lease(&self, lease: ArchiveLease, now: impl Fn() -> Duration) -> bool {
        self.change_lease(|held| held.max(Some(lease)), now)
    }

    /// Drops the lease on this archive, which the node no longer needs. A lease on an archive that has begun since
    /// stays. Returns whether that has ended a hold.
    pub(crate) fn drop_lease(&self, begun_ns: i64, now: impl Fn() -> Duration) -> bool {
        self.change_lease(|held| held.filter(|held| held.begun_ns != begun_ns), now)
    }

    /// Replaces the lease. Returns whether it was expired before, and is not now.
    fn change_lease(
        &self,
        change: impl FnOnce(Option<ArchiveLease>) -> Option<ArchiveLease>,
        now: impl Fn() -> Duration,
    ) -> bool {
        // The clock is read under the lock, so an expiry that any caller of `active` has seen is seen here too.
        self.change(|facts| {
            let was_expired = facts.is_lease_expired(&now);
            facts.lease = change(facts.lease);
            was_expired && !facts.is_lease_expired(&now)
        })
    }

    /// The lease, also if it has expired. None if the node needs none.
    pub(crate) fn lease(&self) -> Option<ArchiveLease> {
        lock(&self.facts).lease
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn first_at(holds: &Holds, second: u64) -> Option<Condition> {
        holds.active(|| Duration::from_secs(second)).find(|_| true)
    }

    #[test]
    fn nothing_is_done_before_it_is_known_that_it_may_be() {
        let holds = Holds::default();
        assert_eq!(first_at(&holds, 0), Some(Condition::Restored));
        holds.learn_released(false);
        assert_eq!(first_at(&holds, 0), Some(Condition::Restored));

        let changed = holds.changed.notified();
        holds.learn_released(true);
        assert!(changed.now_or_never().is_some());
        assert!(holds.active(|| panic!("no clock is read")).is_empty());
    }

    #[test]
    fn a_lease_expires_by_itself_and_is_never_shortened() {
        let holds = Holds::default();
        let extend = |until, now| {
            let lease = ArchiveLease {
                begun_ns: 1,
                until: Duration::from_secs(until),
            };
            holds.extend_lease(lease, || Duration::from_secs(now))
        };
        holds.learn_released(true);

        assert!(!extend(10, 1) && !extend(5, 2));
        holds.require_lease(1);
        assert_eq!(first_at(&holds, 9), None);
        assert_eq!(first_at(&holds, 10), Some(Condition::LeaseExpired));

        assert!(!extend(11, 12), "a renewal that took too long");
        assert!(extend(20, 12));
        assert!(holds.drop_lease(1, || Duration::from_secs(30)));
        assert_eq!(first_at(&holds, 30), None);
    }

    #[test]
    fn the_end_of_one_lease_leaves_that_of_the_next_archive() {
        let holds = Holds::default();
        holds.learn_released(true);
        holds.require_lease(2);

        assert!(!holds.drop_lease(1, || Duration::ZERO));
        assert_eq!(first_at(&holds, 0), Some(Condition::LeaseExpired));
    }

    #[test]
    fn a_node_is_held_while_a_shard_knows_a_later_epoch() {
        let holds = Holds::default();
        holds.learn_released(true);

        holds.learn_epoch_in_shard(2);
        holds.learn_epoch_in_shard(0);
        assert_eq!(first_at(&holds, 0), Some(Condition::MetadataBehind));

        holds.learn_fence(FenceRecord {
            epoch: 2,
            ..FenceRecord::default()
        });
        assert_eq!(first_at(&holds, 0), None);
    }
}
