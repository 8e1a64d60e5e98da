//! One task queue: its ordered tasks, its waiting pollers, its limits and its statistics.
//!
//! A queue does nothing by itself. [`crate::Matching`] knows in which queue each task and poller is, and after every change takes out the pairs
//! that can be matched. So a queue holds tasks and pollers at the same time only if a limit makes the tasks wait, or if they are for
//! other worker versions (`lanes`).

use std::collections::{BTreeMap, BTreeSet};

use mainstay_base::limits::{PRIORITY_LEVELS, PRIORITY_LEVELS_CEILING};
use mainstay_base::{Duration, Knob, Timestamp, sometimes};

use crate::fairness::Turns;
use crate::flow::Flows;
use crate::key_heads::KeyHeads;
use crate::key_limits::KeyLimits;
use crate::lanes::{LaneNumber, Lanes, Place, UNVERSIONED_LANE};
use crate::limiter::{Limiter, Ready, Token};
use crate::permits::Permits;
use crate::pollers::PollerHistory;
use crate::scaling::{Advisor, Pressure};
use crate::types::{
    Concurrency, Fairness, Limits, Poller, PollerId, QueueInfo, QueueKind, Task, TaskId, VersionKey,
};

/// How long a queue reports that it is rate limited after it last held back a task. It equals the window of the reported rates.
const LIMITING_SHOWN: Knob<Duration> = Knob::new(
    "matching queue: limiting shown",
    Duration::from_secs(30),
    &[Duration::from_secs(5)],
);
/// The rate that workers of the Go SDK request if their user has set none.
const UNLIMITED_RATE: f64 = 100_000.0;

/// Clamps a requested priority to `1..=levels`. A request for 0 gets the middle level.
#[must_use]
pub fn effective_priority(asked: i32, levels: i32) -> i32 {
    if asked == 0 {
        (levels + 1) / 2
    } else {
        asked.min(levels).max(1)
    }
}

/// A task's position in its queue. The fields are compared in their order, and the lowest position is dispatched first.
///
/// The lane decides nothing, since ids are unique.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Order {
    priority: u8,
    /// The task's fair turn within its priority (`fairness`).
    pass: u64,
    created: Timestamp,
    sequence: u64,
    pub id: TaskId,
    pub lane: LaneNumber,
}

impl Order {
    /// Assigns a new task its position, which uses up a turn of its fairness key.
    fn of(task: &Task, lane: LaneNumber, turns: &mut BTreeMap<u8, Turns>) -> Self {
        // Priority 0 means the middle of the default levels. Any other is clamped only to the most levels that an operator can configure.
        let levels = if task.priority == 0 {
            PRIORITY_LEVELS
        } else {
            PRIORITY_LEVELS_CEILING
        };
        let priority = effective_priority(task.priority, levels) as u8;
        let pass = turns.entry(priority).or_default().next(task.fairness);

        Self {
            priority,
            pass,
            created: task.created,
            sequence: task.sequence,
            id: task.id,
            lane,
        }
    }

    /// The task's position among the tasks of its fairness key, which ignores the pass.
    fn in_key(&self, key: u64) -> KeyOrder {
        (key, self.lane, Self { pass: 0, ..*self })
    }
}

/// A fairness key, a lane, and a task's position among their tasks: by priority, then by age.
type KeyOrder = (u64, LaneNumber, Order);

/// A task and the poller that gets it. Both have left the queue.
pub struct Match {
    pub task: TaskId,
    pub poller: PollerId,
    /// The new position of a task that gave its turn to `task`, an older one of the same fairness key.
    pub postponed: Option<Order>,
}

/// A poller that [`Queue::reserve_poller`] took out of the queue, with what is needed to undo that.
pub struct ReservedPoller {
    pub arrival: u64,
    pub poller: Poller,
    pub token: Token,
}

/// What a queue must know of a task beyond its position.
#[derive(Clone, Copy)]
pub struct TaskTraits {
    sticky: bool,
    query: bool,
    fairness: Fairness,
}

/// The state of one task queue.
pub struct Queue {
    kind: QueueKind,

    /// The tasks and the waiting pollers.
    lanes: Lanes,
    /// The fair turns of each priority.
    turns: BTreeMap<u8, Turns>,
    /// An index of the tasks by fairness key, with the pass of each.
    by_key: BTreeMap<KeyOrder, u64>,
    /// An index of the sticky tasks, which are returned to the caller when their worker is gone.
    sticky: BTreeSet<Order>,
    /// An index of each priority's tasks, without queries, oldest first.
    backlog: BTreeMap<u8, BTreeSet<(Timestamp, TaskId)>>,

