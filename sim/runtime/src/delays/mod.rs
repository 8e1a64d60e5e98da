//! Scheduling delays: a task of a server that is ready to run may have to wait, as if its thread had lost its core.
//!
//! On the simulator's one thread a ready task runs at once, and its work takes no time. So two tasks that are woken
//! together always finish before the next packet arrives, and most races between them never happen. A [`Plan`] opens
//! those windows in three ways, none of which knows anything about the code that it delays:
//!
//! - Any task may be delayed before any poll.
//! - The tasks of some *places* are delayed much more often. A place is the function whose future was spawned.
//! - Rows that a task reads or writes take time, which passes before the task is polled again.
//!
//! A poll itself is never interrupted. Oracles of time ask [`injected`] how much delay they must allow for.

mod places;
mod record;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use madsim::task::NodeId;
use mainstay_base::Prng;

use crate::tasks::DroppedOnlyInTasks;
use crate::{Sleep, trace};
pub use places::Places;
use record::Intervals;
pub use record::Summary;

/// No single delay is longer, however many rows a task has touched.
pub const DELAY_MAX: Duration = Duration::from_secs(1);

/// A large row counts as one more row for each so many bytes.
const BYTES_PER_ROW: u64 = 1_024;

/// Which tasks of a run are delayed, and for how long.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Plan {
    /// No delay begins after this time, so that every run ends on a cluster that owes its usual bounds.
    pub until: Duration,
    /// The delays of every task.
    pub any_task: Option<Rule>,
    /// The places whose tasks are slow.
    pub slow_places: Places,
    /// The delays of those tasks.
    pub slow_task: Option<Rule>,
    /// A younger task is not slow, whatever its place. That spares the tasks of requests, so that work goes on at full
    /// speed while a background task is late.
    pub slow_from_age: Duration,
    /// In the long run, a task spends at most one part in so many of its time in drawn delays. A busy task would never
    /// catch up otherwise. This is the rate of a token bucket that each task has.
    pub time_share: u32,
    /// The size of that bucket: a task that has rested may be delayed so much in a row before its share counts.
    pub burst: Duration,
    /// How long it takes to read or write one row.
    pub row_time: Duration,
}

/// How often a task is delayed, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// One poll in so many is delayed.
    pub one_in: u64,
    /// The lower end of the delays.
    pub shortest: Duration,
    /// The upper end. Between the two, each order of magnitude is equally likely.
    pub longest: Duration,
}

impl Rule {
    /// Draws the delay before one poll, if it has one.
    fn draw(self, prng: &mut Prng) -> Option<Duration> {
        if prng.below(self.one_in) != 0 {
            return None;
        }

        // The distribution is log-uniform. It is computed with integers, which every platform rounds alike.
        let longest = self.longest.min(DELAY_MAX).as_nanos() as u64;
        let shortest = (self.shortest.as_nanos() as u64).max(1);
        let octaves = (longest / shortest).max(1).ilog2();
        let upper = longest >> prng.below(octaves.into());
        Some(Duration::from_nanos(upper - prng.below(upper / 2)))
    }
}

/// The delays of the run on this thread.
struct Injector {
    plan: Plan,
    machines: BTreeSet<NodeId>,
    /// A generator of its own, so that a poll without a delay draws nothing from the run's.
    prng: Prng,
    /// The index in `places` of each type of future, by the address and length of its name. Names are long.
    place_of_type: BTreeMap<(usize, usize), usize>,
    places: Vec<Summary>,
    intervals: Intervals,
}

thread_local! {
    static INJECTOR: RefCell<Option<Injector>> = const { RefCell::new(None) };
    /// The rows that the running task or disk operation has touched.
    static ROWS: Cell<u64> = const { Cell::new(0) };
    /// Until when the running task is to hang, once its poll has ended.
    static HANG_UNTIL: Cell<Option<Duration>> = const { Cell::new(None) };
}

impl Injector {
    /// Whether delays may still begin on the machine whose task runs.
    fn is_active_here(&self) -> bool {
        self.machines.contains(&madsim::plugin::node()) && trace::now() < self.plan.until
    }

