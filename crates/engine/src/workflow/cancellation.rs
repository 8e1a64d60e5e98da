//! How clients stop a workflow: cancel asks, terminate ends, delete forgets.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Cancel, terminate and delete".)

use mainstay_api::log::{self, Reply};
use mainstay_api::record::{EntityMessage, timer_row};
use mainstay_api::temporal::common::v1::{Link, WorkflowExecution};
use mainstay_api::temporal::history::v1::WorkflowExecutionCancelRequestedEventAttributes;
use mainstay_api::temporal::workflowservice::v1::{
    DeleteWorkflowExecutionRequest, RequestCancelWorkflowExecutionRequest,
    TerminateWorkflowExecutionRequest,
};
use mainstay_base::features;

use crate::state::convert::or_default;
use crate::state::event::HISTORY_SERVICE;
use crate::state::event::{Attributes, NewEvent};
use crate::state::outbox::sent_by;
use crate::state::requests::{self, Kind};
use crate::state::run::{Run, already_completed};
use crate::state::run_timers::{end_backoff, timer};
use crate::state::store::EntityKey;
use crate::state::transaction::Transaction;
use crate::tasks::workflow_task;
use crate::workflow::lifecycle::{self, Termination};
use crate::workflow::salvage;
use crate::{ApplyResult, empty};

const TERMINATE_REASON: &str = "terminated by user via frontend";
const TERMINATE_IDENTITY: &str = "frontend-service";

/// The run that a request means. One that names the first run of a chain means the chain's current run, whatever run it names; that
/// it is of this chain matters only while it is open.
fn meant(
    tx: &Transaction<'_>,
    execution: Option<&WorkflowExecution>,
    first_execution_run_id: &str,
) -> ApplyResult<Run> {
    let run_id = execution.map_or("", |execution| execution.run_id.as_str());
    let run = Run::load(
        tx,
        if first_execution_run_id.is_empty() {
            run_id
        } else {
            ""
        },
    )?;
    if run.is_open() {
        lifecycle::check_first_run(tx, &run, first_execution_run_id)?;
    }
    Ok(run)
}

/// Cancelling a closed run, or one that was asked before, is a success without effect. A call that is repeated does not reach a run
/// that began since.
pub(crate) fn request_cancel(
    tx: &mut Transaction<'_>,
    request: &RequestCancelWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = meant(
        tx,
        request.workflow_execution.as_ref(),
        &request.first_execution_run_id,
    )?;
    if requests::run_of(tx, Kind::Cancel, &request.request_id)?.is_some() {
        return Ok(empty());
    }
    let attributes = WorkflowExecutionCancelRequestedEventAttributes {
        cause: request.reason.clone(),
        identity: request.identity.clone(),
        ..WorkflowExecutionCancelRequestedEventAttributes::default()
    };
    let (request_id, links) = (request.request_id.clone(), request.links.clone());
    let cancel = CancelRequest {
        attributes,
        request_id,
        links,
    };
    if run.is_open() && add_request(tx, &mut run, cancel)? {
        requests::remember(tx, Kind::Cancel, &request.request_id, run.id);
        run.save(tx);
    }
    Ok(empty())
}

/// Who asks a run to cancel itself, and why.
pub(crate) struct CancelRequest {
    attributes: WorkflowExecutionCancelRequestedEventAttributes,
    request_id: String,
    links: Vec<Link>,
}

impl CancelRequest {
    /// From the workflow that sent a message.
    pub(crate) fn of_workflow(message: &EntityMessage, reason: String, request_id: String) -> Self {
        // The policy of a parent that closed has no request id, and no event caused it.
        let by_command = !request_id.is_empty();
        let attributes = WorkflowExecutionCancelRequestedEventAttributes {
            cause: reason,
            external_initiated_event_id: if by_command {
                message.initiated_event_id
            } else {
                0
            },
            external_workflow_execution: Some(sent_by(message)),
            identity: HISTORY_SERVICE.into(),
        };
        Self {
            attributes,
            request_id,
            links: Vec::new(),
        }
    }
}

/// Adds a cancel request to an open run; answers false if there was one before. The caller saves.
pub(crate) fn add_request(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    request: CancelRequest,
) -> ApplyResult<bool> {
    if run.record.cancel_requested {
        return Ok(false);
    }
    run.record.cancel_requested = true;
    run.details_mut(tx).cancel_request_id = request.request_id;
    let event = NewEvent::from(Attributes::WorkflowExecutionCancelRequestedEventAttributes(
        request.attributes,
    ));
    run.add(tx, event.with_links(request.links));
    end_backoff(tx, run);
    workflow_task::wake(tx, run)?;
    Ok(true)
}

