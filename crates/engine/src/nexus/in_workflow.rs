//! Operations of a workflow: their rows, and their events in both directions.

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
    a: &NexusOperationScheduledEventAttributes,
) -> NexusOperationRecord {
    NexusOperationRecord {
        scheduled_event_id: event_id,
        endpoint: a.endpoint.clone(),
        endpoint_id: a.endpoint_id.clone(),
        service: a.service.clone(),
        operation: a.operation.clone(),
        request_id: a.request_id.clone(),
        input: a.input.clone(),
        header: a.nexus_header.clone(),
        scheduled_ns: at_ns,
        schedule_to_close_ns: nanos(a.schedule_to_close_timeout.as_ref()),
        schedule_to_start_ns: nanos(a.schedule_to_start_timeout.as_ref()),
        start_to_close_ns: nanos(a.start_to_close_timeout.as_ref()),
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

pub(super) fn put(tx: &mut Transaction<'_>, run: &Run, record: &NexusOperationRecord) {
    tx.put(
        numbered(Table::NexusOperation, run.id, record.scheduled_event_id),
        record,
    );
}

fn remove(tx: &mut Transaction<'_>, run: &mut Run, record: &NexusOperationRecord) {
    tx.delete(numbered(
        Table::NexusOperation,
        run.id,
        record.scheduled_event_id,
    ));
    run.record.nexus_operation_count -= 1;
}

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

/// The workflow has asked to cancel an operation, with this event.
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

fn cancellation(requested_event_id: i64, requested_ns: i64) -> NexusCancellation {
    NexusCancellation {
        requested_ns,
        requested_event_id,
        ..NexusCancellation::default()
    }
}

/// The run closes: nobody is called for its operations any more. Their rows stay, since a closed run still shows them.
pub(crate) fn drop_pending(tx: &mut Transaction<'_>, run: &Run) -> Result<(), Fault> {
    for mut record in all(tx, run)? {
        of(run, &mut record).stop(tx);
    }
    Ok(())
}

/// The leader has made a call for an operation.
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

/// A handler completes an operation. After a reset it is in the current run, where its request id tells it from another one with the same event.
pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &CompleteNexusOperation,
) -> ApplyResult<()> {
    let meant = or_default(&command.operation);
    let named = open_run(tx, &meant.run_id)?;
    sometimes!(
        named.is_none(),
        "nexus: completion for a run that is closed"
    );
    let mut run = named
        .map_or_else(|| open_run(tx, ""), |run| Ok(Some(run)))?
        .ok_or_else(already_completed)?;
    let found = find(tx, run.id, meant.scheduled_event_id)?
        .filter(|record| record.request_id == meant.request_id);
    let mut record =
        found.ok_or_else(|| Error::not_found("operation not found: it has ended already"))?;
    let progress = of(&run, &mut record).complete(tx, &or_default(&command.completion))?;
    record_progress(tx, &mut run, record, progress);
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(())
}

/// An operation's timer is due; answers whether the workflow must be told.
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

/// Adds the events, and stores or removes the operation. Answers whether there was an event.
#[allow(deprecated)]
fn record_progress(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut record: NexusOperationRecord,
    progress: impl IntoIterator<Item = Progress>,
) -> bool {
    let (scheduled_event_id, mut has_event, mut has_ended) =
        (record.scheduled_event_id, false, false);
    for step in progress {
        has_event = true;
        match step {
            Progress::Started(links) => {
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

fn end_event(record: &NexusOperationRecord, end: End) -> A {
    let (scheduled_event_id, request_id) = (record.scheduled_event_id, record.request_id.clone());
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

/// Takes note of what an event of a history says about operations, which are by their Scheduled events.
pub(crate) fn replay(
    pending: &mut BTreeMap<i64, NexusOperationRecord>,
    id: i64,
    at_ns: i64,
    attributes: &A,
) {
    let mut answer_cancel = |scheduled_event_id: i64, state: State| {
        if let Some(cancellation) = pending
            .get_mut(&scheduled_event_id)
            .and_then(|r| r.cancellation.as_mut())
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
            pending
                .get_mut(&a.scheduled_event_id)
                .into_iter()
                .for_each(|record| take_start(record, a, at_ns));
        }
        A::NexusOperationCancelRequestedEventAttributes(a) => {
            if let Some(record) = pending.get_mut(&a.scheduled_event_id) {
                record.cancellation = Some(cancellation(id, at_ns));
            }
        }
        other => drop(
            event::nexus_close(other)
                .map(|(scheduled_event_id, _)| pending.remove(&scheduled_event_id)),
        ),
    }
}

fn once(state: State, at_ns: i64) -> CallAttempts {
    CallAttempts {
        state: state as i32,
        ended: 1,
        last_ended_ns: at_ns,
        ..CallAttempts::default()
    }
}

#[allow(deprecated)]
fn take_start(
    record: &mut NexusOperationRecord,
    a: &NexusOperationStartedEventAttributes,
    at_ns: i64,
) {
    record.token.clone_from(if a.operation_token.is_empty() {
        &a.operation_id
    } else {
        &a.operation_token
    });
    (record.started_ns, record.input) = (at_ns.max(1), None);
    record.start = Some(once(State::Succeeded, at_ns));
}

/// After a reset: adds the start or the end of an operation again that came after the reset point, if the run waits for it.
pub(crate) fn reapply(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    event: HistoryEvent,
) -> Result<(), Fault> {
    let Some(attributes) = event.attributes else {
        return Ok(());
    };
    let (start, meant) = match &attributes {
        A::NexusOperationStartedEventAttributes(a) => {
            (Some(a), Some((a.scheduled_event_id, a.request_id.as_str())))
        }
        other => (None, event::nexus_close(other)),
    };
    let Some((scheduled_event_id, request_id)) = meant else {
        return Ok(());
    };
    let found =
        find(tx, run.id, scheduled_event_id)?.filter(|record| record.request_id == request_id);
    let Some(mut record) = found.filter(|record| start.is_none() || record.started_ns == 0) else {
        return Ok(());
    };
    sometimes!("reset: event of a Nexus operation reapplied");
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
