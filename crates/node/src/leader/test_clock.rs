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
    /// Those of clients. SDKs unlock once for each result that is awaited, so it may be negative.
    locks: i32,
    /// Sleeps that cancel one lock each. As in Temporal's test server a running activity counts as a lock, so it can sleep in skipped time.
    unlocking_sleeps: u32,
    /// By when they end.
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

    /// Time runs with the wall clock until there were as many unlocks.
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

    /// The answer resolves at this time. `unlocked`: one lock is taken away until then, also if nobody waits for the answer.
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
    /// Ends the sleeps up to a time. Answers when the next one ends.
    fn wake(&mut self, until_ns: i64) -> Option<i64> {
        while let Some(due) = self
            .sleepers
            .first_entry()
            .filter(|due| *due.key() <= until_ns)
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
    /// Their log positions.
    applied: Vec<Option<Bytes>>,
    /// Other than activities that run.
    has_work: bool,
    running_activities: u32,
    next_timer_ns: Option<i64>,
    /// Whether that is the timeout of a run.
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

/// Answers how long to wait for the next step.
fn step<R: Runtime>(node: &Node<R>, clock: &TestClock, rows: &mut Rows) -> Result<Duration, Error> {
    if rows.applied != applied(node)? {
        *rows = read(node)?;
    }
    let state = node.state();
    let is_quiet = !rows.has_work
        && state.in_flight.load(Ordering::Acquire) == 0
        && state.queries.is_empty()
        && state.updates.is_empty()
        && rows.applied == applied(node)?;
    let now_ns = node.now().as_nanos();
    let mut control = lock(&clock.state);
    // What fires within a sleep has fired when it ends.
    let next_sleep_ns = control.wake(
        rows.next_timer_ns
            .map_or(now_ns, |due_ns| now_ns.min(due_ns - 1)),
    );
    let locks = control.locks.max(0).unsigned_abs();
    if locks > control.unlocking_sleeps {
        rows.unlocked_ns = None;
        let left = next_sleep_ns.map_or(SLEEP_MAX, |end_ns| {
            span(end_ns.saturating_sub(now_ns)).unwrap_or_default()
        });
        return Ok(left.clamp(LOOK_EVERY, SLEEP_MAX));
    }
    let is_quiet = is_quiet && rows.running_activities <= control.unlocking_sleeps - locks;
    let is_stuck = now_ns - *rows.unlocked_ns.get_or_insert(now_ns) >= STUCK_AFTER_NS;
    if let Some(holder) = rows.holder.take_if(|_| is_stuck && !is_quiet) {
        tracing::warn!(component = "clock", "time does not skip while {holder}");
    }
    let is_distant =
        |ns: &i64| rows.next_ends_run && next_sleep_ns.is_none() && ns - now_ns > DISTANT_NS;
    let next_ns = next_sleep_ns
        .into_iter()
        .chain(rows.next_timer_ns)
        .min()
        .filter(|ns| is_stuck || !is_distant(ns));
    let Some(next_ns) = next_ns.filter(|ns| is_quiet && *ns > now_ns && *ns < SKIPS_UNTIL_NS)
    else {
        return Ok(LOOK_EVERY);
    };
    rows.unlocked_ns = None;
    state.dispatch.clock_stepped(node.0.clock.skip_to(next_ns));
    (1..node.group_count())
        .filter_map(|group| state.group(group))
        .for_each(|it| it.next_timer.earlier.notify_one());
    Ok(Duration::ZERO)
}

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

fn read_shard(shard: &Shard, rows: &mut Rows) -> Result<(), StorageError> {
    shard.tasks(&mut |row| {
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
    let isolated = shard.isolated_entities()?;
    shard.timers_from(i64::MIN, &mut |row: TimerRow| {
        let deletes = matches!(
            row.kind(),
            Kind::Retention | Kind::Batch | Kind::StandaloneRetention
        );
        if deletes || isolated.has(&row.namespace_id, &row.workflow_id) == Ok(true) {
            return true;
        }
        if rows.next_timer_ns.is_none_or(|ns| row.due_ns < ns) {
            (rows.next_timer_ns, rows.next_ends_run) =
                (Some(row.due_ns), row.kind() == Kind::RunTimeout);
        }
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
