//! The Nexus operations of a workflow: their rows, the events that they add to its history, and how a reset rebuilds
//! them from those events.

use std::collections::BTreeMap;

use mainstay_api::log::{CompleteNexusOperation, EndNexusAttempt};
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{CallAttempts, NexusCancellation, NexusOperationRecord, TimerRow};
use mainstay_api::temporal::failure::v1::{
    Failure, NexusOperationFailureInfo, failure::FailureInfo,
};
use mainstay_api::temporal::history::v1::{
    HistoryEvent, NexusOperationCancelRequestCompletedEventAttributes as CancelCompleted,
    NexusOperationCancelRequestFailedEventAttributes as CancelFailed,
    NexusOperationCanceledEventAttributes, NexusOperationCompletedEventAttributes,
    NexusOperationFailedEventAttributes, NexusOperationScheduledEventAttributes,
    NexusOperationStartedEventAttributes, NexusOperationTimedOutEventAttributes,
};
use mainstay_base::{RunId, sometimes};

use crate::nexus::attempts;
use crate::nexus::operation::{End, LostCall, Operation, Progress};
use crate::state::convert::{nanos, or_default, time_ns};
use crate::state::event::{self, Attributes as A, NewEvent};
use crate::state::outbox::open_run;
use crate::state::run::{Run, already_completed};
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, numbered};
use crate::tasks::workflow_task;
use crate::{ApplyResult, Error};

/// The operation that a Scheduled event describes.
pub(crate) fn scheduled(
    event_id: i64,
    at_ns: i64,
    attributes: &NexusOperationScheduledEventAttributes,
) -> NexusOperationRecord {
    NexusOperationRecord {
        scheduled_event_id: event_id,
        endpoint: attributes.endpoint.clone(),
        endpoint_id: attributes.endpoint_id.clone(),
        service: attributes.service.clone(),
        operation: attributes.operation.clone(),
        request_id: attributes.request_id.clone(),
        input: attributes.input.clone(),
        header: attributes.nexus_header.clone(),
        scheduled_ns: at_ns,
        schedule_to_close_ns: nanos(attributes.schedule_to_close_timeout.as_ref()),
        schedule_to_start_ns: nanos(attributes.schedule_to_start_timeout.as_ref()),
        start_to_close_ns: nanos(attributes.start_to_close_timeout.as_ref()),
        ..NexusOperationRecord::default()
    }
}

/// The pending operation with this Scheduled event.
pub(crate) fn find(
    tx: &Transaction<'_>,
    run: RunId,
    event_id: i64,
) -> Result<Option<NexusOperationRecord>, Fault> {
    tx.get(&numbered(Table::NexusOperation, run, event_id))
}

/// All pending operations of a run, or those that it left behind when it closed.
pub(crate) fn all(tx: &Transaction<'_>, run: &Run) -> Result<Vec<NexusOperationRecord>, Fault> {
    if run.record.nexus_operation_count == 0 {
        Ok(Vec::new())
    } else {
        tx.scan_records(Table::NexusOperation, run.id)
    }
}

/// Stores an operation's row.
pub(super) fn put(tx: &mut Transaction<'_>, run: &Run, record: &NexusOperationRecord) {
    tx.put(
        numbered(Table::NexusOperation, run.id, record.scheduled_event_id),
        record,
    );
}

/// Deletes the row of an operation that has ended.
fn remove(tx: &mut Transaction<'_>, run: &mut Run, record: &NexusOperationRecord) {
    tx.delete(numbered(
        Table::NexusOperation,
        run.id,
        record.scheduled_event_id,
    ));
    run.record.nexus_operation_count -= 1;
}

/// The state machine of one of the run's operations.
fn of<'a>(run: &'a Run, record: &'a mut NexusOperationRecord) -> Operation<'a> {
    Operation {
        run_id: &run.record.run_id,
        record,
    }
}

