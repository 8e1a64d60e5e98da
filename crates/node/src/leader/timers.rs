//! Fires timers. One task per shard sleeps until the earliest timer in the index is due, then proposes to fire all that
//! are. If more are due within milliseconds, it [waits for them](super::timer_gathering).
//!
//! Applying the proposal decides whether a timer still exists and is due. The index is read from where the last read
//! ended; applying entries reports every timer that was added before that point. Only the leader's task fires timers.
//!
//! Timers that delete go by the retention clock. While that is behind the log's time they are passed over, and a second cursor
//! follows it through the index. While the disk is full, a third cursor fires only deletions and callbacks: no task is handed out then, so
//! timeouts and schedules wait.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, FireTimers};
use mainstay_api::record::{TimerRow, timer_row::Kind};
use mainstay_base::mark::{self, Fact};
use mainstay_base::{Knob, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::slot_of_timer;

use crate::backup::expired_runs::namespace_with_archival;
use crate::clock::AHEAD_MAX_NS;
use crate::leader::batch_size::BatchSize;
use crate::leader::timer_gathering::Gathering;
use crate::leader::timer_scan;
use crate::metrics::{self, timer_operation};
use crate::node::Node;
use crate::routing::{admission, full_disks, propose};

/// How many runs one entry fires timers for: at least and at most.
const RUNS: Knob<[usize; 2]> = Knob::new("timers: runs of a batch", [32, 256], &[[1, 4], [2, 2]]);
/// How many timers one entry fires at most. An entry takes a round trip, and the smallest setting still fires 300 timers of one instant
/// within two seconds over a slow link.
const ROWS_MAX: Knob<usize> = Knob::new("timers: rows of a batch", 1_024, &[16, 64]);
/// How many timers one read of the index passes over before it ends.
const DEFERRED_MAX: usize = 4_096;
const RETRY_AFTER: Knob<Duration> =
    Knob::near("leader timers: retry after", Duration::from_millis(50));

/// A sleep is never longer than this, since clocks may jump.
const SLEEP_MAX: Knob<Duration> = Knob::near("leader timers: sleep max", Duration::from_secs(10));

/// Fires the timers of a shard until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>, group: u32) {
    let mut cursors = Cursors {
        low_water_ns: i64::MIN,
        deferred_ns: i64::MAX,
        while_full_ns: i64::MIN,
    };
    let [least, most] = RUNS.get();
    let mut batch_size = BatchSize::from_most(least, most);
    let mut has_failed = false;

    while !node.is_stopped() {
        let Some(state) = node.state().group(group) else {
            return;
        };
        let timer = &state.next_timer;

        // `armed_ns` is when this task will wake up, and `lowest_ns` the earliest timer that was added since the last
        // read. Both are reset before the index is read: from here on applying entries reports every added timer.
        timer.armed_ns.store(i64::MAX, Ordering::Release);
        let added_ns = timer.lowest_ns.swap(i64::MAX, Ordering::AcqRel);
        cursors.low_water_ns = cursors.low_water_ns.min(added_ns);
        cursors.while_full_ns = cursors.while_full_ns.min(added_ns);

        let stepped = step(&node, group, &mut cursors, &mut batch_size).await;
        let had_failed_before = std::mem::replace(&mut has_failed, stepped.is_err());
        let wait = match stepped {
            Ok(Step::Fired) => continue,
            Ok(Step::Idle(next_ns)) => {
                timer.armed_ns.store(next_ns, Ordering::Release);
                until(&node, next_ns)
            }
            Err(_) if had_failed_before => RETRY_AFTER.get(),
            Err(error) => {
                tracing::warn!(component = "timers", "shard-id" = group, %error, "timers did not fire, and will be retried");
                RETRY_AFTER.get()
            }
        };

        let was_earlier_timer_added =
            timer.lowest_ns.load(Ordering::Acquire) < timer.armed_ns.load(Ordering::Acquire);
        if was_earlier_timer_added {
            continue;
        }
        node.sleep_or_wake(wait, timer.earlier.notified()).await;
    }
}

