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

/// Only activity queues can be limited or paused.
fn activity_queue(namespace_id: &str, name: &str) -> QueueKey {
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
    /// Gives a permit to a task that leaves a limited queue for a poll. Other tasks are returned as they are.
    pub(super) fn grant_permit(
        &mut self,
        queue: &QueueKey,
        mut matched: MatchedTask,
    ) -> MatchedTask {
        if let MatchedTask::Row { row, .. } = &mut matched
            && let Some(ledger) = self.ledgers.get_mut(queue)
        {
            row.permit = ledger.grant(fairness_key(&row.fairness_key), slot_of_task(row));
        }
        matched
    }

    /// The ledger that a tenure keeps. None if the tenure is over.
    fn ledger(&mut self, tenure: &Tenure) -> Option<&mut Ledger> {
        self.ledgers
            .get_mut(&tenure.queue)
            .filter(|ledger| ledger.tenure == Some(tenure.number))
    }
}

impl Dispatch {
    /// Replaces all concurrency limits and pauses of a namespace. `limits` is keyed by the name of the queue.
    ///
    /// Each limited or paused queue has a ledger, which under a limit counts the running tasks by their permits. The
    /// ledger's tenure identifies the background task that keeps this count.
    pub(crate) fn set_limits(
        &self,
        namespace_id: &str,
        limits: &BTreeMap<String, QueueLimit>,
        now: Timestamp,
    ) {
        let mut inner = lock(&self.inner);

        let no_longer_limited: Vec<QueueKey> = inner
            .ledgers
            .keys()
            .filter(|key| key.namespace_id == namespace_id && !limits.contains_key(&key.name))
            .cloned()
            .collect();
        for key in no_longer_limited {
            self.reconfigure(&mut inner, &key, now, |inner| {
                inner.ledgers.remove(&key);
            });
        }

        for (name, limit) in limits {
            let key = activity_queue(namespace_id, name);
            let is_unchanged = inner
                .ledgers
                .get(&key)
                .is_some_and(|ledger| ledger.limit == *limit);
            if is_unchanged {
                continue;
            }

            self.reconfigure(&mut inner, &key, now, |inner| {
                let ledger = inner.ledgers.entry(key.clone()).or_default();
                ledger.limit = limit.clone();
                // A queue that is only paused has no running tasks to count, so its count is dropped.
                if !ledger.has_permits() {
                    ledger.tenure = None;
                    ledger.forget();
                }
            });
            self.limits_changed.notify_one();
        }
    }

    /// Applies `change` to the ledgers, and then gives the matching engine the new limit of the queue `key` and the
    /// fairness keys of its permits in use. A ledger holds a queue's concurrency limit, with a permit for each running
    /// task.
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

    /// Ends the tenures of the queues that other nodes own now. Call it when the owners have changed.
    pub(super) fn reassign_ledgers(&self, inner: &mut Inner, now: Timestamp) {
        let moved_queues: Vec<QueueKey> = inner
            .ledgers
            .iter()
            .filter(|(key, ledger)| ledger.tenure.is_some() && !inner.owners.is_mine(key))
            .map(|(key, _)| key.clone())
            .collect();
        for key in moved_queues {
            self.reconfigure(inner, &key, now, |inner| {
                if let Some(ledger) = inner.ledgers.get_mut(&key) {
                    ledger.tenure = None;
                    ledger.forget();
                }
            });
        }

        // This node may also have gained limited queues.
        self.limits_changed.notify_one();
    }

    /// Begins a tenure for each queue of this node that has a concurrency limit and no tenure. A tenure is the right to
    /// count the queue's running tasks, and the caller must keep these counts from now on.
    pub(crate) fn new_tenures(&self) -> Vec<Tenure> {
        let Inner {
            ledgers,
            owners,
            tasks,
            ..
        } = &mut *lock(&self.inner);

        let mut tenures = Vec::new();
        for (key, ledger) in ledgers {
            if ledger.has_permits() && ledger.tenure.is_none() && owners.is_mine(key) {
                let number = tasks.next_id();
                ledger.tenure = Some(number);
                tenures.push(Tenure {
                    queue: key.clone(),
                    number,
                });
            }
        }
        tenures
    }

    /// Applies `change` to a queue's ledger, and gives the new count to the matching engine. Returns false if the tenure is over.
    pub(crate) fn recount(
        &self,
        tenure: &Tenure,
        now: Timestamp,
        change: impl FnOnce(&mut Ledger),
    ) -> bool {
        let mut inner = lock(&self.inner);
        if inner.ledger(tenure).is_none() {
            return false;
        }

        self.reconfigure(&mut inner, &tenure.queue, now, |inner| {
            if let Some(ledger) = inner.ledger(tenure) {
                change(ledger);
            }
        });
        true
    }

