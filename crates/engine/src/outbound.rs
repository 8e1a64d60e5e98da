//! The calls that a shard's leader makes for Nexus operations and callbacks: what a task row asks it to send, and where results go.

use std::sync::Arc;

use mainstay_api::close_rules::Notice;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{
    CompleteNexusOperation, EndNexusAttempt, NexusCompletion, NexusResult, Reply,
};
use mainstay_api::record::{
    CallAttempts, CallbackRecord, NamespaceRecord, NexusOperationRecord, TaskRow, task_row::Kind,
};
use mainstay_api::temporal::common::v1::{Link, callback, link};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::failure::v1::{CanceledFailureInfo, Failure, failure::FailureInfo};
use mainstay_api::temporal::update::v1::outcome::Value;
use mainstay_base::EntityKind;

pub use crate::nexus::callbacks::{AFTER_DELETION_NS, destination};
pub use crate::nexus::describe::{show_blocked, show_blocked_standalone};
pub use crate::nexus::operation::{awaits_start, next_timeout};
use crate::nexus::{callbacks, in_workflow, notices, standalone};
use crate::state::convert::{or_default, time_ns};
use crate::state::event::Attributes;
use crate::state::run::Run;
use crate::state::store::{EntityKey, Fault, Store};
use crate::state::transaction::Transaction;
use crate::state::{retention, run_clock, updates};
use crate::workflow::start::{event_link, event_reference, request_reference};
use crate::workflow::{lifecycle, notice, report};
use crate::{ApplyResult, Context, Stop, empty, standalone_activity};

/// Whether a task row is a call for the leader, and not a task for workers.
#[must_use]
pub fn is_call(row: &TaskRow) -> bool {
    matches!(
        row.kind(),
        Kind::NexusStart | Kind::NexusCancel | Kind::Callback
    )
}

/// An outbound call, with all that the leader needs to make it.
#[derive(Clone, Debug, PartialEq)]
pub enum Call {
    /// Starts an operation. The link leads back to the caller.
    Start(NexusOperationRecord, Link),
    /// Cancels an operation.
    Cancel(NexusOperationRecord),
    /// Delivers a completion to a callback. The number is the time at which the workflow, update or activity ended, in
    /// nanoseconds. A result without a payload is an empty one.
    Callback(callback::Nexus, NexusCompletion, i64),
    /// Delivers a completion to a Nexus handler on a worker. The text is the request id, which all attempts share.
    Handler(callback::NexusHandler, NexusCompletion, String),
    /// Delivers the notice of a run's close to the target in the shard's copy of the namespace. The leader's own copy may be
    /// older than the rule that has asked for the notice.
    Notice(Box<Notice>, Arc<NamespaceRecord>),
}

/// Reads the call of a task row. None if nothing waits for that row any more.
///
/// # Errors
/// If the store fails or holds bytes that do not decode.
pub fn read(store: &dyn Store, row: &TaskRow) -> Result<Option<Call>, Fault> {
    let entity = EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
    };
    let tx = Transaction::new(Context::of_reader(), store, entity.into());
    match call_of(&tx, row) {
        Ok(call) => Ok(call),
        Err(Stop::Refused(_)) => Ok(None),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}

