//! The calls by which clients stop a workflow: cancel asks its code to end, terminate closes it at once, and delete also erases it.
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
use mainstay_base::{features, sometimes};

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

/// The reason of a termination whose request gives none.
const TERMINATE_REASON: &str = "terminated by user via frontend";
/// The identity of a termination whose request gives none.
const TERMINATE_IDENTITY: &str = "frontend-service";

/// Loads the run that a cancel or terminate request addresses.
///
/// A request with a `first_execution_run_id` addresses the current run, whatever run id it names. If that run is open, it must belong to
/// that chain.
fn load_target(
    tx: &Transaction<'_>,
    execution: Option<&WorkflowExecution>,
    first_execution_run_id: &str,
) -> ApplyResult<Run> {
    let run_id = match execution {
        Some(execution) if first_execution_run_id.is_empty() => execution.run_id.as_str(),
        _ => "",
    };

    let run = Run::load(tx, run_id)?;
    if run.is_open() {
        lifecycle::check_first_run(tx, &run, first_execution_run_id)?;
    }
    Ok(run)
}

/// Handles RequestCancelWorkflowExecution. It succeeds without effect if the run is closed or its cancellation was already requested.
pub(crate) fn request_cancel(
    tx: &mut Transaction<'_>,
    request: &RequestCancelWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = load_target(
        tx,
        request.workflow_execution.as_ref(),
        &request.first_execution_run_id,
    )?;

    // A retried request must not cancel a run that began after its first attempt.
    let is_repeated = requests::run_of(tx, Kind::Cancel, &request.request_id)?.is_some();
    if is_repeated || !run.is_open() {
        return Ok(empty());
    }

    let cancel = CancelRequest {
        attributes: WorkflowExecutionCancelRequestedEventAttributes {
            cause: request.reason.clone(),
            identity: request.identity.clone(),
            ..WorkflowExecutionCancelRequestedEventAttributes::default()
        },
        request_id: request.request_id.clone(),
        links: request.links.clone(),
    };
    let was_added = add_request(tx, &mut run, cancel)?;
    if was_added {
        requests::remember(tx, Kind::Cancel, &request.request_id, run.id);
        run.save(tx);
    }
    Ok(empty())
}

/// A request to cancel a run, from a client or from another workflow.
pub(crate) struct CancelRequest {
    attributes: WorkflowExecutionCancelRequestedEventAttributes,
    request_id: String,
    links: Vec<Link>,
}

