//! What a child does with the messages of its parent.
//!
//! After a quorum loss, parent and child may remember different things. A start that was executed before is then
//! recognised by its request id, and by the run that it began: see [`crate::repairs`].

use mainstay_api::record::{
    AskChild, ChildStarted, CloseChild, EntityMessage, MessageOutcome, ReleaseChild, StartChild,
    message_outcome::Outcome,
};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    ParentClosePolicy as Policy, StartChildWorkflowExecutionFailedCause as Cause,
    WorkflowIdConflictPolicy as Conflict, WorkflowIdReusePolicy as Reuse,
};

use mainstay_base::features;

use crate::relations::children;
use crate::state::convert::or_default;
use crate::state::outbox::{done, is_child_of, open_run};
use crate::state::requests::{self, Kind};
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::tasks::workflow_task;
use crate::workflow::cancellation::{self, CancelRequest};
use crate::workflow::lifecycle::{self, Termination};
use crate::workflow::report;
use crate::workflow::start::{self, Policies, StartDecision};
use crate::{ApplyResult, Error, Stop};

/// The reason of a termination by the parent close policy.
const PARENT_CLOSED: &str = "by parent close policy";

/// Handles `StartChild`. The child gets no workflow task before its parent has recorded the start and released it.
pub(crate) fn start(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    start: &StartChild,
) -> ApplyResult<MessageOutcome> {
    if start.is_version_absent {
        return Ok(failed(Cause::InvalidVersioningOverride));
    }

    match started(tx, message, start) {
        Ok(run_id) => Ok(MessageOutcome {
            outcome: Some(Outcome::ChildStarted(ChildStarted { run_id })),
        }),
        Err(Stop::Refused(Error::NamespaceNotFound(_))) => Ok(failed(Cause::NamespaceNotFound)),
        Err(Stop::Refused(_)) => Ok(failed(Cause::WorkflowAlreadyExists)),
        Err(broken) => Err(broken),
    }
}

/// The outcome of a start that has failed.
fn failed(cause: Cause) -> MessageOutcome {
    MessageOutcome {
        outcome: Some(Outcome::StartFailed(cause as i32)),
    }
}

/// Starts the child, or finds the one that this message has started before. Returns the run id by which the parent
/// knows it.
#[allow(deprecated)]
fn started(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    start: &StartChild,
) -> ApplyResult<String> {
    // The namespace must exist and accept new workflows.
    tx.namespace()?;
    tx.ensure_namespace_takes_starts()?;

    // The parent may have started this child already, and forgotten that in a quorum loss.
    if let Some(run_id) = adopted(tx, message)? {
        return Ok(run_id);
    }

    // The deprecated reuse policy `TerminateIfRunning` is a conflict policy in effect.
    let request = or_default(&start.request);
    let mut reuse = request.workflow_id_reuse_policy();
    let mut conflict = Conflict::Fail;
    if reuse == Reuse::TerminateIfRunning {
        reuse = Reuse::AllowDuplicate;
        conflict = Conflict::TerminateExisting;
    }

    // The message names a run id only if it starts a lost child again.
    let id = start.run_id.parse().unwrap_or_else(|_| tx.new_run_id());
    match start::resolve(tx, &request.request_id, &Policies { reuse, conflict })? {
        StartDecision::Start => {}
        StartDecision::Repeated(run, _) | StartDecision::Use(run) => {
            // A start is repeated only if the parent has forgotten the answer. Then it has forgotten the child's end, too.
            report::end_again(tx, &run)?;
            return Ok(report::started_run_id(tx, &run));
        }
        StartDecision::Terminate(mut run) => start::terminate_existing(tx, &mut run, id)?,
    }

    // The start of a child is never eager.
    let mut attributes = start::attributes(tx, &request, false);
    attributes.parent_workflow_namespace = start.parent_namespace.clone();
    attributes.parent_workflow_namespace_id = message.source_namespace_id.clone();
    attributes.parent_workflow_execution = Some(WorkflowExecution {
        workflow_id: message.source_workflow_id.clone(),
        run_id: message.source_run_id.clone(),
    });
    attributes.parent_initiated_event_id = message.initiated_event_id;
    attributes.root_workflow_execution = start.root.clone();
    attributes.time_skipping_state_propagation =
        start.clock.filter(|_| tx.has(features::TIME_SKIPPING));
    attributes
        .inherited_pinned_version
        .clone_from(&start.pinned_version);
    attributes
        .inherited_auto_upgrade_info
        .clone_from(&start.upgrading_from);

    // A new child gets no workflow task until its parent has recorded the start and sent `ReleaseChild`. A lost child
    // that begins again does not wait, since its parent has recorded the start already.
    let mut run = start::create(tx, &request, id, attributes);
    run.record.awaits_parent = start.run_id.is_empty();
    debug_assert!(
        run.record.workflow_task.is_none(),
        "the child could end before its parent knows that it began"
    );

    run.make_current(tx);
    if !run.record.awaits_parent {
        workflow_task::wake(tx, &mut run)?;
    }
    run.save(tx);
    Ok(id.to_string())
}

