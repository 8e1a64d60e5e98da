//! Time skipping for one workflow: at the end of a command, an idle run's clock jumps to its next timer.
//!
//! (Rules: docs/internals/testing-workflows.md, "A clock for each workflow".)

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstay_api::record::{ActivityRecord, RunClock, TimerRow, UserTimerRecord, timer_row::Kind};
use mainstay_api::temporal::common::v1::{TimeSkippingFastForwardInfo, TimeSkippingInfo};
use mainstay_api::temporal::enums::v1::FastForwardPollingResult as Polled;
use mainstay_api::temporal::history::v1::WorkflowExecutionTimeSkippingTransitionedEventAttributes as Transitioned;
use mainstay_api::temporal::workflowservice::v1::PollWorkflowExecutionTimeSkippingResponse as Response;
use mainstay_base::time::SKIPS_UNTIL_NS;
use mainstay_base::{RunId, sometimes};

use crate::nexus::callbacks;
use crate::state::convert::time;
use crate::state::event::Attributes;
use crate::state::run::Run;
use crate::state::run_clock::{is_enabled, take_transition};
use crate::state::run_timers::timer;
use crate::state::store::{EntityKey, Fault, Store, Table};
use crate::state::transaction::Transaction;
use crate::tasks::activities::is_backing_off;
use crate::{ApplyResult, Context, Error, Stop};

/// Skips time in each idle run that this command saved with a clock of its own, and updates the run's fast-forward timer.
///
/// A fast-forward skips time up to a target, at which skipping is disabled.
pub(crate) fn skip_idle(tx: &mut Transaction<'_>) -> ApplyResult<()> {
    for id in std::mem::take(&mut tx.clocked) {
        let Some(mut run) = Run::find(tx, id)?.filter(Run::is_open) else {
            continue;
        };
        let Some(before) = run.record.clock.clone() else {
            continue;
        };

        let mut clock = *before.clone();
        if is_enabled(&clock)
            && let Some(timers) = timers_if_idle(tx, &run)?
        {
            skip(tx, &mut run, &mut clock, timers);
        }

        // A skip that reaches the fast-forward's target disables skipping, so this is tested again.
        // A time of 0 removes the timer.
        let target_ns = if is_enabled(&clock) {
            clock.target_ns
        } else {
            0
        };
        arm_target(tx, &run, &mut clock, target_ns);

        if clock != *before {
            run.record.clock = Some(Box::new(clock));
            run.save(tx);
        }
    }

    // Saving has added the runs to `clocked` again, but each skips only once.
    tx.clocked.clear();
    Ok(())
}

/// Returns the timer rows of a run that waits for nothing but time.
///
/// Returns `None` if the run is paused, or waits for a worker, another workflow, a Nexus operation or a callback.
fn timers_if_idle(tx: &Transaction<'_>, run: &Run) -> ApplyResult<Option<Vec<TimerRow>>> {
    let record = &run.record;
    let pending_elsewhere = record.child_count
        + record.external_signal_count
        + record.external_cancel_count
        + record.nexus_operation_count;
    let is_busy = record.workflow_task.is_some()
        || record.awaits_parent
        || pending_elsewhere > 0
        || run.is_paused();
    if is_busy || callbacks::all(tx, run)?.iter().any(callbacks::is_under_way) {
        return Ok(None);
    }

    // The kind, event id and due time of each timer. A time of 0 means that it is not armed.
    let mut timers = vec![
        (Kind::RunTimeout, 0, record.run_timer_ns),
        (Kind::FirstTaskBackoff, 0, record.backoff_timer_ns),
    ];
    for activity in tx.scan_records::<ActivityRecord>(Table::Activity, run.id)? {
        if !is_backing_off(run, &activity) {
            return Ok(None);
        }
        timers.push((
            Kind::Activity,
            activity.scheduled_event_id,
            activity.timer_ns,
        ));
    }
    for timer in tx.scan_records::<UserTimerRecord>(Table::UserTimer, run.id)? {
        timers.push((Kind::UserTimer, timer.started_event_id, timer.due_ns));
    }

    let rows = timers
        .into_iter()
        .filter(|(_, _, due_ns)| *due_ns != 0)
        .map(|(kind, event_id, due_ns)| tx.timer(&record.run_id, kind, event_id, due_ns))
        .collect();
    Ok(Some(rows))
}

/// Advances an idle run's clock to the earliest of its `timers` and its fast-forward target, and records that in its history.
///
/// Does nothing if that time has already come, or is not before [`SKIPS_UNTIL_NS`].
fn skip(tx: &mut Transaction<'_>, run: &mut Run, clock: &mut RunClock, timers: Vec<TimerRow>) {
    let now = tx.now();
    let target = Some(clock.target_ns).filter(|target_ns| *target_ns != 0);
    let Some(next) = timers.iter().map(|row| row.due_ns).chain(target).min() else {
        return;
    };
    if next <= now || next >= SKIPS_UNTIL_NS {
        return;
    }

    sometimes!("time skipping: run skipped to its next timer");
    let event = Transitioned {
        target_time: time(next),
        disabled_after_fast_forward: Some(next) == target,
        wall_clock_time: time(now),
    };
    run.write(
        tx,
        Attributes::WorkflowExecutionTimeSkippingTransitionedEventAttributes(event),
    );

    // The timer index is in the shard's time. So the rows are removed under the run's old offset, and added again under the new one.
    arm_target(tx, run, clock, 0);
    for row in &timers {
        tx.remove_timer(row.clone());
    }
    take_transition(clock, &event, now);
    tx.use_clock(&run.record.run_id, clock.skipped_ns);
    for row in timers {
        tx.add_timer(row);
    }
}

