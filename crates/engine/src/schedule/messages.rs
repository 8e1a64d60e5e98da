//! The messages between a schedule and the workflows that it starts, each from its receiver's side.
//!
//! How a run sends its close to its schedule is in `relations::schedule`.

use mainstay_api::record::{
    EntityMessage, MessageOutcome, ScheduleStop, ScheduledClosed, ScheduledStarted, StartScheduled,
    StopScheduled, entity_message::Body, message_outcome::Outcome,
};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    WorkflowIdConflictPolicy as Conflict, WorkflowIdReusePolicy as Reuse,
};
use mainstay_api::temporal::workflowservice::v1::{
    RequestCancelWorkflowExecutionRequest, TerminateWorkflowExecutionRequest,
};
use mainstay_base::features;

use crate::state::convert::or_default;
use crate::state::outbox::{self, Address, Sender, done};
use crate::state::transaction::Transaction;
use crate::tasks::workflow_task;
use crate::workflow::cancellation;
use crate::workflow::report;
use crate::workflow::start::{self, Policies, StartDecision};
use crate::{ApplyResult, ScheduleNote, Stop};

use super::Schedule;

impl Schedule {
    /// Puts a message to a workflow into the outbox.
    pub(super) fn send(&self, tx: &mut Transaction<'_>, workflow_id: &str, body: Body) {
        let namespace_id = tx.entity.namespace_id.clone();
        let to = Address {
            namespace_id: &namespace_id,
            workflow_id,
            initiated_event_id: 0,
        };
        let from = Sender {
            run_id: &self.record.run_id,
        };
        outbox::send_from(tx, &from, &to, body);
    }
}

/// Handles `StartScheduled` at the workflow. The outcome has the run id, unless another open run has the workflow id.
/// It is refused if the namespace accepts no new workflows.
pub(crate) fn start_workflow(
    tx: &mut Transaction<'_>,
    message: &StartScheduled,
) -> ApplyResult<MessageOutcome> {
    tx.ensure_namespace_takes_starts()?;

    let request = or_default(&message.request);
    let policies = Policies {
        reuse: Reuse::AllowDuplicate,
        conflict: Conflict::Fail,
    };

    // The message names a run id only if it starts a lost workflow again.
    let id = message.run_id.parse().unwrap_or_else(|_| tx.new_run_id());

    let run_id = match start::resolve(tx, &request.request_id, &policies) {
        Ok(StartDecision::Repeated(run, _)) => {
            // The schedule sends the start again because it has lost the answer. It may have lost the report of the close too.
            report::end_again(tx, &run)?;
            report::started_run_id(tx, &run)
        }
        // Another workflow has the id, so the action is dropped.
        Err(Stop::Refused(_)) => return Ok(done()),
        Err(broken) => return Err(broken),
        Ok(_) => {
            // The start is not eager. `scheduled_by` is where the run reports its end, if the schedule waits for that.
            let mut run = start::new_run(tx, &request, id, false);
            run.record.scheduled_by = message.by.clone();
            run.make_current(tx);
            workflow_task::wake(tx, &mut run)?;
            run.save(tx);
            id.to_string()
        }
    };

    Ok(MessageOutcome {
        outcome: Some(Outcome::ScheduledStarted(ScheduledStarted { run_id })),
    })
}

/// Handles `StopScheduled` at the workflow: cancels or terminates the current run of the chain that the schedule started.
pub(crate) fn stop_workflow(
    tx: &mut Transaction<'_>,
    message: &StopScheduled,
) -> ApplyResult<MessageOutcome> {
    let execution = WorkflowExecution {
        workflow_id: tx.entity.workflow_id.clone(),
        run_id: String::new(),
    };

    match message.stop() {
        ScheduleStop::Unspecified => {}
        ScheduleStop::Cancel => {
            let request = RequestCancelWorkflowExecutionRequest {
                workflow_execution: Some(execution),
                first_execution_run_id: message.first_run_id.clone(),
                reason: "cancelled by schedule overlap policy".into(),
                identity: message.identity.clone(),
                ..RequestCancelWorkflowExecutionRequest::default()
            };
            cancellation::request_cancel(tx, &request)?;
        }
        ScheduleStop::Terminate => {
            let request = TerminateWorkflowExecutionRequest {
                workflow_execution: Some(execution),
                first_execution_run_id: message.first_run_id.clone(),
                reason: "terminated by schedule overlap policy".into(),
                identity: message.identity.clone(),
                ..TerminateWorkflowExecutionRequest::default()
            };
            cancellation::terminate(tx, &request)?;
        }
    }
    Ok(done())
}

/// Handles `ScheduledClosed` at the schedule: a workflow that it waits for has closed, so buffered actions may start.
pub(crate) fn workflow_closed(
    tx: &mut Transaction<'_>,
    closed: &ScheduledClosed,
) -> ApplyResult<MessageOutcome> {
    let by = or_default(&closed.by);
    let Some(mut schedule) = find_alive(tx, &by.schedule_run_id)? else {
        return Ok(done());
    };

    schedule.closed(by.number, closed);
    schedule.go_on(tx)?;
    schedule.save(tx);
    Ok(done())
}

/// Handles the outcome of a `StartScheduled` message at the schedule.
pub(crate) fn start_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    start: &StartScheduled,
    outcome: &Outcome,
) -> ApplyResult<()> {
    let Some(mut schedule) = find_alive(tx, &message.source_run_id)? else {
        return Ok(());
    };

    let run_id = match outcome {
        Outcome::ScheduledStarted(started) => Some(started.run_id.as_str()),
        _ => None,
    };
    if run_id.is_none() {
        tx.note_schedule(ScheduleNote::ActionFailed);
    }

    schedule.start_answered(tx.now(), start.number, run_id);

    // A start names a run id only if it begins a lost workflow again. If that has failed, as when another workflow has
    // taken the id, nothing will report the action's end, so the schedule stops waiting for it.
    let was_lost = !start.run_id.is_empty();
    if was_lost && run_id.is_none() && tx.has(features::REPEATED_STARTS) {
        schedule.give_up(start.number);
    }
    // Start the actions that waited for this answer, and set the timer.
    schedule.go_on(tx)?;
    schedule.save(tx);
    Ok(())
}

/// Whether the transaction's schedule exists, is not deleted, and has this run id.
pub(crate) fn is_alive(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<bool> {
    Ok(find_alive(tx, run_id)?.is_some())
}

/// Loads the schedule that a message is for. Returns `None` if it was deleted, even if a new one has its id: that has another run id.
fn find_alive(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Option<Schedule>> {
    let schedule = Schedule::find(tx)?;
    Ok(schedule.filter(|schedule| !schedule.is_closed() && schedule.record.run_id == run_id))
}
