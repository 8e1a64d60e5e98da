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

/// A permit's term, nonce and number. The first two name its session: the time for which one owner counts without a break.
type PermitId = (u64, u64, u64);

fn id_of(permit: &Permit) -> PermitId {
    (permit.term, permit.nonce, permit.number)
}

pub(crate) fn is_same_session(one: &Permit, other: &Permit) -> bool {
    (one.term, one.nonce) == (other.term, other.nonce)
}

/// A permit that was granted and has not come back.
struct InUse {
    /// The task's fairness key.
    key: u64,
    /// The slot of the task's entity, which says which shard to ask about the permit.
    slot: u16,
    /// A shard has said that an attempt has started with it.
    is_taken: bool,
}

/// The slots `from..to`, which a shard has handed to the shard `target` in a split.
#[derive(PartialEq)]
struct Handoff {
    target: u32,
    from: u32,
    to: u32,
}

fn handoffs(answer: &FencedPermits) -> Vec<Handoff> {
    answer
        .left
        .iter()
        .map(|left| Handoff {
            target: left.target,
            from: left.from,
            to: left.to,
        })
        .collect()
}

/// A question to one shard about permits whose state is uncertain.
pub(crate) struct Reconciliation {
    pub(crate) group: u32,
    /// The shard is to void the permits below this one.
    pub(crate) lowest: Permit,
    /// The permits that are free unless the shard lists them.
    suspects: Vec<PermitId>,
}

/// The concurrency limit of one queue, and its permits in use.
#[derive(Default)]
pub(crate) struct Ledger {
    pub(crate) limit: QueueLimit,
    /// The number of the `Tenure` whose background task keeps the count. None while there is none.
    pub(crate) tenure: Option<u64>,
    /// The next permit to grant. None while the shards are asked what they hold.
    next: Option<Permit>,
    in_use: BTreeMap<PermitId, InUse>,
    /// Permits that came back while the shards were asked. An answer may still list them.
    returned_early: BTreeSet<PermitId>,
    /// Shards whose notices may have been lost.
    in_doubt: BTreeSet<u32>,
    /// The splits of each shard, as it reported them when the session began.
    handoffs: BTreeMap<u32, Vec<Handoff>>,
}

impl Ledger {
    /// Whether the queue has a concurrency limit. False for a queue that is only paused.
    pub(crate) fn has_permits(&self) -> bool {
        self.limit.running_max.max(self.limit.running_per_key_max) > 0
    }

    /// The limit for the matching engine. A limited queue is stopped until its permits are counted.
    pub(crate) fn concurrency(&self) -> Concurrency {
        // A limit of 0 is not set.
        let set = |limit: u32| (limit > 0).then_some(limit);
        let total = if self.has_permits() {
            Some(set(self.limit.running_max).unwrap_or(PERMITS_MAX))
        } else {
            None
        };
        let is_counting = self.has_permits() && self.next.is_none();

        Concurrency {
            total,
            per_key: set(self.limit.running_per_key_max),
            is_stopped: self.limit.is_paused || is_counting,
        }
    }

    /// The fairness key of each permit in use.
    pub(crate) fn keys(&self) -> Vec<u64> {
        self.in_use.values().map(|usage| usage.key).collect()
    }

    /// How many permits are in use. None while they are being counted.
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

    /// Begins a session whose first permit is `first`. `answers` are those of all shards, which list the permits that they hold.
    ///
    /// A session is a time in which one owner counts without a break. The listed permits are of attempts that still
    /// run, so they count as in use.
    pub(crate) fn counted(&mut self, first: Permit, answers: &BTreeMap<u32, FencedPermits>) {
        // An answer may still list a permit that came back while the shards were asked.
        let returned = std::mem::take(&mut self.returned_early);
        for held in answers.values().flat_map(|answer| &answer.held) {
            let id = id_of(&held.permit.unwrap_or_default());
            if !returned.contains(&id) {
                sometimes!("permits: taken over from an earlier session");
                let usage = InUse {
                    key: fairness_key(&held.fairness_key),
                    slot: held.slot as u16,
                    is_taken: true,
                };
                self.in_use.insert(id, usage);
            }
        }

        // A later answer with other handoffs of slots shows that its shard was split.
        self.handoffs = answers
            .iter()
            .map(|(group, answer)| (*group, handoffs(answer)))
            .collect();
        self.next = Some(first);
    }

