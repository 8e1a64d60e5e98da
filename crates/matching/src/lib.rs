//! Matching: which waiting poller gets which task, of every task queue that one node serves.
//!
//! A pure state machine: events and the time go in, matches come out. It knows queues, priorities, limits, sticky queues
//! and who polled lately. It does not know what a task is, where its row lives, or how a poller is answered: tasks and pollers
//! are numbers that the caller chose. Nothing here is durable; after a restart the caller offers its tasks again.
//!
//! A task for a version of the workers' code only goes to pollers of that version, and one without a version to pollers without one. Which
//! version that is the caller decides; it takes a task back and offers it anew if that changes.
//!
//! Tasks are handed out by priority (the lowest number first), then by fairness where tasks name keys, then by age, then by id. The poller
//! that has waited longest is served first. An event takes O(log n) in the tasks and pollers held, for each match that it brings about.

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
use queue::{Match, Order, Queue};

/// A queue's number: short where its key would be copied into every index.
type QueueNumber = u64;

/// A queue, its key, and its entry in [`Matching::due`], if it has one.
struct Slot {
    key: QueueKey,
    queue: Queue,
    due: Option<Timestamp>,
}

/// A poller that was taken out of its line for a task which is about to be made. It goes back by [`Matching::release`], unless its
/// poll has ended meanwhile.
#[derive(Debug)]
pub struct Reservation {
    queue: QueueKey,
    number: u64,
    poller: Poller,
    token: Token,
}

impl Reservation {
    /// Who was reserved.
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
    /// Where each waiting poller is: its queue, and its place in the line.
    pollers: BTreeMap<PollerId, (QueueNumber, Place)>,
    /// Rates that people set; they outlive the queue's other memory.
    rates: BTreeMap<QueueKey, f64>,
    key_rates: BTreeMap<QueueKey, f64>,
    /// When each queue has to be looked at though no event comes, as [`Queue::deadline`] says; earliest first.
    due: BTreeSet<(Timestamp, QueueNumber)>,
    next_number: QueueNumber,
    next_poller: u64,
}