    history: PollerHistory,
    /// When a poll last began, ended or was matched.
    last_poller: Option<Timestamp>,
    /// When the queue's idle time began.
    last_used: Timestamp,

    /// Enforces `operator_rate`, or else `worker_rate`.
    limiter: Limiter,
    /// The rate limit that an operator set.
    operator_rate: Option<f64>,
    /// The rate limit that the latest poll requested. Only activity queues have one.
    worker_rate: Option<f64>,
    /// The rate limit of each fairness key, if there is one.
    key_limits: Option<KeyLimits>,
    /// The concurrency limit, if there is one.
    permits: Option<Permits>,
    /// The first task of each fairness key. It exists only while keys have a rate or concurrency limit.
    heads: Option<KeyHeads>,
    /// When a rate limit last kept a task from a waiting poller.
    last_limited: Option<Timestamp>,

    advisor: Advisor,
    flows: Flows,
}

impl Queue {
    pub fn new(kind: QueueKind, now: Timestamp) -> Self {
        Self {
            kind,
            lanes: Lanes::new(),
            turns: BTreeMap::new(),
            by_key: BTreeMap::new(),
            sticky: BTreeSet::new(),
            backlog: Default::default(),
            history: PollerHistory::default(),
            last_poller: None,
            last_used: now,
            limiter: Limiter::new(),
            operator_rate: None,
            worker_rate: None,
            key_limits: None,
            permits: None,
            heads: None,
            last_limited: None,
            advisor: Advisor::new(now),
            flows: Flows::new(now),
        }
    }

    /// Queues a new task. Returns its position, which [`Self::remove_task`] needs.
    pub fn add_task(&mut self, task: Task, now: Timestamp) -> Order {
        let lane = self.lanes.open(task.version);
        let order = Order::of(&task, lane, &mut self.turns);
        let traits = TaskTraits {
            sticky: task.sticky,
            query: task.query,
            fairness: task.fairness,
        };
        self.insert_task(order, traits);

        if !task.query {
            self.flows.add(task.version, now);
        }
        self.last_used = now;
        order
    }

    /// Puts a task into its lane and into all indexes.
    fn insert_task(&mut self, order: Order, task: TaskTraits) {
        let replaced = self
            .lanes
            .get_mut(order.lane)
            .and_then(|lane| lane.tasks.insert(order, task));
        assert!(replaced.is_none(), "a task is queued once");

        if task.sticky {
            self.sticky.insert(order);
        }
        if !task.query {
            let backlog = self.backlog.entry(order.priority).or_default();
            backlog.insert((order.created, order.id));
        }
        self.by_key
            .insert(order.in_key(task.fairness.key), order.pass);
        if let Some(heads) = &mut self.heads {
            heads.add(order, task.fairness.key);
        }
    }

    /// The position of the oldest task with this fairness key and the lane and priority of `turn`, if it is older than the task at `turn`.
    fn older_of_key(&self, turn: &Order, key: u64) -> Option<Order> {
        let earliest_possible = Order {
            created: Timestamp::from_nanos(i64::MIN),
            sequence: 0,
            id: 0,
            ..*turn
        };
        let older_tasks = earliest_possible.in_key(key)..turn.in_key(key);
        let ((_, _, oldest), pass) = self.by_key.range(older_tasks).next()?;

        // The index holds the pass apart from the rest of the position.
        Some(Order {
            pass: *pass,
            ..*oldest
        })
    }

    /// Removes a retracted task. Panics if no task is at that position.
    pub fn remove_task(&mut self, order: &Order, now: Timestamp) {
        self.last_used = now;
        let removed = self.drop_task(order);
        assert!(removed.is_some(), "a task is where the index of tasks says");
    }

    /// Takes a task out of its lane, which holds the tasks of its worker version, and out of all indexes. Returns
    /// `None` if no task is at that position.
    fn drop_task(&mut self, order: &Order) -> Option<TaskTraits> {
        let task = self.lanes.get_mut(order.lane)?.tasks.remove(order)?;

        self.by_key.remove(&order.in_key(task.fairness.key));
        if task.sticky {
            let was_listed = self.sticky.remove(order);
            assert!(was_listed, "every sticky task is in the sticky set");
        }
        if !task.query {
            let backlog = self.backlog.entry(order.priority).or_default();
            let was_counted = backlog.remove(&(order.created, order.id));
            assert!(
                was_counted,
                "the backlog counts every task that is not a query"
            );
        }
        if let Some(heads) = &mut self.heads {
            heads.remove(order, task.fairness.key);
        }
        Some(task)
    }

