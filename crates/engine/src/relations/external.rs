//! Signals and cancel requests from one workflow to another, as the sender sees them. What the target does is in `messages::external`.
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

/// Sends the signal that an Initiated event describes.
pub(crate) fn send_signal(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    initiated_event_id: i64,
    a: &SignalInitiated,
) {
    let execution = or_default(&a.workflow_execution);
    let signal = signal_of(a, tx.prng.request_id().to_string());
    send(
        tx,
        run,
        &execution.workflow_id,
        initiated_event_id,
        Body::SignalExternal(signal),
    );
    run.record.external_signal_count += 1;
}

/// Sends the cancel request that an Initiated event describes.
pub(crate) fn send_cancel(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    initiated_event_id: i64,
    a: &CancelInitiated,
) {
    let execution = or_default(&a.workflow_execution);
    let cancel = cancel_of(a, tx.prng.request_id().to_string());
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
fn signal_of(a: &SignalInitiated, request_id: String) -> SignalExternal {
    SignalExternal {
        run_id: or_default(&a.workflow_execution).run_id.clone(),
        signal_name: a.signal_name.clone(),
        input: a.input.clone(),
        header: a.header.clone(),
        request_id,
        control: a.control.clone(),
        child_workflow_only: a.child_workflow_only,
    }
}

fn cancel_of(a: &CancelInitiated, request_id: String) -> CancelExternal {
    CancelExternal {
        run_id: or_default(&a.workflow_execution).run_id.clone(),
        request_id,
        reason: a.reason.clone(),
        child_workflow_only: a.child_workflow_only,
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
pub(crate) fn resend(
    tx: &mut Transaction<'_>,
    run: &Run,
    initiated_event_id: i64,
    initiated: &Attributes,
    receiver_run: RunId,
) -> ApplyResult<()> {
    let pending_row = numbered(Table::External, run.id, initiated_event_id);
    let is_unanswered = tx.get::<ExternalRecord>(&pending_row)?.is_some();
    if is_unanswered {
        return Ok(());
    }

    let request_id = request_id_of_resent(&run.record.run_id, initiated_event_id);
    let run_id = receiver_run.to_string();
    let (receiver, body) = match initiated {
        Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(a) => (
            &a.workflow_execution,
            Body::SignalExternal(SignalExternal {
                run_id,
                ..signal_of(a, request_id)
            }),
        ),
        Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a) => (
            &a.workflow_execution,
            Body::CancelExternal(CancelExternal {
                run_id,
                ..cancel_of(a, request_id)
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
    let cancel = matches!(body, Body::CancelExternal(_));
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
        cancel,
    };
    tx.put(
        numbered(Table::External, run.id, initiated_event_id),
        &pending,
    );
}

/// A closing run no longer waits for outcomes. What it sent arrives all the same, unless a reset supersedes it: the new run sends again
/// what it still means.
pub(crate) fn drop_pending(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    is_superseded: bool,
) -> ApplyResult<()> {
    // Most runs wait for nobody, and a scan costs more than a read.
    if run.record.external_signal_count == 0 && run.record.external_cancel_count == 0 {
        return Ok(());
    }
    for pending in tx.scan_records::<ExternalRecord>(Table::External, run.id)? {
        if is_superseded || !tx.has(features::MESSAGES_OUTLIVE_RUNS) {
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

/// A signal or a cancel request has another sequence now.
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

/// The run whose item was answered, if it still waits for that; the item is removed.
fn answered(tx: &mut Transaction<'_>, message: &EntityMessage) -> ApplyResult<Option<Run>> {
    let Some(mut run) = open_run(tx, &message.source_run_id)? else {
        return Ok(None);
    };
    let row = numbered(Table::External, run.id, message.initiated_event_id);
    let Some(pending) = tx.get::<ExternalRecord>(&row)? else {
        return Ok(None);
    };
    tx.delete(row);
    let count = if pending.cancel {
        &mut run.record.external_cancel_count
    } else {
        &mut run.record.external_signal_count
    };
    *count -= 1;
    Ok(Some(run))
}

fn record(tx: &mut Transaction<'_>, mut run: Run, attributes: Attributes) -> ApplyResult<()> {
    run.add(tx, attributes);
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(())
}

#[allow(deprecated)]
pub(crate) fn signal_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    signal: &SignalExternal,
    outcome: &Outcome,
) -> ApplyResult<()> {
    let Some(run) = answered(tx, message)? else {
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
    record(tx, run, attributes)
}

pub(crate) fn cancel_answered(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    cancel: &CancelExternal,
    outcome: &Outcome,
) -> ApplyResult<()> {
    let Some(run) = answered(tx, message)? else {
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
    record(tx, run, attributes)
}
