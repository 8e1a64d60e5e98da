//! What clients do to end a standalone activity: cancel, terminate, delete.

use mainstay_api::log::Reply;
use mainstay_api::temporal::activity::v1::activity_execution_outcome::Value;
use mainstay_api::temporal::common::v1::Payloads;
use mainstay_api::temporal::enums::v1::{
    ActivityExecutionStatus as Status, NamespaceState, RetryState,
};
use mainstay_api::temporal::failure::v1::{
    CanceledFailureInfo, Failure, TerminatedFailureInfo, failure::FailureInfo,
};
use mainstay_api::temporal::workflowservice::v1::{
    RequestCancelActivityExecutionRequest, TerminateActivityExecutionRequest,
};
use mainstay_base::features;

use crate::nexus::callbacks::{self, AFTER_DELETION_NS};
use crate::standalone_activity::run::{ActivityRun, State};
use crate::state::convert::json_payloads;
use crate::state::search_attributes::quote;
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Error, empty};

fn refuse(text: String) -> ApplyResult<Reply> {
    Err(Error::FailedPrecondition(text).into())
}

/// Without a running attempt it is cancelled at once. A worker learns of it from its next heartbeat.
pub(crate) fn request_cancel(
    tx: &mut Transaction<'_>,
    request: &RequestCancelActivityExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &request.run_id)?;
    let earlier = &run.record.cancel_request_id;
    match run.state() {
        _ if run.activity.cancel_requested && *earlier == request.request_id => return Ok(empty()),
        state @ State::Closed(_) => {
            return refuse(format!("activity is in terminal state {state}"));
        }
        State::CancelRequested => {
            return refuse(format!(
                "cancellation already requested with request ID {earlier}"
            ));
        }
        _ => {}
    }
    let ActivityRun {
        record, activity, ..
    } = &mut run;
    record.cancel_request_id.clone_from(&request.request_id);
    record.cancel_identity.clone_from(&request.identity);
    record.cancel_reason.clone_from(&request.reason);
    (
        activity.cancel_requested,
        activity.was_reset,
        activity.reset_heartbeat,
    ) = (true, false, false);
    if activity.started_ns == 0 {
        close_canceled(tx, &mut run, Some(json_payloads(&quote(&request.reason))))?;
    }
    run.save(tx);
    Ok(empty())
}

pub(super) fn close_canceled(
    tx: &mut Transaction<'_>,
    run: &mut ActivityRun,
    details: Option<Payloads>,
) -> ApplyResult<()> {
    let info = FailureInfo::CanceledFailureInfo(CanceledFailureInfo {
        details,
        identity: run.record.cancel_identity.clone(),
    });
    let failure = Failure {
        message: "Activity canceled".into(),
        failure_info: Some(info),
        ..Failure::default()
    };
    run.close(
        tx,
        Status::Canceled,
        Value::Failure(failure),
        RetryState::Unspecified,
    )
}

pub(crate) fn terminate(
    tx: &mut Transaction<'_>,
    request: &TerminateActivityExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &request.run_id)?;
    let earlier = &run.record.terminate_request_id;
    match run.state() {
        State::Closed(Status::Terminated) if *earlier == request.request_id => return Ok(empty()),
        State::Closed(Status::Terminated) => {
            return refuse(format!("already terminated with request ID {earlier}"));
        }
        state @ State::Closed(_) => return refuse(format!("invalid transition from {state}")),
        _ => {}
    }
    run.record
        .terminate_request_id
        .clone_from(&request.request_id);
    close_terminated(tx, &mut run, &request.reason, &request.identity)?;
    run.save(tx);
    Ok(empty())
}

fn close_terminated(
    tx: &mut Transaction<'_>,
    run: &mut ActivityRun,
    reason: &str,
    identity: &str,
) -> ApplyResult<()> {
    let info = FailureInfo::TerminatedFailureInfo(TerminatedFailureInfo {
        identity: identity.into(),
    });
    let failure = Failure {
        message: reason.into(),
        failure_info: Some(info),
        ..Failure::default()
    };
    run.close(
        tx,
        Status::Terminated,
        Value::Failure(failure),
        RetryState::Unspecified,
    )
}

/// Clients see the run no more. Its callbacks get some time, or their callers would wait for ever.
pub(crate) fn delete(tx: &mut Transaction<'_>, run_id: &str) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, run_id)?;
    if run.is_open() && !run.record.callbacks.is_empty() {
        close_terminated(tx, &mut run, "Delete activity execution", "")?;
    }
    if run.record.callbacks.iter().any(callbacks::is_under_way)
        && (tx.has(features::CALLBACKS_OUTLIVE_NAMESPACES)
            || tx.namespace()?.state() != NamespaceState::Deleted)
    {
        run.hide(tx)?;
        run.keep_for(tx, AFTER_DELETION_NS);
        run.save(tx);
    } else {
        run.erase(tx)?;
    }
    Ok(empty())
}