enum Step {
    Fired,
    /// Nothing is due before this time.
    Idle(i64),
}

/// Where the index is read from.
struct Cursors {
    /// Every timer before this has fired or was passed over.
    low_water_ns: i64,
    /// No deletion before this was passed over.
    deferred_ns: i64,
    /// Nothing before this may fire on a full disk.
    while_full_ns: i64,
}

/// What one read of the index found.
struct DueTimers {
    rows: Vec<TimerRow>,
    /// How many runs have rows that are due; one more than the batch size if not all fit.
    runs: usize,
    /// Where the next read begins.
    next_ns: i64,
    /// The first timer that was passed over.
    deferred_ns: i64,
    /// The timers of `rows`, and those that are due just after them.
    gathering: Gathering,
}

/// Fires one batch of due timers, if there are any and this node may fire them. Otherwise it returns `Step::Idle` with
/// the time at which to look again, or `i64::MAX` if there is none.
async fn step<R: Runtime>(
    node: &Node<R>,
    group: u32,
    cursors: &mut Cursors,
    batch_size: &mut BatchSize,
) -> Result<Step, Error> {
    // A held cluster, such as a restored one that is not released yet, fires no timers.
    if !node.state().leads(group) || node.is_held() {
        return Ok(Step::Idle(i64::MAX));
    }

    // The shard's time may be ahead of this node's clock.
    let node_ns = node.now().as_nanos();
    let now_ns = node_ns.max(node.shard(group)?.now().map_err(crate::unreadable)?);
    // This only informs the simulator.
    mark::tell(|| Fact::Clock { ns: now_ns });

    // Deletions go by the retention clock, which stays behind while the time is in doubt, as after a jump of the clock.
    // It counts only if it is far behind.
    let retention_clock_ns = node.retention_time().as_nanos();
    let is_retention_behind = now_ns.saturating_sub(retention_clock_ns) > AHEAD_MAX_NS;
    let retention_ns = if is_retention_behind {
        retention_clock_ns
    } else {
        now_ns
    };

    // A worker whose result was refused for lack of room will send it again, and its task must not time out before.
    let is_disk_full = !full_disks::has_room(node, || group) || node.0.disk.expects_result();
    let due = if is_disk_full {
        read_while_full(node, group, cursors, retention_ns, batch_size.size())?
    } else {
        read_with_room(
            node,
            group,
            cursors,
            now_ns,
            retention_ns,
            batch_size.size(),
        )?
    };

    // The wait goes by this node's clock. The shard's time stands still while it is ahead of that, and so may the retention clock.
    let may_gather = !is_disk_full && now_ns == node_ns && !is_retention_behind;
    if may_gather && let Some(until_ns) = due.gathering.wait_until_ns() {
        sometimes!("timers: timer waits for others that are due just after it");
        return Ok(Step::Idle(until_ns));
    }

    if !due.rows.is_empty() {
        fire(node, group, due, batch_size).await?;
        return Ok(Step::Fired);
    }
    if is_disk_full {
        let next_look = node.now() + admission::nanos(full_disks::RETRY_AFTER.get());
        return Ok(Step::Idle(next_look.as_nanos()));
    }
    // Nothing was due, so the read has left this cursor at the next timer.
    Ok(Step::Idle(cursors.low_water_ns))
}

/// Reads the due timers that may fire on a full disk: deletions and callbacks. `retention_ns` is the time by which data
/// may be deleted. The read has a cursor of its own, so the timers that it passes over are found once there is room.
fn read_while_full<R: Runtime>(
    node: &Node<R>,
    group: u32,
    cursors: &mut Cursors,
    retention_ns: i64,
    runs_max: usize,
) -> Result<DueTimers, Error> {
    let waits = |row: &TimerRow| !deletes(row) && row.kind() != Kind::Callback;
    let due = read(
        node,
        group,
        cursors.while_full_ns,
        retention_ns,
        &waits,
        runs_max,
    )?;
    sometimes!(
        due.deferred_ns != i64::MAX,
        "timers: due timer waits for room on the disk"
    );

    cursors.while_full_ns = due.next_ns;
    Ok(due)
}

