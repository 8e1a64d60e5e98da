//! Stores the exact copy of a run of another server, for a migration. Its history is replayed, and its description adds what no event records.
//!
//! Unlike `import`, a copy keeps the run id and writes no event. (Design: docs/internals/migration.md.)

mod activities;
mod missed;
mod read;
mod unrecorded;

use mainstay_api::log::RunCopy;
use mainstay_api::record::{ScheduledBy, WorkflowTaskRecord, timer_row::Kind as TimerKind};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_base::{Reason, RunId, sometimes};

use crate::nexus::callbacks;
use crate::relations::children;
use crate::state::requests::{self, Kind};
use crate::state::run::Run;
use crate::state::run_clock;
use crate::state::run_timers::timer;
use crate::state::store::Table;
use crate::state::transaction::{Transaction, numbered};
use crate::tasks::workflow_task;
use crate::workflow::{lifecycle, reset, time_skipping};
use crate::{ApplyResult, Error};
pub(crate) use missed::put_missed;
use read::{CheckedCopy, Closed};
pub use read::{check, check_under};

/// Stores the copy of a run, and replaces an earlier copy of it. A copy with fewer events than the stored one is ignored.
pub(crate) fn put(tx: &mut Transaction<'_>, copy: &RunCopy) -> ApplyResult<()> {
    let checked = read::read(tx, copy)?;
    let id = checked.state.run.id;

    if let Some(stored) = Run::find(tx, id)? {
        // The sender timed out waiting for this command, and has copied the run again since.
        let is_outdated = stored.record.next_event_id > checked.state.run.record.next_event_id;
        if is_outdated {
            return Ok(());
        }

        let stored_close = Closed {
            status: stored.record.status(),
            close_ns: stored.record.close_ns,
        };
        if !stored.is_open() && checked.close != Some(stored_close) {
            let text = "the run had closed in another way when it was last copied";
            return Err(Error::invalid(text).into());
        }
    }

    let is_current = becomes_current(tx, copy, &checked)?;
    // Remove the earlier copy, if there is one.
    remove(tx, id)?;
    let run = store(tx, checked)?;
    if is_current {
        run.make_current(tx);
    }
    run.save_uncounted(tx);

    // `clocked` lists the runs that may skip time after this command. This one must not, since that writes an event.
    tx.clocked.clear();
    Ok(())
}

/// Decides whether a copy becomes its workflow's current run. Fails if it has to, but another run is open.
fn becomes_current(
    tx: &Transaction<'_>,
    copy: &RunCopy,
    checked: &CheckedCopy,
) -> ApplyResult<bool> {
    let copied = &checked.state.run;
    let Some(execution) = tx.execution()? else {
        return Ok(true);
    };
    let current = Run::load(tx, &execution.current_run_id)?;
    if current.id == copied.id {
        return Ok(true);
    }

    // `is_current` says that the run is the current one at the source. An open run is always current.
    let must_be_current = copy.is_current || checked.close.is_none();
    if must_be_current {
        if current.is_open() {
            let text = format!("run {} {}", current.id, Reason::RunStillOpen.text());
            return Err(Error::FailedPrecondition(text).into());
        }
        return Ok(true);
    }

    // Of two closed runs, the one that started later is current.
    let is_later = (copied.record.start_ns, copied.id) > (current.record.start_ns, current.id);
    Ok(!current.is_open() && is_later)
}

/// Erases a run, if it exists. An open one is not closed first, so no parent, child or callback is notified.
pub(crate) fn remove(tx: &mut Transaction<'_>, id: RunId) -> ApplyResult<()> {
    let Some(mut run) = Run::find(tx, id)? else {
        return Ok(());
    };

    if run.is_open() {
        sometimes!("migration: copy of an open run replaced or removed");
        lifecycle::remove_tasks_and_timers(tx, &mut run)?;
    }
    lifecycle::erase_rows(tx, &run)
}

/// Makes the workflow's current run, which must be open, report the close of its chain to a schedule.
pub(crate) fn link(tx: &mut Transaction<'_>, by: &ScheduledBy) -> ApplyResult<()> {
    let mut run = Run::load_open(tx, "")?;
    run.record.scheduled_by = Some(by.clone());
    run.save_uncounted(tx);

    // The run must not skip time after this command, because that would write an event.
    tx.clocked.clear();
    Ok(())
}

/// Writes the rows of a checked copy, and returns the run for the caller to save.
fn store(tx: &mut Transaction<'_>, checked: CheckedCopy) -> ApplyResult<Run> {
    let CheckedCopy {
        mut state,
        past,
        activities,
        callbacks: settled_callbacks,
        task,
        close,
    } = checked;
    let id = state.run.id;

    for (first_event_id, batch) in &past.batches {
        tx.put(numbered(Table::History, id, *first_event_id), batch);
    }
    for seen in &state.request_ids {
        let kind = if seen.event_type == EventType::WorkflowExecutionSignaled {
            Kind::Signal
        } else {
            Kind::Start
        };
        requests::remember(tx, kind, &seen.request_id, id);
    }

    // Only a closed run can have unanswered messages, and they must not be sent again. Without its start message, `reset::store` leaves
    // out a child that has not started, so those are added below.
    state.unanswered.clear();
    let unstarted_children: Vec<_> = state
        .children
        .values()
        .filter(|child| child.run_id.is_empty())
        .cloned()
        .collect();

    let mut run = reset::store(tx, state)?;
    activities::store(tx, &mut run, activities)?;
    for callback in settled_callbacks {
        callbacks::add_as_it_is(tx, &mut run, callback);
    }

    let Some(Closed { status, close_ns }) = close else {
        resume(tx, &mut run, task, past.has_worked);
        return Ok(run);
    };

    // The run was stored as an open one. Close it without the notifications of `lifecycle::close`.
    sometimes!("migration: closed run copied");
    for child in &unstarted_children {
        children::add(tx, &mut run, child);
    }
    run.record.status = status as i32;
    run.record.close_ns = close_ns;
    lifecycle::remove_tasks_and_timers(tx, &mut run)?;
    lifecycle::begin_retention(tx, &mut run, close_ns)?;
    Ok(run)
}

/// Lets an open copy go on: dispatches its pending workflow task or arms the backoff before its first one. If it skips
/// time, the timer for the target of its fast-forward is armed too.
///
/// `has_worked` says whether the history has any workflow task.
fn resume(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    task: Option<WorkflowTaskRecord>,
    has_worked: bool,
) {
    // A cancel request ends the backoff, and in a paused run no task shows that.
    let has_ended_backoff = has_worked || (run.is_paused() && run.record.cancel_requested);
    if !has_ended_backoff {
        // The timer is armed even if it is already due, since scheduling the task now would write an event.
        let due_ns = run.record.execution_ns;
        run.record.first_task_backoff = true;
        run.record.backoff_timer_ns = due_ns;
        tx.add_timer(timer(tx, run, TimerKind::FirstTaskBackoff, due_ns));
    } else if let Some(task) = task
        && !run.is_paused()
    {
        run.record.next_task_attempt = task.attempt;
        run.record.workflow_task = Some(task);
        workflow_task::dispatch(tx, run);
    }

    if let Some(mut clock) = run
        .record
        .clock
        .take_if(|clock| run_clock::is_enabled(clock))
    {
        let target_ns = clock.target_ns;
        time_skipping::arm_target(tx, run, &mut clock, target_ns);
        run.record.clock = Some(clock);
    }
}
