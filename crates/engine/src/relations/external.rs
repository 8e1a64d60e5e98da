//! Signals and cancel requests from one workflow to another, from the sender's side. The receiver's side is in `messages::external`.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Signals" and "Children".)

use mainstay_api::record::{
    CancelExternal, EntityMessage, ExternalRecord, SignalExternal, entity_message::Body,
    message_outcome::Outcome,
};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::{
    ExternalWorkflowExecutionCancelRequestedEventAttributes,
    ExternalWorkflowExecutionSignaledEventAttributes,
    RequestCancelExternalWorkflowExecutionFailedEventAttributes,
    RequestCancelExternalWorkflowExecutionInitiatedEventAttributes as CancelInitiated,
    SignalExternalWorkflowExecutionFailedEventAttributes,
    SignalExternalWorkflowExecutionInitiatedEventAttributes as SignalInitiated,
};
use mainstay_base::{RunId, features};

use crate::state::convert::or_default;
use crate::state::event::Attributes;
use crate::state::outbox::{self, Address, open_run};
use crate::state::run::Run;
use crate::state::store::{MessageId, Table};
use crate::state::transaction::{Transaction, numbered};
use crate::tasks::workflow_task;
use crate::{ApplyResult, Error};

/// Sends the signal that an Initiated event describes, and records that the run waits for its outcome.
pub(crate) fn send_signal(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    initiated_event_id: i64,
    initiated: &SignalInitiated,
) {
    let execution = or_default(&initiated.workflow_execution);
    let signal = signal_of(initiated, tx.prng.request_id().to_string());
    send(
        tx,
        run,
        &execution.workflow_id,
        initiated_event_id,
        Body::SignalExternal(signal),
    );
    run.record.external_signal_count += 1;
}

/// Sends the cancel request that an Initiated event describes, and records that the run waits for its outcome.
pub(crate) fn send_cancel(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    initiated_event_id: i64,
    initiated: &CancelInitiated,
) {
    let execution = or_default(&initiated.workflow_execution);
    let cancel = cancel_of(initiated, tx.prng.request_id().to_string());
    send(
        tx,
        run,
        &execution.workflow_id,
        initiated_event_id,
        Body::CancelExternal(cancel),
    );
    run.record.external_cancel_count += 1;
}

#[allow(deprecated)]
fn signal_of(initiated: &SignalInitiated, request_id: String) -> SignalExternal {
    SignalExternal {
        run_id: or_default(&initiated.workflow_execution).run_id.clone(),
        signal_name: initiated.signal_name.clone(),
        input: initiated.input.clone(),
        header: initiated.header.clone(),
        request_id,
        control: initiated.control.clone(),
        child_workflow_only: initiated.child_workflow_only,
    }
}

fn cancel_of(initiated: &CancelInitiated, request_id: String) -> CancelExternal {
    CancelExternal {
        run_id: or_default(&initiated.workflow_execution).run_id.clone(),
        request_id,
        reason: initiated.reason.clone(),
        child_workflow_only: initiated.child_workflow_only,
    }
}

/// The request id of a signal that a repair sends. It is the same each time, so the receiver
/// ignores a repair that is repeated.
#[must_use]
pub fn request_id_of_resent(sender_run_id: &str, initiated_event_id: i64) -> String {
    format!("{sender_run_id}:{initiated_event_id}:resent")
}

/// Sends a signal or a cancel request again that was lost. The sender's history has an outcome for
/// it already, so the new outcome is not recorded.
///
/// Does nothing if the sender still waits for the first outcome. Fails if `event` initiates neither kind of request.
pub(crate) fn resend(
    tx: &mut Transaction<'_>,
    run: &Run,
    initiated_event_id: i64,
    event: &Attributes,
    receiver_run: RunId,
) -> ApplyResult<()> {
    let pending_row = numbered(Table::External, run.id, initiated_event_id);
    let is_unanswered = tx.get::<ExternalRecord>(&pending_row)?.is_some();
    if is_unanswered {
        return Ok(());
    }

    let request_id = request_id_of_resent(&run.record.run_id, initiated_event_id);
    let run_id = receiver_run.to_string();
    let (receiver, body) = match event {
        Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(initiated) => (
            &initiated.workflow_execution,
            Body::SignalExternal(SignalExternal {
                run_id,
                ..signal_of(initiated, request_id)
            }),
        ),
        Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(initiated) => (
            &initiated.workflow_execution,
            Body::CancelExternal(CancelExternal {
                run_id,
                ..cancel_of(initiated, request_id)
            }),
        ),
        _ => {
            let text = format!("event {initiated_event_id} sends no signal and no cancel request");
            return Err(Error::invalid(text).into());
        }
    };

    let namespace_id = tx.entity.namespace_id.clone();
    let to = Address {
        namespace_id: &namespace_id,
        workflow_id: &or_default(receiver).workflow_id,
        initiated_event_id,
    };
    outbox::send(tx, run, &to, body);
    Ok(())
}

/// Puts a signal or a cancel request into the outbox, and stores the row that waits for its outcome. The caller counts it in the run's record.
fn send(
    tx: &mut Transaction<'_>,
    run: &Run,
    workflow_id: &str,
    initiated_event_id: i64,
    body: Body,
) {
    debug_assert!(
        initiated_event_id > 0,
        "the answer would be an event that answers none"
    );
    let is_cancel = matches!(body, Body::CancelExternal(_));

    let namespace_id = tx.entity.namespace_id.clone();
    let to = Address {
        namespace_id: &namespace_id,
        workflow_id,
        initiated_event_id,
    };
    let sequence = outbox::send(tx, run, &to, body);

    let pending = ExternalRecord {
        initiated_event_id,
        sequence,
        cancel: is_cancel,
    };
    tx.put(
        numbered(Table::External, run.id, initiated_event_id),
        &pending,
    );
}