    /// Grants a permit to a task with this fairness key and slot. None outside a session. The matching engine has checked the limit.
    pub(crate) fn grant(&mut self, key: u64, slot: u16) -> Option<Permit> {
        let next = self.next.as_mut()?;
        let permit = *next;
        next.number += 1;

        debug_assert!(!self.limit.is_paused, "a paused queue starts no task");
        let running_max = self.limit.running_max as usize;
        debug_assert!(
            running_max == 0 || self.in_use.len() < running_max,
            "a permit is within the queue's limit"
        );

        let usage = InUse {
            key,
            slot,
            is_taken: false,
        };
        self.in_use.insert(id_of(&permit), usage);
        Some(permit)
    }

    /// Notes that an attempt has started with a permit.
    pub(crate) fn taken(&mut self, permit: &Permit) {
        if let Some(usage) = self.in_use.get_mut(&id_of(permit)) {
            usage.is_taken = true;
        }
    }

    /// Frees a permit, and returns its fairness key if it was in use.
    pub(crate) fn returned(&mut self, permit: &Permit) -> Option<u64> {
        let is_counting = self.next.is_none() && self.tenure.is_some();
        if is_counting {
            self.returned_early.insert(id_of(permit));
        }
        self.in_use.remove(&id_of(permit)).map(|usage| usage.key)
    }

    /// Includes a shard in the next reconciliation, because notices from it may have been lost.
    pub(crate) fn doubt(&mut self, group: u32) {
        self.in_doubt.insert(group);
    }

    /// The shard that served a slot when the session began. It follows the splits from `founding`, the cluster's first table of slots.
    fn group_of(&self, founding: &Placement, slot: u16) -> u32 {
        let has_slot = |handoff: &&Handoff| (handoff.from..handoff.to).contains(&u32::from(slot));

        let mut group = founding.group_of(slot);
        while let Some(handoffs) = self.handoffs.get(&group)
            && let Some(handoff) = handoffs.iter().find(has_slot)
        {
            group = handoff.target;
        }
        group
    }

    /// The questions that ask shards which permits they still hold, so that lost permits can be freed. There are none
    /// before the first count is complete.
    ///
    /// A shard is asked if its notices may have been lost, or if it has a permit numbered below `overdue` whose attempt
    /// is not reported as started. With `ask_all`, every shard that has a permit in use is asked. `founding` is the
    /// placement of slots before any split.
    pub(crate) fn reconciliations(
        &mut self,
        founding: &Placement,
        overdue: u64,
        ask_all: bool,
    ) -> Vec<Reconciliation> {
        let Some(next) = self.next else {
            return Vec::new();
        };
        let is_overdue =
            |&(_, _, number): &PermitId, usage: &InUse| !usage.is_taken && number < overdue;

        let mut groups = std::mem::take(&mut self.in_doubt);
        for (id, usage) in &self.in_use {
            if ask_all || is_overdue(id, usage) {
                groups.insert(self.group_of(founding, usage.slot));
            }
        }

        let question_for = |group| {
            // A suspect is freed unless the shard lists it. A younger permit that is not taken yet is no suspect: its
            // attempt may start after the shard has answered.
            let suspects = self
                .in_use
                .iter()
                .filter(|(id, usage)| usage.is_taken || is_overdue(id, usage))
                .filter(|(_, usage)| self.group_of(founding, usage.slot) == group)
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
        groups.into_iter().map(question_for).collect()
    }

    /// Takes a shard's answer to the question which permits it still holds, and returns the fairness keys of the
    /// permits that are free now. A permit lets one task of a limited queue run.
    ///
    /// `None` if the session, a time in which one owner counts without a break, is over: another one has begun, or the
    /// shard was split.
    pub(crate) fn reconciled(
        &mut self,
        question: &Reconciliation,
        answer: &FencedPermits,
    ) -> Option<Vec<u64>> {
        let is_this_session = answer
            .lowest
            .is_some_and(|lowest| is_same_session(&lowest, &question.lowest));
        // The handoffs are the ranges of slots that the shard has given to other shards in splits.
        let was_split = self.handoffs.get(&question.group) != Some(&handoffs(answer));
        if !is_this_session || was_split {
            return None;
        }

        let mut held_ids = BTreeSet::new();
        for held in &answer.held {
            held_ids.insert(id_of(&held.permit.unwrap_or_default()));
            if let Some(permit) = &held.permit {
                self.taken(permit);
            }
        }

        // The suspects were chosen with the question. Those that the shard does not list are no longer in use.
        let mut freed_keys = Vec::new();
        for id in &question.suspects {
            if !held_ids.contains(id)
                && let Some(usage) = self.in_use.remove(id)
            {
                freed_keys.push(usage.key);
            }
        }
        sometimes!(!freed_keys.is_empty(), "permits: freed by a reconciliation");
        Some(freed_keys)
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
    fn only_a_voided_permit_is_freed() {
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
