//! What a workflow does with a signal or a cancel request of another one.

use mainstay_api::record::{
    CancelExternal, EntityMessage, MessageOutcome, SignalExternal, message_outcome::Outcome,
};
use mainstay_api::temporal::enums::v1::{
    CancelExternalWorkflowExecutionFailedCause as CancelCause,
    SignalExternalWorkflowExecutionFailedCause as SignalCause,
};

use crate::state::event::HISTORY_SERVICE;
use crate::state::outbox::{done, is_child_of, sent_by};
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::tasks::workflow_task;
use crate::workflow::cancellation::{self, CancelRequest};
use crate::workflow::signals::{self, Signal};
use crate::{ApplyResult, Stop};

/// The run that a message is for, or the current one if `run_id` is empty. `None` if there is none, or if the workflow
/// has addressed itself.
fn target(tx: &Transaction<'_>, message: &EntityMessage, run_id: &str) -> ApplyResult<Option<Run>> {
    let is_to_itself = message.namespace_id == message.source_namespace_id
        && message.workflow_id == message.source_workflow_id;
    if is_to_itself {
        return Ok(None);
    }

    match Run::load(tx, run_id) {
        Ok(run) => Ok(Some(run)),
        Err(Stop::Refused(_)) => Ok(None),
        Err(broken) => Err(broken),
    }
}

/// Handles `SignalExternal`: adds the signal to the run, or says in the outcome why that is not possible.
pub(crate) fn signal(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    signal: &SignalExternal,
) -> ApplyResult<MessageOutcome> {
    let failed = |cause: SignalCause| MessageOutcome {
        outcome: Some(Outcome::SignalFailed(cause as i32)),
    };
    let not_found = failed(SignalCause::ExternalWorkflowExecutionNotFound);

    // A workflow that signals itself also gets `not_found`.
    let Some(mut run) = target(tx, message, &signal.run_id)? else {
        return Ok(not_found);
    };

    // A repetition of a signal that was taken is a success, also if the run has closed since.
    if signals::taker(tx, &run, &signal.request_id, signal.run_id.is_empty())?.is_some() {
        return Ok(done());
    }
    if !run.is_open() || (signal.child_workflow_only && !is_child_of(tx, &run, message)) {
        return Ok(not_found);
    }
    // A run is full if its history has reached the limit of size or of events.
    let signals_max = i64::from(tx.context.limits.run.signals);
    if run.record.signal_count >= signals_max || run.is_full(tx) {
        return Ok(failed(SignalCause::SignalCountLimitExceeded));
    }

    let signal = Signal {
        name: signal.signal_name.clone(),
        input: signal.input.clone(),
        identity: HISTORY_SERVICE.into(),
        header: signal.header.clone(),
        request_id: signal.request_id.clone(),
        links: Vec::new(),
        sender: Some(sent_by(message)),
    };
    signals::add(tx, &mut run, signal)?;
    // Schedule a workflow task, unless one is pending.
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(done())
}

/// Handles `CancelExternal`. For a run that is closed or was asked before, it is a success without effect.
///
/// The outcome is a failure if the run does not exist, belongs to the sender's own workflow, or is not the sender's
/// child although the message requires that.
pub(crate) fn request_cancel(
    tx: &mut Transaction<'_>,
    message: &EntityMessage,
    cancel: &CancelExternal,
) -> ApplyResult<MessageOutcome> {
    let cause = CancelCause::ExternalWorkflowExecutionNotFound as i32;
    let not_found = MessageOutcome {
        outcome: Some(Outcome::CancelFailed(cause)),
    };

    let Some(mut run) = target(tx, message, &cancel.run_id)? else {
        return Ok(not_found);
    };
    if !run.is_open() {
        return Ok(done());
    }
    if cancel.child_workflow_only && !is_child_of(tx, &run, message) {
        return Ok(not_found);
    }

    // `add_request` returns false if the run was asked to cancel before.
    let request =
        CancelRequest::of_workflow(message, cancel.reason.clone(), cancel.request_id.clone());
    if cancellation::add_request(tx, &mut run, request)? {
        run.save(tx);
    }
    Ok(done())
}
