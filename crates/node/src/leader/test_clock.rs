//! The clock of a test server: while it is unlocked and nothing is at work, it jumps to whatever is due next.
//!
//! (Rules: docs/internals/testing-workflows.md, "One clock for the server".)

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::record::{TimerRow, timer_row::Kind};
use mainstay_base::Timestamp;
use mainstay_base::time::{NANOS_PER_DAY, NANOS_PER_SECOND, SKIPS_UNTIL_NS};
use mainstay_engine::{Error, is_claim, is_timer_of_running_task};
use mainstay_runtime::Runtime;
use mainstay_shard::Shard;
use mainstay_storage::StorageError;
use tokio::sync::{Notify, oneshot};

use crate::clock::Now;
use crate::metrics::span;
use crate::node::Node;
use crate::{lock, unreadable};

/// How often an unlocked clock looks whether the work is done. Rows are read only if they have changed.
const LOOK_EVERY: Duration = Duration::from_millis(1);
const SLEEP_MAX: Duration = Duration::from_secs(10);
/// A test in which nothing happens for so long is taken as stuck.
const STUCK_AFTER_NS: i64 = 5 * NANOS_PER_SECOND;
/// A timeout that is further away ends a run only when its test is stuck: the signal that it waits for may be about to come.
const DISTANT_NS: i64 = 5 * 365 * NANOS_PER_DAY;

/// Controls the time of a single node.
pub struct TestClock {
    now: Now,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// The locks that clients hold. SDKs unlock once for each result that is awaited, so it may be negative.
    locks: i32,
    /// How many sleeps cancel one lock each. As in Temporal's test server a running activity counts as a lock, so it can sleep in skipped time.
    unlocking_sleeps: u32,
    /// The sleeps, by the time at which they end.
    sleepers: BTreeMap<i64, Vec<Sleeper>>,
}

struct Sleeper {
    unlocked: bool,
    done: oneshot::Sender<()>,
}

impl TestClock {
    /// Takes over the clock of a node without a cluster, locked so many times.
    pub fn start<R: Runtime>(node: &Node<R>, locks: i32) -> Arc<Self> {
        assert!(
            node.is_single_node(),
            "the other nodes would take the skipped time for a wrong clock"
        );
        let state = Mutex::new(State {
            locks,
            ..State::default()
        });
        let clock = Arc::new(Self {
            now: node.time(),
            state,
            changed: Notify::new(),
        });
        R::spawn_supervised("test clock", run(node.clone(), Arc::clone(&clock)));
        clock
    }

    /// The time that events get.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        (self.now)()
    }

    /// Adds a lock. Time runs with the wall clock until there were as many unlocks.
    pub fn lock(&self) {
        let mut state = lock(&self.state);
        state.locks = state.locks.saturating_add(1);
    }

    /// Takes one lock away.
    pub fn unlock(&self) {
        let mut state = lock(&self.state);
        state.locks = state.locks.saturating_sub(1);
        self.changed.notify_one();
    }

    /// Returns a receiver that resolves at `end`. With `unlocked`, one lock is taken away until then, even if the receiver is dropped.
    ///
    /// # Errors
    /// If the time is too far away.
    pub fn sleep_until(
        &self,
        end: Timestamp,
        unlocked: bool,
    ) -> Result<oneshot::Receiver<()>, Error> {
        if end.as_nanos() >= SKIPS_UNTIL_NS {
            return Err(Error::invalid("a sleep must end before the year 2200"));
        }

        let (done, ended) = oneshot::channel();
        let mut state = lock(&self.state);
        state.unlocking_sleeps += u32::from(unlocked);
        state
            .sleepers
            .entry(end.as_nanos())
            .or_default()
            .push(Sleeper { unlocked, done });
        self.changed.notify_one();
        Ok(ended)
    }
}

impl State {
    /// Ends the sleeps up to a time. Returns when the next one ends.
    fn wake(&mut self, until_ns: i64) -> Option<i64> {
        while let Some(due) = self.sleepers.first_entry()
            && *due.key() <= until_ns
        {
            for sleeper in due.remove() {
                self.unlocking_sleeps -= u32::from(sleeper.unlocked);
                let _gone = sleeper.done.send(());
            }
        }
        self.sleepers.keys().next().copied()
    }
}

/// What the rows of all shards say.
#[derive(Default)]
struct Rows {
    /// The log position of each shard when the rows were read.
    applied: Vec<Option<Bytes>>,
    /// Whether a task or a message waits, or a workflow task runs. Running activities are counted apart.
    has_work: bool,
    running_activities: u32,
    next_timer_ns: Option<i64>,
    /// Whether the next timer is the timeout of a run.
    next_ends_run: bool,
    /// One thing that keeps time from skipping, until it is logged.
    holder: Option<String>,
    /// Since when the clock is unlocked with these rows.
    unlocked_ns: Option<i64>,
}

async fn run<R: Runtime>(node: Node<R>, clock: Arc<TestClock>) {
    let mut rows = Rows::default();
    while !node.is_stopped() {
        let wait = step(&node, &clock, &mut rows).unwrap_or(SLEEP_MAX);
        if !wait.is_zero() {
            node.sleep_or_wake(wait, clock.changed.notified()).await;
        }
    }
}

