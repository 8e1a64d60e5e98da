//! The exact copy of a run of another server: its history is replayed, and its description adds what no event says.
//!
//! Unlike `import`, it keeps the run id and writes no event. (Design: docs/internals/migration.md.)

mod activities;
mod read;

use mainstay_api::log::RunCopy;
use mainstay_api::record::{ScheduledBy, WorkflowTaskRecord, timer_row::Kind as TimerKind};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_base::{RunId, sometimes};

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
use read::CheckedCopy;
pub use read::check;

/// In the refusal of a copy whose predecessor must be copied again first.
pub const STILL_OPEN: &str = "of the workflow is still open here";

/// Stores a copy in the place of an earlier one.
pub(crate) fn put(tx: &mut Transaction<'_>, copy: &RunCopy) -> ApplyResult<()> {
    let checked = read::read(tx, copy)?;
    let (id, new) = (checked.state.run.id, &checked.state.run.record);
    if let Some(earlier) = Run::find(tx, id)? {
        if earlier.record.next_event_id > new.next_event_id {
            // Its caller gave up waiting, and has read the run again since.
            return Ok(());
        }
        if !earlier.is_open()
            && checked.close != Some((earlier.record.status(), earlier.record.close_ns))
        {
            return Err(Error::invalid(
                "the run had closed in another way when it was last copied",
            )
            .into());
        }
    }
    let current = tx
        .execution()?
        .map(|it| Run::load(tx, &it.current_run_id))
        .transpose()?;
    let claims_id = copy.is_current || checked.close.is_none();
    let is_current = match current.filter(|current| current.id != id) {
        None => true,
        Some(other) if other.is_open() && claims_id => {
            return Err(Error::FailedPrecondition(format!("run {} {STILL_OPEN}", other.id)).into());
        }
        Some(other) => {
            claims_id || !other.is_open() && (other.record.start_ns, other.id) < (new.start_ns, id)
        }
    };
    remove(tx, id)?;
    let run = store(tx, checked)?;
    if is_current {
        run.make_current(tx);
    }
    run.save_uncounted(tx);
    // A skip would write an event.
    tx.clocked.clear();
    Ok(())
}

/// Removes a run, if it is there, and tells nobody.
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

/// A schedule waits for the close of the current run's chain.
pub(crate) fn link(tx: &mut Transaction<'_>, by: &ScheduledBy) -> ApplyResult<()> {
    let mut run = Run::load_open(tx, "")?;
    run.record.scheduled_by = Some(by.clone());
    run.save_uncounted(tx);
    tx.clocked.clear();
    Ok(())
}

fn store(tx: &mut Transaction<'_>, checked: CheckedCopy) -> ApplyResult<Run> {
    let CheckedCopy {
        mut state,
        past,
        activities,
        task,
        close,
    } = checked;
    let id = state.run.id;
    for (first, batch) in &past.batches {
        tx.put(numbered(Table::History, id, *first), batch);
    }
    for (request_id, kind, _) in &state.request_ids {
        let kind = if *kind == EventType::WorkflowExecutionSignaled {
            Kind::Signal
        } else {
            Kind::Start
        };
        requests::remember(tx, kind, request_id, id);
    }
    // Only a closed run has requests without an answer. They are not sent again.
    state.initiated.clear();
    let unstarted: Vec<_> = state
        .children
        .values()
        .filter(|child| child.run_id.is_empty())
        .cloned()
        .collect();
    let mut run = reset::store(tx, state)?;
    activities::store(tx, &mut run, activities)?;
    let Some((status, close_ns)) = close else {
        resume(tx, &mut run, task, past.has_worked);
        return Ok(run);
    };
    sometimes!("migration: closed run copied");
    unstarted
        .iter()
        .for_each(|child| children::add(tx, &mut run, child));
    (run.record.status, run.record.close_ns) = (status as i32, close_ns);
    lifecycle::remove_tasks_and_timers(tx, &mut run)?;
    lifecycle::begin_retention(tx, &mut run, close_ns)?;
    Ok(run)
}

/// Adds the rows of the run's next workflow task and of its clock.
fn resume(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    task: Option<WorkflowTaskRecord>,
    has_worked: bool,
) {
    // A cancel request ends the backoff, and in a paused run no task shows that.
    let has_ended_backoff = has_worked || (run.is_paused() && run.record.cancel_requested);
    if !has_ended_backoff {
        // Also if it is due already, since scheduling it now would write an event.
        (run.record.first_task_backoff, run.record.backoff_timer_ns) =
            (true, run.record.execution_ns);
        tx.add_timer(timer(
            tx,
            run,
            TimerKind::FirstTaskBackoff,
            run.record.execution_ns,
        ));
    } else if let Some(task) = task.filter(|_| !run.is_paused()) {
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
