//! One queue: its tasks in order, its pollers in line, and what is remembered of both.
//!
//! It does nothing by itself. [`crate::Matching`] knows in which queue each task and poller is, and after every change takes out the pairs that
//! can be matched. So a queue holds tasks and pollers at the same time only if a limit makes the tasks wait, or if they are for workers
//! of other versions (`lanes`).

use std::collections::{BTreeMap, BTreeSet};

use mainstay_base::limits::{PRIORITY_LEVELS, PRIORITY_LEVELS_CEILING};
use mainstay_base::{Duration, Knob, Timestamp, sometimes};

use crate::fairness::Turns;
use crate::flow::Flows;
use crate::key_heads::KeyHeads;
use crate::key_limits::KeyLimits;
use crate::lanes::{LaneNumber, Lanes, Place};
use crate::limiter::{Limiter, Ready, Token};
use crate::permits::Permits;
use crate::pollers::PollerHistory;
use crate::scaling::{Advisor, Pressure};
use crate::types::{
    Concurrency, Fairness, Limits, Poller, PollerId, QueueInfo, QueueKind, Task, TaskId, VersionKey,
};

/// As long as the window of the rates beside it.
const LIMITING_SHOWN: Knob<Duration> = Knob::new(
    "matching queue: limiting shown",
    Duration::from_secs(30),
    &[Duration::from_secs(5)],
);
/// The rate that workers of Go's SDK ask for if their user has set none.
const UNLIMITED_RATE: f64 = 100_000.0;

/// The priority of a task that asks for this one, where there are so many levels. 0 asks for the middle one.
#[must_use]
pub fn effective_priority(asked: i32, levels: i32) -> i32 {
    if asked == 0 {
        (levels + 1) / 2
    } else {
        asked.min(levels).max(1)
    }
}

/// A task's place in its queue: priority, then turn, then age, then id. Its lane decides nothing, since ids are unique.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Order {
    priority: u8,
    pass: u64,
    created: Timestamp,
    sequence: u64,
    pub id: TaskId,
    pub lane: LaneNumber,
}

