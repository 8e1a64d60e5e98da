//! Child workflows, from their parent's side. The child's side is in `messages::child`.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Children".)
//!
//! A parent has a row for each child from its Initiated event to its close event. The row's run id is empty until the start is recorded.
//! Everything between the two travels as messages:
//!
//! 1. `StartChild` creates the child.
//! 2. `ReleaseChild` lets it run, once the parent has recorded the start.
//! 3. `ChildClosed` reports the close of the last run of the child's chain. It may overtake the answer to the start; then the parent records both.
//! 4. `CloseChild` terminates or cancels the child if the parent closes first, as its parent close policy says.
//!
//! An abandoned child is independent: it is started even if the parent has closed since, and then runs at once. If a child outlives its
//! parent's run, its outcome is kept in that run's rows, because the run may be reset to a point at which it waited for the child.

use std::collections::BTreeSet;

use mainstay_api::record::{
    AskChild, ChildClosed, ChildRecord, CloseChild, EntityMessage, MessageOutcome, ReleaseChild,
    StartChild, WithdrawStart, child_closed::Close, entity_message::Body, message_outcome::Outcome,
};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::ParentClosePolicy as Policy;
use mainstay_api::temporal::history::v1::{
    ChildWorkflowExecutionStartedEventAttributes, StartChildWorkflowExecutionFailedEventAttributes,
    StartChildWorkflowExecutionInitiatedEventAttributes as InitiatedAttributes,
};
use mainstay_api::temporal::sdk::v1::UserMetadata;
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use mainstay_base::{RunId, features, sometimes};

use crate::ApplyResult;
use crate::state::convert::or_default;
use crate::state::event::Attributes;
use crate::state::inherited_version::{self, OfChild};
use crate::state::outbox::{self, Address, Sender, done, open_run};
use crate::state::run::Run;
use crate::state::store::{Fault, MessageId, Row, Table};
use crate::state::transaction::{Transaction, numbered};
use crate::tasks::activities::merged_priority;
use crate::tasks::workflow_task;

/// The most runs that a child's close is passed along, in each direction. See [`closed`].
const RESETS_MAX: usize = 100;

/// The row of the child that a run initiated with this event.
#[must_use]
pub fn row(run: RunId, initiated_event_id: i64) -> Row {
    numbered(Table::Child, run, initiated_event_id)
}

fn get(
    tx: &Transaction<'_>,
    run: &Run,
    initiated_event_id: i64,
) -> ApplyResult<Option<ChildRecord>> {
    Ok(tx.get(&row(run.id, initiated_event_id))?)
}

/// The pending children of a run. Most runs have none, and the count saves them a scan.
fn all(tx: &Transaction<'_>, run: &Run) -> Result<Vec<ChildRecord>, Fault> {
    if run.record.child_count == 0 {
        Ok(Vec::new())
    } else {
        tx.scan_records(Table::Child, run.id)
    }
}

fn put(tx: &mut Transaction<'_>, run: &Run, child: &ChildRecord) {
    tx.put(row(run.id, child.initiated_event_id), child);
}

/// Removes a child that is no longer pending.
fn forget(tx: &mut Transaction<'_>, run: &mut Run, child: &ChildRecord) {
    tx.delete(row(run.id, child.initiated_event_id));
    run.record.child_count -= 1;
}

/// The record of the child that an Initiated event describes. It has no run id yet.
pub(crate) fn initiated(initiated_event_id: i64, attributes: &InitiatedAttributes) -> ChildRecord {
    ChildRecord {
        initiated_event_id,
        workflow_id: attributes.workflow_id.clone(),
        workflow_type: or_default(&attributes.workflow_type).name.clone(),
        policy: attributes.parent_close_policy,
        ..ChildRecord::default()
    }
}

/// Adds a pending child to a run, without sending it a message.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, child: &ChildRecord) {
    debug_assert!(
        child.initiated_event_id > 0,
        "a child has an Initiated event"
    );
    put(tx, run, child);
    run.record.child_count += 1;
}

/// The request id of a child's start.
#[must_use]
pub fn request_id(parent_run_id: &str, initiated_event_id: i64) -> String {
    // Temporal's format ends with the failover version, which is always 0 here.
    format!("{parent_run_id}:{initiated_event_id}:0")
}