    /// Returns the index of the place that a type of future belongs to.
    fn place_of(&mut self, type_name: &'static str) -> usize {
        let key = (type_name.as_ptr().addr(), type_name.len());
        if let Some(index) = self.place_of_type.get(&key) {
            return *index;
        }

        let name = places::name_of(type_name);
        let known = self.places.iter().position(|place| place.place == name);
        let index = known.unwrap_or_else(|| {
            self.places.push(Summary {
                is_slow: self.plan.slow_places.contains(&name),
                place: name,
                ..Summary::default()
            });
            self.places.len() - 1
        });

        self.place_of_type.insert(key, index);
        index
    }

    /// Draws the delay before a poll of a task of this place and age.
    fn draw(&mut self, place: usize, age: Duration) -> Option<Duration> {
        let is_slow = self.places[place].is_slow && age >= self.plan.slow_from_age;
        let slow_rule = self.plan.slow_task.filter(|_| is_slow);
        [slow_rule, self.plan.any_task]
            .into_iter()
            .flatten()
            .find_map(|rule| rule.draw(&mut self.prng))
    }

    /// Returns how long it takes to read or write so many rows.
    fn time_of_rows(&self, rows: u64) -> Duration {
        let rows = u32::try_from(rows).unwrap_or(u32::MAX);
        self.plan.row_time.saturating_mul(rows).min(DELAY_MAX)
    }
}

/// Delays the tasks that these machines spawn from now on. `seed` decides which polls are hit.
pub fn begin(plan: Plan, seed: u64, machines: impl IntoIterator<Item = NodeId>) {
    INJECTOR.set(Some(Injector {
        plan,
        machines: machines.into_iter().collect(),
        prng: Prng::new(seed.into()),
        place_of_type: BTreeMap::new(),
        places: Vec::new(),
        intervals: Intervals::default(),
    }));
}

/// Ends the delays of a run, and returns a summary for each place.
pub(crate) fn end() -> Vec<Summary> {
    INJECTOR
        .take()
        .map(|injector| injector.places)
        .unwrap_or_default()
}

/// Returns for how much of a span at least one task was being delayed. Delays that overlap count once.
#[must_use]
pub fn injected(span: Range<Duration>) -> Duration {
    INJECTOR.with_borrow(|injector| {
        injector
            .as_ref()
            .map_or(Duration::ZERO, |injector| injector.intervals.within(&span))
    })
}

/// Keeps the running task from being polled before `until`, as if its thread were blocked. That is a fault and not a
/// delay: it needs no plan, and no oracle allows for it.
pub fn hang_running_task(until: Duration) {
    HANG_UNTIL.set(Some(until));
}

/// Charges the running task or disk operation for so many rows.
pub fn charge_rows(rows: u64) {
    ROWS.set(ROWS.get().saturating_add(rows));
}

/// Charges the running task or disk operation for one access of this size.
pub(crate) fn charge_bytes(bytes: u64) {
    charge_rows(1 + bytes / BYTES_PER_ROW);
}

/// Runs an operation that a real server gives to another thread, and returns when the time for its rows has passed.
pub(crate) async fn run_blocking<T>(operation: impl FnOnce() -> T) -> T {
    let rows_of_task = ROWS.replace(0);
    let result = operation();
    let rows = ROWS.replace(rows_of_task);

    let delay = begin_blocking_delay(rows);
    if !delay.is_zero() {
        Sleep::exact(delay).await;
    }
    result
}

/// Returns how long a blocking operation on so many rows takes, and records that as a delay.
fn begin_blocking_delay(rows: u64) -> Duration {
    INJECTOR.with_borrow_mut(|injector| {
        let Some(injector) = injector else {
            return Duration::ZERO;
        };
        let delay = injector.time_of_rows(rows);
        if delay.is_zero() || !injector.is_active_here() {
            return Duration::ZERO;
        }

        let now = trace::now();
        injector.intervals.add(now..now + delay);
        delay
    })
}

/// Subjects a future to the delays although it is not spawned through the runtime, such as the main task of a process.
pub fn delayed<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let mut future = DroppedOnlyInTasks::new(Box::pin(future));

    async move {
        let mut gate = Gate::new(std::any::type_name::<F>());
        poll_fn(|context| gate.poll(context, future.as_pinned())).await
    }
}

