//! Operations that clients start without a workflow. An operation id is an entity with one row for each of its runs, which is kept for the
//! namespace's retention after it has ended.

mod shown;

use mainstay_api::log::{self, Reply, reply};
use mainstay_api::record::{
    NexusCancellation, NexusOperationRecord, StandaloneOperationRecord, TimerRow, timer_row,
};
use mainstay_api::temporal::enums::v1::{
    NexusOperationExecutionStatus as Status, NexusOperationIdConflictPolicy as Conflict,
};
use mainstay_api::temporal::failure::v1::{Failure, TerminatedFailureInfo, failure::FailureInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::limits::LINKS_MAX;
use mainstay_base::{RunId, sometimes};
use prost::Message;

pub use shown::{execution_info, list_info};

use crate::nexus::attempts;
use crate::nexus::operation::{self, End, LostCall, Operation, Progress};
use crate::state::convert::{nanos, or_default};
use crate::state::standalone_runs::{OPERATIONS, allows_reuse};
use crate::state::store::{EntityKey, Fault, Row, Store};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Context, Error, empty, reply_of};

/// The row of a run.
#[must_use]
pub fn row(run: RunId) -> Row {
    OPERATIONS.row(run)
}

/// Finds a run, or the current one if `run_id` is empty.
pub(crate) fn find(
    tx: &Transaction<'_>,
    run_id: &str,
) -> Result<Option<StandaloneOperationRecord>, Fault> {
    OPERATIONS
        .resolve(tx, run_id)?
        .map_or(Ok(None), |id| tx.get(&row(id)))
}

/// Reads a run, or the current one if `run_id` is empty.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such run.
pub fn read(
    store: &dyn Store,
    entity: &EntityKey,
    run_id: &str,
) -> Result<Result<StandaloneOperationRecord, Error>, Fault> {
    let tx = Transaction::new(Context::of_reader(), store, entity.clone().into());
    Ok(find(&tx, run_id)?.ok_or_else(|| OPERATIONS.not_found(&tx)))
}

/// Like [`find`], but refuses the command if there is no such run.
fn load(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<StandaloneOperationRecord> {
    Ok(find(tx, run_id)?.ok_or_else(|| OPERATIONS.not_found(tx))?)
}

/// The state machine of a run's operation.
fn of(record: &mut StandaloneOperationRecord) -> Operation<'_> {
    Operation {
        run_id: &record.run_id,
        record: record.operation.get_or_insert_default(),
    }
}

/// The run id of a stored record.
fn run_of(record: &StandaloneOperationRecord) -> Result<RunId, Fault> {
    record
        .run_id
        .parse()
        .map_err(|_| Fault("a stored operation has no run id".into()))
}

/// Stores a run, and counts the transition.
fn save(tx: &mut Transaction<'_>, mut record: StandaloneOperationRecord) -> ApplyResult<()> {
    record.transitions += 1;
    // Lists show only what changes at the start and at the end.
    if record.transitions == 1 || record.close_ns != 0 {
        tx.put_visibility(shown::visibility(&tx.entity, &record));
    }
    tx.put(row(run_of(&record)?), &record);
    Ok(())
}

/// Starts a new run of the operation id, unless the request is a repetition or the id's policies forbid it.
pub(crate) fn start(
    tx: &mut Transaction<'_>,
    command: &log::StartNexusOperation,
) -> ApplyResult<Reply> {
    let request = or_default(&command.request);
    let response = |run_id: String, started| {
        reply_of(reply::Reply::StartNexusOperation(
            api::StartNexusOperationExecutionResponse { run_id, started },
        ))
    };

    if let Some(earlier_run) = OPERATIONS.started_by(tx, &request.request_id)? {
        sometimes!("nexus: duplicate start of a standalone operation answered");
        return Ok(response(earlier_run.to_string(), false));
    }

    // The conflict policy decides about an open run, and the reuse policy about a closed one.
    // The empty run id means the current run.
    if let Some(current) = find(tx, "")? {
        let is_open = current.status() == Status::Running;
        if is_open && request.id_conflict_policy() == Conflict::UseExisting {
            return Ok(response(current.run_id, false));
        }
        if is_open
            || !allows_reuse(
                request.id_reuse_policy,
                current.status() == Status::Completed,
            )
        {
            return Err(already_started(current).into());
        }
    }

    // Draw a run id, make that run the current one, and record the request id for retries.
    let run = OPERATIONS.begin(tx, &request.request_id);
    let mut record = StandaloneOperationRecord {
        run_id: run.to_string(),
        operation: Some(scheduled(tx, &request, &command.endpoint_id)),
        status: Status::Running as i32,
        start_request_id: request.request_id.clone(),
        identity: request.identity.clone(),
        search_attributes: request.search_attributes.clone(),
        user_metadata: request.user_metadata.clone(),
        links: request.links.clone(),
        ..StandaloneOperationRecord::default()
    };
    // Schedule the call that starts the operation, and set its timer.
    of(&mut record).dispatch(tx);
    save(tx, record)?;
    Ok(response(run.to_string(), true))
}