/// Sends the start of the child that an Initiated event describes, and adds the child to the run.
pub(crate) fn initiate(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    initiated_event_id: i64,
    attributes: &InitiatedAttributes,
    user_metadata: Option<UserMetadata>,
) {
    let start = start_of(tx, run, initiated_event_id, attributes, user_metadata);
    let mut child = initiated(initiated_event_id, attributes);
    child.sequence = send_to_child(tx, run, &child, Body::StartChild(start));
    add(tx, run, &child);
}

/// Sends a message from a run to one of its children. Returns the message's sequence.
fn send_to_child(tx: &mut Transaction<'_>, run: &Run, child: &ChildRecord, body: Body) -> u64 {
    let namespace_id = tx.entity.namespace_id.clone();
    outbox::send(tx, run, &address(&namespace_id, child), body)
}

/// The address of a child, which is always in its parent's namespace.
fn address<'a>(namespace_id: &'a str, child: &'a ChildRecord) -> Address<'a> {
    Address {
        namespace_id,
        workflow_id: &child.workflow_id,
        initiated_event_id: child.initiated_event_id,
    }
}

/// Builds the start message of the child that an Initiated event describes, with what the child inherits from `run`.
#[allow(deprecated)]
pub(crate) fn start_of(
    tx: &Transaction<'_>,
    run: &Run,
    initiated_event_id: i64,
    attributes: &InitiatedAttributes,
    user_metadata: Option<UserMetadata>,
) -> StartChild {
    let version = if tx.has(features::WORKFLOW_VERSIONS) {
        inherited_version::of_child(tx, run, attributes)
    } else {
        OfChild {
            versioning_override: attributes.versioning_override.clone(),
            ..OfChild::default()
        }
    };

    // Time skipping passes to the child only from a parent that has a clock of its own.
    let has_clock = run.record.clock.is_some();

    let request = StartWorkflowExecutionRequest {
        namespace: attributes.namespace.clone(),
        workflow_id: attributes.workflow_id.clone(),
        workflow_type: attributes.workflow_type.clone(),
        task_queue: attributes.task_queue.clone(),
        input: attributes.input.clone(),
        workflow_execution_timeout: attributes.workflow_execution_timeout,
        workflow_run_timeout: attributes.workflow_run_timeout,
        workflow_task_timeout: attributes.workflow_task_timeout,
        request_id: request_id(&run.record.run_id, initiated_event_id),
        workflow_id_reuse_policy: attributes.workflow_id_reuse_policy,
        retry_policy: attributes.retry_policy.clone(),
        cron_schedule: attributes.cron_schedule.clone(),
        memo: attributes.memo.clone(),
        search_attributes: attributes.search_attributes.clone(),
        header: attributes.header.clone(),
        user_metadata,
        versioning_override: version.versioning_override,
        priority: merged_priority(run.record.priority.as_ref(), attributes.priority.as_ref()),
        time_skipping_config: attributes
            .time_skipping_config
            .clone()
            .filter(|_| has_clock),
        ..StartWorkflowExecutionRequest::default()
    };

    StartChild {
        request: Some(request),
        parent_namespace: attributes.namespace.clone(),
        root: Some(WorkflowExecution {
            workflow_id: run.details(tx).root_workflow_id.clone(),
            run_id: run.details(tx).root_run_id.clone(),
        }),
        control: attributes.control.clone(),
        pinned_version: version.pinned_version,
        upgrading_from: version.upgrading_from,
        is_version_absent: version.is_version_absent,
        clock: attributes
            .time_skipping_state_propagation
            .filter(|_| has_clock),
        run_id: String::new(),
    }
}