/// Stands between the executor and the future of one task, and decides when a poll gets through.
pub(crate) struct Gate {
    /// The index of the task's place. None if the task is never delayed, or no longer.
    place: Option<usize>,
    spawned_at: Duration,
    /// The delay that the task is in.
    sleep: Option<Sleep>,
    /// When the rows of the last poll are paid for.
    busy_until: Duration,
    /// When the task's token bucket is full again.
    refilled_at: Duration,
}

impl Gate {
    /// Makes the gate of a task of the current machine, whose future has a type of this name.
    pub(crate) fn new(type_name: &'static str) -> Self {
        let place = INJECTOR.with_borrow_mut(|injector| {
            let injector = injector.as_mut()?;
            injector
                .is_active_here()
                .then(|| injector.place_of(type_name))
        });

        Self {
            place,
            spawned_at: place.map_or(Duration::ZERO, |_| trace::now()),
            sleep: None,
            busy_until: Duration::ZERO,
            refilled_at: Duration::ZERO,
        }
    }

    /// Polls the future, unless the task must wait. Wake-ups during a delay are not lost, since a poll always follows
    /// it.
    pub(crate) fn poll<F: Future + ?Sized>(
        &mut self,
        context: &mut Context<'_>,
        future: Pin<&mut F>,
    ) -> Poll<F::Output> {
        if let Some(place) = self.place.filter(|_| self.sleep.is_none()) {
            self.sleep = self.begin_delay(place).map(Sleep::exact);
        }
        if let Some(sleep) = &mut self.sleep {
            ready!(Pin::new(sleep).poll(context));
            self.sleep = None;
        }

        // Rows that a poll reads or writes cost simulated time, which passes before the next poll. Rows that were
        // counted before this poll belong to tasks without a gate.
        ROWS.set(0);
        let result = future.poll(context);
        self.note_rows(ROWS.take());

        // A fault may have asked during the poll that this task hangs.
        if let Some(until) = HANG_UNTIL.take() {
            self.sleep = Some(Sleep::exact(until.saturating_sub(trace::now())));
        }
        result
    }

    /// Decides how long the task waits before this poll, and records that. `None` if it need not wait. `place`
    /// identifies the function whose future was spawned.
    fn begin_delay(&mut self, place: usize) -> Option<Duration> {
        INJECTOR.with_borrow_mut(|injector| {
            let injector = injector.as_mut()?;
            let now = trace::now();
            if now >= injector.plan.until {
                self.place = None;
                return None;
            }

            // The task waits until the rows that its last poll touched are paid for, or for a random delay if that is
            // longer. A token bucket, which is full again at `refilled_at`, limits the share of its time that random
            // delays take.
            let mut delay = self.busy_until.saturating_sub(now);
            let share = injector.plan.time_share;
            let has_tokens =
                self.refilled_at.saturating_sub(now) <= injector.plan.burst.saturating_mul(share);
            if has_tokens && let Some(drawn) = injector.draw(place, now - self.spawned_at) {
                self.refilled_at = self.refilled_at.max(now) + drawn * share;
                delay = delay.max(drawn);
            }
            if delay.is_zero() {
                return None;
            }

            injector.intervals.add(now..now + delay);
            injector.places[place].add(delay);
            Some(delay)
        })
    }

    /// Makes the next poll wait for the time of the rows that this one has touched.
    fn note_rows(&mut self, rows: u64) {
        if rows == 0 || self.place.is_none() {
            return;
        }
        INJECTOR.with_borrow(|injector| {
            if let Some(injector) = injector {
                self.busy_until = trace::now() + injector.time_of_rows(rows);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drawn_delays_reach_from_microseconds_to_a_second() {
        let rule = Rule {
            one_in: 1,
            shortest: Duration::from_micros(1),
            longest: Duration::from_secs(1),
        };
        let mut prng = Prng::new(1);

        let delays: BTreeSet<Duration> = (0..1_000).filter_map(|_| rule.draw(&mut prng)).collect();

        let shortest = *delays.first().expect("every poll is delayed");
        let longest = *delays.last().expect("every poll is delayed");
        assert!((rule.shortest..4 * rule.shortest).contains(&shortest));
        assert!((rule.longest / 2..=rule.longest).contains(&longest));
    }
}
