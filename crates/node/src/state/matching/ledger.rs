//! Which permits of a limited queue are in use, as the queue's owner knows it. The count is never too low: a permit leaves the ledger only
//! when its attempt has ended, or when it can no longer start one. (Design: docs/internals/activities.md.)

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::log::FencedPermits;
use mainstay_api::record::{Permit, QueueLimit};
use mainstay_base::limits::PERMITS_MAX;
use mainstay_base::sometimes;
use mainstay_matching::Concurrency;
use mainstay_shard::Placement;

use crate::state::matching::matched_task::fairness_key;

type PermitId = (u64, u64, u64);

fn id_of(permit: &Permit) -> PermitId {
    (permit.term, permit.nonce, permit.number)
}

pub(crate) fn is_same_session(one: &Permit, other: &Permit) -> bool {
    (one.term, one.nonce) == (other.term, other.nonce)
}

struct InUse {
    key: u64,
    slot: u16,
    /// A shard has said that an attempt has started with it.
    is_taken: bool,
}

/// Slots that a shard has handed on: the new shard, the first slot and the end.
type Handoff = (u32, u32, u32);

fn handoffs(fenced: &FencedPermits) -> Vec<Handoff> {
    fenced
        .left
        .iter()
        .map(|left| (left.target, left.from, left.to))
        .collect()
}

/// A question to one shard about permits whose state is uncertain.
pub(crate) struct Reconciliation {
    pub(crate) group: u32,
    /// The shard is to void the permits below this one.
    pub(crate) lowest: Permit,
    /// Those that are free unless the shard lists them.
    suspects: Vec<PermitId>,
}

#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) limit: QueueLimit,
    /// Names the task that keeps the count. None while there is none.
    pub(crate) tenure: Option<u64>,
    /// The next permit to grant. None while the shards are asked what they hold.
    next: Option<Permit>,
    in_use: BTreeMap<PermitId, InUse>,
    /// Permits that came back while the shards were asked. An answer may still list them.
    returned_early: BTreeSet<PermitId>,
    /// Shards whose notices may have been lost.
    in_doubt: BTreeSet<u32>,
    handoffs: BTreeMap<u32, Vec<Handoff>>,
}

impl Ledger {
    /// False for a queue that is only paused.
    pub(crate) fn has_permits(&self) -> bool {
        self.limit.running_max.max(self.limit.running_per_key_max) > 0
    }

    pub(crate) fn concurrency(&self) -> Concurrency {
        let set = |most: u32| (most > 0).then_some(most);
        Concurrency {
            total: self
                .has_permits()
                .then(|| set(self.limit.running_max).unwrap_or(PERMITS_MAX)),
            per_key: set(self.limit.running_per_key_max),
            is_stopped: self.limit.is_paused || (self.has_permits() && self.next.is_none()),
        }
    }

    /// The fairness key of each permit in use.
    pub(crate) fn keys(&self) -> Vec<u64> {
        self.in_use.values().map(|it| it.key).collect()
    }

    /// None while that is not known.
    pub(crate) fn count(&self) -> Option<usize> {
        self.next.map(|_| self.in_use.len())
    }

    pub(crate) fn next_number(&self) -> u64 {
        self.next.map_or(0, |next| next.number)
    }

    /// Forgets the count. Nothing is granted until [`Self::counted`].
    pub(crate) fn forget(&mut self) {
        *self = Self {
            limit: std::mem::take(&mut self.limit),
            tenure: self.tenure,
            ..Self::default()
        };
    }

    /// Every shard has begun the session whose first permit this is, and has answered so.
    pub(crate) fn counted(&mut self, first: Permit, answers: &BTreeMap<u32, FencedPermits>) {
        let returned = std::mem::take(&mut self.returned_early);
        for held in answers.values().flat_map(|fenced| &fenced.held) {
            let id = id_of(&held.permit.unwrap_or_default());
            if !returned.contains(&id) {
                sometimes!("permits: taken over from an earlier session");
                let (key, slot) = (fairness_key(&held.fairness_key), held.slot as u16);
                self.in_use.insert(
                    id,
                    InUse {
                        key,
                        slot,
                        is_taken: true,
                    },
                );
            }
        }
        self.handoffs = answers
            .iter()
            .map(|(group, fenced)| (*group, handoffs(fenced)))
            .collect();
        self.next = Some(first);
    }