/// Handles the outcome of a `StartChild` message: records the start or its failure in the parent. A child that started
/// is then *released*: it is told that it may run its first workflow task.
pub(crate) fn start_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    start: &StartChild,
    outcome: &Outcome,
) -> ApplyResult<()> {
    let Some(mut run) = open_run(tx, &message.source_run_id)? else {
        // The parent has closed, which withdrew all starts but those of abandoned children. Such a child still waits for its release.
        if let Outcome::ChildStarted(started) = outcome
            && tx.has(features::MESSAGES_OUTLIVE_RUNS)
        {
            sometimes!("child: started after its parent closed");
            send_follow_up(tx, message, release(&started.run_id));
        }
        return Ok(());
    };

    // If the child's close overtook this answer, the parent has recorded both and removed the row.
    let Some(mut child) = get(tx, &run, message.initiated_event_id)? else {
        return Ok(());
    };

    let is_start_recorded = !child.run_id.is_empty();
    if is_start_recorded {
        // A repair tried to start a lost child again under its old run id, and failed. For its parent, that child has ended.
        if matches!(outcome, Outcome::StartFailed(_)) && start.run_id == child.run_id {
            record_lost(tx, run, child)?;
        }
        return Ok(());
    }

    match outcome {
        Outcome::ChildStarted(started) => {
            record_start(tx, &mut run, &mut child, start, &started.run_id);
            send_follow_up(tx, message, release(&started.run_id));
        }
        Outcome::StartFailed(cause) => {
            sometimes!("child: start failed");
            record_failed_start(tx, &mut run, &child, start, *cause);
        }
        _ => return Ok(()),
    }

    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(())
}

/// The message that lets a started child have its first workflow task.
fn release(child_run_id: &str) -> Body {
    Body::ReleaseChild(ReleaseChild {
        run_id: child_run_id.to_string(),
    })
}

/// Loads a run of the current workflow, open or closed. Returns `None` if there is none, or if `run_id` is empty or malformed.
fn find_run(tx: &Transaction<'_>, run_id: &str) -> Result<Option<Run>, Fault> {
    match run_id.parse() {
        Ok(id) => Run::find(tx, id),
        Err(_) => Ok(None),
    }
}

/// Updates a child's row after its start message was sent again under a new sequence, so that the parent can still find that message.
pub(crate) fn renumber(
    tx: &mut Transaction<'_>,
    start: &EntityMessage,
    earlier_sequence: u64,
) -> ApplyResult<()> {
    let Some(run) = find_run(tx, &start.source_run_id)? else {
        return Ok(());
    };

    if let Some(mut child) = get(tx, &run, start.initiated_event_id)?
        && child.sequence == earlier_sequence
    {
        child.sequence = start.sequence;
        put(tx, &run, &child);
    }
    Ok(())
}

/// Records a child that no longer exists as terminated, so that its parent does not wait for ever.
fn record_lost(tx: &mut Transaction<'_>, run: Run, child: ChildRecord) -> ApplyResult<()> {
    let closed = ChildClosed {
        run_id: child.run_id.clone(),
        close: Some(Close::Terminated(Default::default())),
        ..ChildClosed::default()
    };
    record_close(tx, run, child, &closed)
}

/// Asks a started child to take `run` for its parent and to report its close there. An import and a repair need this.
pub(crate) fn ask(tx: &mut Transaction<'_>, run: &Run, child: &ChildRecord) {
    debug_assert!(
        !child.run_id.is_empty(),
        "nobody knows which child is meant"
    );

    let ask = AskChild {
        first_run_id: child.run_id.clone(),
    };
    send_to_child(tx, run, child, Body::AskChild(ask));
}

/// Handles the outcome of an `AskChild` message. A child that exists reports its close by itself, and any other is recorded as terminated.
pub(crate) fn ask_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    outcome: &Outcome,
) -> ApplyResult<()> {
    if matches!(outcome, Outcome::ChildStarted(_)) {
        return Ok(());
    }

    let Some(run) = open_run(tx, &message.source_run_id)? else {
        return Ok(());
    };
    match get(tx, &run, message.initiated_event_id)? {
        Some(child) => record_lost(tx, run, child),
        None => Ok(()),
    }
}

/// Sends another message to the receiver of `message`, from the same run. That run may be erased by now, so it is not loaded.
fn send_follow_up(tx: &mut Transaction<'_>, message: &EntityMessage, body: Body) {
    let from = Sender {
        run_id: &message.source_run_id,
    };
    let to = Address {
        namespace_id: &message.namespace_id,
        workflow_id: &message.workflow_id,
        initiated_event_id: message.initiated_event_id,
    };
    outbox::send_from(tx, &from, &to, body);
}

