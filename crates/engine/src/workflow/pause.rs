//! PauseWorkflowExecution and UnpauseWorkflowExecution.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Pause".)
//!
//! A paused run stays open: signals, timers and results of running activities are recorded, and a started workflow task may complete. But
//! nothing is dispatched: a workflow task that has not started is ended, and no activity starts. Unpausing dispatches all of it in one
//! transition. A request id is only compared with that of the current pause. (Recorded of server 1.32.)

use mainstay_api::log::Reply;
use mainstay_api::record::{ActivityRecord, WorkflowPause};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::history::v1::{
    WorkflowExecutionPausedEventAttributes, WorkflowExecutionUnpausedEventAttributes,
};
use mainstay_api::temporal::workflowservice::v1::{
    PauseWorkflowExecutionRequest, UnpauseWorkflowExecutionRequest,
};
use mainstay_base::features;

use crate::state::event::Attributes;
use crate::state::run::Run;
use crate::state::store::Table;
use crate::state::transaction::Transaction;
use crate::tasks::{activities, activity_operations, workflow_task};
use crate::{ApplyResult, Error, empty};

/// Handles PauseWorkflowExecution. A paused run refuses it, unless it is a retry of the request that paused the run.
pub(crate) fn pause(
    tx: &mut Transaction<'_>,
    request: &PauseWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &request.run_id)?;
    if let Some(pause) = &run.record.pause {
        let is_repeated = !request.request_id.is_empty() && pause.request_id == request.request_id;
        if is_repeated {
            return Ok(empty());
        }
        return Err(Error::FailedPrecondition("workflow is already paused.".into()).into());
    }

    workflow_task::end_unstarted(tx, &mut run);

    let attributes = WorkflowExecutionPausedEventAttributes {
        identity: request.identity.clone(),
        reason: request.reason.clone(),
        request_id: request.request_id.clone(),
    };
    apply_paused_event(&mut run, tx.now(), &attributes);
    run.add(
        tx,
        Attributes::WorkflowExecutionPausedEventAttributes(attributes),
    );

    // The activities leave their queues, and keep only their schedule-to-close timeout.
    change_unstarted_activities(tx, &run, |tx, run, activity| {
        activities::withdraw(tx, run, activity);
        activities::arm(tx, run, activity);
    })?;

    save_new_status(tx, run)
}

/// Handles UnpauseWorkflowExecution: dispatches the waiting activities again, and schedules a workflow task.
pub(crate) fn unpause(
    tx: &mut Transaction<'_>,
    request: &UnpauseWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &request.run_id)?;
    if run.record.pause.is_none() {
        return Err(Error::FailedPrecondition("workflow is not paused.".into()).into());
    }

    let attributes = WorkflowExecutionUnpausedEventAttributes {
        identity: request.identity.clone(),
        reason: request.reason.clone(),
        request_id: request.request_id.clone(),
    };
    apply_unpaused_event(&mut run);
    run.add(
        tx,
        Attributes::WorkflowExecutionUnpausedEventAttributes(attributes),
    );

    change_unstarted_activities(tx, &run, |tx, run, activity| {
        // An activity that was paused by itself stays paused.
        if activity.pause.is_some() {
            return;
        }

        // The attempt keeps its scheduled time, so a retry backoff is not cut short. Older feature levels lose the last failure here.
        let last_failure = activity.last_failure.take();
        activity_operations::dispatch_at(tx, run, activity, activity.attempt_scheduled_ns);
        activity.last_failure = last_failure.filter(|_| tx.has(features::FAITHFUL_DETAILS));
    })?;

    // The task that follows a pause is a first attempt, even if earlier ones have failed.
    if run.record.workflow_task.is_none() && tx.has(features::FAITHFUL_DETAILS) {
        run.record.next_task_attempt = 1;
    }
    workflow_task::wake(tx, &mut run)?;

    save_new_status(tx, run)
}

/// Applies a Paused event of the time `at_ns` to the run's record. Replay uses it too.
pub(crate) fn apply_paused_event(
    run: &mut Run,
    at_ns: i64,
    event: &WorkflowExecutionPausedEventAttributes,
) {
    run.record.status = Status::Paused as i32;
    run.record.pause = Some(WorkflowPause {
        time_ns: at_ns,
        identity: event.identity.clone(),
        reason: event.reason.clone(),
        request_id: event.request_id.clone(),
    });
}

/// Applies an Unpaused event to the run's record. Replay uses it too.
pub(crate) fn apply_unpaused_event(run: &mut Run) {
    run.record.status = Status::Running as i32;
    run.record.pause = None;
}

/// Saves a run that was paused or unpaused, and updates its visibility and execution records.
fn save_new_status(tx: &mut Transaction<'_>, mut run: Run) -> ApplyResult<Reply> {
    activity_operations::show_paused(tx, &mut run)?;
    run.mark_listed();
    run.make_current(tx);
    run.save(tx);
    Ok(empty())
}

/// Applies `change` to each pending activity that has no running attempt, and stores the result.
fn change_unstarted_activities<'a>(
    tx: &mut Transaction<'a>,
    run: &Run,
    change: impl Fn(&mut Transaction<'a>, &Run, &mut ActivityRecord),
) -> ApplyResult<()> {
    for mut activity in tx.scan_records::<ActivityRecord>(Table::Activity, run.id)? {
        if activity.started_ns == 0 {
            change(tx, run, &mut activity);
            activities::put(tx, run, &activity);
        }
    }
    Ok(())
}