impl Order {
    fn of(task: &Task, lane: LaneNumber, turns: &mut BTreeMap<u8, Turns>) -> Self {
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

    fn in_key(&self, key: u64) -> KeyOrder {
        (key, self.lane, Self { pass: 0, ..*self })
    }
}

/// A task's place among those of its fairness key and lane: priority, then age.
type KeyOrder = (u64, LaneNumber, Order);

pub struct Match {
    pub task: TaskId,
    pub poller: PollerId,
    /// The new place of a task that has given its turn to an older one of its key.
    pub postponed: Option<Order>,
}

/// What a queue must know of a task beyond its place.
#[derive(Clone, Copy)]
pub struct TaskTraits {
    sticky: bool,
    query: bool,
    fairness: Fairness,
}

pub struct Queue {
    kind: QueueKind,
    lanes: Lanes,
    turns: BTreeMap<u8, Turns>,
    /// The pass of each task.
    by_key: BTreeMap<KeyOrder, u64>,
    /// The tasks that may become unavailable.
    sticky: BTreeSet<Order>,
    /// Tasks of each priority that are no queries, oldest first.
    backlog: BTreeMap<u8, BTreeSet<(Timestamp, TaskId)>>,
    history: PollerHistory,
    last_poller: Option<Timestamp>,
    last_used: Timestamp,
    limiter: Limiter,
    /// The rate that an operator set. It counts instead of the one that workers ask for.
    own_rate: Option<f64>,
    asked_rate: Option<f64>,
    key_limits: Option<KeyLimits>,
    permits: Option<Permits>,
    /// Only while keys have a limit of either kind.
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
            own_rate: None,
            asked_rate: None,
            key_limits: None,
            permits: None,
            heads: None,
            last_limited: None,
            advisor: Advisor::new(now),
            flows: Flows::new(now),
        }
    }

    pub fn add_task(&mut self, task: Task, now: Timestamp) -> Order {
        let lane = self.lanes.open(task.version);
        let order = Order::of(&task, lane, &mut self.turns);
        self.insert_task(
            order,
            TaskTraits {
                sticky: task.sticky,
                query: task.query,
                fairness: task.fairness,
            },
        );
        if !task.query {
            self.flows.add(task.version, now);
        }
        self.last_used = now;
        order
    }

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
            self.backlog
                .entry(order.priority)
                .or_default()
                .insert((order.created, order.id));
        }
        self.by_key
            .insert(order.in_key(task.fairness.key), order.pass);
        self.heads
            .iter_mut()
            .for_each(|heads| heads.add(order, task.fairness.key));
    }

    /// Passes are given in the order of offers, and shards offer their tasks one after the other. So a turn is for a key, not for a task.
    fn older_of_key(&self, turn: &Order, key: u64) -> Option<Order> {
        let first = Order {
            created: Timestamp::from_nanos(i64::MIN),
            sequence: 0,
            id: 0,
            ..*turn
        };
        let ((.., oldest), pass) = self
            .by_key
            .range(first.in_key(key)..turn.in_key(key))
            .next()?;
        Some(Order {
            pass: *pass,
            ..*oldest
        })
    }

    pub fn remove_task(&mut self, order: &Order, now: Timestamp) {
        self.last_used = now;
        let removed = self.drop_task(order);
        assert!(removed.is_some(), "a task is where the index of tasks says");
    }

    fn drop_task(&mut self, order: &Order) -> Option<TaskTraits> {
        let held = self.lanes.get_mut(order.lane)?.tasks.remove(order)?;
        self.by_key.remove(&order.in_key(held.fairness.key));
        if held.sticky {
            let was_listed = self.sticky.remove(order);
            assert!(was_listed, "every sticky task is in the sticky set");
        }
        if !held.query {
            let was_counted = self
                .backlog
                .entry(order.priority)
                .or_default()
                .remove(&(order.created, order.id));
            assert!(
                was_counted,
                "the backlog counts every task that is not a query"
            );
        }
        self.heads
            .iter_mut()
            .for_each(|heads| heads.remove(order, held.fairness.key));
        Some(held)
    }

    /// `number`: lower ones have waited longer.
    pub fn add_poller(
        &mut self,
        number: u64,
        poller: Poller,
        limits: &Limits,
        now: Timestamp,
    ) -> Place {
        if self.kind == QueueKind::Activity {
            self.asked_rate = poller.rate_per_second;
            self.limiter.set(self.own_rate.or(self.asked_rate), now);
        }
        self.note(&poller, limits, now);
        self.return_poller(number, poller)
    }

    /// Takes the poller without a version that has waited longest, if a task without one that came now would be given to it at once.
    /// That takes a token of the rate limit. Limits of fairness keys rule it out, since the task's key is not known, and so does a concurrency limit.
    pub fn take_poller(&mut self, limits: &Limits, now: Timestamp) -> Option<(u64, Poller, Token)> {
        let lane = self.lanes.get_mut(0)?;
        if !lane.tasks.is_empty()
            || lane.waiting.is_empty()
            || self.key_limits.is_some()
            || self.permits.is_some()
        {
            return None;
        }
        let token = self.limiter.take(now)?;
        let (number, poller) = lane.waiting.pop_first()?;
        self.note(&poller, limits, now);
        Some((number, poller, token))
    }

    /// The token of a poller that was taken for nothing.
    pub fn return_token(&mut self, token: &Token, now: Timestamp) {
        self.limiter.give_back(token, now);
    }

    /// A poller that was taken for nothing waits again.
    pub fn return_poller(&mut self, number: u64, poller: Poller) -> Place {
        let lane = self.lanes.open(poller.version());
        if let Some(lane) = self.lanes.get_mut(lane) {
            let replaced = lane.waiting.insert(number, poller);
            assert!(replaced.is_none(), "each poller has its own place in line");
        }
        Place { lane, number }
    }

    /// Counts a task that went to a reserved poller and was never in the queue.
    pub fn count_matches(&mut self, tasks: u32, now: Timestamp) {
        self.flows.pass(tasks, now);
        self.last_used = now;
    }

    pub fn dispatch_rate(&self, now: Timestamp) -> f64 {
        self.flows.rates(now).dispatched
    }

    /// Sets the rate that people want, or lets workers decide again.
    pub fn set_rate(&mut self, per_second: Option<f64>, now: Timestamp) {
        self.own_rate = per_second;
        self.limiter.set(self.own_rate.or(self.asked_rate), now);
    }

    pub fn clock_stepped(&mut self, by: Duration) {
        self.limiter.clock_stepped(by);
        self.key_limits
            .iter_mut()
            .for_each(|limits| limits.clock_stepped(by));
    }

    /// Sets the rate of each fairness key of weight 1, or removes that limit.
    pub fn set_key_rate(&mut self, per_second: Option<f64>) {
        if per_second == self.key_limits.as_ref().map(KeyLimits::per_second) {
            return;
        }
        self.key_limits = per_second.map(KeyLimits::new);
        self.index_keys();
    }

    /// Sets how many tasks may run at once, or removes that limit. `held`: the keys of all permits in use, if they are to be counted anew.
    pub fn set_concurrency(
        &mut self,
        limit: Option<Concurrency>,
        held: Option<&[u64]>,
        now: Timestamp,
    ) {
        self.last_used = now;
        self.permits = limit.map(|limit| {
            let mut permits = self.permits.take().unwrap_or_default();
            permits.limit = limit;
            held.into_iter().for_each(|keys| permits.recount(keys));
            permits
        });
        self.index_keys();
    }

    pub fn return_permit(&mut self, key: u64) {
        self.change_permits(key, |permits| permits.give_back(key));
    }

    fn change_permits(&mut self, key: u64, change: impl FnOnce(&mut Permits)) {
        if let Some(permits) = &mut self.permits {
            change(permits);
            self.heads
                .iter_mut()
                .for_each(|heads| heads.set_blocked(key, permits.is_full(key)));
        }
    }

    /// Fairness keys that have all their permits.
    pub fn full_key_count(&self) -> usize {
        self.permits.iter().flat_map(Permits::full_keys).count()
    }

    fn index_keys(&mut self) {
        let is_limited = self.key_limits.is_some()
            || self
                .permits
                .as_ref()
                .is_some_and(|it| it.limit.per_key.is_some());
        self.heads = is_limited.then(|| {
            let mut heads = KeyHeads::default();
            self.permits
                .iter()
                .flat_map(Permits::full_keys)
                .for_each(|key| heads.set_blocked(key, true));
            self.lanes
                .iter()
                .flat_map(|lane| &lane.tasks)
                .for_each(|(order, held)| heads.add(*order, held.fairness.key));
            heads
        });
    }

    pub fn is_rate_limited(&self) -> bool {
        let is_limit = |rate: f64| self.own_rate.is_some() || rate < UNLIMITED_RATE;
        self.limiter.asked().is_some_and(is_limit) || self.key_limits.is_some()
    }

    pub fn advise(&mut self, waited: Duration, now: Timestamp) -> i32 {
        let rates = self.flows.rates(now);
        // Nexus tasks have no rows, so they are no part of the backlog.
        let firsts = self
            .lanes
            .iter()
            .filter(|_| self.kind == QueueKind::Nexus)
            .filter_map(|lane| lane.tasks.keys().next());
        let backlog_age = firsts
            .map(|first| now - first.created)
            .fold(self.backlog_age(now), Duration::max);
        let pressure = Pressure {
            backlog_age,
            add_rate: rates.added,
            dispatch_rate: rates.dispatched,
        };
        self.advisor.advise(waited, &pressure, now)
    }

    pub fn remove_poller(&mut self, place: Place, limits: &Limits, now: Timestamp) {
        let poller = self
            .lanes
            .get_mut(place.lane)
            .and_then(|lane| lane.waiting.remove(&place.number));
        debug_assert!(
            poller.is_some(),
            "a poller is where the index of pollers says"
        );
        if let Some(poller) = poller {
            self.note(&poller, limits, now);
        }
    }

    fn note(&mut self, poller: &Poller, limits: &Limits, now: Timestamp) {
        self.history.note(poller, limits, now);
        self.last_poller = Some(now);
        self.last_used = now;
    }

    /// Forgets who polled; returns those that still waited.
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

    /// The task that goes now, or when the rate limits let one go. None if no poller waits for any task that can have a permit.
    fn next_match(&self, now: Timestamp) -> Option<Result<Order, Ready>> {
        let first = self.lanes.next_match()?;
        if self
            .permits
            .as_ref()
            .is_some_and(|permits| !permits.has_room())
        {
            return None;
        }
        match (self.limiter.ready(now), &self.heads) {
            (Ready::Now, None) => Some(Ok(first)),
            (Ready::Now, Some(heads)) => {
                let mut firsts = heads
                    .firsts()
                    .filter(|(order, _)| self.lanes.has_pollers_in(order.lane));
                match &self.key_limits {
                    Some(limits) => limits.next(firsts, now),
                    None => firsts.next().map(|(order, _)| Ok(order)),
                }
            }
            (later, _) => Some(Err(later)),
        }
    }

    /// The next pair, if there is one and the rate allows it.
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
        let (version, (_, poller)) = (lane.version, lane.waiting.pop_first()?);
        debug_assert_eq!(
            poller.version(),
            version,
            "a task only goes to a poller of its version"
        );
        let mut held = self.drop_task(&order)?;
        let older = self.older_of_key(&order, held.fairness.key);
        let postponed = older.map(|older| Order {
            pass: older.pass,
            ..order
        });
        if let Some((older, postponed)) = older.zip(postponed) {
            sometimes!("fairness: turn given to an older task of its key");
            self.insert_task(postponed, held);
            held = self.drop_task(&older)?;
        }
        if let Some(turns) = self.turns.get_mut(&order.priority) {
            turns.reach(order.pass);
        }
        if !held.query {
            self.flows.dispatch(version, now);
        }
        self.limiter.spend(now);
        self.key_limits
            .iter_mut()
            .for_each(|limits| limits.spend(held.fairness, now));
        self.change_permits(held.fairness.key, |permits| permits.take(held.fairness.key));
        self.note(&poller, limits, now);
        Some(Match {
            task: older.unwrap_or(order).id,
            poller: poller.id,
            postponed,
        })
    }

    /// The next sticky task whose worker is gone.
    pub fn take_unavailable(&mut self, limits: &Limits, now: Timestamp) -> Option<TaskId> {
        let order = *self.sticky.first()?;
        if self.has_recent_poller(limits, now) {
            return None;
        }
        sometimes!("matching: sticky queue has no poller");
        self.drop_task(&order);
        Some(order.id)
    }

    pub fn waiting(&self) -> impl Iterator<Item = &Poller> {
        self.lanes.iter().flat_map(|lane| lane.waiting.values())
    }

    pub fn has_recent_poller(&self, limits: &Limits, now: Timestamp) -> bool {
        self.lanes.has_pollers()
            || self
                .last_poller
                .is_some_and(|at| at + limits.sticky_window > now)
    }

    /// The next time at which something changes here though no event comes: the rate limit lets a task go, a sticky worker counts as gone, or
    /// the empty queue can be forgotten.
    pub fn deadline(&self, limits: &Limits, now: Timestamp) -> Option<Timestamp> {
        match (self.lanes.has_tasks(), self.lanes.has_pollers()) {
            (false, false) if self.permits.is_none() => Some(self.last_used + limits.queue_idle),
            (true, false) if !self.sticky.is_empty() => {
                self.last_poller.map(|at| at + limits.sticky_window)
            }
            (true, true) => match self.next_match(now)? {
                Err(Ready::At(at)) => Some(at),
                Ok(_) | Err(Ready::Now | Ready::Never) => None,
            },
            _ => None,
        }
    }

    pub fn is_forgettable(&self, limits: &Limits, now: Timestamp) -> bool {
        self.permits.is_none()
            && !self.lanes.has_tasks()
            && !self.lanes.has_pollers()
            && self.last_used + limits.queue_idle <= now
    }

    pub fn backlog_count(&self) -> usize {
        self.backlog.values().map(BTreeSet::len).sum()
    }

    pub fn describe(&self, limits: &Limits, now: Timestamp) -> QueueInfo {
        let rates = self.flows.rates(now);
        QueueInfo {
            pollers: self.history.list(limits, now),
            backlog_count: self.backlog_count() as i64,
            backlog_age: self.backlog_age(now),
            backlog_by_priority: self.backlog_by_priority(now),
            add_rate: rates.added,
            dispatch_rate: rates.dispatched,
            rate_limit: self.limiter.asked(),
            rate_set_by_people: self.own_rate.is_some(),
            is_limiting: self.is_limiting(now),
        }
    }

    /// The backlog of one version's workers, its rates, and nothing else. Looks at each task.
    pub fn describe_version(&self, version: VersionKey, now: Timestamp) -> QueueInfo {
        let mut waiting: BTreeMap<i32, (i64, Duration)> = BTreeMap::new();
        let tasks = self
            .lanes
            .of(version)
            .into_iter()
            .flat_map(|lane| &lane.tasks);
        for (order, _) in tasks.filter(|(_, held)| !held.query) {
            let (count, age) = waiting.entry(i32::from(order.priority)).or_default();
            (*count, *age) = (*count + 1, (*age).max(now - order.created));
        }
        let rates = self.flows.rates_of(version, now);
        QueueInfo {
            backlog_count: waiting.values().map(|(count, _)| count).sum(),
            backlog_age: waiting
                .values()
                .map(|(_, age)| *age)
                .max()
                .unwrap_or_default(),
            backlog_by_priority: waiting
                .into_iter()
                .map(|(priority, (count, age))| (priority, count, age))
                .collect(),
            add_rate: rates.added,
            dispatch_rate: rates.dispatched,
            is_limiting: self.is_limiting(now),
            ..QueueInfo::default()
        }
    }

    fn is_limiting(&self, now: Timestamp) -> bool {
        self.last_limited
            .is_some_and(|at| now - at < LIMITING_SHOWN.get())
            || matches!(self.next_match(now), Some(Err(_)))
    }

    pub fn backlog_age(&self, now: Timestamp) -> Duration {
        self.backlog
            .values()
            .map(|tasks| age(tasks, now))
            .max()
            .unwrap_or_default()
    }

    fn backlog_by_priority(&self, now: Timestamp) -> Vec<(i32, i64, Duration)> {
        let levels = self.backlog.iter().filter(|(_, tasks)| !tasks.is_empty());
        levels
            .map(|(priority, tasks)| (i32::from(*priority), tasks.len() as i64, age(tasks, now)))
            .collect()
    }
}

/// Of the oldest task.
fn age(tasks: &BTreeSet<(Timestamp, TaskId)>, now: Timestamp) -> Duration {
    tasks.first().map_or(Duration::ZERO, |(created, _)| {
        (now - *created).max(Duration::ZERO)
    })
}