/// Adds a pending operation, and schedules its call.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, mut record: NexusOperationRecord) {
    of(run, &mut record).dispatch(tx);
    put(tx, run, &record);
    run.record.nexus_operation_count += 1;
}

/// Records that the workflow has asked to cancel an operation, with the event `event_id`.
pub(crate) fn request_cancel(
    tx: &mut Transaction<'_>,
    run: &Run,
    mut record: NexusOperationRecord,
    event_id: i64,
) {
    let cancellation = cancellation(event_id, tx.now());
    of(run, &mut record).request_cancel(tx, cancellation);
    put(tx, run, &record);
}

/// Makes a call of a started operation again, after a quorum loss.
pub(crate) fn repeat(
    tx: &mut Transaction<'_>,
    run: &Run,
    mut record: NexusOperationRecord,
    lost: LostCall,
) {
    of(run, &mut record).repeat(tx, lost);
    put(tx, run, &record);
}

/// A cancellation that has not been sent yet.
fn cancellation(requested_event_id: i64, requested_ns: i64) -> NexusCancellation {
    NexusCancellation {
        requested_ns,
        requested_event_id,
        ..NexusCancellation::default()
    }
}

/// Stops the calls and timers of a closing run's operations. Their rows stay, since a closed run still shows them.
pub(crate) fn drop_pending(tx: &mut Transaction<'_>, run: &Run) -> Result<(), Fault> {
    for mut record in all(tx, run)? {
        of(run, &mut record).stop(tx);
    }
    Ok(())
}

/// Records the result of the leader's attempt to start or cancel an operation, and wakes the workflow if that adds an event.
pub(crate) fn end_attempt(tx: &mut Transaction<'_>, report: &EndNexusAttempt) -> ApplyResult<()> {
    let mut run = Run::load_open(tx, &report.run_id)?;
    let mut record = find(tx, run.id, report.id)?.ok_or_else(attempts::not_awaited)?;
    let progress = of(&run, &mut record).end_attempt(tx, report)?;
    if record_progress(tx, &mut run, record, progress) {
        workflow_task::wake(tx, &mut run)?;
    }
    run.save(tx);
    Ok(())
}

/// Applies the completion that a handler has sent for an operation.
///
/// If the run that the completion names is closed, a reset may have moved the operation to the current run. There its
/// request id tells it from another operation with the same event id.
pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &CompleteNexusOperation,
) -> ApplyResult<()> {
    let reference = or_default(&command.operation);
    let named_run = open_run(tx, &reference.run_id)?;
    sometimes!(
        named_run.is_none(),
        "nexus: completion for a run that is closed"
    );
    // The empty run id means the current run.
    let mut run = named_run
        .map_or_else(|| open_run(tx, ""), |run| Ok(Some(run)))?
        .ok_or_else(already_completed)?;

    let pending = find(tx, run.id, reference.scheduled_event_id)?
        .filter(|record| record.request_id == reference.request_id);
    let mut record =
        pending.ok_or_else(|| Error::not_found("operation not found: it has ended already"))?;

    // Advance the operation's state machine, write the resulting events, and schedule a workflow task for them.
    let progress = of(&run, &mut record).complete(tx, &or_default(&command.completion))?;
    record_progress(tx, &mut run, record, progress);
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(())
}

/// Handles the timer of an operation. Returns whether that has added an event, so that the workflow must be woken.
pub(crate) fn timer_fired(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    row: &TimerRow,
) -> ApplyResult<bool> {
    let Some(mut record) = find(tx, run.id, row.id)?.filter(|record| record.timer_ns == row.due_ns)
    else {
        return Ok(false);
    };
    let progress = of(run, &mut record).timer_fired(tx);
    Ok(record_progress(tx, run, record, progress))
}

