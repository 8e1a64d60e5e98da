//! Fires timers. One task per shard sleeps until the earliest timer in the index is due, then proposes to fire all that
//! are.
//!
//! Applying the proposal decides whether a timer still exists and is due. The index is read from where the last read
//! ended; applying entries reports every timer that was added before that point. Only the leader's task fires timers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, FireTimers};
use mainstay_api::record::TimerRow;
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::slot_of_timer;

use crate::background::batch_size::BatchSize;
use crate::metrics::{self, timer_operation};
use crate::node::Node;
use crate::routing::propose;

/// How many runs one entry fires timers for: at least and at most.
const RUNS: [usize; 2] = [32, 256];
const ROWS_MAX: usize = 1_024;
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A sleep is never longer than this, since clocks may jump.
const SLEEP_MAX: Duration = Duration::from_secs(10);

/// Fires the timers of a shard until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>, group: u32) {
    let mut low_water_ns = i64::MIN;
    let mut batch_size = BatchSize::from_most(RUNS[0], RUNS[1]);
    while !node.is_stopped() {
        let Some(state) = node.state().group(group) else { return };
        let timer = &state.next_timer;
        // Reset before the index is read: from here on applying entries reports every added timer.
        timer.armed_ns.store(i64::MAX, Ordering::Release);
        low_water_ns = low_water_ns.min(timer.lowest_ns.swap(i64::MAX, Ordering::AcqRel));
        let wait = match step(&node, group, &mut low_water_ns, &mut batch_size).await {
            Ok(Step::Fired) => continue,
            Ok(Step::Idle(next_ns)) => {
                timer.armed_ns.store(next_ns, Ordering::Release);
                until(&node, next_ns)
            }
            Err(error) => {
                tracing::warn!(component = "timers", "shard-id" = group, %error, "timers did not fire, and will be tried again");
                RETRY_AFTER
            }
        };
        if timer.lowest_ns.load(Ordering::Acquire) < timer.armed_ns.load(Ordering::Acquire) {
            continue;
        }
        let _woken = node.within(R::Instant::now() + wait, timer.earlier.notified()).await;
    }
}

enum Step {
    Fired,
    /// Nothing is due before this time.
    Idle(i64),
}

async fn step<R: Runtime>(
    node: &Node<R>,
    group: u32,
    low_water_ns: &mut i64,
    batch_size: &mut BatchSize,
) -> Result<Step, Error> {
    if !node.state().leads(group) || node.state().restored.is_held() {
        return Ok(Step::Idle(i64::MAX));
    }
    let shard = node.shard(group)?;
    let now_ns = node.now().as_nanos().max(shard.now().map_err(crate::unreadable)?);
    let mut rows: Vec<TimerRow> = Vec::new();
    let mut runs = 0;
    let mut next_ns = i64::MAX;
    let serving = node.state().serving(group);
    // `Holds` must not live across an await.
    {
        let holds = shard.holds().map_err(crate::unreadable)?;
        let visit = &mut |row: TimerRow| {
            if !serving.serves_all() && !serving.serves(slot_of_timer(&row)) {
                return true;
            }
            // The whole index is read again when a hold ends.
            if row.due_ns <= now_ns && holds.has(&row.namespace_id, &row.workflow_id) == Ok(true) {
                return true;
            }
            next_ns = row.due_ns;
            if row.due_ns > now_ns || rows.len() >= ROWS_MAX {
                return false;
            }
            let same_run = rows.last().is_some_and(|last| last.run_id == row.run_id);
            runs += usize::from(!same_run);
            let fits = runs <= batch_size.size();
            if fits {
                rows.push(row);
            }
            fits
        };
        shard.timers_from(*low_water_ns, visit).map_err(crate::unreadable)?;
    }
    if rows.is_empty() {
        *low_water_ns = next_ns;
        return Ok(Step::Idle(next_ns));
    }
    *low_water_ns = rows.first().map_or(*low_water_ns, |row| row.due_ns);
    let due: Vec<_> = rows.iter().map(|row| (timer_operation(row.kind()), row.due_ns)).collect();
    let command =
        Command { op: Some(Op::FireTimers(FireTimers { rows, ..FireTimers::default() })), ..Command::default() };
    let (begun, tasks) = (R::Instant::now(), &node.state().meter.tasks);
    if let Err(error) = propose::propose(node, group, command).await {
        due.iter().for_each(|(operation, _)| tasks.failed(operation));
        return Err(error);
    }
    let (took, now_ns) = (R::Instant::now() - begun, node.now().as_nanos());
    if runs > batch_size.size() {
        batch_size.took(took);
    }
    for (operation, due_ns) in due {
        tasks.done(operation, took, metrics::span(now_ns - due_ns));
    }
    Ok(Step::Fired)
}

fn until<R: Runtime>(node: &Node<R>, next_ns: i64) -> Duration {
    let nanos = next_ns.saturating_sub(node.now().as_nanos()).max(0);
    Duration::from_nanos(nanos.unsigned_abs()).min(SLEEP_MAX)
}

/// Tells the task queues that time has passed: rate limits refill, and sticky queues lose their workers.
pub(crate) async fn run_matching<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let next = node.state().dispatch.tick(node.now());
        let wait = next.map_or(SLEEP_MAX, |next| until(&node, next.as_nanos()));
        let moved = node.state().dispatch.deadline_moved.notified();
        let _woken = node.within(R::Instant::now() + wait, moved).await;
    }
}