/// The operation that a start request describes.
fn scheduled(
    tx: &mut Transaction<'_>,
    request: &api::StartNexusOperationExecutionRequest,
    endpoint_id: &str,
) -> NexusOperationRecord {
    let mut record = NexusOperationRecord {
        endpoint: request.endpoint.clone(),
        endpoint_id: endpoint_id.into(),
        service: request.service.clone(),
        operation: request.operation.clone(),
        request_id: tx.prng.request_id().to_string(),
        input: request.input.clone(),
        header: request.nexus_header.clone(),
        scheduled_ns: tx.now(),
        schedule_to_close_ns: nanos(request.schedule_to_close_timeout.as_ref()),
        schedule_to_start_ns: nanos(request.schedule_to_start_timeout.as_ref()),
        start_to_close_ns: nanos(request.start_to_close_timeout.as_ref()),
        ..NexusOperationRecord::default()
    };
    operation::cap_timeouts(&mut record);
    record
}

/// The error for a start that the current run prevents.
fn already_started(current: StandaloneOperationRecord) -> Error {
    let StandaloneOperationRecord {
        start_request_id,
        run_id,
        ..
    } = current;
    let message = format!(
        "nexus operation execution already started: request_id={start_request_id}, run_id={run_id}"
    );
    Error::AlreadyStarted {
        message,
        start_request_id,
        run_id,
        first_execution_run_id: String::new(),
    }
}

/// Requests the cancellation of an open run. A repetition of the same request succeeds; a second request is refused.
pub(crate) fn request_cancel(
    tx: &mut Transaction<'_>,
    request: &api::RequestCancelNexusOperationExecutionRequest,
) -> ApplyResult<Reply> {
    let mut record = load(tx, &request.run_id)?;
    let refusal = match &or_default(&record.operation).cancellation {
        Some(earlier) if earlier.request_id == request.request_id => return Ok(empty()),
        _ if record.close_ns != 0 => Some("operation already completed".to_owned()),
        Some(earlier) => Some(format!(
            "cancellation already requested with request ID {}",
            earlier.request_id
        )),
        None => None,
    };
    if let Some(text) = refusal {
        return Err(Error::FailedPrecondition(text).into());
    }

    let request_id = request.request_id.clone();
    let reason = request.reason.clone();
    let cancellation = NexusCancellation {
        requested_ns: tx.now(),
        request_id,
        reason,
        ..Default::default()
    };
    of(&mut record).request_cancel(tx, cancellation);
    save(tx, record)?;
    Ok(empty())
}

/// Terminates an open run without telling its handler. A repetition of the same request succeeds.
pub(crate) fn terminate(
    tx: &mut Transaction<'_>,
    request: &api::TerminateNexusOperationExecutionRequest,
) -> ApplyResult<Reply> {
    let mut record = load(tx, &request.run_id)?;
    let refusal = match record.status() {
        Status::Running | Status::Unspecified => None,
        Status::Terminated if record.terminate_request_id == request.request_id => {
            return Ok(empty());
        }
        Status::Terminated => Some(format!(
            "already terminated with request ID {}",
            record.terminate_request_id
        )),
        Status::Completed => Some("invalid transition from Succeeded".into()),
        Status::Failed => Some("invalid transition from Failed".into()),
        Status::Canceled => Some("invalid transition from Canceled".into()),
        Status::TimedOut => Some("invalid transition from TimedOut".into()),
    };
    if let Some(text) = refusal {
        return Err(Error::FailedPrecondition(text).into());
    }

    // Remove the operation's task rows and its timer.
    of(&mut record).stop(tx);
    let info = FailureInfo::TerminatedFailureInfo(TerminatedFailureInfo {
        identity: request.identity.clone(),
    });
    record.failure = Some(Failure {
        message: request.reason.clone(),
        failure_info: Some(info),
        ..Failure::default()
    });
    record.terminate_request_id.clone_from(&request.request_id);

    close(tx, &mut record, Status::Terminated)?;
    save(tx, record)?;
    Ok(empty())
}

