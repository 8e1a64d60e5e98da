//! Speculative workflow tasks: tasks that only carry updates, and leave no trace if the worker
//! rejects all of them.
//!
//! Such a task lives in the leader's memory, and its Scheduled and Started events are only foreseen
//! from its record. They are written, with the times and sizes that the worker was shown, in these
//! cases:
//! - The task completes with more than rejections, fails or times out.
//! - An event from outside arrives. The task then becomes a normal one.
//!
//! Each command for the run carries the record of the task that its leader holds. Apply trusts the
//! record only if it [`fits`] the run.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Speculative workflow tasks".)

use mainstay_api::log::{self, Reply, WorkflowTaskStarted};
use mainstay_api::record::{QueueTarget, RunRecord, WorkflowTaskRecord};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_base::{Limits, Timestamp, sometimes};

use crate::state::run::Run;
use crate::state::run_clock;
use crate::state::run_timers::end_backoff;
use crate::state::run_version;
use crate::state::store::EntityKey;
use crate::state::transaction::Transaction;
use crate::tasks::workflow_task::{self, Starter};
use crate::{ApplyResult, empty};

/// Creates a speculative task for the leader to hold. `id` must increase within the run.
///
/// Returns `None` if the run is closed or paused, or has a task already. A run whose first task is
/// delayed has none yet, and so can get a speculative one.
#[must_use]
pub fn schedule(record: &RunRecord, id: u64, now: Timestamp) -> Option<WorkflowTaskRecord> {
    debug_assert!(id != 0, "0 stands for a task that is written");
    if record.status() != Status::Running || record.workflow_task.is_some() {
        return None;
    }

    Some(WorkflowTaskRecord {
        speculative_id: id,
        scheduled_event_id: record.next_event_id,
        ..workflow_task::new_task(record, run_time(record, now), 1)
    })
}

/// Converts the shard's time to nanoseconds on the run's clock.
fn run_time(record: &RunRecord, now: Timestamp) -> i64 {
    now.as_nanos().saturating_add(run_clock::skipped_ns(record))
}

/// The worker that starts a speculative task.
#[derive(Clone, Copy, Debug)]
pub struct Taker<'a> {
    /// The worker's identity.
    pub identity: &'a str,
    /// The id of its poll.
    pub request_id: &'a str,
    /// Whether it has the workflow cached, so that it is sent only new events.
    pub sticky: bool,
    /// Where the run's task queue sends new workflows of its id, if that is known.
    pub target: Option<&'a QueueTarget>,
}

/// Starts a scheduled speculative task, and returns what its worker is sent. It changes only `task`,
/// and needs no log entry.
///
/// A speculative task only carries updates, and lives in the leader's memory until its events must be written.
pub fn start(
    entity: &EntityKey,
    record: &RunRecord,
    task: &mut WorkflowTaskRecord,
    taker: &Taker<'_>,
    now: Timestamp,
    limits: &Limits,
) -> WorkflowTaskStarted {
    debug_assert!(
        task.speculative_id != 0 && task.started_event_id == 0,
        "two workers would have the task"
    );

    // The task was meant for the sticky worker, but another one has taken it.
    task.left_sticky = task.sticky && !taker.sticky;
    task.started_event_id = task.scheduled_event_id + 1;
    let starter = Starter {
        identity: taker.identity,
        request_id: taker.request_id,
        sticky: taker.sticky,
        worker: None,
        target: taker.target,
    };
    workflow_task::record_start(record, task, &starter, run_time(record, now), limits);

    // The target is the version to which the task queue routes new workflows. The run cannot be changed here, so this
    // works on a copy. The task keeps the target, which is applied to the run if the task's events are written.
    if let Some(mut versioning) = record.versioning.clone() {
        run_version::observe_target(&mut versioning, taker.target);
        task.target_changed = run_version::is_target_changed(&versioning);
        task.target = taker.target.cloned();
    }

    workflow_task::describe_task(entity, record, task, taker.sticky)
}

/// Whether a speculative task is still valid: its run is open and has no other task, neither this
/// task nor a later one has ended, and no event was written since it was scheduled.
#[must_use]
pub fn fits(record: &RunRecord, task: &WorkflowTaskRecord) -> bool {
    record.close_ns == 0
        && record.workflow_task.is_none()
        && task.speculative_id > record.ended_speculative_id
        && task.scheduled_event_id == record.next_event_id
}