/// Adds the events for an operation's progress, and stores or removes the operation. Returns whether there was an event.
#[allow(deprecated)]
fn record_progress(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut record: NexusOperationRecord,
    progress: impl IntoIterator<Item = Progress>,
) -> bool {
    let scheduled_event_id = record.scheduled_event_id;
    let mut has_event = false;
    let mut has_ended = false;

    for step in progress {
        has_event = true;
        match step {
            Progress::Started(links) => {
                // The row needs the input only for the start. The Scheduled event still has it.
                record.input = None;
                let attributes =
                    A::NexusOperationStartedEventAttributes(NexusOperationStartedEventAttributes {
                        scheduled_event_id,
                        operation_id: record.token.clone(),
                        request_id: record.request_id.clone(),
                        operation_token: record.token.clone(),
                    });
                run.add_at(
                    tx,
                    NewEvent::from(attributes).with_links(links),
                    record.started_ns,
                );
            }
            // The handler has answered the cancel request. The event's id is not needed.
            Progress::CancelAnswered(failure) => drop(run.add(tx, cancel_event(&record, failure))),
            Progress::Ended(end, links) => {
                has_ended = true;
                run.add(
                    tx,
                    NewEvent::from(end_event(&record, end)).with_links(links),
                );
            }
        }
    }

    if has_ended {
        remove(tx, run, &record)
    } else {
        put(tx, run, &record)
    }
    has_event
}

/// The event for the handler's answer to a cancel request, which has failed if there is a `failure`.
fn cancel_event(record: &NexusOperationRecord, failure: Option<Failure>) -> A {
    let scheduled_event_id = record.scheduled_event_id;
    let requested_event_id = or_default(&record.cancellation).requested_event_id;
    match failure {
        None => A::NexusOperationCancelRequestCompletedEventAttributes(CancelCompleted {
            requested_event_id,
            scheduled_event_id,
            ..CancelCompleted::default()
        }),
        failure => A::NexusOperationCancelRequestFailedEventAttributes(CancelFailed {
            requested_event_id,
            scheduled_event_id,
            failure,
            ..CancelFailed::default()
        }),
    }
}

/// The event that ends an operation.
fn end_event(record: &NexusOperationRecord, end: End) -> A {
    let scheduled_event_id = record.scheduled_event_id;
    let request_id = record.request_id.clone();

    match end {
        End::Completed(result) => {
            A::NexusOperationCompletedEventAttributes(NexusOperationCompletedEventAttributes {
                scheduled_event_id,
                result: Some(result),
                request_id,
            })
        }
        End::Failed(cause) => {
            A::NexusOperationFailedEventAttributes(NexusOperationFailedEventAttributes {
                scheduled_event_id,
                failure: wrapped(record, cause),
                request_id,
            })
        }
        End::Canceled(cause) => {
            A::NexusOperationCanceledEventAttributes(NexusOperationCanceledEventAttributes {
                scheduled_event_id,
                failure: wrapped(record, cause),
                request_id,
            })
        }
        End::TimedOut(cause) => {
            A::NexusOperationTimedOutEventAttributes(NexusOperationTimedOutEventAttributes {
                scheduled_event_id,
                failure: wrapped(record, cause),
                request_id,
            })
        }
    }
}

/// Wraps the cause of an unsuccessful end in a failure that names the operation.
#[allow(deprecated)]
fn wrapped(record: &NexusOperationRecord, cause: Failure) -> Option<Failure> {
    let info = NexusOperationFailureInfo {
        scheduled_event_id: record.scheduled_event_id,
        endpoint: record.endpoint.clone(),
        service: record.service.clone(),
        operation: record.operation.clone(),
        operation_id: record.token.clone(),
        operation_token: record.token.clone(),
    };
    Some(Failure {
        message: "nexus operation completed unsuccessfully".into(),
        cause: Some(Box::new(cause)),
        failure_info: Some(FailureInfo::NexusOperationExecutionFailureInfo(info)),
        ..Failure::default()
    })
}