/// Builds the outbound call that a task row stands for: the delivery of a callback, or the start or cancellation of a
/// Nexus operation. `None` if the row is stale, because that callback or operation no longer waits for it.
fn call_of(tx: &Transaction<'_>, row: &TaskRow) -> ApplyResult<Option<Call>> {
    // A call's attempts record the sequence number of the task row that it waits for.
    let has_row =
        |attempts: &Option<CallAttempts>| or_default(attempts).task_sequence == row.sequence;
    let namespace = tx.namespace()?;
    let id = row.scheduled_event_id;

    if row.kind() == Kind::Callback && standalone_activity::has_run(tx, &row.run_id)? {
        let callback = standalone_activity::callbacks::completion(tx, row)?;
        return Ok(callback.map(|(record, completion, close_ns)| {
            delivery(&row.run_id, record, completion, close_ns)
        }));
    }
    if row.kind() == Kind::Callback {
        let run = Run::load(tx, &row.run_id)?;
        let callback = callbacks::find(tx, &run, id)?.filter(|record| has_row(&record.attempts));
        if callback.is_some() && notices::has_id(&run, id) {
            let notice = notice::read(tx, &run, &namespace.name)?;
            return Ok(Some(Call::Notice(Box::new(notice), namespace)));
        }
        return callback.map_or(Ok(None), |record| {
            callback_of(tx, &run, record, &namespace.name)
        });
    }

    // The row is of an operation. Only a standalone one has no Scheduled event.
    let (record, link) = if id == 0 {
        let operation_id = EntityKind::NexusOperation.id_of(&row.workflow_id).into();
        let link = link::NexusOperation {
            namespace: namespace.name.clone(),
            operation_id,
            run_id: row.run_id.clone(),
        };
        let record = standalone::find(tx, &row.run_id)?.and_then(|record| record.operation);
        (
            record,
            Link {
                variant: Some(link::Variant::NexusOperation(link)),
            },
        )
    } else {
        let run = Run::load_open(tx, &row.run_id)?;
        let reference = event_reference(id, EventType::NexusOperationScheduled);
        let record = in_workflow::find(tx, run.id, id)?.map(|record| in_shard_time(&run, record));
        (record, event_link(tx, &run, &namespace.name, reference))
    };

    Ok(record.and_then(|record| match row.kind() {
        Kind::NexusStart => has_row(&record.start).then_some(Call::Start(record, link)),
        _ => has_row(&or_default(&record.cancellation).attempts).then_some(Call::Cancel(record)),
    }))
}

/// Converts an operation's times from the run's clock, which may have skipped time, to the shard's. The leader compares
/// the operation's deadlines with its own clock.
fn in_shard_time(run: &Run, mut operation: NexusOperationRecord) -> NexusOperationRecord {
    for ns in [&mut operation.scheduled_ns, &mut operation.started_ns]
        .into_iter()
        .filter(|ns| **ns != 0)
    {
        *ns = run_clock::shard_ns(&run.record, *ns);
    }
    operation
}

/// The call that delivers the end of a workflow, or of one of its updates, to a callback. It never returns `None`: a
/// run without such an end is a fault.
fn callback_of(
    tx: &Transaction<'_>,
    run: &Run,
    record: CallbackRecord,
    namespace: &str,
) -> ApplyResult<Option<Call>> {
    // The times are those of the start and of the end. `reference` is the event to which the completion links.
    let (outcome, reference, [started_ns, close_ns]) = if record.update_id.is_empty() {
        // The workflow's outcome is in its last event.
        let last = report::event(tx, run, run.record.next_event_id - 1)?
            .and_then(|event| event.attributes);
        let outcome = last
            .and_then(outcome_of)
            .ok_or_else(|| Fault(format!("run {} has no end to deliver", run.id)))?;
        // A callback without the id of an attaching request came with the workflow's start.
        let reference = match record.attached_request_id.as_str() {
            "" => event_reference(1, EventType::WorkflowExecutionStarted),
            request_id => request_reference(request_id, EventType::WorkflowExecutionOptionsUpdated),
        };
        (
            outcome,
            reference,
            [run.record.start_ns, run.record.close_ns],
        )
    } else if let Some(failure) = record.update_failure.clone() {
        // A reset has ended the update without an event, so the callback has its failure.
        (
            Outcome::Failed(failure),
            event_reference(1, EventType::WorkflowExecutionStarted),
            [record.registered_ns; 2],
        )
    } else {
        // The update has completed, or its run has closed first.
        let update = updates::find(tx, run, &record.update_id)?.unwrap_or_default();
        let (outcome, close_ns) = outcome_of_update(tx, run, update.completed_event_id)?;
        let reference = event_reference(
            update.accepted_event_id,
            EventType::WorkflowExecutionUpdateAccepted,
        );
        (
            outcome,
            reference,
            [record.registered_ns.min(close_ns), close_ns],
        )
    };

    let outcome = NexusResult {
        result: Some(outcome),
        links: vec![event_link(tx, run, namespace, reference)],
    };
    let completion = NexusCompletion {
        outcome: Some(outcome),
        token: String::new(),
        started_ns,
    };
    Ok(Some(delivery(
        &run.record.run_id,
        record,
        completion,
        close_ns,
    )))
}

/// The call that brings a completion to a callback of a run.
fn delivery(
    run_id: &str,
    record: CallbackRecord,
    completion: NexusCompletion,
    close_ns: i64,
) -> Call {
    match record.callback.and_then(|callback| callback.variant) {
        Some(callback::Variant::Nexus(target)) => Call::Callback(target, completion, close_ns),
        Some(callback::Variant::NexusHandler(handler)) => {
            Call::Handler(handler, completion, format!("{run_id}-{}", record.id))
        }
        // An imported history may have other kinds. Their call fails for its URL.
        _ => Call::Callback(callback::Nexus::default(), completion, close_ns),
    }
}

