//! Matching: decides which waiting poller gets which task, for every task queue that one node serves.
//!
//! A pure state machine: events and the time go in, matches come out. It knows queues, priorities, limits, sticky queues
//! and recent pollers. It does not know what a task is, where its row lives, or how a poller is answered: tasks and pollers
//! are numbers that the caller chose. Nothing here is durable; after a restart the caller offers its tasks again.
//!
//! A task for a worker version only goes to pollers of that version, and an unversioned task only to unversioned pollers. The caller
//! decides a task's version. If that changes, the caller retracts the task and offers it again.
//!
//! Tasks are dispatched by priority (the lowest number first), then by fairness where tasks name keys, then by age, then by id. The poller
//! that has waited longest is served first. An event takes O(log n) in the tasks and pollers held, for each match that it causes.

mod fairness;
mod flow;
mod key_heads;
mod key_limits;
mod lanes;
mod limiter;
mod permits;
mod pollers;
mod queue;
mod scaling;
mod types;
mod window;

pub use queue::effective_priority;
pub use types::{
    Concurrency, Event, Fairness, Limits, Output, Poller, PollerId, PollerInfo, QueueInfo,
    QueueKey, QueueKind, Task, TaskId, VersionKey, WorkerDeployment, WorkerDetails, version_key,
};

use std::collections::{BTreeMap, BTreeSet};

use mainstay_base::{Duration, Timestamp, sometimes};

use lanes::Place;
use limiter::Token;
use queue::{Order, Queue};

/// A queue's number. The indexes hold it instead of the key, which is costly to copy.
type QueueNumber = u64;

/// A queue, its key, and its entry in [`Matching::due`], if it has one.
struct Slot {
    key: QueueKey,
    queue: Queue,
    due: Option<Timestamp>,
}

/// A poller that was taken out of its queue for a task which is about to be created.
///
/// Pass it to [`Matching::fulfil`] if it got the task. Otherwise pass it to [`Matching::release`], unless its poll has ended meanwhile.
#[derive(Debug)]
pub struct Reservation {
    queue: QueueKey,
    /// The poller's arrival number, which restores its position on release.
    arrival: u64,
    poller: Poller,
    /// The rate-limit token that the reservation took.
    token: Token,
}

impl Reservation {
    /// The reserved poller.
    pub fn poller(&self) -> &Poller {
        &self.poller
    }
}

/// All queues of one node.
pub struct Matching {
    limits: Limits,
    numbers: BTreeMap<QueueKey, QueueNumber>,
    slots: BTreeMap<QueueNumber, Slot>,
    /// Where each held task is.
    tasks: BTreeMap<TaskId, (QueueNumber, Order)>,
    /// Where each waiting poller is: its queue, and its place there.
    pollers: BTreeMap<PollerId, (QueueNumber, Place)>,
    /// The rate limits that operators set for whole queues. They remain when an idle queue is forgotten.
    rates: BTreeMap<QueueKey, f64>,
    /// The rate limits that operators set for each fairness key of a queue. They remain too.
    key_rates: BTreeMap<QueueKey, f64>,
    /// The [`Queue::deadline`] of each queue that has one, earliest first.
    due: BTreeSet<(Timestamp, QueueNumber)>,
    next_number: QueueNumber,
    /// The arrival number of the next poller. Pollers with lower numbers have waited longer.
    next_arrival: u64,
}