impl CancelRequest {
    /// The cancel request of the workflow that sent `message`.
    pub(crate) fn of_workflow(message: &EntityMessage, reason: String, request_id: String) -> Self {
        // A request that comes from a parent close policy has no request id, and no event of the parent initiated it.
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

/// Records a cancel request in an open run and schedules a workflow task, without waiting for a backoff. The caller saves the run.
///
/// Returns false, and changes nothing, if cancellation was already requested.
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

/// Handles TerminateWorkflowExecution.
pub(crate) fn terminate(
    tx: &mut Transaction<'_>,
    request: &TerminateWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = load_open_target(tx, request)?;
    lifecycle::terminate(tx, &mut run, termination(request))?;
    run.save(tx);
    Ok(empty())
}

/// Terminates a run on which [`terminate`] fails, for example because some of its rows are damaged.
pub(crate) fn terminate_by_force(
    tx: &mut Transaction<'_>,
    request: &TerminateWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = load_open_target(tx, request)?;

    // The activities are hidden only while the run closes. A closed run still shows them.
    let activity_count = salvage::strip(tx, &mut run)?;
    lifecycle::terminate(tx, &mut run, termination(request))?;
    run.record.activity_count = activity_count;

    run.save(tx);
    Ok(empty())
}

/// Loads the run that a terminate request addresses, and fails if it is closed.
fn load_open_target(
    tx: &Transaction<'_>,
    request: &TerminateWorkflowExecutionRequest,
) -> ApplyResult<Run> {
    let run = load_target(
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
    let text_or = |text: &str, default: &str| {
        if text.is_empty() {
            default.to_string()
        } else {
            text.to_string()
        }
    };
    Termination {
        reason: text_or(&request.reason, TERMINATE_REASON),
        details: request.details.clone(),
        identity: text_or(&request.identity, TERMINATE_IDENTITY),
        links: request.links.clone(),
        by_reset: false,
    }
}

/// Handles DeleteWorkflowExecution: terminates the run if it is open, and erases it.
///
/// A run with undelivered callbacks stays for a limited time, or their receivers would wait for ever. A second call erases it at once.
pub(crate) fn delete(
    tx: &mut Transaction<'_>,
    request: &DeleteWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let execution = or_default(&request.workflow_execution);
    let mut run = Run::load(tx, &execution.run_id)?;
    terminate_if_open(tx, &mut run)?;

    if run.record.undelivered_callback_count == 0 || run.record.is_deleted {
        erase(tx, &run)?;
    } else {
        erase_after_callbacks(tx, &run)?;
    }
    Ok(empty())
}

/// Marks a closed run as deleted. It stays until its callbacks are delivered, or at most until its retention timer, which is moved, fires.
fn erase_after_callbacks(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    // The caller's copy may predate the save that followed its termination.
    let mut run = Run::load(tx, &run.record.run_id)?;
    run.record.is_deleted = true;

    let old_due_ns = run.record.retention_timer_ns;
    if old_due_ns != 0 {
        tx.remove_timer(timer(tx, &run, timer_row::Kind::Retention, old_due_ns));
    }
    let due_ns = tx
        .now()
        .saturating_add(crate::nexus::callbacks::AFTER_DELETION_NS);
    run.record.retention_timer_ns = due_ns;
    tx.add_timer(timer(tx, &run, timer_row::Kind::Retention, due_ns));

    run.save_uncounted(tx);
    Ok(())
}

/// Deletes runs of a namespace that is being deleted. They may belong to different workflows, and those that are already gone are skipped.
///
/// It stops when the entry is full. The leader proposes the remaining runs again.
pub(crate) fn erase_runs(tx: &mut Transaction<'_>, command: &log::EraseRuns) -> ApplyResult<Reply> {
    let namespace_id = tx.entity.namespace_id.clone();
    for execution in &command.executions {
        tx.switch(EntityKey {
            namespace_id: namespace_id.clone(),
            workflow_id: execution.workflow_id.clone(),
        });
        if tx.has(features::PACED_ERASURE) && tx.is_full() {
            sometimes!("namespace deletion: entry cut at its byte limit");
            break;
        }

        let Ok(id) = execution.run_id.parse() else {
            continue;
        };
        let Some(record) = tx.run_record(id)? else {
            continue;
        };

        let mut run = Run::load(tx, &record.run_id)?;
        terminate_if_open(tx, &mut run)?;

        // Unlike in `delete`, a repeated command does not cut the wait for callbacks short.
        let can_erase_now = run.record.undelivered_callback_count == 0
            || !tx.has(features::CALLBACKS_OUTLIVE_NAMESPACES);
        if can_erase_now {
            erase(tx, &run)?;
        } else if !run.record.is_deleted {
            erase_after_callbacks(tx, &run)?;
        }
    }
    Ok(empty())
}

/// Terminates and saves a run that is about to be deleted, if it is open.
fn terminate_if_open(tx: &mut Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    if run.is_open() {
        let termination = Termination::by_history("Delete workflow execution");
        lifecycle::terminate(tx, run, termination)?;
        run.clone().save(tx);
    }
    Ok(())
}

fn erase(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    lifecycle::erase(tx, run)?;

    // The termination may have made the history too large, and `early_limits` must not look for the erased run.
    tx.oversized.clear();
    Ok(())
}
