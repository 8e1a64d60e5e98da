//! Time skipping for one workflow: at the end of a command, a run that nobody works on jumps to whatever is due next.
//!
//! (Rules: docs/internals/testing-workflows.md, "A clock for each workflow".)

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

/// Lets the runs of the entity at hand skip that were saved with a clock.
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
    tx.clocked.clear();
    Ok(())
}

/// The rows that a run waits for. None if somebody works on it, or may at any moment.
fn timers_if_idle(tx: &Transaction<'_>, run: &Run) -> ApplyResult<Option<Vec<TimerRow>>> {
    let r = &run.record;
    let others =
        r.child_count + r.external_signal_count + r.external_cancel_count + r.nexus_operation_count;
    let is_busy = r.workflow_task.is_some() || r.awaits_parent || others > 0 || run.is_paused();
    if is_busy || callbacks::all(tx, run)?.iter().any(callbacks::is_under_way) {
        return Ok(None);
    }
    let mut due = vec![
        (Kind::RunTimeout, 0, r.run_timer_ns),
        (Kind::FirstTaskBackoff, 0, r.backoff_timer_ns),
    ];
    for activity in tx.scan_records::<ActivityRecord>(Table::Activity, run.id)? {
        if !is_backing_off(run, &activity) {
            return Ok(None);
        }
        due.push((
            Kind::Activity,
            activity.scheduled_event_id,
            activity.timer_ns,
        ));
    }
    let timers = tx.scan_records::<UserTimerRecord>(Table::UserTimer, run.id)?;
    due.extend(
        timers
            .iter()
            .map(|timer| (Kind::UserTimer, timer.started_event_id, timer.due_ns)),
    );
    let rows = due.into_iter().filter(|(.., due_ns)| *due_ns != 0);
    Ok(Some(
        rows.map(|(kind, id, due_ns)| tx.timer(&r.run_id, kind, id, due_ns))
            .collect(),
    ))
}

fn skip(tx: &mut Transaction<'_>, run: &mut Run, clock: &mut RunClock, timers: Vec<TimerRow>) {
    let now = tx.now();
    let target = Some(clock.target_ns).filter(|ns| *ns != 0);
    let next = timers.iter().map(|row| row.due_ns).chain(target).min();
    let Some(next) = next.filter(|next| *next > now && *next < SKIPS_UNTIL_NS) else {
        return;
    };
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
    arm_target(tx, run, clock, 0);
    timers.iter().for_each(|row| tx.remove_timer(row.clone()));
    take_transition(clock, &event, now);
    tx.use_clock(&run.record.run_id, clock.skipped_ns);
    timers.into_iter().for_each(|row| tx.add_timer(row));
}

/// Moves the row of a fast-forward's target; 0 removes it.
pub(crate) fn arm_target(tx: &mut Transaction<'_>, run: &Run, clock: &mut RunClock, due_ns: i64) {
    let before_ns = std::mem::replace(&mut clock.timer_ns, due_ns);
    if before_ns != due_ns && before_ns != 0 {
        tx.remove_timer(timer(tx, run, Kind::FastForward, before_ns));
    }
    if before_ns != due_ns && due_ns != 0 {
        tx.add_timer(timer(tx, run, Kind::FastForward, due_ns));
    }
}

/// Real time has reached the target.
pub(crate) fn target_reached(tx: &mut Transaction<'_>, run: &mut Run, row: &TimerRow) {
    let Some(clock) = run
        .record
        .clock
        .as_mut()
        .filter(|clock| clock.timer_ns == row.due_ns)
    else {
        return;
    };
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

/// What a description shows.
pub(crate) fn info(tx: &Transaction<'_>, run: &Run) -> Option<TimeSkippingInfo> {
    let effective_config = run.record.clock.as_ref()?.config.clone();
    Some(TimeSkippingInfo {
        current_time: time(tx.now()),
        effective_config,
        ..TimeSkippingInfo::default()
    })
}

/// How far a fast-forward has come, in this run or the last that followed it; and that run. `PollTimeout`: it goes on.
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
    let read = || -> ApplyResult<(RunId, Response)> {
        let mut run = Run::load(&tx, run_id)?;
        while !run.details(&tx).successor_run_id.is_empty() {
            run = Run::load(&tx, &run.details(&tx).successor_run_id)?;
        }
        Ok((run.id, progress(&run, id)))
    };
    let found = read();
    tx.into_changes()?;
    match found {
        Ok(found) => Ok(Ok(found)),
        Err(Stop::Refused(error)) => Ok(Err(error)),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}

fn progress(run: &Run, id: &str) -> Response {
    let clock = run.record.clock.as_deref().cloned().unwrap_or_default();
    let forward = clock
        .config
        .as_ref()
        .and_then(|config| config.fast_forward_config.as_ref());
    let (result, reason) = match forward {
        Some(forward) if forward.id == id && clock.is_target_reached => {
            (Polled::FastForwardCompleted, "")
        }
        Some(forward) if forward.id == id && !run.is_open() => (
            Polled::FastForwardFailed,
            "the execution ended before the fast-forward completed",
        ),
        Some(forward) if forward.id == id && is_enabled(&clock) => (Polled::PollTimeout, ""),
        Some(forward) if forward.id == id => (
            Polled::FastForwardFailed,
            "time skipping was disabled before the fast-forward completed",
        ),
        _ => (
            Polled::FastForwardFailed,
            "the requested fast_forward_id does not match the execution's current fast-forward",
        ),
    };
    Response {
        fast_forward_polling_result: result as i32,
        failed_reason: reason.into(),
        fast_forward_info: forward.map(|forward| TimeSkippingFastForwardInfo {
            fast_forward_duration: forward.duration,
            fast_forward_id: forward.id.clone(),
            target_time: time(clock.target_ns),
            has_completed: clock.is_target_reached,
        }),
    }
}