    /// Adds a new poller. Pollers with a lower `arrival` are served first.
    pub fn add_poller(
        &mut self,
        arrival: u64,
        poller: Poller,
        limits: &Limits,
        now: Timestamp,
    ) -> Place {
        // The latest poll decides the workers' rate limit, even if it requests none.
        if self.kind == QueueKind::Activity {
            self.worker_rate = poller.rate_per_second;
            self.limiter
                .set(self.operator_rate.or(self.worker_rate), now);
        }

        self.record_poller(&poller, limits, now);
        self.insert_poller(arrival, poller)
    }

    /// Takes the longest-waiting unversioned poller and a rate-limit token, if a new unversioned task would be given to that poller at once.
    pub fn reserve_poller(&mut self, limits: &Limits, now: Timestamp) -> Option<ReservedPoller> {
        let lane = self.lanes.get_mut(UNVERSIONED_LANE)?;
        if !lane.tasks.is_empty() || lane.waiting.is_empty() {
            return None;
        }
        // The task's fairness key is not known yet, so neither its key's token nor a permit can be taken.
        if self.key_limits.is_some() || self.permits.is_some() {
            return None;
        }

        let token = self.limiter.take(now)?;
        let (arrival, poller) = lane.waiting.pop_first()?;
        self.record_poller(&poller, limits, now);
        Some(ReservedPoller {
            arrival,
            poller,
            token,
        })
    }

    /// Refunds the rate-limit token of an unused reservation.
    pub fn refund_token(&mut self, token: &Token, now: Timestamp) {
        self.limiter.refund(token, now);
    }

    /// Puts a poller into the lane of its version. A poller whose reservation was unused passes its old `arrival`, and so keeps its position.
    pub fn insert_poller(&mut self, arrival: u64, poller: Poller) -> Place {
        let lane = self.lanes.open(poller.version());
        if let Some(lane) = self.lanes.get_mut(lane) {
            let replaced = lane.waiting.insert(arrival, poller);
            assert!(replaced.is_none(), "each poller has its own place in line");
        }
        Place { lane, arrival }
    }

    /// Counts tasks that were never in the queue, because they went to a reserved poller or were matched on another node.
    pub fn count_matches(&mut self, tasks: u32, now: Timestamp) {
        self.flows.add_and_dispatch(tasks, now);
        self.last_used = now;
    }

    /// The tasks dispatched per second, over the last 30 s.
    pub fn dispatch_rate(&self, now: Timestamp) -> f64 {
        self.flows.rates(now).dispatched
    }

    /// Sets the operator's rate limit. With `None`, the rate that workers request applies again.
    pub fn set_rate(&mut self, per_second: Option<f64>, now: Timestamp) {
        self.operator_rate = per_second;
        self.limiter
            .set(self.operator_rate.or(self.worker_rate), now);
    }

    /// Keeps a forward step of the clock from refilling the token buckets.
    pub fn clock_stepped(&mut self, by: Duration) {
        self.limiter.clock_stepped(by);
        if let Some(key_limits) = &mut self.key_limits {
            key_limits.clock_stepped(by);
        }
    }

    /// Sets the rate limit of a fairness key of weight 1, or removes that limit.
    pub fn set_key_rate(&mut self, per_second: Option<f64>) {
        // New limits start with full buckets, so an unchanged rate must keep the old ones.
        if per_second == self.key_limits.as_ref().map(KeyLimits::per_second) {
            return;
        }

        self.key_limits = per_second.map(KeyLimits::new);
        self.rebuild_key_heads();
    }

    /// Sets how many tasks may run at once, or removes that limit.
    ///
    /// `held` has the fairness key of each permit in use, and replaces the counts. With `None` the counts stay.
    pub fn set_concurrency(
        &mut self,
        limit: Option<Concurrency>,
        held: Option<&[u64]>,
        now: Timestamp,
    ) {
        self.last_used = now;

        if let Some(limit) = limit {
            let permits = self.permits.get_or_insert_default();
            permits.limit = limit;
            if let Some(keys) = held {
                permits.recount(keys);
            }
        } else {
            self.permits = None;
        }

        self.rebuild_key_heads();
    }