/// Stops a closing run from waiting for the outcomes of its signals and cancel requests.
///
/// The messages are still delivered, unless a reset supersedes the run: then the new run sends again those that its history has.
pub(crate) fn drop_pending(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    is_superseded: bool,
) -> ApplyResult<()> {
    // Most runs have none pending, and the counts save them a scan.
    if run.record.external_signal_count == 0 && run.record.external_cancel_count == 0 {
        return Ok(());
    }

    let drops_messages = is_superseded || !tx.has(features::MESSAGES_OUTLIVE_RUNS);
    for pending in tx.scan_records::<ExternalRecord>(Table::External, run.id)? {
        if drops_messages {
            tx.remove_message(MessageId {
                source_slot: tx.slot(),
                sequence: pending.sequence,
            });
        }
        tx.delete(numbered(
            Table::External,
            run.id,
            pending.initiated_event_id,
        ));
    }

    run.record.external_signal_count = 0;
    run.record.external_cancel_count = 0;
    Ok(())
}

/// Updates the row of a signal or cancel request after its message was sent again under a new sequence.
pub(crate) fn renumber(tx: &mut Transaction<'_>, message: &EntityMessage) -> ApplyResult<()> {
    let Some(run) = open_run(tx, &message.source_run_id)? else {
        return Ok(());
    };

    let row = numbered(Table::External, run.id, message.initiated_event_id);
    if let Some(mut pending) = tx.get::<ExternalRecord>(&row)? {
        pending.sequence = message.sequence;
        tx.put(row, &pending);
    }
    Ok(())
}

/// Removes the row that waited for the outcome of `message`, and returns the sending run for the caller to save.
///
/// Returns `None` if that run is closed or no longer waits.
fn take_pending(tx: &mut Transaction<'_>, message: &EntityMessage) -> ApplyResult<Option<Run>> {
    let Some(mut run) = open_run(tx, &message.source_run_id)? else {
        return Ok(None);
    };
    let row = numbered(Table::External, run.id, message.initiated_event_id);
    let Some(pending) = tx.get::<ExternalRecord>(&row)? else {
        return Ok(None);
    };

    tx.delete(row);
    if pending.cancel {
        run.record.external_cancel_count -= 1;
    } else {
        run.record.external_signal_count -= 1;
    }
    Ok(Some(run))
}

/// Adds an outcome event to the run, schedules a workflow task, and saves the run.
fn record_outcome(
    tx: &mut Transaction<'_>,
    mut run: Run,
    attributes: Attributes,
) -> ApplyResult<()> {
    run.add(tx, attributes);
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(())
}

/// Records the outcome of a `SignalExternal` message in the run that sent it, if that is open and still waits.
#[allow(deprecated)]
pub(crate) fn signal_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    signal: &SignalExternal,
    outcome: &Outcome,
) -> ApplyResult<()> {
    let Some(run) = take_pending(tx, message)? else {
        return Ok(());
    };

    let namespace = tx.namespace()?.name.clone();
    let target = WorkflowExecution {
        workflow_id: message.workflow_id.clone(),
        run_id: signal.run_id.clone(),
    };
    let attributes = if let Outcome::SignalFailed(cause) = outcome {
        Attributes::SignalExternalWorkflowExecutionFailedEventAttributes(
            SignalExternalWorkflowExecutionFailedEventAttributes {
                cause: *cause,
                workflow_task_completed_event_id: 0,
                namespace,
                namespace_id: message.namespace_id.clone(),
                workflow_execution: Some(target),
                initiated_event_id: message.initiated_event_id,
                control: signal.control.clone(),
            },
        )
    } else {
        Attributes::ExternalWorkflowExecutionSignaledEventAttributes(
            ExternalWorkflowExecutionSignaledEventAttributes {
                initiated_event_id: message.initiated_event_id,
                namespace,
                namespace_id: message.namespace_id.clone(),
                workflow_execution: Some(target),
                control: signal.control.clone(),
            },
        )
    };
    record_outcome(tx, run, attributes)
}

/// Records the outcome of a `CancelExternal` message in the run that sent it, if that is open and still waits.
pub(crate) fn cancel_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    cancel: &CancelExternal,
    outcome: &Outcome,
) -> ApplyResult<()> {
    let Some(run) = take_pending(tx, message)? else {
        return Ok(());
    };

    let namespace = tx.namespace()?.name.clone();
    let target = WorkflowExecution {
        workflow_id: message.workflow_id.clone(),
        run_id: cancel.run_id.clone(),
    };
    let attributes = if let Outcome::CancelFailed(cause) = outcome {
        Attributes::RequestCancelExternalWorkflowExecutionFailedEventAttributes(
            RequestCancelExternalWorkflowExecutionFailedEventAttributes {
                cause: *cause,
                namespace,
                namespace_id: message.namespace_id.clone(),
                workflow_execution: Some(target),
                initiated_event_id: message.initiated_event_id,
                ..RequestCancelExternalWorkflowExecutionFailedEventAttributes::default()
            },
        )
    } else {
        Attributes::ExternalWorkflowExecutionCancelRequestedEventAttributes(
            ExternalWorkflowExecutionCancelRequestedEventAttributes {
                initiated_event_id: message.initiated_event_id,
                namespace,
                namespace_id: message.namespace_id.clone(),
                workflow_execution: Some(target),
            },
        )
    };
    record_outcome(tx, run, attributes)
}