    pub(crate) fn grant(&mut self, key: u64, slot: u16) -> Option<Permit> {
        let next = self.next.as_mut()?;
        let permit = *next;
        next.number += 1;
        debug_assert!(!self.limit.is_paused, "a paused queue starts no task");
        let is_below = |count: usize, max: u32| max == 0 || count < max as usize;
        debug_assert!(
            is_below(self.in_use.len(), self.limit.running_max),
            "a permit is within the queue's limit"
        );
        self.in_use.insert(
            id_of(&permit),
            InUse {
                key,
                slot,
                is_taken: false,
            },
        );
        Some(permit)
    }

    pub(crate) fn taken(&mut self, permit: &Permit) {
        self.in_use
            .get_mut(&id_of(permit))
            .into_iter()
            .for_each(|it| it.is_taken = true);
    }

    /// Answers the fairness key that has one permit less now.
    pub(crate) fn returned(&mut self, permit: &Permit) -> Option<u64> {
        if self.next.is_none() && self.tenure.is_some() {
            self.returned_early.insert(id_of(permit));
        }
        self.in_use.remove(&id_of(permit)).map(|it| it.key)
    }

    pub(crate) fn doubt(&mut self, group: u32) {
        self.in_doubt.insert(group);
    }

    /// The shard that served a slot when the session began.
    fn group_of(&self, founding: &Placement, slot: u16) -> u32 {
        let mut group = founding.group_of(slot);
        let has_slot = |(_, from, to): &&Handoff| (*from..*to).contains(&u32::from(slot));
        while let Some((target, ..)) = self
            .handoffs
            .get(&group)
            .and_then(|all| all.iter().find(has_slot))
        {
            group = *target;
        }
        group
    }

    /// What to ask now. A grant below `overdue` should have been reported as taken. `all`: also ask where nothing seems wrong.
    pub(crate) fn reconciliations(
        &mut self,
        founding: &Placement,
        overdue: u64,
        all: bool,
    ) -> Vec<Reconciliation> {
        let Some(next) = self.next else {
            return Vec::new();
        };
        let is_overdue = |id: &PermitId, it: &InUse| !it.is_taken && id.2 < overdue;
        let mut groups = std::mem::take(&mut self.in_doubt);
        let uncertain = self
            .in_use
            .iter()
            .filter(|(id, it)| all || is_overdue(id, it));
        groups.extend(uncertain.map(|(_, it)| self.group_of(founding, it.slot)));
        let question = |group| {
            // Whatever is younger may start after the shard has answered.
            let settled = self
                .in_use
                .iter()
                .filter(|(id, it)| it.is_taken || is_overdue(id, it));
            let suspects = settled
                .filter(|(_, it)| self.group_of(founding, it.slot) == group)
                .map(|(id, _)| *id)
                .collect();
            Reconciliation {
                group,
                lowest: Permit {
                    number: overdue,
                    ..next
                },
                suspects,
            }
        };
        groups.into_iter().map(question).collect()
    }

