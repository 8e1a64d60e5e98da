//! Child workflows, as their parent sees them. What a child does is in `messages::child`.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Children".)
//!
//! A parent has a row for each child from its Initiated event to its close event. The start travels as a message, and so does
//! all that follows: the child may begin when the parent has recorded the start, the last run of the child's chain reports its
//! close, a parent's close ends or cancels the children as each one's policy says. A close may overtake the answer to the start; then
//! the parent records both.
//!
//! An abandoned child is its own master: its start arrives also when the parent has closed since, and then it begins at once. How a
//! child ends that outlives its parent's run is kept beside that run, which may be reset to a moment at which it waited for the child.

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

/// Resets of resets that are followed.
const RESETS_MAX: usize = 100;

/// Where a run has the child that this event asked for.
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

/// The children of an open run. Most have none, and a scan costs more than a read.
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

fn forget(tx: &mut Transaction<'_>, run: &mut Run, child: &ChildRecord) {
    tx.delete(row(run.id, child.initiated_event_id));
    run.record.child_count -= 1;
}

/// The child that an Initiated event describes.
pub(crate) fn initiated(initiated_event_id: i64, a: &InitiatedAttributes) -> ChildRecord {
    ChildRecord {
        initiated_event_id,
        workflow_id: a.workflow_id.clone(),
        workflow_type: or_default(&a.workflow_type).name.clone(),
        policy: a.parent_close_policy,
        ..ChildRecord::default()
    }
}

/// Adds a child that is known to run.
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
    // The version of failover, which Temporal shows last, is always 0 here.
    format!("{parent_run_id}:{initiated_event_id}:0")
}

/// Adds a child and asks for its start.
pub(crate) fn initiate(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    initiated_event_id: i64,
    a: &InitiatedAttributes,
    user_metadata: Option<UserMetadata>,
) {
    let start = start_of(tx, run, initiated_event_id, a, user_metadata);
    let namespace_id = tx.entity.namespace_id.clone();
    let to = Address {
        namespace_id: &namespace_id,
        workflow_id: &a.workflow_id,
        initiated_event_id,
    };
    let sequence = outbox::send(tx, run, &to, Body::StartChild(start));
    add(
        tx,
        run,
        &ChildRecord {
            sequence,
            ..initiated(initiated_event_id, a)
        },
    );
}

/// The start that an Initiated event asks for.
#[allow(deprecated)]
pub(crate) fn start_of(
    tx: &Transaction<'_>,
    run: &Run,
    initiated_event_id: i64,
    a: &InitiatedAttributes,
    user_metadata: Option<UserMetadata>,
) -> StartChild {
    let version = if tx.has(features::WORKFLOW_VERSIONS) {
        inherited_version::of_child(tx, run, a)
    } else {
        OfChild {
            versioning_override: a.versioning_override.clone(),
            ..OfChild::default()
        }
    };
    let request = StartWorkflowExecutionRequest {
        namespace: a.namespace.clone(),
        workflow_id: a.workflow_id.clone(),
        workflow_type: a.workflow_type.clone(),
        task_queue: a.task_queue.clone(),
        input: a.input.clone(),
        workflow_execution_timeout: a.workflow_execution_timeout,
        workflow_run_timeout: a.workflow_run_timeout,
        workflow_task_timeout: a.workflow_task_timeout,
        request_id: request_id(&run.record.run_id, initiated_event_id),
        workflow_id_reuse_policy: a.workflow_id_reuse_policy,
        retry_policy: a.retry_policy.clone(),
        cron_schedule: a.cron_schedule.clone(),
        memo: a.memo.clone(),
        search_attributes: a.search_attributes.clone(),
        header: a.header.clone(),
        user_metadata,
        versioning_override: version.versioning_override,
        priority: merged_priority(run.record.priority.as_ref(), a.priority.as_ref()),
        time_skipping_config: a
            .time_skipping_config
            .clone()
            .filter(|_| run.record.clock.is_some()),
        ..StartWorkflowExecutionRequest::default()
    };
    StartChild {
        request: Some(request),
        parent_namespace: a.namespace.clone(),
        root: Some(WorkflowExecution {
            workflow_id: run.details(tx).root_workflow_id.clone(),
            run_id: run.details(tx).root_run_id.clone(),
        }),
        control: a.control.clone(),
        pinned_version: version.pinned_version,
        upgrading_from: version.upgrading_from,
        is_version_absent: version.is_version_absent,
        clock: a
            .time_skipping_state_propagation
            .filter(|_| run.record.clock.is_some()),
        run_id: String::new(),
    }
}