/// Adds the ChildWorkflowExecutionStarted event to the parent, and stores the child's run id in its row.
fn record_start(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    child: &mut ChildRecord,
    start: &StartChild,
    run_id: &str,
) {
    debug_assert!(
        child.run_id.is_empty(),
        "the parent would see the child start twice"
    );

    let request = or_default(&start.request);
    let attributes = ChildWorkflowExecutionStartedEventAttributes {
        namespace: request.namespace.clone(),
        namespace_id: tx.entity.namespace_id.clone(),
        initiated_event_id: child.initiated_event_id,
        workflow_execution: Some(WorkflowExecution {
            workflow_id: child.workflow_id.clone(),
            run_id: run_id.to_string(),
        }),
        workflow_type: request.workflow_type.clone(),
        header: request.header.clone(),
    };
    let event = Attributes::ChildWorkflowExecutionStartedEventAttributes(attributes);

    child.run_id = run_id.to_string();
    // The start is answered, so the row no longer points to a message in the outbox.
    child.sequence = 0;
    child.started_event_id = run.add(tx, event).id();
    put(tx, run, child);
}

/// Builds a ChildWorkflowExecutionStarted event from the child's Initiated event, for a reset, which does not have the start message.
pub(crate) fn started_event(
    initiated_event_id: i64,
    attributes: &InitiatedAttributes,
    run_id: &str,
) -> Attributes {
    let execution = WorkflowExecution {
        workflow_id: attributes.workflow_id.clone(),
        run_id: run_id.to_string(),
    };
    Attributes::ChildWorkflowExecutionStartedEventAttributes(
        ChildWorkflowExecutionStartedEventAttributes {
            namespace: attributes.namespace.clone(),
            namespace_id: attributes.namespace_id.clone(),
            initiated_event_id,
            workflow_execution: Some(execution),
            workflow_type: attributes.workflow_type.clone(),
            header: attributes.header.clone(),
        },
    )
}

/// Adds the StartChildWorkflowExecutionFailed event to the parent, and removes the child.
#[allow(deprecated)]
fn record_failed_start(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    child: &ChildRecord,
    start: &StartChild,
    cause: i32,
) {
    let attributes = StartChildWorkflowExecutionFailedEventAttributes {
        namespace: or_default(&start.request).namespace.clone(),
        namespace_id: tx.entity.namespace_id.clone(),
        workflow_id: child.workflow_id.clone(),
        workflow_type: Some(WorkflowType {
            name: child.workflow_type.clone(),
        }),
        cause,
        control: start.control.clone(),
        initiated_event_id: child.initiated_event_id,
        workflow_task_completed_event_id: 0,
    };
    run.add(
        tx,
        Attributes::StartChildWorkflowExecutionFailedEventAttributes(attributes),
    );
    forget(tx, run, child);
}

/// Handles a `ChildClosed` message, in the parent's run and in each run that a reset has made of it.
///
/// It follows two chains. The first leads forward from the parent, to the run that this was last reset to, and so on. That misses a run if
/// its base was reset again, and all of them once the parent has expired. So the second leads back from the current run, through those
/// that each reset has superseded.
pub(crate) fn closed(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    closed: &ChildClosed,
) -> ApplyResult<MessageOutcome> {
    let mut visited = BTreeSet::new();

    let mut run_id = closed.parent_run_id.clone();
    for _ in 0..RESETS_MAX {
        let Some(run) = find_run(tx, &run_id)? else {
            break;
        };
        // The usual case: a parent that is still open has never been reset.
        let is_open_parent = run.is_open() && visited.is_empty();
        run_id.clone_from(&run.details(tx).reset_run_id);

        visited.insert(run.id);
        tell_close(tx, run, message, closed)?;
        if is_open_parent {
            return Ok(done());
        }
    }

    if !tx.has(features::CLOSES_REACH_RESET_RUNS) {
        return Ok(done());
    }

    let execution = tx.execution()?.unwrap_or_default();
    let mut run_id = execution.current_run_id;
    for _ in 0..RESETS_MAX {
        let Some(run) = find_run(tx, &run_id)? else {
            break;
        };
        run_id.clone_from(&run.details(tx).superseded_run_id);

        if visited.insert(run.id) {
            tell_close(tx, run, message, closed)?;
        }
    }
    Ok(done())
}