impl Matching {
    /// Starts without queues. A queue is created by its first task or poller.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            numbers: BTreeMap::new(),
            slots: BTreeMap::new(),
            tasks: BTreeMap::new(),
            pollers: BTreeMap::new(),
            rates: BTreeMap::new(),
            key_rates: BTreeMap::new(),
            due: BTreeSet::new(),
            next_number: 0,
            next_arrival: 0,
        }
    }

    /// Applies one event, and returns what the caller must do. Deadlines that have passed by `now` are handled first, whatever the event is.
    pub fn handle(&mut self, event: Event, now: Timestamp) -> Vec<Output> {
        let mut out = Vec::new();
        self.run_due(now, &mut out);

        match event {
            Event::Offer { queue, task } => self.offer(queue, task, now, &mut out),
            Event::Retract { task } => self.retract(task, now, &mut out),
            Event::Poll { queue, poller } => self.poll(queue, poller, now, &mut out),
            Event::EndPoll { poller } => self.end_poll(poller, now, &mut out),
            Event::Unload { queue } => self.unload(&queue, now, &mut out),
            Event::SetRate { queue, per_second } => self.set_rate(queue, per_second, now, &mut out),
            Event::SetKeyRate { queue, per_second } => {
                self.set_key_rate(queue, per_second, now, &mut out)
            }
            // `held` has the fairness key of each permit in use, and replaces the counts. With `None` they stay.
            Event::SetConcurrency { queue, limit, held } => {
                self.change(queue, now, &mut out, |queue| {
                    queue.set_concurrency(limit, held.as_deref(), now)
                });
            }
            Event::ReturnPermit { queue, key } => {
                self.change(queue, now, &mut out, |queue| queue.return_permit(key))
            }
            Event::Tick => {}
        }

        assert_eq!(
            self.numbers.len(),
            self.slots.len(),
            "each queue has one key"
        );
        assert!(
            self.due.len() <= self.slots.len(),
            "a queue has at most one deadline"
        );
        out
    }

    /// Reports that the caller's clock was stepped forward, so that the step does not refill the token buckets of rate limits.
    pub fn clock_stepped(&mut self, by: Duration) {
        for slot in self.slots.values_mut() {
            slot.queue.clock_stepped(by);
        }
    }

    /// Reserves the longest-waiting unversioned poller for an unversioned task that is about to be created.
    ///
    /// Returns `None` if no such poller waits, if the task would overtake waiting ones, or if a rate or concurrency limit might hold it back.
    pub fn reserve(&mut self, queue: &QueueKey, now: Timestamp) -> Option<Reservation> {
        let number = *self.numbers.get(queue)?;
        let slot = self.slots.get_mut(&number)?;
        let reserved = slot.queue.reserve_poller(&self.limits, now)?;

        self.pollers.remove(&reserved.poller.id);
        Some(Reservation {
            queue: queue.clone(),
            arrival: reserved.arrival,
            poller: reserved.poller,
            token: reserved.token,
        })
    }

    /// Records that a reserved poller got its task, which counts in the queue's rates.
    pub fn fulfil(&mut self, reservation: &Reservation, now: Timestamp) {
        let number = self.open(reservation.queue.clone(), now);
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.queue.count_matches(1, now);
        }
        self.settle(number, now, &mut Vec::new());
    }

    /// Adds tasks that were matched on other nodes to a queue's rates. Does nothing if the queue is not in memory.
    pub fn count_matches(&mut self, queue: &QueueKey, tasks: u32, now: Timestamp) {
        if let Some(slot) = self.find_mut(queue) {
            slot.queue.count_matches(tasks, now);
        }
    }

    /// The tasks that a queue dispatched per second, over the last 30 s.
    pub fn dispatch_rate(&self, queue: &QueueKey, now: Timestamp) -> f64 {
        self.find(queue)
            .map_or(0.0, |slot| slot.queue.dispatch_rate(now))
    }

    /// Undoes [`Self::reserve`], which took a poller out of its queue for a task that was about to be created, when
    /// it got no task. The poller returns to its old position, and the rate-limit token is refunded.
    pub fn release(&mut self, reservation: Reservation, now: Timestamp) -> Vec<Output> {
        let Reservation {
            queue,
            arrival,
            poller,
            token,
        } = reservation;

        let number = self.open(queue, now);
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.queue.refund_token(&token, now);

            let id = poller.id;
            debug_assert!(
                !self.pollers.contains_key(&id),
                "a reserved poller does not wait elsewhere"
            );
            let place = slot.queue.insert_poller(arrival, poller);
            self.pollers.insert(id, (number, place));
        }

        // A task may have arrived while the poller was reserved.
        let mut out = Vec::new();
        self.settle(number, now, &mut out);
        out
    }

    /// When the caller must send the next [`Event::Tick`]. Any other event may change the answer.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.due.first().map(|(at, _)| *at)
    }

    /// A queue's pollers, backlog and rates. All is zero or empty for a queue that is not in memory.
    pub fn describe(&self, queue: &QueueKey, now: Timestamp) -> QueueInfo {
        self.find(queue)
            .map(|slot| slot.queue.describe(&self.limits, now))
            .unwrap_or_default()
    }

    /// The backlog and rates of a queue's tasks for one worker version. Takes linear time in that backlog.
    pub fn describe_version(
        &self,
        queue: &QueueKey,
        version: VersionKey,
        now: Timestamp,
    ) -> QueueInfo {
        self.find(queue)
            .map(|slot| slot.queue.describe_version(version, now))
            .unwrap_or_default()
    }

    /// The pollers that wait in the queues of a namespace.
    pub fn waiting<'a>(&'a self, namespace_id: &'a str) -> impl Iterator<Item = &'a Poller> {
        let queues = self
            .numbers
            .iter()
            .filter(move |(queue, _)| queue.namespace_id == namespace_id);
        queues
            .filter_map(|(_, number)| self.slots.get(number))
            .flat_map(|slot| slot.queue.waiting())
    }

    /// The pollers that wait in one queue.
    pub fn waiting_in(&self, queue: &QueueKey) -> impl Iterator<Item = &Poller> {
        self.find(queue)
            .into_iter()
            .flat_map(|slot| slot.queue.waiting())
    }

    /// Whether a poller waits now, or was seen within [`Limits::sticky_window`].
    pub fn has_recent_poller(&self, queue: &QueueKey, now: Timestamp) -> bool {
        self.find(queue)
            .is_some_and(|slot| slot.queue.has_recent_poller(&self.limits, now))
    }

    /// The rate limits that operators have set: of whole queues, and of each of their fairness keys.
    #[must_use]
    pub fn operator_rates(&self) -> [&BTreeMap<QueueKey, f64>; 2] {
        [&self.rates, &self.key_rates]
    }

    /// Whether an operator or a worker has limited the rate of a queue or of its fairness keys.
    pub fn is_rate_limited(&self, queue: &QueueKey) -> bool {
        self.rates.contains_key(queue)
            || self.key_rates.contains_key(queue)
            || self
                .find(queue)
                .is_some_and(|slot| slot.queue.is_rate_limited())
    }

    /// Leaves a worker out of a queue's description until it polls again.
    pub fn forget_poller(&mut self, queue: &QueueKey, identity: &str) {
        if let Some(slot) = self.find_mut(queue) {
            slot.queue.forget_poller(identity);
        }
    }

    /// The poller scaling decision for a poll that was answered after `waited`: −1, 0 or 1 concurrent polls for its worker.
    pub fn advise(&mut self, queue: &QueueKey, waited: Duration, now: Timestamp) -> i32 {
        self.find_mut(queue)
            .map_or(0, |slot| slot.queue.advise(waited, now))
    }

    /// The number of tasks that wait in a queue, without queries. Cheaper than [`Self::describe`].
    pub fn backlog_count(&self, queue: &QueueKey) -> usize {
        self.find(queue)
            .map_or(0, |slot| slot.queue.backlog_count())
    }

    /// The age of the oldest task in a queue's backlog, or zero without a backlog.
    pub fn backlog_age(&self, queue: &QueueKey, now: Timestamp) -> Duration {
        self.find(queue)
            .map_or(Duration::ZERO, |slot| slot.queue.backlog_age(now))
    }

    /// The number of a queue's fairness keys that are at their concurrency limit.
    pub fn full_key_count(&self, queue: &QueueKey) -> usize {
        self.find(queue)
            .map_or(0, |slot| slot.queue.full_key_count())
    }

    /// The number of tasks in all queues.
    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// The number of pollers that wait in all queues.
    pub fn poller_count(&self) -> usize {
        self.pollers.len()
    }

    /// The number of queues in memory.
    pub fn queue_count(&self) -> usize {
        self.slots.len()
    }

    /// The keys of the queues in memory.
    pub fn queue_keys(&self) -> impl Iterator<Item = &QueueKey> {
        self.numbers.keys()
    }

    fn find(&self, key: &QueueKey) -> Option<&Slot> {
        self.numbers
            .get(key)
            .and_then(|number| self.slots.get(number))
    }

    fn find_mut(&mut self, key: &QueueKey) -> Option<&mut Slot> {
        let number = self.numbers.get(key)?;
        self.slots.get_mut(number)
    }

    /// Returns a queue's number. A queue that is not in memory is created, with the operator's rate limits.
    fn open(&mut self, key: QueueKey, now: Timestamp) -> QueueNumber {
        if let Some(number) = self.numbers.get(&key) {
            return *number;
        }

        let number = self.next_number;
        self.next_number += 1;
        self.numbers.insert(key.clone(), number);

        let mut queue = Queue::new(key.kind, now);
        queue.set_rate(self.rates.get(&key).copied(), now);
        queue.set_key_rate(self.key_rates.get(&key).copied());
        self.slots.insert(
            number,
            Slot {
                queue,
                key,
                due: None,
            },
        );
        number
    }

    fn offer(&mut self, key: QueueKey, task: Task, now: Timestamp, out: &mut Vec<Output>) {
        if self.tasks.contains_key(&task.id) {
            return;
        }
        let number = self.open(key, now);
        let Some(slot) = self.slots.get_mut(&number) else {
            return;
        };

        let id = task.id;
        let order = slot.queue.add_task(task, now);
        self.tasks.insert(id, (number, order));
        self.settle(number, now, out);
    }

    fn retract(&mut self, task: TaskId, now: Timestamp, out: &mut Vec<Output>) {
        let Some((number, order)) = self.tasks.remove(&task) else {
            return;
        };
        sometimes!("matching: queued task retracted");

        if let Some(slot) = self.slots.get_mut(&number) {
            slot.queue.remove_task(&order, now);
        }
        self.settle(number, now, out);
    }

    fn poll(&mut self, key: QueueKey, poller: Poller, now: Timestamp, out: &mut Vec<Output>) {
        if self.pollers.contains_key(&poller.id) {
            return;
        }
        let number = self.open(key, now);
        let Some(slot) = self.slots.get_mut(&number) else {
            return;
        };

        let arrival = self.next_arrival;
        self.next_arrival += 1;

        let id = poller.id;
        let place = slot.queue.add_poller(arrival, poller, &self.limits, now);
        self.pollers.insert(id, (number, place));
        self.settle(number, now, out);
    }

    fn end_poll(&mut self, poller: PollerId, now: Timestamp, out: &mut Vec<Output>) {
        let Some((number, place)) = self.pollers.remove(&poller) else {
            return;
        };
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.queue.remove_poller(place, &self.limits, now);
        }
        self.settle(number, now, out);
    }

    fn unload(&mut self, key: &QueueKey, now: Timestamp, out: &mut Vec<Output>) {
        let Some(&number) = self.numbers.get(key) else {
            return;
        };
        let Some(slot) = self.slots.get_mut(&number) else {
            return;
        };

        for poller in slot.queue.forget_pollers(now) {
            self.pollers.remove(&poller);
        }

        // The queue has no recent poller any more, so this returns its sticky tasks.
        self.settle(number, now, out);
    }

    /// Stores or removes the operator's rate limit of a queue. A queue that is not in memory gets the limit when it is created.
    fn set_rate(
        &mut self,
        key: QueueKey,
        per_second: Option<f64>,
        now: Timestamp,
        out: &mut Vec<Output>,
    ) {
        let number = self.numbers.get(&key).copied();
        match per_second {
            Some(rate) => self.rates.insert(key, rate),
            None => self.rates.remove(&key),
        };

        let Some(number) = number else { return };
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.queue.set_rate(per_second, now);
        }
        self.settle(number, now, out);
    }

    /// Like [`Self::set_rate`], for the rate limit of each fairness key.
    fn set_key_rate(
        &mut self,
        key: QueueKey,
        per_second: Option<f64>,
        now: Timestamp,
        out: &mut Vec<Output>,
    ) {
        let number = self.numbers.get(&key).copied();
        match per_second {
            Some(rate) => self.key_rates.insert(key, rate),
            None => self.key_rates.remove(&key),
        };

        let Some(number) = number else { return };
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.queue.set_key_rate(per_second);
        }
        self.settle(number, now, out);
    }

    /// Applies `change` to a queue, which is created if necessary, and settles it.
    fn change(
        &mut self,
        key: QueueKey,
        now: Timestamp,
        out: &mut Vec<Output>,
        change: impl FnOnce(&mut Queue),
    ) {
        let number = self.open(key, now);
        if let Some(slot) = self.slots.get_mut(&number) {
            change(&mut slot.queue);
        }
        self.settle(number, now, out);
    }

    /// Handles every queue whose deadline has passed. An idle queue is forgotten; any other dispatches what can go now,
    /// and gets its next deadline.
    fn run_due(&mut self, now: Timestamp, out: &mut Vec<Output>) {
        while let Some(&(deadline, number)) = self.due.first() {
            if deadline > now {
                break;
            }

            self.due.pop_first();
            let Some(slot) = self.slots.get_mut(&number) else {
                continue;
            };
            slot.due = None;

            if slot.queue.is_forgettable(&self.limits, now) {
                assert_eq!(
                    slot.queue.backlog_count(),
                    0,
                    "a queue is dropped only without a backlog"
                );
                sometimes!("matching: idle queue forgotten");
                self.numbers.remove(&slot.key);
                self.slots.remove(&number);
                continue;
            }
            self.settle(number, now, out);
        }
    }

    /// Dispatches the tasks that can go now, returns sticky tasks whose worker is gone, and updates the queue's deadline.
    ///
    /// Call it after every change of a queue.
    fn settle(&mut self, number: QueueNumber, now: Timestamp, out: &mut Vec<Output>) {
        let Some(slot) = self.slots.get_mut(&number) else {
            return;
        };

        while let Some(matched) = slot.queue.take_match(&self.limits, now) {
            // A task that gave its turn to an older one has a new position in the queue.
            if let Some(order) = matched.postponed {
                self.tasks.insert(order.id, (number, order));
            }

            let queued = self.tasks.remove(&matched.task);
            let waiting = self.pollers.remove(&matched.poller);
            assert!(queued.is_some(), "a task is handed out once");
            debug_assert!(waiting.is_some(), "a poller is given one task");
            out.push(Output::Match {
                task: matched.task,
                poller: matched.poller,
            });
        }

        while let Some(task) = slot.queue.take_unavailable(&self.limits, now) {
            let queued = self.tasks.remove(&task);
            assert!(queued.is_some(), "a sticky task is returned once");
            out.push(Output::StickyUnavailable { task });
        }

        let due = slot.queue.deadline(&self.limits, now);
        if slot.due != due {
            if let Some(old) = slot.due {
                let was_due = self.due.remove(&(old, number));
                assert!(was_due, "a queue's deadline is in the index of deadlines");
            }
            if let Some(new) = due {
                self.due.insert((new, number));
            }
            slot.due = due;
        }
    }
}