/// The answer to a start. A child that has reported its close already is not in the rows any more.
pub(crate) fn start_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    start: &StartChild,
    outcome: &Outcome,
) -> ApplyResult<()> {
    let Some(mut run) = open_run(tx, &message.source_run_id)? else {
        // Of a run that closed, only the starts of abandoned children are still under way.
        if let Outcome::ChildStarted(started) = outcome
            && tx.has(features::MESSAGES_OUTLIVE_RUNS)
        {
            sometimes!("child: started after its parent closed");
            answer(
                tx,
                message,
                Body::ReleaseChild(ReleaseChild {
                    run_id: started.run_id.clone(),
                }),
            );
        }
        return Ok(());
    };
    let Some(mut child) = get(tx, &run, message.initiated_event_id)? else {
        return Ok(());
    };
    if !child.run_id.is_empty() {
        // A child that was lost cannot begin again: for its parent, it has ended.
        if let Outcome::StartFailed(_) = outcome
            && start.run_id == child.run_id
        {
            lose(tx, run, child)?;
        }
        return Ok(());
    }
    match outcome {
        Outcome::ChildStarted(started) => {
            record_start(tx, &mut run, &mut child, start, &started.run_id);
            answer(
                tx,
                message,
                Body::ReleaseChild(ReleaseChild {
                    run_id: started.run_id.clone(),
                }),
            );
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

/// The start of a child has another sequence than `earlier_sequence` now.
pub(crate) fn renumber(
    tx: &mut Transaction<'_>,
    start: &EntityMessage,
    earlier_sequence: u64,
) -> ApplyResult<()> {
    let run_id = start.source_run_id.parse();
    let Some(run) = run_id.map_or(Ok(None), |id| Run::find(tx, id))? else {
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

/// For its parent, a child that is lost has ended.
fn lose(tx: &mut Transaction<'_>, run: Run, child: ChildRecord) -> ApplyResult<()> {
    let (run_id, close) = (
        child.run_id.clone(),
        Some(Close::Terminated(Default::default())),
    );
    tell(
        tx,
        run,
        child,
        &ChildClosed {
            run_id,
            close,
            ..ChildClosed::default()
        },
    )
}

/// Asks for a child that had started before this run went on from a backup.
pub(crate) fn ask(tx: &mut Transaction<'_>, run: &Run, child: &ChildRecord) {
    debug_assert!(
        !child.run_id.is_empty(),
        "nobody knows which child is meant"
    );
    let (namespace_id, initiated_event_id) =
        (tx.entity.namespace_id.clone(), child.initiated_event_id);
    let to = Address {
        namespace_id: &namespace_id,
        workflow_id: &child.workflow_id,
        initiated_event_id,
    };
    outbox::send(
        tx,
        run,
        &to,
        Body::AskChild(AskChild {
            first_run_id: child.run_id.clone(),
        }),
    );
}

/// A child that is there tells by itself how it ends.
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
        Some(child) => lose(tx, run, child),
        None => Ok(()),
    }
}

/// Sends something more to where a message went, in the name of the same run: that may be erased by now.
fn answer(tx: &mut Transaction<'_>, message: &EntityMessage, body: Body) {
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
    child.run_id = run_id.to_string();
    child.sequence = 0;
    child.started_event_id = run
        .add(
            tx,
            Attributes::ChildWorkflowExecutionStartedEventAttributes(attributes),
        )
        .id();
    put(tx, run, child);
}

/// The same event by what the parent knows of a child that it initiated.
pub(crate) fn started_event(
    initiated_event_id: i64,
    a: &InitiatedAttributes,
    run_id: &str,
) -> Attributes {
    let execution = WorkflowExecution {
        workflow_id: a.workflow_id.clone(),
        run_id: run_id.to_string(),
    };
    Attributes::ChildWorkflowExecutionStartedEventAttributes(
        ChildWorkflowExecutionStartedEventAttributes {
            namespace: a.namespace.clone(),
            namespace_id: a.namespace_id.clone(),
            initiated_event_id,
            workflow_execution: Some(execution),
            workflow_type: a.workflow_type.clone(),
            header: a.header.clone(),
        },
    )
}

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

/// A child's last run closed: its parent's run is told, or what that was reset to. Runs that are closed keep it, since they may be reset to a
/// moment at which they waited for the child.
pub(crate) fn closed(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    closed: &ChildClosed,
) -> ApplyResult<MessageOutcome> {
    let mut run_id = closed.parent_run_id.clone();
    for _ in 0..RESETS_MAX {
        let Some(run) = run_id.parse().map_or(Ok(None), |id| Run::find(tx, id))? else {
            break;
        };
        let started_here = run.record.run_id == closed.parent_run_id;
        let is_meant = |child: &ChildRecord| {
            let same = if child.run_id.is_empty() {
                started_here
            } else {
                child.run_id == closed.first_run_id
            };
            same && child.workflow_id == message.source_workflow_id
        };
        let child = get(tx, &run, message.initiated_event_id)?.filter(is_meant);
        run_id.clone_from(&run.details(tx).reset_run_id);
        match child {
            Some(child) if run.is_open() => tell(tx, run, child, closed)?,
            Some(child) if tx.has(features::MESSAGES_OUTLIVE_RUNS) => {
                put(
                    tx,
                    &run,
                    &ChildRecord {
                        closed: Some(closed.clone()),
                        ..child
                    },
                );
            }
            _ => {}
        }
    }
    Ok(done())
}

/// Records a child's end in an open run.
fn tell(
    tx: &mut Transaction<'_>,
    mut run: Run,
    mut child: ChildRecord,
    closed: &ChildClosed,
) -> ApplyResult<()> {
    if child.run_id.is_empty() {
        let id = MessageId {
            source_slot: tx.slot(),
            sequence: child.sequence,
        };
        if let Some(EntityMessage {
            body: Some(Body::StartChild(start)),
            ..
        }) = tx.message(id)?
        {
            record_start(tx, &mut run, &mut child, &start, &closed.first_run_id);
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

/// The children of a closed run that ended after it, by Initiated event.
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

/// The parent's event: what the child told, and what only the parent knows.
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
    macro_rules! filled {
        ($told:expr, $variant:ident) => {{
            let mut a = $told.clone();
            a.namespace = namespace.to_string();
            a.namespace_id = namespace_id.to_string();
            a.workflow_execution = Some(execution);
            a.workflow_type = Some(kind);
            a.initiated_event_id = child.initiated_event_id;
            a.started_event_id = child.started_event_id;
            Attributes::$variant(a)
        }};
    }
    Some(match closed.close.as_ref()? {
        Close::Completed(told) => filled!(told, ChildWorkflowExecutionCompletedEventAttributes),
        Close::Failed(told) => filled!(told, ChildWorkflowExecutionFailedEventAttributes),
        Close::Canceled(told) => filled!(told, ChildWorkflowExecutionCanceledEventAttributes),
        Close::TimedOut(told) => filled!(told, ChildWorkflowExecutionTimedOutEventAttributes),
        Close::Terminated(told) => filled!(told, ChildWorkflowExecutionTerminatedEventAttributes),
    })
}

/// Applies the parent close policies of a run that closes. An abandoned child is left alone, also if its start is still under way. Of the
/// others, one whose start is not recorded is not started; if it was already, it ends as its policy says.
pub(crate) fn leave(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    debug_assert!(!run.is_open(), "an open run would lose its children");
    let namespace_id = tx.entity.namespace_id.clone();
    for child in all(tx, run)? {
        let is_abandoned = child.policy() == Policy::Abandon;
        if is_abandoned && tx.has(features::MESSAGES_OUTLIVE_RUNS) {
            continue;
        }
        let to = Address {
            namespace_id: &namespace_id,
            workflow_id: &child.workflow_id,
            initiated_event_id: child.initiated_event_id,
        };
        if child.run_id.is_empty() {
            withdraw(tx, run, &child, &to);
        }
        // As recorded, what this run has started under the same id before ends by the policy of a start that is not recorded.
        if !is_abandoned {
            let close = CloseChild {
                first_run_id: child.run_id.clone(),
                policy: child.policy,
            };
            outbox::send(tx, run, &to, Body::CloseChild(close));
        }
    }
    Ok(())
}

/// Takes back the starts that are not recorded, of a run that a reset supersedes: its other children live on.
pub(crate) fn withdraw_starts(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    let namespace_id = tx.entity.namespace_id.clone();
    for child in all(tx, run)? {
        if child.run_id.is_empty() {
            let to = Address {
                namespace_id: &namespace_id,
                workflow_id: &child.workflow_id,
                initiated_event_id: child.initiated_event_id,
            };
            withdraw(tx, run, &child, &to);
        }
    }
    Ok(())
}

fn withdraw(tx: &mut Transaction<'_>, run: &Run, child: &ChildRecord, to: &Address<'_>) {
    debug_assert!(
        child.run_id.is_empty(),
        "the message that started the child is answered, and cannot be replaced"
    );
    sometimes!("child: start withdrawn");
    let withdrawn = WithdrawStart {
        policy: child.policy,
    };
    outbox::replace(tx, run, child.sequence, to, Body::WithdrawStart(withdrawn));
}

/// The answer to a withdrawal: a child that had started first is left as its policy says.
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
        Policy::Abandon => Body::ReleaseChild(ReleaseChild {
            run_id: started.run_id.clone(),
        }),
        _ => Body::CloseChild(CloseChild {
            first_run_id: started.run_id.clone(),
            policy: withdrawn.policy,
        }),
    };
    answer(tx, message, body);
}

/// Tells the parent, if there is one, that the chain has ended.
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