    /// Returns the permit of a task with this fairness key that no longer runs.
    pub fn return_permit(&mut self, key: u64) {
        self.change_permits(key, |permits| permits.give_back(key));
    }

    /// Applies `change` to the permits, if there is a concurrency limit. Then blocks or unblocks `key`, depending on whether it is at its limit.
    fn change_permits(&mut self, key: u64, change: impl FnOnce(&mut Permits)) {
        let Some(permits) = &mut self.permits else {
            return;
        };

        change(permits);
        if let Some(heads) = &mut self.heads {
            heads.set_blocked(key, permits.is_full(key));
        }
    }

    /// The number of fairness keys that are at their concurrency limit.
    pub fn full_key_count(&self) -> usize {
        self.permits.iter().flat_map(Permits::full_keys).count()
    }

    /// Rebuilds the index of each fairness key's first task after a limit has changed, or drops it if keys have no limit.
    /// Keys can have a rate limit, `key_limits`, and a concurrency limit, in `permits`. A key at the latter is blocked.
    fn rebuild_key_heads(&mut self) {
        let has_key_concurrency = self
            .permits
            .as_ref()
            .is_some_and(|permits| permits.limit.per_key.is_some());
        if self.key_limits.is_none() && !has_key_concurrency {
            self.heads = None;
            return;
        }

        let mut heads = KeyHeads::default();
        if let Some(permits) = &self.permits {
            for key in permits.full_keys() {
                heads.set_blocked(key, true);
            }
        }
        for lane in self.lanes.iter() {
            for (order, task) in &lane.tasks {
                heads.add(*order, task.fairness.key);
            }
        }
        self.heads = Some(heads);
    }

    /// Whether the queue or its fairness keys have a rate limit. A worker's rate of [`UNLIMITED_RATE`] or more is no limit.
    pub fn is_rate_limited(&self) -> bool {
        let is_limit = |rate: f64| self.operator_rate.is_some() || rate < UNLIMITED_RATE;
        self.limiter.per_second().is_some_and(is_limit) || self.key_limits.is_some()
    }

    /// The poller scaling decision for a poll that was answered after `waited`: −1, 0 or 1.
    pub fn advise(&mut self, waited: Duration, now: Timestamp) -> i32 {
        let mut backlog_age = self.backlog_age(now);

        // Nexus tasks have no rows, so they are no part of the backlog. The first task of each lane stands in for it.
        if self.kind == QueueKind::Nexus {
            for lane in self.lanes.iter() {
                if let Some(first) = lane.tasks.keys().next() {
                    backlog_age = backlog_age.max(now - first.created);
                }
            }
        }

        let rates = self.flows.rates(now);
        let pressure = Pressure {
            backlog_age,
            add_rate: rates.added,
            dispatch_rate: rates.dispatched,
        };
        self.advisor.advise(waited, &pressure, now)
    }

    /// Removes a poller whose poll ended without a task.
    pub fn remove_poller(&mut self, place: Place, limits: &Limits, now: Timestamp) {
        let poller = self
            .lanes
            .get_mut(place.lane)
            .and_then(|lane| lane.waiting.remove(&place.arrival));
        debug_assert!(
            poller.is_some(),
            "a poller is where the index of pollers says"
        );

        if let Some(poller) = poller {
            self.record_poller(&poller, limits, now);
        }
    }

    /// Records that a poller was seen now.
    fn record_poller(&mut self, poller: &Poller, limits: &Limits, now: Timestamp) {
        self.history.record(poller, limits, now);
        self.last_poller = Some(now);
        self.last_used = now;
    }

    /// Clears the poller history and removes all waiting pollers, whose ids it returns.
    pub fn forget_pollers(&mut self, now: Timestamp) -> Vec<PollerId> {
        self.history.clear();
        self.last_poller = None;
        self.last_used = now;
        self.lanes.take_pollers().map(|poller| poller.id).collect()
    }

    /// Leaves a worker out of the description until it polls again.
    pub fn forget_poller(&mut self, identity: &str) {
        self.history.forget(identity);
    }

