//! Applies concurrency limits and pauses to task queues: keeps each [`Ledger`] and the matching engine's counts alike.

use std::collections::BTreeMap;

use mainstay_api::log::FencedPermits;
use mainstay_api::peer::offer::What;
use mainstay_api::peer::{Offer, PermitUsage};
use mainstay_api::record::{Permit, QueueLimit, TaskRow};
use mainstay_base::Timestamp;
use mainstay_matching::{Event, QueueKey, QueueKind};
use mainstay_shard::{Placement, slot_of_task};

use crate::state::matching::ledger::{Ledger, Reconciliation};
use crate::state::matching::matched_task::{MatchedTask, fairness_key};
use crate::state::matching::{Dispatch, Inner};
use crate::{lock, peer_messages};

fn queue(namespace_id: &str, name: &str) -> QueueKey {
    QueueKey {
        namespace_id: namespace_id.into(),
        name: name.into(),
        kind: QueueKind::Activity,
    }
}

/// The right to keep the count of a queue. It ends when the queue loses its limit or gets another owner.
pub(crate) struct Tenure {
    pub(crate) queue: QueueKey,
    number: u64,
}

impl Inner {
    /// A task leaves its queue for a poll. In a limited queue it takes a permit along.
    pub(super) fn permitted(&mut self, queue: &QueueKey, mut matched: MatchedTask) -> MatchedTask {
        if let MatchedTask::Row { row, .. } = &mut matched
            && let Some(ledger) = self.ledgers.get_mut(queue)
        {
            row.permit = ledger.grant(fairness_key(&row.fairness_key), slot_of_task(row));
        }
        matched
    }

    fn ledger(&mut self, tenure: &Tenure) -> Option<&mut Ledger> {
        self.ledgers
            .get_mut(&tenure.queue)
            .filter(|ledger| ledger.tenure == Some(tenure.number))
    }
}

impl Dispatch {
    /// These are all limits of a namespace.
    pub(crate) fn set_limits(
        &self,
        namespace_id: &str,
        limits: &BTreeMap<String, QueueLimit>,
        now: Timestamp,
    ) {
        let mut inner = lock(&self.inner);
        let is_gone =
            |key: &&QueueKey| key.namespace_id == namespace_id && !limits.contains_key(&key.name);
        for gone in inner
            .ledgers
            .keys()
            .filter(is_gone)
            .cloned()
            .collect::<Vec<_>>()
        {
            self.reconfigure(&mut inner, &gone, now, |inner| {
                drop(inner.ledgers.remove(&gone))
            });
        }
        for (name, limit) in limits {
            let key = queue(namespace_id, name);
            if inner
                .ledgers
                .get(&key)
                .is_some_and(|ledger| ledger.limit == *limit)
            {
                continue;
            }
            self.reconfigure(&mut inner, &key, now, |inner| {
                let ledger = inner.ledgers.entry(key.clone()).or_default();
                ledger.limit = limit.clone();
                if !ledger.has_permits() {
                    ledger.tenure = None;
                    ledger.forget();
                }
            });
            self.limits_changed.notify_one();
        }
    }

    /// Changes a ledger, and then has the matching engine count as it does.
    fn reconfigure(
        &self,
        inner: &mut Inner,
        key: &QueueKey,
        now: Timestamp,
        change: impl FnOnce(&mut Inner),
    ) {
        // What is due is matched under the setting that the ledger still has.
        let outputs = inner.matching.handle(Event::Tick, now);
        self.carry_out(inner, outputs, now);
        change(inner);
        let ledger = inner.ledgers.get(key);
        let event = Event::SetConcurrency {
            queue: key.clone(),
            limit: ledger.map(Ledger::concurrency),
            held: ledger.map(Ledger::keys),
        };
        let outputs = inner.matching.handle(event, now);
        self.carry_out(inner, outputs, now);
    }

    /// The queues have other owners: gives up the counts of those that have left.
    pub(super) fn reassign_ledgers(&self, inner: &mut Inner, now: Timestamp) {
        let has_left = |(key, ledger): &(&QueueKey, &Ledger)| {
            ledger.tenure.is_some() && !inner.owners.is_mine(key)
        };
        for key in inner
            .ledgers
            .iter()
            .filter(has_left)
            .map(|(key, _)| key.clone())
            .collect::<Vec<_>>()
        {
            self.reconfigure(inner, &key, now, |inner| {
                inner.ledgers.get_mut(&key).into_iter().for_each(|ledger| {
                    ledger.tenure = None;
                    ledger.forget();
                });
            });
        }
        self.limits_changed.notify_one();
    }

    /// The limited queues of this node whose count nobody keeps yet. The caller does from now on.
    pub(crate) fn new_tenures(&self) -> Vec<Tenure> {
        let Inner {
            ledgers,
            owners,
            tasks,
            ..
        } = &mut *lock(&self.inner);
        let vacant = ledgers
            .iter_mut()
            .filter(|(key, it)| it.has_permits() && it.tenure.is_none() && owners.is_mine(key));
        vacant
            .map(|(key, ledger)| Tenure {
                queue: key.clone(),
                number: *ledger.tenure.insert(tasks.next_id()),
            })
            .collect()
    }

    /// Changes the count of a queue as a whole. False if the tenure is over.
    pub(crate) fn recount(
        &self,
        tenure: &Tenure,
        now: Timestamp,
        change: impl FnOnce(&mut Ledger),
    ) -> bool {
        let mut inner = lock(&self.inner);
        let lasts = inner.ledger(tenure).is_some();
        if lasts {
            self.reconfigure(&mut inner, &tenure.queue, now, |inner| {
                inner.ledger(tenure).map_or((), change)
            });
        }
        lasts
    }