    /// The result of [`Ledger::reconciliations`], and the number of the next permit. None if the tenure is over.
    pub(crate) fn reconciliations(
        &self,
        tenure: &Tenure,
        founding: &Placement,
        overdue: u64,
        ask_all: bool,
    ) -> Option<(Vec<Reconciliation>, u64)> {
        let mut inner = lock(&self.inner);
        let ledger = inner.ledger(tenure)?;
        let questions = ledger.reconciliations(founding, overdue, ask_all);
        Some((questions, ledger.next_number()))
    }

    /// Frees the permits that a shard's answer shows to be unused. Returns false if the session or the tenure is over.
    ///
    /// A permit lets one task of a limited queue run. The tenure is the caller's right to count the queue's permits,
    /// and a session is a time in which they are counted without a break.
    pub(crate) fn reconciled(
        &self,
        tenure: &Tenure,
        question: &Reconciliation,
        answer: &FencedPermits,
        now: Timestamp,
    ) -> bool {
        let mut inner = lock(&self.inner);
        let Some(ledger) = inner.ledger(tenure) else {
            return false;
        };
        let Some(freed_keys) = ledger.reconciled(question, answer) else {
            return false;
        };

        // A task whose start is overdue has lost its permit. It returns to its queue before the permits are free, so that it
        // stays ahead of younger tasks.
        let is_voided = |(group, _): &(u32, u64), (row, queue): &mut (TaskRow, QueueKey)| {
            *group == question.group
                && *queue == tenure.queue
                && freed_keys.contains(&fairness_key(&row.fairness_key))
        };
        let voided: BTreeMap<_, _> = inner.tasks.unstarted.extract_if(is_voided).collect();
        for ((group, _), (row, queue)) in voided {
            self.offer_locked(&mut inner, MatchedTask::Row { group, row }, queue, now);
        }

        for key in freed_keys {
            self.free(&mut inner, &tenure.queue, key, now);
        }
        true
    }

    /// Tells the matching engine that a permit of this fairness key is free, which may match a waiting task.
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

    /// Tells the queue's owner that an attempt has started with the permit of this row.
    pub(crate) fn permit_taken(&self, group: u32, row: &TaskRow, now: Timestamp) {
        self.report_permit_of(&mut lock(&self.inner), group, row, What::PermitTaken, now);
    }

    /// Tells the queue's owner that the permit of this row, if it has one, is free. Its attempt must have ended, or it must be
    /// certain that none starts with it.
    pub(crate) fn permit_returned(&self, group: u32, row: &TaskRow, now: Timestamp) {
        self.report_permit_of(
            &mut lock(&self.inner),
            group,
            row,
            What::PermitReturned,
            now,
        );
    }

    /// Sends a notice about a row's permit to the owner of its queue. Does nothing for a row without a permit.
    pub(super) fn report_permit_of(
        &self,
        inner: &mut Inner,
        group: u32,
        row: &TaskRow,
        notice: fn(Permit) -> What,
        now: Timestamp,
    ) {
        if let Some(permit) = row.permit {
            let queue = activity_queue(&row.namespace_id, &row.task_queue);
            self.tell_owner(inner, group, &queue, notice(permit), now);
        }
    }

    /// Tells the owners of all limited queues that a group's notices may have been lost, with its earlier leader or with the outbox.
    pub(crate) fn doubt_permits(&self, group: u32, now: Timestamp) {
        let mut inner = lock(&self.inner);
        let limited_queues: Vec<QueueKey> = inner
            .ledgers
            .iter()
            .filter(|(_, ledger)| ledger.has_permits())
            .map(|(key, _)| key.clone())
            .collect();
        for key in limited_queues {
            self.tell_owner(&mut inner, group, &key, What::PermitsInDoubt(true), now);
        }
    }

    /// Includes a shard that has not answered in the next reconciliation.
    pub(crate) fn doubt_again(&self, tenure: &Tenure, group: u32) {
        if let Some(ledger) = lock(&self.inner).ledger(tenure) {
            ledger.doubt(group);
        }
    }

    /// Brings a notice about permits to a queue's owner, which may be this node.
    fn tell_owner(
        &self,
        inner: &mut Inner,
        group: u32,
        key: &QueueKey,
        what: What,
        now: Timestamp,
    ) {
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

    /// Updates the count of running tasks of a limited queue, by a notice from the shard `group` about their permits.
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
                if let Some(fairness_key) = ledger.returned(permit) {
                    self.free(inner, key, fairness_key, now);
                }
            }
            // The only other notice is `PermitsInDoubt`: notices may have been lost, so the shard will be asked.
            _ => ledger.doubt(group),
        }
    }

    /// How many permits of a queue of this node are in use, and how many of its fairness keys are at their limit.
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
        inner
            .ledgers
            .iter()
            .filter(|(key, _)| inner.owners.is_mine(key))
            .map(|(key, ledger)| (key.clone(), ledger.limit.clone()))
            .collect()
    }
}