/// Reads the timers that are due now, while the disk has room. A deletion is passed over until `retention_ns`, the time
/// by which data may be deleted, has reached it. If no timer is due, it reads the deletions that were passed over and
/// that this time has reached since.
///
/// The first read begins at `cursors.low_water_ns`. The second begins at `cursors.deferred_ns`, the earliest deletion
/// that was passed over, which is `i64::MAX` if there is none.
fn read_with_room<R: Runtime>(
    node: &Node<R>,
    group: u32,
    cursors: &mut Cursors,
    now_ns: i64,
    retention_ns: i64,
    runs_max: usize,
) -> Result<DueTimers, Error> {
    let waits = |row: &TimerRow| row.due_ns > retention_ns && deletes(row);

    let due = read(node, group, cursors.low_water_ns, now_ns, &waits, runs_max)?;
    cursors.low_water_ns = due.next_ns;
    cursors.deferred_ns = cursors.deferred_ns.min(due.deferred_ns);
    if !due.rows.is_empty() || cursors.deferred_ns > retention_ns {
        return Ok(due);
    }

    let deletions = read(
        node,
        group,
        cursors.deferred_ns,
        retention_ns,
        &waits,
        runs_max,
    )?;
    let has_caught_up = deletions.next_ns >= cursors.low_water_ns;
    cursors.deferred_ns = if has_caught_up {
        i64::MAX
    } else {
        deletions.next_ns
    };
    Ok(deletions)
}

fn deletes(row: &TimerRow) -> bool {
    matches!(
        row.kind(),
        Kind::Retention | Kind::Batch | Kind::StandaloneRetention
    )
}

/// Reads one batch of the timers that are due between `from_ns` and `now_ns`, for at most `runs_max` runs. `waits` says
/// which of them to pass over for now. In the result, `next_ns` is where the next read begins, and `deferred_ns` is the
/// first timer that `waits` has passed over; each is `i64::MAX` if there is none.
fn read<R: Runtime>(
    node: &Node<R>,
    group: u32,
    from_ns: i64,
    now_ns: i64,
    waits: &dyn Fn(&TimerRow) -> bool,
    runs_max: usize,
) -> Result<DueTimers, Error> {
    let shard = node.shard(group)?;
    let serving = node.state().serving(group);
    let suspended = shard.suspended_entities().map_err(crate::unreadable)?;

    let mut due = DueTimers {
        rows: Vec::new(),
        runs: 0,
        next_ns: i64::MAX,
        deferred_ns: i64::MAX,
        gathering: Gathering::new(now_ns),
    };
    let mut deferred = 0;
    let mut first_ns = i64::MAX;
    let mut failure = None;

    // The visitor returns true to go on with the scan.
    let visit = &mut |row: TimerRow| {
        // During a split, a shard also has timers of slots that it does not serve.
        if !serving.serves_all() && !serving.serves(slot_of_timer(&row)) {
            return true;
        }
        // The scan goes on into the future only to find timers that are worth waiting for.
        if row.due_ns > now_ns {
            due.next_ns = due.next_ns.min(row.due_ns);
            return due.gathering.add(row.due_ns);
        }
        // The timers of a suspended entity, such as one that keeps failing, do not fire. The whole index is read again
        // when it is no longer suspended.
        if suspended.has(&row.namespace_id, &row.workflow_id) == Ok(true) {
            return true;
        }

        // The limit on timers that are passed over applies only beyond the first timer's time. Otherwise the next read
        // would begin at the same place, and get no further.
        first_ns = first_ns.min(row.due_ns);
        let has_read_enough = deferred >= DEFERRED_MAX && row.due_ns > first_ns;
        if due.rows.len() >= ROWS_MAX.get() || has_read_enough {
            sometimes!(!has_read_enough, "timers: batch cut at its row limit");
            due.next_ns = row.due_ns;
            return false;
        }

        // A run that must go to archival first is deleted after its upload. The whole index is read again when archival is disabled.
        if let Some(namespace) = namespace_with_archival(node.state(), shard, &row).transpose() {
            deferred += 1;
            failure = namespace.err();
            return failure.is_none();
        }
        if waits(&row) {
            due.deferred_ns = due.deferred_ns.min(row.due_ns);
            deferred += 1;
            return true;
        }

        let same_run = due
            .rows
            .last()
            .is_some_and(|last| last.run_id == row.run_id);
        due.runs += usize::from(!same_run);
        let fits = due.runs <= runs_max;
        sometimes!(!fits, "timers: batch cut at its run limit");
        if fits {
            due.gathering.add(row.due_ns);
            due.rows.push(row);
        }
        fits
    };
    timer_scan::scan(shard, from_ns, now_ns, visit).map_err(crate::unreadable)?;
    if let Some(error) = failure {
        return Err(error);
    }

    // The proposal may fail, so the next read begins at these timers again.
    due.next_ns = due.rows.first().map_or(due.next_ns, |row| row.due_ns);
    Ok(due)
}