pub(crate) fn terminate(
    tx: &mut Transaction<'_>,
    request: &TerminateWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = open_run(tx, request)?;
    lifecycle::terminate(tx, &mut run, termination(request))?;
    run.save(tx);
    Ok(empty())
}

/// Terminates a run that the usual way fails on.
pub(crate) fn terminate_by_force(
    tx: &mut Transaction<'_>,
    request: &TerminateWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = open_run(tx, request)?;
    let activities = salvage::strip(tx, &mut run)?;
    lifecycle::terminate(tx, &mut run, termination(request))?;
    run.record.activity_count = activities;
    run.save(tx);
    Ok(empty())
}

fn open_run(tx: &Transaction<'_>, request: &TerminateWorkflowExecutionRequest) -> ApplyResult<Run> {
    let run = meant(
        tx,
        request.workflow_execution.as_ref(),
        &request.first_execution_run_id,
    )?;
    if run.is_open() {
        Ok(run)
    } else {
        Err(already_completed().into())
    }
}

fn termination(request: &TerminateWorkflowExecutionRequest) -> Termination {
    let or = |text: &str, default: &str| {
        if text.is_empty() {
            default.to_string()
        } else {
            text.to_string()
        }
    };
    Termination {
        reason: or(&request.reason, TERMINATE_REASON),
        details: request.details.clone(),
        identity: or(&request.identity, TERMINATE_IDENTITY),
        links: request.links.clone(),
        by_reset: false,
    }
}

/// A closed run is erased; an open one is terminated and then erased. Callbacks get some time first, or their callers would wait for ever. A
/// second call does not wait for them.
pub(crate) fn delete(
    tx: &mut Transaction<'_>,
    request: &DeleteWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let execution = or_default(&request.workflow_execution);
    let mut run = Run::load(tx, &execution.run_id)?;
    end(tx, &mut run)?;
    if run.record.undelivered_callback_count == 0 || run.record.is_deleted {
        erase(tx, &run)?;
    } else {
        erase_after_callbacks(tx, &run)?;
    }
    Ok(empty())
}

/// Keeps a closed run until its callbacks are delivered, for a limited time.
fn erase_after_callbacks(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    let mut run = Run::load(tx, &run.record.run_id)?;
    if run.record.retention_timer_ns != 0 {
        tx.remove_timer(timer(
            tx,
            &run,
            timer_row::Kind::Retention,
            run.record.retention_timer_ns,
        ));
    }
    run.record.is_deleted = true;
    run.record.retention_timer_ns = tx
        .now()
        .saturating_add(crate::nexus::callbacks::AFTER_DELETION_NS);
    tx.add_timer(timer(
        tx,
        &run,
        timer_row::Kind::Retention,
        run.record.retention_timer_ns,
    ));
    run.save_uncounted(tx);
    Ok(())
}

/// Removes runs of a namespace that is being deleted. Those that are gone are skipped.
pub(crate) fn erase_runs(tx: &mut Transaction<'_>, command: &log::EraseRuns) -> ApplyResult<Reply> {
    let namespace_id = tx.entity.namespace_id.clone();
    for execution in &command.executions {
        tx.switch(EntityKey {
            namespace_id: namespace_id.clone(),
            workflow_id: execution.workflow_id.clone(),
        });
        let id = execution.run_id.parse().ok();
        if let Some(record) = id.map(|id| tx.run_record(id)).transpose()?.flatten() {
            let mut run = Run::load(tx, &record.run_id)?;
            end(tx, &mut run)?;
            if run.record.undelivered_callback_count == 0
                || !tx.has(features::CALLBACKS_OUTLIVE_NAMESPACES)
            {
                erase(tx, &run)?;
            } else if !run.record.is_deleted {
                erase_after_callbacks(tx, &run)?;
            }
        }
    }
    Ok(empty())
}

fn end(tx: &mut Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    if run.is_open() {
        lifecycle::terminate(
            tx,
            run,
            Termination::by_history("Delete workflow execution"),
        )?;
        run.clone().save(tx);
    }
    Ok(())
}

fn erase(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    lifecycle::erase(tx, run)?;
    // A history that became too long by this is gone.
    tx.oversized.clear();
    Ok(())
}