/// Applies one event of a history, with this id and time, to the operations that are `pending` by the ids of their
/// Scheduled events.
pub(crate) fn replay(
    pending: &mut BTreeMap<i64, NexusOperationRecord>,
    id: i64,
    at_ns: i64,
    attributes: &A,
) {
    let mut answer_cancel = |scheduled_event_id: i64, state: State| {
        if let Some(cancellation) = pending
            .get_mut(&scheduled_event_id)
            .and_then(|record| record.cancellation.as_mut())
        {
            cancellation.attempts = Some(once(state, at_ns));
        }
    };

    match attributes {
        A::NexusOperationCancelRequestCompletedEventAttributes(a) => {
            answer_cancel(a.scheduled_event_id, State::Succeeded)
        }
        A::NexusOperationCancelRequestFailedEventAttributes(a) => {
            answer_cancel(a.scheduled_event_id, State::Failed)
        }
        A::NexusOperationScheduledEventAttributes(a) => {
            drop(pending.insert(id, scheduled(id, at_ns, a)))
        }
        A::NexusOperationStartedEventAttributes(a) => {
            if let Some(record) = pending.get_mut(&a.scheduled_event_id) {
                take_start(record, a, at_ns);
            }
        }
        A::NexusOperationCancelRequestedEventAttributes(a) => {
            if let Some(record) = pending.get_mut(&a.scheduled_event_id) {
                record.cancellation = Some(cancellation(id, at_ns));
            }
        }
        other => {
            if let Some((scheduled_event_id, _)) = event::nexus_close(other) {
                pending.remove(&scheduled_event_id);
            }
        }
    }
}

/// The attempts of a call that is known only from its event: a single one, which has led to this state.
fn once(state: State, at_ns: i64) -> CallAttempts {
    CallAttempts {
        state: state as i32,
        ended: 1,
        last_ended_ns: at_ns,
        ..CallAttempts::default()
    }
}

/// Marks an operation as started, as a Started event says.
#[allow(deprecated)]
fn take_start(
    record: &mut NexusOperationRecord,
    started: &NexusOperationStartedEventAttributes,
    at_ns: i64,
) {
    // Older histories have the token in `operation_id`.
    record
        .token
        .clone_from(if started.operation_token.is_empty() {
            &started.operation_id
        } else {
            &started.operation_token
        });

    // A start time of 0 would mean that the operation has not started.
    record.started_ns = at_ns.max(1);
    record.input = None;
    record.start = Some(once(State::Succeeded, at_ns));
}

/// Reapplies an event from after a reset point that starts or ends an operation, if that is pending in the new run.
pub(crate) fn reapply(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    event: HistoryEvent,
) -> Result<(), Fault> {
    let Some(attributes) = event.attributes else {
        return Ok(());
    };
    let (start, ids) = match &attributes {
        A::NexusOperationStartedEventAttributes(a) => {
            (Some(a), Some((a.scheduled_event_id, a.request_id.as_str())))
        }
        other => (None, event::nexus_close(other)),
    };
    let Some((scheduled_event_id, request_id)) = ids else {
        return Ok(());
    };

    // It must be the same operation, which does not start twice.
    let pending =
        find(tx, run.id, scheduled_event_id)?.filter(|record| record.request_id == request_id);
    let Some(mut record) = pending.filter(|record| start.is_none() || record.started_ns == 0)
    else {
        return Ok(());
    };

    sometimes!("reset: event of a Nexus operation reapplied");
    // Remove the operation's task rows and timer. After a start, `dispatch` adds those that the new state needs.
    of(run, &mut record).stop(tx);
    match start {
        Some(start) => {
            take_start(&mut record, start, time_ns(event.event_time.as_ref()));
            of(run, &mut record).dispatch(tx);
            put(tx, run, &record);
        }
        None => remove(tx, run, &record),
    }
    run.write(tx, NewEvent::from(attributes).with_links(event.links));
    Ok(())
}