    /// Finds the task to dispatch next, without changing anything.
    ///
    /// - `Some(Ok(_))`: this task can go now.
    /// - `Some(Err(_))`: a rate limit holds all tasks back until then.
    /// - `None`: no poller waits for any task that can get a permit of the concurrency limit.
    fn next_match(&self, now: Timestamp) -> Option<Result<Order, Ready>> {
        // A lane holds the tasks and pollers of one worker version. `first` is the next task if no limit applied.
        let first = self.lanes.next_match()?;

        let is_out_of_permits = self
            .permits
            .as_ref()
            .is_some_and(|permits| !permits.has_room());
        if is_out_of_permits {
            return None;
        }

        let ready = self.limiter.ready(now);
        if ready != Ready::Now {
            return Some(Err(ready));
        }

        let Some(heads) = &self.heads else {
            return Some(Ok(first));
        };

        // Fairness keys have limits, so `first` may have to wait. Choose among the first tasks of the keys that have a permit left.
        let mut candidates = heads
            .firsts()
            .filter(|(order, _)| self.lanes.has_pollers_in(order.lane));
        match &self.key_limits {
            Some(key_limits) => key_limits.first_ready(candidates, now),
            None => candidates.next().map(|(order, _)| Ok(order)),
        }
    }

    /// Takes the next task and its poller out of the queue, if there is such a pair and the limits allow it.
    pub fn take_match(&mut self, limits: &Limits, now: Timestamp) -> Option<Match> {
        let Ok(order) = self.next_match(now)? else {
            sometimes!("matching: task held back by the rate limit");
            self.last_limited = Some(now);
            return None;
        };
        sometimes!(
            self.backlog
                .range(order.priority + 1..)
                .any(|(_, tasks)| !tasks.is_empty()),
            "matching: task overtakes a lower priority"
        );

        let lane = self.lanes.get_mut(order.lane)?;
        let version = lane.version;
        let (_, poller) = lane.waiting.pop_first()?;
        debug_assert_eq!(
            poller.version(),
            version,
            "a task only goes to a poller of its version"
        );

        let mut task_id = order.id;
        let mut task = self.drop_task(&order)?;

        // A pass is a task's place in the fair order. Passes are assigned in the order of offers, and shards offer
        // their tasks one after the other. So a turn belongs to a key, not to a task: the key's oldest task goes now,
        // and the task whose turn it was returns to the queue with that one's pass.
        let mut postponed = None;
        if let Some(older) = self.older_of_key(&order, task.fairness.key) {
            sometimes!("fairness: turn given to an older task of its key");
            let new_order = Order {
                pass: older.pass,
                ..order
            };
            self.insert_task(new_order, task);
            postponed = Some(new_order);

            task_id = older.id;
            task = self.drop_task(&older)?;
        }

        if let Some(turns) = self.turns.get_mut(&order.priority) {
            turns.reach(order.pass);
        }
        if !task.query {
            self.flows.dispatch(version, now);
        }
        self.charge_limits(task.fairness, now);
        self.record_poller(&poller, limits, now);

        Some(Match {
            task: task_id,
            poller: poller.id,
            postponed,
        })
    }

    /// Charges a dispatched task to the queue's rate limit, to that of its fairness key, and to the concurrency limit.
    fn charge_limits(&mut self, fairness: Fairness, now: Timestamp) {
        self.limiter.spend(now);
        if let Some(key_limits) = &mut self.key_limits {
            key_limits.spend(fairness, now);
        }
        self.change_permits(fairness.key, |permits| permits.take(fairness.key));
    }

    /// Takes the first sticky task out of the queue, if the queue's worker is gone.
    pub fn take_unavailable(&mut self, limits: &Limits, now: Timestamp) -> Option<TaskId> {
        let order = *self.sticky.first()?;
        if self.has_recent_poller(limits, now) {
            return None;
        }

        sometimes!("matching: sticky queue has no poller");
        self.drop_task(&order);
        Some(order.id)
    }

    /// The pollers that wait, in all lanes.
    pub fn waiting(&self) -> impl Iterator<Item = &Poller> {
        self.lanes.iter().flat_map(|lane| lane.waiting.values())
    }

    /// Whether a poller waits now, or was seen within the sticky window.
    pub fn has_recent_poller(&self, limits: &Limits, now: Timestamp) -> bool {
        self.lanes.has_pollers()
            || self
                .last_poller
                .is_some_and(|at| at + limits.sticky_window > now)
    }