impl Matching {
    /// No queues yet: a queue begins with its first task or poller.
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
            next_poller: 0,
        }
    }

    /// Applies one event. What was due by `now` happens first, whatever the event is.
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

    /// The caller's clock was stepped forward, which must not refill the buckets of rate limits.
    pub fn clock_stepped(&mut self, by: Duration) {
        self.slots
            .values_mut()
            .for_each(|slot| slot.queue.clock_stepped(by));
    }

    /// Takes the poller without a version that has waited longest out of its line, for a task without one that is about to be made; none if
    /// no such poller waits, if tasks wait before that one, or if a rate limit might hold that one back.
    pub fn reserve(&mut self, queue: &QueueKey, now: Timestamp) -> Option<Reservation> {
        let number = *self.numbers.get(queue)?;
        let slot = self.slots.get_mut(&number)?;
        let (line, poller, token) = slot.queue.take_poller(&self.limits, now)?;
        self.pollers.remove(&poller.id);
        Some(Reservation {
            queue: queue.clone(),
            number: line,
            poller,
            token,
        })
    }

    /// A reserved poller was given its task.
    pub fn fulfil(&mut self, reservation: &Reservation, now: Timestamp) {
        let number = self.open(reservation.queue.clone(), now);
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.queue.count_matches(1, now);
        }
        self.settle(number, now, &mut Vec::new());
    }

    /// Counts tasks of a queue that met their pollers elsewhere.
    pub fn count_matches(&mut self, queue: &QueueKey, tasks: u32, now: Timestamp) {
        if let Some(slot) = self
            .numbers
            .get(queue)
            .and_then(|number| self.slots.get_mut(number))
        {
            slot.queue.count_matches(tasks, now);
        }
    }

    /// Tasks that left a queue in a second, lately.
    pub fn dispatch_rate(&self, queue: &QueueKey, now: Timestamp) -> f64 {
        self.find(queue)
            .map_or(0.0, |slot| slot.queue.dispatch_rate(now))
    }

    /// There is no task for a reserved poller: it has its old place again, and the rate limit its token.
    pub fn release(&mut self, reservation: Reservation, now: Timestamp) -> Vec<Output> {
        let mut out = Vec::new();
        let Reservation {
            queue,
            number: line,
            poller,
            token,
        } = reservation;
        let number = self.open(queue, now);
        if let Some(slot) = self.slots.get_mut(&number) {
            slot.queue.return_token(&token, now);
            let id = poller.id;
            debug_assert!(
                !self.pollers.contains_key(&id),
                "a reserved poller does not wait elsewhere"
            );
            self.pollers
                .insert(id, (number, slot.queue.return_poller(line, poller)));
        }
        self.settle(number, now, &mut out);
        out
    }

    /// When [`Event::Tick`] is next of use; `None` until another event comes.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        self.due.first().map(|(at, _)| *at)
    }

    /// What is known of a queue; all zero for a queue that is not held.
    pub fn describe(&self, queue: &QueueKey, now: Timestamp) -> QueueInfo {
        self.find(queue)
            .map(|slot| slot.queue.describe(&self.limits, now))
            .unwrap_or_default()
    }

    /// The backlog of a queue that waits for workers of one version.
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

    /// Whether a poller waits now, or was there in the sticky window (10 s).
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
        if let Some(slot) = self
            .numbers
            .get(queue)
            .and_then(|number| self.slots.get_mut(number))
        {
            slot.queue.forget_poller(identity);
        }
    }

    /// By how many polls a worker should change what it does, after one of its polls was answered that waited this long.
    pub fn advise(&mut self, queue: &QueueKey, waited: Duration, now: Timestamp) -> i32 {
        let slot = self
            .numbers
            .get(queue)
            .and_then(|number| self.slots.get_mut(number));
        slot.map_or(0, |slot| slot.queue.advise(waited, now))
    }

    /// Tasks that wait in a queue, queries not counted. Cheaper than [`Self::describe`].
    pub fn backlog_count(&self, queue: &QueueKey) -> usize {
        self.find(queue)
            .map_or(0, |slot| slot.queue.backlog_count())
    }

    /// Age of the oldest of them; zero if there is none.
    pub fn backlog_age(&self, queue: &QueueKey, now: Timestamp) -> Duration {
        self.find(queue)
            .map_or(Duration::ZERO, |slot| slot.queue.backlog_age(now))
    }

    /// Fairness keys of a queue that are at their concurrency limit.
    pub fn full_key_count(&self, queue: &QueueKey) -> usize {
        self.find(queue)
            .map_or(0, |slot| slot.queue.full_key_count())
    }

    /// Tasks held in all queues.
    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// Pollers waiting at all queues.
    pub fn poller_count(&self) -> usize {
        self.pollers.len()
    }

    /// Queues held in memory.
    pub fn queue_count(&self) -> usize {
        self.slots.len()
    }

    /// Their keys.
    pub fn queue_keys(&self) -> impl Iterator<Item = &QueueKey> {
        self.numbers.keys()
    }

    fn find(&self, key: &QueueKey) -> Option<&Slot> {
        self.numbers
            .get(key)
            .and_then(|number| self.slots.get(number))
    }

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
        let (id, line) = (poller.id, self.next_poller);
        self.next_poller += 1;
        self.pollers.insert(
            id,
            (
                number,
                slot.queue.add_poller(line, poller, &self.limits, now),
            ),
        );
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
        self.settle(number, now, out);
    }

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

    fn run_due(&mut self, now: Timestamp, out: &mut Vec<Output>) {
        while let Some(&(at, number)) = self.due.first() {
            if at > now {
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

    /// To be called after every change of a queue: hands out tasks that can go now, returns sticky tasks whose worker is gone, and notes when
    /// the queue has to be looked at next.
    fn settle(&mut self, number: QueueNumber, now: Timestamp, out: &mut Vec<Output>) {
        let Some(slot) = self.slots.get_mut(&number) else {
            return;
        };
        while let Some(Match {
            task,
            poller,
            postponed,
        }) = slot.queue.take_match(&self.limits, now)
        {
            self.tasks
                .extend(postponed.map(|order| (order.id, (number, order))));
            let (queued, waiting) = (self.tasks.remove(&task), self.pollers.remove(&poller));
            assert!(queued.is_some(), "a task is handed out once");
            debug_assert!(waiting.is_some(), "a poller is given one task");
            out.push(Output::Match { task, poller });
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