/// Removes a run without a trace, also one that has not ended.
pub(crate) fn delete(tx: &mut Transaction<'_>, run_id: &str) -> ApplyResult<Reply> {
    let mut record = load(tx, run_id)?;
    tx.count_erased(record.encoded_len());

    of(&mut record).stop(tx);
    OPERATIONS.keep_for(tx, &record.run_id, &mut record.retention_timer_ns, 0);
    OPERATIONS.unlink(tx, run_of(&record)?, [&record.start_request_id])?;
    tx.remove_visibility(shown::visibility(&tx.entity, &record));
    tx.delete(row(run_of(&record)?));
    Ok(empty())
}

/// Records the result of the leader's attempt to start or cancel the operation.
pub(crate) fn end_attempt(
    tx: &mut Transaction<'_>,
    report: &log::EndNexusAttempt,
) -> ApplyResult<()> {
    let mut record = find(tx, &report.run_id)?.ok_or_else(attempts::not_awaited)?;
    let progress = of(&mut record).end_attempt(tx, report)?;
    record_progress(tx, record, progress)
}

/// Makes a call of a started operation again, after a quorum loss.
pub(crate) fn repeat(tx: &mut Transaction<'_>, run_id: &str, lost: LostCall) -> ApplyResult<()> {
    let mut record = load(tx, run_id)?;
    of(&mut record).repeat(tx, lost);
    save(tx, record)
}

/// Applies the completion that the operation's handler has sent.
pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &log::CompleteNexusOperation,
) -> ApplyResult<()> {
    let mut record = load(tx, &or_default(&command.operation).run_id)?;
    if record.close_ns != 0 {
        // Temporal refuses a late completion in these words.
        return Err(Error::invalid("bad request").into());
    }

    let progress = of(&mut record).complete(tx, &or_default(&command.completion))?;
    record_progress(tx, record, progress)
}

/// Handles a timer of a run: a timeout, the end of a backoff, or the end of its retention.
pub(crate) fn timer_fired(tx: &mut Transaction<'_>, row: &TimerRow) -> ApplyResult<()> {
    if !tx.has_timer(row)? {
        return Ok(());
    }
    tx.remove_timer(row.clone());

    let Some(mut record) = find(tx, &row.run_id)? else {
        return Ok(());
    };
    if row.kind() == timer_row::Kind::StandaloneRetention {
        return delete(tx, &row.run_id).map(drop);
    }
    let progress = of(&mut record).timer_fired(tx);
    record_progress(tx, record, progress)
}

/// Adds the links of an operation's progress to its run, closes the run if the operation has ended, and saves it.
fn record_progress(
    tx: &mut Transaction<'_>,
    mut record: StandaloneOperationRecord,
    progress: impl IntoIterator<Item = Progress>,
) -> ApplyResult<()> {
    for step in progress {
        let (end, links) = match step {
            Progress::Started(links) => (None, links),
            Progress::CancelAnswered(_) => continue,
            Progress::Ended(end, links) => (Some(end), links),
        };
        record.links.extend(links.into_iter().take(LINKS_MAX));

        let (status, result, failure) = match end {
            None => continue,
            Some(End::Completed(result)) => (Status::Completed, Some(result), None),
            Some(End::Failed(failure)) => (Status::Failed, None, Some(failure)),
            Some(End::Canceled(failure)) => (Status::Canceled, None, Some(failure)),
            Some(End::TimedOut(failure)) => (Status::TimedOut, None, Some(failure)),
        };
        record.result = result;
        record.failure = failure;
        close(tx, &mut record, status)?;
    }
    save(tx, record)
}

/// Gives a run its final status, and begins its retention.
fn close(
    tx: &mut Transaction<'_>,
    record: &mut StandaloneOperationRecord,
    status: Status,
) -> ApplyResult<()> {
    debug_assert!(record.close_ns == 0, "an operation ends once");
    record.set_status(status);
    record.close_ns = tx.now();

    let retention_ns = tx.namespace()?.retention_ns;
    OPERATIONS.keep_for(
        tx,
        &record.run_id,
        &mut record.retention_timer_ns,
        retention_ns,
    );
    Ok(())
}