    /// The next time at which the queue changes by itself, without an event.
    pub fn deadline(&self, limits: &Limits, now: Timestamp) -> Option<Timestamp> {
        match (self.lanes.has_tasks(), self.lanes.has_pollers()) {
            // The empty queue can be forgotten, unless it counts permits.
            (false, false) if self.permits.is_none() => Some(self.last_used + limits.queue_idle),
            // The worker of the sticky tasks counts as gone.
            (true, false) if !self.sticky.is_empty() => {
                self.last_poller.map(|at| at + limits.sticky_window)
            }
            // A rate limit lets the next task go.
            (true, true) => match self.next_match(now)? {
                Err(Ready::At(at)) => Some(at),
                Ok(_) | Err(Ready::Now | Ready::Never) => None,
            },
            _ => None,
        }
    }

    /// Whether the queue has been empty and unused for long enough to be dropped. One with a concurrency limit stays, to keep its counts.
    pub fn is_forgettable(&self, limits: &Limits, now: Timestamp) -> bool {
        self.permits.is_none()
            && !self.lanes.has_tasks()
            && !self.lanes.has_pollers()
            && self.last_used + limits.queue_idle <= now
    }

    /// The number of waiting tasks, without queries.
    pub fn backlog_count(&self) -> usize {
        self.backlog.values().map(BTreeSet::len).sum()
    }

    /// The queue's recent pollers, backlog, rates and rate limit.
    pub fn describe(&self, limits: &Limits, now: Timestamp) -> QueueInfo {
        let rates = self.flows.rates(now);
        QueueInfo {
            pollers: self.history.list(limits, now),
            backlog_count: self.backlog_count() as i64,
            backlog_age: self.backlog_age(now),
            backlog_by_priority: self.backlog_by_priority(now),
            add_rate: rates.added,
            dispatch_rate: rates.dispatched,
            rate_limit: self.limiter.per_second(),
            rate_set_by_people: self.operator_rate.is_some(),
            is_limiting: self.is_limiting(now),
        }
    }

    /// The backlog and rates of one worker version, without pollers and the rate limit. Visits each task of that version.
    pub fn describe_version(&self, version: VersionKey, now: Timestamp) -> QueueInfo {
        // The number of tasks and the age of the oldest, by priority.
        let mut backlog: BTreeMap<i32, (i64, Duration)> = BTreeMap::new();
        if let Some(lane) = self.lanes.of(version) {
            for (order, task) in &lane.tasks {
                if task.query {
                    continue;
                }
                let (count, age) = backlog.entry(i32::from(order.priority)).or_default();
                *count += 1;
                *age = (*age).max(now - order.created);
            }
        }

        let backlog_count = backlog.values().map(|(count, _)| count).sum();
        let backlog_age = backlog.values().map(|(_, age)| *age).max();
        let rates = self.flows.rates_of(version, now);
        QueueInfo {
            backlog_count,
            backlog_age: backlog_age.unwrap_or_default(),
            backlog_by_priority: backlog
                .into_iter()
                .map(|(priority, (count, age))| (priority, count, age))
                .collect(),
            add_rate: rates.added,
            dispatch_rate: rates.dispatched,
            is_limiting: self.is_limiting(now),
            ..QueueInfo::default()
        }
    }

    /// Whether a rate limit keeps a task from a waiting poller now, or did so within [`LIMITING_SHOWN`].
    fn is_limiting(&self, now: Timestamp) -> bool {
        self.last_limited
            .is_some_and(|at| now - at < LIMITING_SHOWN.get())
            || matches!(self.next_match(now), Some(Err(_)))
    }

    /// The age of the oldest waiting task that is not a query, or zero if there is none.
    pub fn backlog_age(&self, now: Timestamp) -> Duration {
        self.backlog
            .values()
            .map(|tasks| oldest_age(tasks, now))
            .max()
            .unwrap_or_default()
    }

    /// Each priority that has a backlog, with the number of its tasks and the age of the oldest.
    fn backlog_by_priority(&self, now: Timestamp) -> Vec<(i32, i64, Duration)> {
        let levels = self.backlog.iter().filter(|(_, tasks)| !tasks.is_empty());
        levels
            .map(|(priority, tasks)| {
                (
                    i32::from(*priority),
                    tasks.len() as i64,
                    oldest_age(tasks, now),
                )
            })
            .collect()
    }
}

/// The age of the oldest of `tasks`. It is zero if there is none, and never negative.
fn oldest_age(tasks: &BTreeSet<(Timestamp, TaskId)>, now: Timestamp) -> Duration {
    tasks.first().map_or(Duration::ZERO, |(created, _)| {
        (now - *created).max(Duration::ZERO)
    })
}