/// Ends the tests' sleeps that are due, and skips time to the next timer or sleep if the clock is unlocked and nothing
/// is at work. Returns how long to wait for the next step. `rows` caches what the shards had at their last read.
fn step<R: Runtime>(node: &Node<R>, clock: &TestClock, rows: &mut Rows) -> Result<Duration, Error> {
    if rows.applied != applied(node)? {
        *rows = read(node)?;
    }

    // The positions are compared again last, since a command that has just ended may have changed the rows.
    let state = node.state();
    let is_node_idle = !rows.has_work
        && state.in_flight.load(Ordering::Acquire) == 0
        && state.queries.is_empty()
        && state.updates.is_empty()
        && rows.applied == applied(node)?;

    // A sleep ends only when the timers that are due within it have fired.
    let now_ns = node.now().as_nanos();
    let mut control = lock(&clock.state);
    let fired_until_ns = rows
        .next_timer_ns
        .map_or(now_ns, |due_ns| now_ns.min(due_ns - 1));
    let next_sleep_ns = control.wake(fired_until_ns);

    // Tests lock the clock to keep time from skipping. An unlocking sleep cancels one lock while it lasts.
    let locks = control.locks.max(0).unsigned_abs();
    let is_locked = locks > control.unlocking_sleeps;
    if is_locked {
        rows.unlocked_ns = None;
        let left = next_sleep_ns.map_or(SLEEP_MAX, |end_ns| {
            span(end_ns.saturating_sub(now_ns)).unwrap_or_default()
        });
        return Ok(left.clamp(LOOK_EVERY, SLEEP_MAX));
    }

    // Each running activity counts as a lock too.
    let is_quiet = is_node_idle && rows.running_activities <= control.unlocking_sleeps - locks;
    let unlocked_ns = *rows.unlocked_ns.get_or_insert(now_ns);
    let is_stuck = now_ns - unlocked_ns >= STUCK_AFTER_NS;
    if !is_quiet {
        // `holder` describes what keeps time from skipping. Taking it logs it only once.
        if is_stuck && let Some(holder) = rows.holder.take() {
            tracing::warn!(component = "clock", "time does not skip while {holder}");
        }
        return Ok(LOOK_EVERY);
    }

    let Some(next_ns) = next_sleep_ns.into_iter().chain(rows.next_timer_ns).min() else {
        return Ok(LOOK_EVERY);
    };
    // Time skips to the distant timeout of a run only after nothing has changed for a while.
    let is_distant_timeout =
        rows.next_ends_run && next_sleep_ns.is_none() && next_ns - now_ns > DISTANT_NS;
    let is_in_reach = now_ns < next_ns && next_ns < SKIPS_UNTIL_NS;
    if !is_in_reach || (is_distant_timeout && !is_stuck) {
        return Ok(LOOK_EVERY);
    }

    rows.unlocked_ns = None;
    skip_to(node, next_ns);
    Ok(Duration::ZERO)
}

/// Steps the node's clock forward, and wakes the timer tasks of all shards.
fn skip_to<R: Runtime>(node: &Node<R>, time_ns: i64) {
    let skipped_ns = node.0.clock.skip_to(time_ns);
    node.state().dispatch.clock_stepped(skipped_ns);

    for group in 1..node.group_count() {
        if let Some(group) = node.state().group(group) {
            group.next_timer.earlier.notify_one();
        }
    }
}

/// The log position of each shard.
fn applied<R: Runtime>(node: &Node<R>) -> Result<Vec<Option<Bytes>>, Error> {
    (1..node.group_count())
        .map(|group| node.shard(group)?.applied().map_err(unreadable))
        .collect()
}

fn read<R: Runtime>(node: &Node<R>) -> Result<Rows, Error> {
    let mut rows = Rows {
        applied: applied(node)?,
        ..Rows::default()
    };
    for group in 1..node.group_count() {
        read_shard(node.shard(group)?, &mut rows).map_err(unreadable)?;
    }
    Ok(rows)
}

/// Adds what one shard's tasks, messages and timers say to `rows`. Each scan ends as soon as work is found.
fn read_shard(shard: &Shard, rows: &mut Rows) -> Result<(), StorageError> {
    shard.tasks(&mut |row| {
        // A claim is the row of a running attempt, and not a task that waits.
        if !is_claim(&row) {
            rows.has_work = true;
            rows.holder = Some(format!(
                "a task of {:?} waits in {:?}; does a worker poll there?",
                row.workflow_id, row.task_queue
            ));
        }
        !rows.has_work
    })?;

    shard.messages(&mut |_| {
        rows.has_work = true;
        false
    })?;

    let suspended = shard.suspended_entities()?;
    shard.timers_from(i64::MIN, &mut |row: TimerRow| {
        // Time does not skip to a deletion, nor to a timer of an entity that is set aside.
        let deletes = matches!(
            row.kind(),
            Kind::Retention | Kind::Batch | Kind::StandaloneRetention
        );
        if deletes || suspended.has(&row.namespace_id, &row.workflow_id) == Ok(true) {
            return true;
        }

        if rows.next_timer_ns.is_none_or(|ns| row.due_ns < ns) {
            rows.next_timer_ns = Some(row.due_ns);
            rows.next_ends_run = row.kind() == Kind::RunTimeout;
        }

        // A task that a worker has is found by the timer of its timeout.
        let is_running = shard
            .read(|store| is_timer_of_running_task(store, &row))
            .unwrap_or(true);
        if is_running {
            let task = if row.kind() == Kind::Activity {
                "an activity"
            } else {
                "a workflow task"
            };
            rows.holder
                .get_or_insert_with(|| format!("{task} of {:?} is not completed", row.workflow_id));
        }
        if row.kind() == Kind::Activity {
            rows.running_activities += u32::from(is_running);
        } else {
            rows.has_work |= is_running;
        }
        !rows.has_work
    })
}