    /// Takes a shard's answer, and returns the fairness keys of the permits that are free now. None if the session is over: another one has
    /// begun, or the shard was split.
    pub(crate) fn reconciled(
        &mut self,
        asked: &Reconciliation,
        fenced: &FencedPermits,
    ) -> Option<Vec<u64>> {
        let is_own = fenced
            .lowest
            .is_some_and(|lowest| is_same_session(&lowest, &asked.lowest));
        if !is_own || self.handoffs.get(&asked.group) != Some(&handoffs(fenced)) {
            return None;
        }
        let held: BTreeSet<PermitId> = fenced
            .held
            .iter()
            .map(|held| id_of(&held.permit.unwrap_or_default()))
            .collect();
        fenced
            .held
            .iter()
            .filter_map(|held| held.permit.as_ref())
            .for_each(|permit| self.taken(permit));
        let free = asked
            .suspects
            .iter()
            .filter(|id| !held.contains(id))
            .filter_map(|id| self.in_use.remove(id));
        let keys: Vec<u64> = free.map(|it| it.key).collect();
        sometimes!(!keys.is_empty(), "permits: freed by a reconciliation");
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::log::HeldPermit;
    use mainstay_api::record::{SlotsLeft, SplitsRecord};

    use super::*;

    const FIRST: Permit = Permit {
        term: 2,
        nonce: 7,
        number: 0,
    };

    fn answer(held: &[Permit]) -> FencedPermits {
        let held = held.iter().map(|permit| HeldPermit {
            permit: Some(*permit),
            ..HeldPermit::default()
        });
        FencedPermits {
            lowest: Some(FIRST),
            held: held.collect(),
            left: Vec::new(),
        }
    }

    fn uncounted() -> Ledger {
        Ledger {
            limit: QueueLimit {
                running_max: 5,
                ..QueueLimit::default()
            },
            tenure: Some(1),
            ..Ledger::default()
        }
    }

    fn counted() -> (Ledger, Placement) {
        let mut ledger = uncounted();
        ledger.counted(FIRST, &[(1, answer(&[]))].into());
        (ledger, Placement::of(1, &SplitsRecord::default()))
    }

    #[test]
    fn a_return_that_overtakes_the_count_is_not_lost() {
        let [ended, running] = [0, 1].map(|number| Permit {
            term: 1,
            nonce: 9,
            number,
        });
        let mut ledger = uncounted();
        assert!(ledger.concurrency().is_stopped && ledger.grant(0, 0).is_none());
        ledger.returned(&ended);
        ledger.counted(FIRST, &[(1, answer(&[ended, running]))].into());
        assert_eq!(
            (ledger.count(), ledger.concurrency().is_stopped),
            (Some(1), false)
        );
    }

    #[test]
    fn only_a_permit_that_the_fence_has_voided_is_freed() {
        let (mut ledger, founding) = counted();
        let [_lost, started, _young] =
            [10, 11, 12].map(|key| ledger.grant(key, 0).expect("it is counted"));
        assert!(ledger.reconciliations(&founding, 0, false).is_empty());
        let asked = ledger.reconciliations(&founding, 2, false).remove(0);
        assert_eq!(asked.lowest.number, 2);
        assert_eq!(
            ledger.reconciled(&asked, &answer(&[started])),
            Some(vec![10])
        );
        assert!(
            ledger.reconciliations(&founding, 2, false).is_empty(),
            "the other one is known to be taken"
        );
    }

    #[test]
    fn a_permit_that_is_taken_after_the_question_stays() {
        let (mut ledger, founding) = counted();
        let permit = ledger.grant(0, 0).expect("it is counted");
        ledger.doubt(1);
        let asked = ledger.reconciliations(&founding, 0, false).remove(0);
        ledger.taken(&permit);
        assert_eq!(ledger.reconciled(&asked, &answer(&[])), Some(Vec::new()));
    }

    #[test]
    fn a_split_or_another_owner_ends_the_session() {
        let (mut ledger, founding) = counted();
        ledger.doubt(1);
        let asked = ledger.reconciliations(&founding, 0, false).remove(0);
        let left = vec![SlotsLeft {
            target: 2,
            from: 0,
            to: 9,
            ..SlotsLeft::default()
        }];
        assert_eq!(
            ledger.reconciled(
                &asked,
                &FencedPermits {
                    left,
                    ..answer(&[])
                }
            ),
            None
        );
        let lowest = Some(Permit { term: 3, ..FIRST });
        assert_eq!(
            ledger.reconciled(
                &asked,
                &FencedPermits {
                    lowest,
                    ..answer(&[])
                }
            ),
            None
        );
    }
}