/// The outcome of an update as that of an operation, and its time. If there is no Completed event, the run has closed
/// first and the update has failed.
fn outcome_of_update(
    tx: &Transaction<'_>,
    run: &Run,
    completed_event_id: i64,
) -> ApplyResult<(Outcome, i64)> {
    let Some(event) = report::event(tx, run, completed_event_id)? else {
        return Ok((
            Outcome::Failed(updates::closed_before_completion()),
            run.record.close_ns,
        ));
    };
    let Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(completed)) =
        event.attributes
    else {
        return Err(Fault(format!(
            "event {completed_event_id} of run {} completes no update",
            run.id
        ))
        .into());
    };

    let outcome = match completed.outcome.and_then(|outcome| outcome.value) {
        Some(Value::Failure(failure)) => Outcome::Failed(failure),
        Some(Value::Success(result)) => {
            Outcome::Completed(result.payloads.into_iter().next().unwrap_or_default())
        }
        None => Outcome::Completed(Default::default()),
    };
    Ok((outcome, time_ns(event.event_time.as_ref())))
}

/// The outcome of a workflow as that of an operation. `None` if the event does not end a chain of runs.
fn outcome_of(event: Attributes) -> Option<Outcome> {
    let failure = |message: &str, info| Failure {
        message: message.into(),
        failure_info: Some(info),
        ..Failure::default()
    };
    Some(match event {
        Attributes::WorkflowExecutionCompletedEventAttributes(a) => Outcome::Completed(
            a.result
                .and_then(|result| result.payloads.into_iter().next())
                .unwrap_or_default(),
        ),
        Attributes::WorkflowExecutionFailedEventAttributes(a) => {
            Outcome::Failed(a.failure.unwrap_or_default())
        }
        Attributes::WorkflowExecutionCanceledEventAttributes(a) => {
            let info = CanceledFailureInfo {
                details: a.details,
                ..CanceledFailureInfo::default()
            };
            Outcome::Canceled(failure(
                "operation canceled",
                FailureInfo::CanceledFailureInfo(info),
            ))
        }
        Attributes::WorkflowExecutionTerminatedEventAttributes(_) => Outcome::Failed(failure(
            "operation terminated",
            FailureInfo::TerminatedFailureInfo(Default::default()),
        )),
        Attributes::WorkflowExecutionTimedOutEventAttributes(_) => {
            let info = FailureInfo::TimeoutFailureInfo(Default::default());
            Outcome::Failed(failure("operation exceeded internal timeout", info))
        }
        _ => return None,
    })
}

/// Gives the result of the leader's attempt at a call to the callback or operation that waits for it.
pub(crate) fn end_attempt(
    tx: &mut Transaction<'_>,
    report: &EndNexusAttempt,
) -> ApplyResult<Reply> {
    match (report.kind(), report.id) {
        (Kind::Callback, _) if standalone_activity::has_run(tx, &report.run_id)? => {
            standalone_activity::callbacks::end_attempt(tx, report)?;
        }
        (Kind::Callback, _) => {
            let mut run = Run::load(tx, &report.run_id)?;
            callbacks::end_attempt(tx, &mut run, report)?;
            if notices::has_id(&run, report.id) {
                notices::attempt_ended(tx, &mut run, report.id)?;
            }
            retention::rearm(tx, &mut run.record);

            // A deleted run was only kept for its callbacks.
            if run.record.is_deleted && run.record.undelivered_callback_count == 0 {
                lifecycle::erase(tx, &run)?;
            } else {
                run.save_uncounted(tx);
            }
        }
        // The id is that of the operation's Scheduled event, and 0 for a standalone operation.
        (_, 0) => standalone::end_attempt(tx, report)?,
        _ => in_workflow::end_attempt(tx, report)?,
    }
    Ok(empty())
}

/// Gives a handler's completion to its operation, which is standalone or of a workflow.
pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &CompleteNexusOperation,
) -> ApplyResult<Reply> {
    match or_default(&command.operation).scheduled_event_id {
        0 => standalone::complete(tx, command)?,
        _ => in_workflow::complete(tx, command)?,
    }
    Ok(empty())
}