    /// See [`Ledger::reconciliations`]; with the number of the next grant. None if the tenure is over.
    pub(crate) fn reconciliations(
        &self,
        tenure: &Tenure,
        founding: &Placement,
        overdue: u64,
        all: bool,
    ) -> Option<(Vec<Reconciliation>, u64)> {
        lock(&self.inner).ledger(tenure).map(|ledger| {
            (
                ledger.reconciliations(founding, overdue, all),
                ledger.next_number(),
            )
        })
    }

    /// Takes a shard's answer. False if the session is over.
    pub(crate) fn reconciled(
        &self,
        tenure: &Tenure,
        asked: &Reconciliation,
        fenced: &FencedPermits,
        now: Timestamp,
    ) -> bool {
        let mut inner = lock(&self.inner);
        let Some(keys) = inner
            .ledger(tenure)
            .and_then(|ledger| ledger.reconciled(asked, fenced))
        else {
            return false;
        };
        // A task whose start is overdue has lost its permit. Back in its queue, it stays ahead of the younger ones.
        let is_voided = |(group, _): &(u32, u64), (row, queue): &mut (TaskRow, QueueKey)| {
            *group == asked.group
                && *queue == tenure.queue
                && keys.contains(&fairness_key(&row.fairness_key))
        };
        for ((group, _), (row, queue)) in inner
            .tasks
            .unstarted
            .extract_if(is_voided)
            .collect::<BTreeMap<_, _>>()
        {
            self.offer_locked(&mut inner, MatchedTask::Row { group, row }, queue, now);
        }
        keys.into_iter()
            .for_each(|key| self.free(&mut inner, &tenure.queue, key, now));
        true
    }

    fn free(&self, inner: &mut Inner, queue: &QueueKey, key: u64, now: Timestamp) {
        let outputs = inner.matching.handle(
            Event::ReturnPermit {
                queue: queue.clone(),
                key,
            },
            now,
        );
        self.carry_out(inner, outputs, now);
    }

    /// An attempt has started with the permit of this row.
    pub(crate) fn permit_taken(&self, group: u32, row: &TaskRow, now: Timestamp) {
        self.tell_of_row(&mut lock(&self.inner), group, row, What::PermitTaken, now);
    }

    /// The permit of this row, if it has one, is free: its attempt has ended, or it is certain that none starts with it.
    pub(crate) fn permit_returned(&self, group: u32, row: &TaskRow, now: Timestamp) {
        self.tell_of_row(
            &mut lock(&self.inner),
            group,
            row,
            What::PermitReturned,
            now,
        );
    }

    pub(super) fn tell_of_row(
        &self,
        inner: &mut Inner,
        group: u32,
        row: &TaskRow,
        what: fn(Permit) -> What,
        now: Timestamp,
    ) {
        if let Some(permit) = row.permit {
            self.tell(
                inner,
                group,
                &queue(&row.namespace_id, &row.task_queue),
                what(permit),
                now,
            );
        }
    }

    /// Notices of a group may have been lost, with its earlier leader or with the outbox.
    pub(crate) fn doubt_permits(&self, group: u32, now: Timestamp) {
        let mut inner = lock(&self.inner);
        let limited = inner
            .ledgers
            .iter()
            .filter(|(_, ledger)| ledger.has_permits());
        for key in limited.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.tell(&mut inner, group, &key, What::PermitsInDoubt(true), now);
        }
    }

    /// A shard has not answered, and is to be asked again.
    pub(crate) fn doubt_again(&self, tenure: &Tenure, group: u32) {
        lock(&self.inner)
            .ledger(tenure)
            .into_iter()
            .for_each(|ledger| ledger.doubt(group));
    }

    fn tell(&self, inner: &mut Inner, group: u32, key: &QueueKey, what: What, now: Timestamp) {
        if inner.owners.is_mine(key) {
            self.note_permit(inner, group, key, &what, now);
        } else {
            let offer = Offer {
                group,
                what: Some(what),
                queue: Some(peer_messages::queue(key)),
            };
            self.outbox.push(inner.owners.of(key), offer);
        }
    }

    /// Takes a notice about the permits of a queue of this node.
    pub(super) fn note_permit(
        &self,
        inner: &mut Inner,
        group: u32,
        key: &QueueKey,
        what: &What,
        now: Timestamp,
    ) {
        let Some(ledger) = inner.ledgers.get_mut(key) else {
            return;
        };
        match what {
            What::PermitTaken(permit) => ledger.taken(permit),
            What::PermitReturned(permit) => {
                ledger
                    .returned(permit)
                    .into_iter()
                    .for_each(|freed| self.free(inner, key, freed, now));
            }
            _ => ledger.doubt(group),
        }
    }

    pub(crate) fn permit_usage(&self, key: &QueueKey) -> PermitUsage {
        let inner = lock(&self.inner);
        let count = inner.ledgers.get(key).and_then(Ledger::count);
        let full_keys = inner.matching.full_key_count(key) as u32;
        PermitUsage {
            is_counted: count.is_some(),
            in_use: count.unwrap_or_default() as u32,
            full_keys,
        }
    }

    /// The limited or paused queues that this node owns.
    pub(crate) fn own_limits(&self) -> Vec<(QueueKey, QueueLimit)> {
        let inner = lock(&self.inner);
        let own = inner
            .ledgers
            .iter()
            .filter(|(key, _)| inner.owners.is_mine(key));
        own.map(|(key, ledger)| (key.clone(), ledger.limit.clone()))
            .collect()
    }
}