/// Moves the timer of a fast-forward's target to `due_ns`. A time of 0 removes it.
pub(crate) fn arm_target(tx: &mut Transaction<'_>, run: &Run, clock: &mut RunClock, due_ns: i64) {
    let before_ns = std::mem::replace(&mut clock.timer_ns, due_ns);
    if before_ns != due_ns && before_ns != 0 {
        tx.remove_timer(timer(tx, run, Kind::FastForward, before_ns));
    }
    if before_ns != due_ns && due_ns != 0 {
        tx.add_timer(timer(tx, run, Kind::FastForward, due_ns));
    }
}

/// Handles the fast-forward timer: the run reached its target in real time, without a skip. This disables time skipping.
pub(crate) fn target_reached(tx: &mut Transaction<'_>, run: &mut Run, row: &TimerRow) {
    let Some(clock) = run.record.clock.as_mut() else {
        return;
    };
    let is_stale = clock.timer_ns != row.due_ns;
    if is_stale {
        return;
    }

    let event = Transitioned {
        target_time: None,
        disabled_after_fast_forward: true,
        wall_clock_time: time(tx.now()),
    };
    clock.timer_ns = 0;
    take_transition(clock, &event, tx.now());
    run.add(
        tx,
        Attributes::WorkflowExecutionTimeSkippingTransitionedEventAttributes(event),
    );
}

/// The run's time and time-skipping configuration, for DescribeWorkflowExecution. `None` if it has no clock of its own.
pub(crate) fn info(tx: &Transaction<'_>, run: &Run) -> Option<TimeSkippingInfo> {
    let effective_config = run.record.clock.as_ref()?.config.clone();
    Some(TimeSkippingInfo {
        current_time: time(tx.now()),
        effective_config,
        ..TimeSkippingInfo::default()
    })
}

/// Reads the progress of the fast-forward `id`, in the last run of the chain that `run_id` belongs to. Returns that run's id too.
///
/// The result `PollTimeout` means that the fast-forward is still under way.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such run.
pub fn fast_forward(
    store: &dyn Store,
    entity: &EntityKey,
    run_id: &str,
    id: &str,
) -> Result<Result<(RunId, Response), Error>, Fault> {
    let tx = Transaction::new(Context::of_reader(), store, Arc::new(entity.clone()));
    let last_run = load_last_of_chain(&tx, run_id);

    // This reports a failed read of run details, which the transaction has only noted so far.
    tx.into_changes()?;

    match last_run {
        Ok(run) => Ok(Ok((run.id, progress(&run, id)))),
        Err(Stop::Refused(error)) => Ok(Err(error)),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}

/// Loads a run, and follows its successors to the one that has none.
fn load_last_of_chain(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Run> {
    let mut run = Run::load(tx, run_id)?;

    // The runs of a migration could name each other as successors, so the walk ends at a run that it has seen.
    let mut visited = BTreeSet::new();
    while visited.insert(run.id) && !run.details(tx).successor_run_id.is_empty() {
        run = Run::load(tx, &run.details(tx).successor_run_id)?;
    }
    Ok(run)
}

/// The poll response for the fast-forward `id` of this run.
fn progress(run: &Run, id: &str) -> Response {
    let clock = run.record.clock.as_deref().cloned().unwrap_or_default();
    let current = clock
        .config
        .as_ref()
        .and_then(|config| config.fast_forward_config.as_ref());

    let is_current = current.is_some_and(|forward| forward.id == id);
    let (result, failed_reason) = if !is_current {
        (
            Polled::FastForwardFailed,
            "the requested fast_forward_id does not match the execution's current fast-forward",
        )
    } else if clock.is_target_reached {
        (Polled::FastForwardCompleted, "")
    } else if !run.is_open() {
        (
            Polled::FastForwardFailed,
            "the execution ended before the fast-forward completed",
        )
    } else if is_enabled(&clock) {
        // The fast-forward is still under way.
        (Polled::PollTimeout, "")
    } else {
        (
            Polled::FastForwardFailed,
            "time skipping was disabled before the fast-forward completed",
        )
    };

    Response {
        fast_forward_polling_result: result as i32,
        failed_reason: failed_reason.into(),
        fast_forward_info: current.map(|forward| TimeSkippingFastForwardInfo {
            fast_forward_duration: forward.duration,
            fast_forward_id: forward.id.clone(),
            target_time: time(clock.target_ns),
            has_completed: clock.is_target_reached,
        }),
    }
}