/// Tells one run of a child's close, if it has that child.
///
/// An open run records the close. A closed run keeps it in the child's row, since it may be reset to a point at which it waited for the child.
fn tell_close(
    tx: &mut Transaction<'_>,
    run: Run,
    message: &EntityMessage,
    closed: &ChildClosed,
) -> ApplyResult<()> {
    let Some(mut child) = get(tx, &run, message.initiated_event_id)? else {
        return Ok(());
    };
    // After a reset, the same event id may have initiated another child.
    if !is_sender(&run, &child, message, closed) {
        return Ok(());
    }

    if run.is_open() {
        record_close(tx, run, child, closed)?;
    } else if tx.has(features::MESSAGES_OUTLIVE_RUNS) {
        child.closed = Some(closed.clone());
        put(tx, &run, &child);
    }
    Ok(())
}

/// Whether this child of `run` is the one that reports its close. After a reset, the same event id may have initiated another child.
fn is_sender(
    run: &Run,
    child: &ChildRecord,
    message: &EntityMessage,
    closed: &ChildClosed,
) -> bool {
    let is_same_chain = if child.run_id.is_empty() {
        // The start is not recorded, so only the run that sent it can be the parent.
        run.record.run_id == closed.parent_run_id
    } else {
        child.run_id == closed.first_run_id
    };
    is_same_chain && child.workflow_id == message.source_workflow_id
}

/// Records a child's close in an open run, removes the child, schedules a workflow task, and saves the run.
fn record_close(
    tx: &mut Transaction<'_>,
    mut run: Run,
    mut child: ChildRecord,
    closed: &ChildClosed,
) -> ApplyResult<()> {
    // The close has overtaken the answer to the start. So the start is recorded first, from its message, which is still in the outbox.
    if child.run_id.is_empty() {
        let start_id = MessageId {
            source_slot: tx.slot(),
            sequence: child.sequence,
        };
        if let Some(message) = tx.message(start_id)?
            && let Some(Body::StartChild(start)) = &message.body
        {
            record_start(tx, &mut run, &mut child, start, &closed.first_run_id);
        }
    }

    let namespace = tx.namespace()?.name.clone();
    if let Some(attributes) = close_event(&namespace, &tx.entity.namespace_id, &child, closed) {
        run.add(tx, attributes);
    }
    forget(tx, &mut run, &child);

    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(())
}

/// The outcomes of the children that closed after their parent's run did, each with its initiated event id.
pub(crate) fn ended_since(
    tx: &Transaction<'_>,
    run: RunId,
) -> Result<Vec<(i64, ChildClosed)>, Fault> {
    let children = tx.scan_records::<ChildRecord>(Table::Child, run)?;
    Ok(children
        .into_iter()
        .filter_map(|child| Some((child.initiated_event_id, child.closed?)))
        .collect())
}

/// Builds the parent's event for a child's close: the reported outcome, plus the ids and the type that the parent knows.
///
/// Returns `None` if the report has no outcome.
pub(crate) fn close_event(
    namespace: &str,
    namespace_id: &str,
    child: &ChildRecord,
    closed: &ChildClosed,
) -> Option<Attributes> {
    let execution = WorkflowExecution {
        workflow_id: child.workflow_id.clone(),
        run_id: closed.run_id.clone(),
    };
    let kind = WorkflowType {
        name: child.workflow_type.clone(),
    };

    // The five events have these fields in common, but share no type.
    macro_rules! filled {
        ($outcome:expr, $variant:ident) => {{
            let mut attributes = $outcome.clone();
            attributes.namespace = namespace.to_string();
            attributes.namespace_id = namespace_id.to_string();
            attributes.workflow_execution = Some(execution);
            attributes.workflow_type = Some(kind);
            attributes.initiated_event_id = child.initiated_event_id;
            attributes.started_event_id = child.started_event_id;
            Attributes::$variant(attributes)
        }};
    }

    Some(match closed.close.as_ref()? {
        Close::Completed(outcome) => {
            filled!(outcome, ChildWorkflowExecutionCompletedEventAttributes)
        }
        Close::Failed(outcome) => filled!(outcome, ChildWorkflowExecutionFailedEventAttributes),
        Close::Canceled(outcome) => filled!(outcome, ChildWorkflowExecutionCanceledEventAttributes),
        Close::TimedOut(outcome) => filled!(outcome, ChildWorkflowExecutionTimedOutEventAttributes),
        Close::Terminated(outcome) => {
            filled!(outcome, ChildWorkflowExecutionTerminatedEventAttributes)
        }
    })
}