/// Proposes to fire a batch of timers, and records the outcome in the metrics and in the batch size.
async fn fire<R: Runtime>(
    node: &Node<R>,
    group: u32,
    DueTimers { rows, runs, .. }: DueTimers,
    batch_size: &mut BatchSize,
) -> Result<(), Error> {
    debug_assert!(
        !rows.is_empty() && rows.len() <= ROWS_MAX.get(),
        "a batch of timers is within its limit"
    );
    debug_assert!(
        rows.is_sorted_by_key(|row| row.due_ns),
        "the engine takes the first timer for the oldest"
    );

    let tasks = &node.state().meter.tasks;
    let registry = &node.state().registry;
    let due: Vec<_> = rows
        .iter()
        .map(|row| {
            let operation = timer_operation(row.kind());
            (tasks.of(registry, &row.namespace_id, operation), row.due_ns)
        })
        .collect();

    // Timers that delete may be late on purpose: they go by the retention clock, or wait for archival.
    let oldest = rows.iter().find(|row| !deletes(row));
    if let Some(lag) = oldest.and_then(|row| metrics::latency(row.due_ns, node.now().as_nanos())) {
        tasks.timers_lag(lag);
    }

    let command = Command {
        op: Some(Op::FireTimers(FireTimers {
            rows,
            ..FireTimers::default()
        })),
        ..Command::default()
    };

    let begun = R::Instant::now();
    if let Err(error) = propose::propose(node, group, command).await {
        sometimes!("timers: proposal failed");
        for (task, _) in &due {
            task.failed();
        }
        return Err(error);
    }

    let took = R::Instant::now() - begun;
    let now_ns = node.now().as_nanos();
    // The batch size adapts to how long a full batch takes. `runs` exceeds the size by one if not all runs fitted.
    let was_full_batch = runs > batch_size.size();
    if was_full_batch {
        batch_size.took(took);
    }
    for (task, due_ns) in due {
        task.done(took, metrics::latency(due_ns, now_ns));
    }
    Ok(())
}

/// How long to sleep until the node's clock shows `next_ns`, up to [`SLEEP_MAX`].
fn until<R: Runtime>(node: &Node<R>, next_ns: i64) -> Duration {
    let nanos = next_ns.saturating_sub(node.now().as_nanos()).max(0);
    Duration::from_nanos(nanos.unsigned_abs()).min(SLEEP_MAX.get())
}

/// Tells the task queues that time has passed: rate limits refill, and sticky queues lose their workers.
pub(crate) async fn run_matching<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let next = node.state().dispatch.tick(node.now());
        let wait = next.map_or(SLEEP_MAX.get(), |next| until(&node, next.as_nanos()));
        let moved = node.state().dispatch.deadline_moved.notified();
        node.sleep_or_wake(wait, moved).await;
    }
}
