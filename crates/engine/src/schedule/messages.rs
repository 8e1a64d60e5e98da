//! What schedules and the workflows that they start tell each other: each message as its receiver sees it.
//!
//! How a run tells its schedule that it closed is in `relations::schedule`.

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

/// At the workflow: begin.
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
    let id = message.run_id.parse().unwrap_or_else(|_| tx.new_run_id());
    let run_id = match start::resolve(tx, &request.request_id, &policies) {
        Ok(StartDecision::Repeated(run, _)) => {
            // As with children: the schedule has forgotten the answer, and the end.
            report::end_again(tx, &run)?;
            report::started_run_id(tx, &run)
        }
        // Another workflow has the id: the action is dropped.
        Err(Stop::Refused(_)) => return Ok(done()),
        Err(broken) => return Err(broken),
        Ok(_) => {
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

/// At the workflow: cancel or terminate it. The chain's current run is meant.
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

/// At the schedule: a workflow that it waits for closed.
pub(crate) fn workflow_closed(
    tx: &mut Transaction<'_>,
    closed: &ScheduledClosed,
) -> ApplyResult<MessageOutcome> {
    let by = or_default(&closed.by);
    let Some(mut schedule) = alive(tx, &by.schedule_run_id)? else {
        return Ok(done());
    };
    schedule.closed(by.number, closed);
    schedule.go_on(tx)?;
    schedule.save(tx);
    Ok(done())
}

/// At the schedule: what came of a start.
pub(crate) fn start_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    start: &StartScheduled,
    outcome: &Outcome,
) -> ApplyResult<()> {
    let Some(mut schedule) = alive(tx, &message.source_run_id)? else {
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

    // A workflow that was lost cannot begin again, since another one has its id. Nothing will report its end.
    let was_lost = !start.run_id.is_empty();
    if was_lost && run_id.is_none() && tx.has(features::REPEATED_STARTS) {
        schedule.give_up(start.number);
    }
    schedule.go_on(tx)?;
    schedule.save(tx);
    Ok(())
}

/// Whether the schedule of the entity at hand exists, in the life with this run id.
pub(crate) fn is_alive(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<bool> {
    Ok(alive(tx, run_id)?.is_some())
}

/// The schedule of the entity at hand, in the life that a message belongs to.
fn alive(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Option<Schedule>> {
    Ok(Schedule::find(tx)?
        .filter(|schedule| !schedule.is_closed() && schedule.record.run_id == run_id))
}