/// Adopts an orphan: a child that this parent has started and then forgotten in a quorum loss. It counts as the child
/// that `message` asks for, even if another Initiated event began it. Returns the id of the first run of its chain, or
/// `None` if there is no such child.
fn adopted(tx: &mut Transaction<'_>, message: &EntityMessage) -> ApplyResult<Option<String>> {
    let Some(execution) = tx
        .execution()?
        .filter(|_| tx.has(features::LOST_MAJORITIES))
    else {
        return Ok(None);
    };
    let Some(run) = execution
        .current_run_id
        .parse()
        .map_or(Ok(None), |id| Run::find(tx, id))?
    else {
        return Ok(None);
    };

    let details = run.details(tx);
    let has_this_parent = details.parent_namespace_id == message.source_namespace_id
        && details.parent_workflow_id == message.source_workflow_id;
    if !details.is_orphan || !has_this_parent {
        return Ok(None);
    }

    // A parent may give one workflow id to several children in turn. If this very message has started an earlier one of
    // them, it still refers to that child and not to the orphan.
    let is_earlier_child =
        |begun: Run| begun.details(tx).first_execution_run_id != execution.first_execution_run_id;
    if tx.has(features::REPEATED_STARTS) && begun_by(tx, message)?.is_some_and(is_earlier_child) {
        return Ok(None);
    }

    // The sender becomes the child's parent, and is told at once if the child has ended already.
    belong_to(tx, run, message)?;
    Ok(Some(execution.first_execution_run_id))
}

/// The run that began when the event behind this message was executed before, if it was.
fn begun_by(tx: &Transaction<'_>, message: &EntityMessage) -> ApplyResult<Option<Run>> {
    let request_id = children::request_id(&message.source_run_id, message.initiated_event_id);
    Ok(requests::run_of(tx, Kind::Start, &request_id)?)
}

/// Makes the message's sender the parent of `run`, the last run of a chain. If the chain has ended, the parent is told how.
fn belong_to(tx: &mut Transaction<'_>, mut run: Run, message: &EntityMessage) -> ApplyResult<()> {
    let details = run.details_mut(tx);
    details.is_orphan = false;
    details
        .parent_namespace_id
        .clone_from(&message.source_namespace_id);
    details.parent_run_id.clone_from(&message.source_run_id);
    details.parent_initiated_event_id = message.initiated_event_id;
    run.mark_listed();
    run.clone().save_uncounted(tx);

    report::end_again(tx, &run)
}

/// Handles `AskChild`, by which a parent asks for a child that it knows to have started, as after a restore. The child
/// reports to that parent from now on. The outcome names the child only if it exists and has this parent.
pub(crate) fn asked(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    ask: &AskChild,
) -> ApplyResult<MessageOutcome> {
    // Begin at the current run if it belongs to the chain, and otherwise at the chain's first run.
    let first_run_id = &ask.first_run_id;
    let current = tx
        .execution()?
        .filter(|execution| execution.first_execution_run_id == *first_run_id);
    let run_id = current
        .as_ref()
        .map_or(first_run_id, |execution| &execution.current_run_id);
    let Some(run) = run_id.parse().map_or(Ok(None), |id| Run::find(tx, id))? else {
        return Ok(done());
    };

    let last = report::last_of_chain(tx, run)?;
    if !last.record.is_child || last.details(tx).parent_workflow_id != message.source_workflow_id {
        return Ok(done());
    }

    // The run that ended the chain is deleted, as by a shorter retention. Only that one could tell the parent how.
    let is_end_deleted = !last.details(tx).successor_run_id.is_empty();
    if is_end_deleted && tx.has(features::CLOSE_RULES) {
        return Ok(done());
    }

    // The sender becomes the child's parent, and is told at once if the child has ended already.
    belong_to(tx, last, message)?;
    Ok(MessageOutcome {
        outcome: Some(Outcome::ChildStarted(ChildStarted {
            run_id: first_run_id.clone(),
        })),
    })
}

/// Handles `WithdrawStart`, by which a parent takes back a start.
///
/// The withdrawal has replaced the start under the same message id, so normally the start was never executed. It may
/// have been if the parent has forgotten the answer. The outcome then names the run that it began.
pub(crate) fn withdrawn(
    tx: &Transaction<'_>,
    message: &EntityMessage,
) -> ApplyResult<MessageOutcome> {
    let begun = begun_by(tx, message)?;
    let started = |run: Run| {
        Outcome::ChildStarted(ChildStarted {
            run_id: run.record.run_id,
        })
    };
    Ok(begun.map_or_else(done, |run| MessageOutcome {
        outcome: Some(started(run)),
    }))
}

/// Handles `ReleaseChild`: the parent has recorded the start, so the child gets its first workflow task.
pub(crate) fn release(
    tx: &mut Transaction<'_>,
    release: &ReleaseChild,
) -> ApplyResult<MessageOutcome> {
    let Some(mut run) = open_run(tx, &release.run_id)? else {
        return Ok(done());
    };
    if run.record.awaits_parent {
        run.record.awaits_parent = false;
        workflow_task::wake(tx, &mut run)?;
        run.save(tx);
    }
    Ok(done())
}

/// Handles `CloseChild`: the parent has closed, so the chain's current run is terminated or asked to cancel.
pub(crate) fn parent_closed(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    close: &CloseChild,
) -> ApplyResult<MessageOutcome> {
    // The empty run id means the current run.
    let Some(mut run) = open_run(tx, "")? else {
        return Ok(done());
    };

    // Another workflow may have taken the child's id since.
    let is_meant = close.first_run_id.is_empty()
        || run.details(tx).first_execution_run_id == close.first_run_id;
    if !is_meant || !is_child_of(tx, &run, message) {
        return Ok(done());
    }

    // The parent will no longer tell the child to begin, and a cancel request needs a workflow task.
    run.record.awaits_parent = false;
    if close.policy() == Policy::RequestCancel {
        let request = CancelRequest::of_workflow(message, String::new(), String::new());
        cancellation::add_request(tx, &mut run, request)?;
    } else {
        lifecycle::terminate(tx, &mut run, Termination::by_history(PARENT_CLOSED))?;
    }
    run.save(tx);
    Ok(done())
}