/// Makes the speculative task that the command carries for this run its pending task, if it fits.
/// Called whenever a run is loaded.
pub(crate) fn adopt(tx: &Transaction<'_>, record: &mut RunRecord) {
    let carried = tx
        .speculative
        .iter()
        .find(|carried| carried.run_id == record.run_id);

    if let Some(carried) = carried
        && let Some(task) = &carried.task
        && fits(record, task)
    {
        record.workflow_task = Some(task.clone());
    }
}

/// The pending task, if it is speculative.
pub(crate) fn pending(run: &Run) -> Option<&WorkflowTaskRecord> {
    run.record
        .workflow_task
        .as_ref()
        .filter(|task| task.speculative_id != 0)
}

/// Records that a task is no longer speculative, because it has ended or become normal. No later
/// command can bring it back. Does nothing for another kind of task.
pub(crate) fn end(run: &mut Run, task: &mut WorkflowTaskRecord) {
    if task.speculative_id == 0 {
        return;
    }
    debug_assert!(
        task.speculative_id > run.record.ended_speculative_id,
        "a command of an earlier leader could bring a task back that is over"
    );

    run.record.ended_speculative_id = task.speculative_id;
    task.speculative_id = 0;

    // Another worker than the sticky one took the task, which its start could not record.
    if task.left_sticky {
        workflow_task::clear_sticky(run);
    }
}

/// Turns a pending speculative task into a normal one, by writing its events and index rows. That
/// also ends a delay of the run's first task. Does nothing if there is no such task.
pub(crate) fn make_normal(tx: &mut Transaction<'_>, run: &mut Run) {
    let Some(task) = take_and_write_events(tx, run) else {
        return;
    };
    debug_assert!(
        task.speculative_id == 0,
        "the run would be saved without its task"
    );
    sometimes!("speculative task: made normal");

    let is_started = task.started_event_id != 0;
    run.record.workflow_task = Some(task);
    if is_started {
        workflow_task::arm_started(tx, run);
    } else {
        workflow_task::dispatch(tx, run);
    }
}

/// Takes a pending speculative task out of the run, and writes its foreseen events. The returned
/// task is no longer speculative.
fn take_and_write_events(tx: &mut Transaction<'_>, run: &mut Run) -> Option<WorkflowTaskRecord> {
    let mut task = run
        .record
        .workflow_task
        .take_if(|task| task.speculative_id != 0)?;

    if task.started_event_id == 0 {
        end(run, &mut task);
        let scheduled = workflow_task::scheduled_event(&run.record, &task);
        task.scheduled_event_id = run.write_foreseen(tx, scheduled, task.scheduled_ns);
        end_backoff(tx, run);
    } else {
        workflow_task::write_start(tx, run, &mut task, "", None);
    }
    Some(task)
}

/// Drops a pending speculative task without writing its events, unless a worker has started it.
pub(crate) fn discard(run: &mut Run) {
    if pending(run).is_some_and(|task| task.started_event_id == 0)
        && let Some(mut task) = run.record.workflow_task.take()
    {
        end(run, &mut task);
    }
}

/// Ends a completed speculative task without writing its events. Returns the id of the event to
/// which the worker must rewind its history.
pub(crate) fn drop_completed(run: &mut Run, mut task: WorkflowTaskRecord) -> i64 {
    debug_assert!(
        task.speculative_id != 0,
        "history has the events of any other task, which stay"
    );
    sometimes!("speculative task: dropped without events");

    end(run, &mut task);
    run.record.last_completed_started_event_id
}

/// Times out a speculative task that was not started, or not completed, in time. Its events and the
/// timeout are written, and a normal task follows.
pub(crate) fn time_out(
    tx: &mut Transaction<'_>,
    command: &log::TimeOutSpeculativeTask,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &command.run_id)?;

    // The task may have started or ended since the leader decided on this timeout.
    let is_still_due = pending(&run).is_some_and(|task| {
        let is_started = task.started_event_id != 0;
        task.speculative_id == command.speculative_id && is_started == command.started
    });
    if !is_still_due {
        return Ok(empty());
    }
    let Some(task) = take_and_write_events(tx, &mut run) else {
        return Ok(empty());
    };
    sometimes!("speculative task: timed out");

    workflow_task::end_timed_out(tx, &mut run, &task);
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(empty())
}
