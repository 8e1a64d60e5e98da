//! What this node remembers of a group's discarded entries: which entities keep failing, and that there is work for
//! `leader::discards`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use mainstay_api::record::SetAsideRecord;
use mainstay_engine::EntityKey;
use mainstay_shard::Discard;
use tokio::sync::Notify;

use crate::lock;

/// After so many failures of its timers, messages or tasks an entity is set aside.
const FAILURES_MAX: u32 = 3;
/// The most entities whose failures are counted. Without a limit, one that is deleted before it is set aside would
/// stay for ever.
const COUNTED_MAX: usize = 10_000;

/// The discards of one group. Every replica counts failures, so that a new leader need not start again.
#[derive(Default)]
pub(crate) struct Discards {
    /// How often each entity has failed, and why it did last.
    failures: Mutex<BTreeMap<EntityKey, (u32, String)>>,
    /// A leadership epoch of this node, and the first entry that it discarded in it.
    first_as_leader: Mutex<Option<(u64, u64)>>,
    /// Notified when an entry was discarded, or the rows were replaced.
    pub(crate) changed: Notify,
}

impl Discards {
    /// Records an entry that has failed in apply and was discarded, and wakes `leader::discards`. `epoch` is the
    /// leadership epoch, if this node leads.
    pub(super) fn discarded(&self, discard: Discard, epoch: Option<u64>) {
        // Only the first discard of each leadership is remembered.
        if let Some(epoch) = epoch.filter(|epoch| !self.is_own(discard.index, *epoch)) {
            *lock(&self.first_as_leader) = Some((epoch, discard.index));
        }

        // An entity that keeps failing is set aside, that is taken out of service. Only failures of timers, messages
        // and tasks count towards that, since the server repeats those by itself.
        if let Some(reason) = discard.reason.filter(|_| discard.is_background) {
            let mut failures = lock(&self.failures);
            for entity in discard.culprits {
                if failures.len() >= COUNTED_MAX && !failures.contains_key(&entity) {
                    failures.pop_first();
                }
                let (count, last) = failures.entry(entity).or_default();
                *count += 1;
                last.clone_from(&reason);
            }
        }

        self.changed.notify_one();
    }

    /// Whether this node has led since it proposed a discarded entry. Then no other node can have told a caller that it succeeded.
    pub(crate) fn is_own(&self, index: u64, epoch: u64) -> bool {
        lock(&self.first_as_leader)
            .is_some_and(|(first_epoch, first)| first_epoch == epoch && first <= index)
    }

    /// The entities that have failed often enough to be set aside.
    pub(crate) fn failing(&self) -> Vec<SetAsideRecord> {
        let failures = lock(&self.failures);
        let failing = failures
            .iter()
            .filter(|(_, (count, _))| *count >= FAILURES_MAX);
        let record = |(entity, (_, reason)): (&EntityKey, &(u32, String))| SetAsideRecord {
            namespace_id: entity.namespace_id.clone(),
            workflow_id: entity.workflow_id.clone(),
            reason: reason.clone(),
            since_ns: 0,
        };
        failing.map(record).collect()
    }

    /// Forgets the failures of an entity that was set aside.
    pub(super) fn set_aside(&self, record: SetAsideRecord) {
        lock(&self.failures).remove(&EntityKey {
            namespace_id: record.namespace_id,
            workflow_id: record.workflow_id,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discard(is_background: bool) -> Discard {
        let culprits = vec![EntityKey {
            namespace_id: "n".into(),
            workflow_id: "w".into(),
        }];
        Discard {
            index: 1,
            reason: Some("panic".into()),
            culprits,
            is_background,
        }
    }

    #[test]
    fn a_discard_is_the_leaders_own_until_its_leadership_ends() {
        let discards = Discards::default();
        for (index, epoch) in [(4, None), (5, Some(2)), (9, Some(2))] {
            discards.discarded(
                Discard {
                    index,
                    ..discard(false)
                },
                epoch,
            );
        }
        assert_eq!(
            [4, 5, 9].map(|index| discards.is_own(index, 2)),
            [false, true, true]
        );
        assert!(!discards.is_own(9, 4));
    }

    #[test]
    fn only_repeated_background_failures_set_an_entity_aside() {
        let discards = Discards::default();
        (0..10).for_each(|_| discards.discarded(discard(false), None));
        (1..FAILURES_MAX).for_each(|_| discards.discarded(discard(true), None));
        assert_eq!(discards.failing(), []);
        discards.discarded(discard(true), None);
        let [record] = <[_; 1]>::try_from(discards.failing()).expect("one fails");
        assert_eq!(
            (record.workflow_id.as_str(), record.reason.as_str()),
            ("w", "panic")
        );
        discards.set_aside(record);
        assert_eq!(
            discards.failing(),
            [],
            "after it is resumed, it has all its attempts again"
        );
    }
}