/// Applies the parent close policies of a run that has just closed.
///
/// An abandoned child is left alone, even if its start is still under way. Any other start that is not recorded is withdrawn; if that child
/// had already started, its policy applies when the withdrawal is answered.
pub(crate) fn leave(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    debug_assert!(!run.is_open(), "an open run would lose its children");

    for child in all(tx, run)? {
        let is_abandoned = child.policy() == Policy::Abandon;
        if is_abandoned && tx.has(features::MESSAGES_OUTLIVE_RUNS) {
            continue;
        }

        // The run id is empty until the child's start is recorded.
        if child.run_id.is_empty() {
            withdraw(tx, run, &child);
        }

        // This is sent for a withdrawn start too, without a run id. As recorded of Temporal, its policy then applies to a child that this
        // run started earlier under the same workflow id.
        if !is_abandoned {
            let close = CloseChild {
                first_run_id: child.run_id.clone(),
                policy: child.policy,
            };
            send_to_child(tx, run, &child, Body::CloseChild(close));
        }
    }
    Ok(())
}

/// Withdraws the unrecorded child starts of a run that a reset supersedes. Its other children keep running.
pub(crate) fn withdraw_starts(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    for child in all(tx, run)? {
        if child.run_id.is_empty() {
            withdraw(tx, run, &child);
        }
    }
    Ok(())
}

/// Takes back a child's start message. If it may have been delivered already, a `WithdrawStart` takes its place in the outbox.
fn withdraw(tx: &mut Transaction<'_>, run: &Run, child: &ChildRecord) {
    debug_assert!(
        child.run_id.is_empty(),
        "the message that started the child is answered, and cannot be replaced"
    );
    sometimes!("child: start withdrawn");

    let namespace_id = tx.entity.namespace_id.clone();
    let body = Body::WithdrawStart(WithdrawStart {
        policy: child.policy,
    });
    outbox::replace(
        tx,
        run,
        child.sequence,
        &address(&namespace_id, child),
        body,
    );
}

/// Handles the outcome of a `WithdrawStart` message. If the child had already started, its parent close policy applies now.
pub(crate) fn withdrawal_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    withdrawn: &WithdrawStart,
    outcome: &Outcome,
) {
    let Outcome::ChildStarted(started) = outcome else {
        return;
    };

    let body = match withdrawn.policy() {
        Policy::Abandon => release(&started.run_id),
        _ => Body::CloseChild(CloseChild {
            first_run_id: started.run_id.clone(),
            policy: withdrawn.policy,
        }),
    };
    send_follow_up(tx, message, body);
}

/// Sends the outcome of a chain's last run, which has closed, to its parent. Does nothing if the run is not a child.
pub(crate) fn report(tx: &mut Transaction<'_>, run: &Run, close: Close) {
    debug_assert!(
        !run.is_open(),
        "a parent would go on before its child has ended"
    );
    if !run.record.is_child {
        return;
    }

    let details = run.details(tx);
    let closed = ChildClosed {
        parent_run_id: details.parent_run_id.clone(),
        first_run_id: details.first_execution_run_id.clone(),
        run_id: run.record.run_id.clone(),
        close: Some(close),
    };
    let to = Address {
        namespace_id: &details.parent_namespace_id,
        workflow_id: &details.parent_workflow_id,
        initiated_event_id: details.parent_initiated_event_id,
    };
    outbox::send(tx, run, &to, Body::ChildClosed(closed));
}
