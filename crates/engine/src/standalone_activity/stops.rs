//! The calls by which clients end a standalone activity: cancel, terminate and delete.

use mainstay_api::log::Reply;
use mainstay_api::temporal::activity::v1::activity_execution_outcome::Value;
use mainstay_api::temporal::common::v1::Payloads;
use mainstay_api::temporal::common::v1::link::Variant as LinkVariant;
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
use crate::note::ActivityEnd;
use crate::standalone_activity::run::{ActivityRun, State};
use crate::state::convert::json_payloads;
use crate::state::search_attributes::quote;
use crate::state::transaction::Transaction;
use crate::tasks::measured;
use crate::{ApplyResult, Error, empty};

fn refuse(text: String) -> ApplyResult<Reply> {
    Err(Error::FailedPrecondition(text).into())
}

/// Handles RequestCancelActivityExecution.
///
/// Without a running attempt the activity is canceled at once. Otherwise its worker learns of the request from its next heartbeat.
pub(crate) fn request_cancel(
    tx: &mut Transaction<'_>,
    request: &RequestCancelActivityExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &request.run_id)?;

    let earlier_id = &run.record.cancel_request_id;
    let is_repeated = run.activity.cancel_requested && *earlier_id == request.request_id;
    if is_repeated {
        return Ok(empty());
    }
    match run.state() {
        state @ State::Closed(_) => {
            return refuse(format!("activity is in terminal state {state}"));
        }
        State::CancelRequested => {
            return refuse(format!(
                "cancellation already requested with request ID {earlier_id}"
            ));
        }
        _ => {}
    }

    run.record.cancel_request_id.clone_from(&request.request_id);
    run.record.cancel_identity.clone_from(&request.identity);
    run.record.cancel_reason.clone_from(&request.reason);

    // The cancellation replaces a pending reset.
    run.activity.cancel_requested = true;
    run.activity.was_reset = false;
    run.activity.reset_heartbeat = false;

    if run.activity.started_ns == 0 {
        let details = json_payloads(&quote(&request.reason));
        close_canceled(tx, &mut run, Some(details))?;
    }
    run.save(tx);
    Ok(empty())
}

/// Closes a run as canceled, in the name of the client that requested it. The caller saves the run.
pub(super) fn close_canceled(
    tx: &mut Transaction<'_>,
    run: &mut ActivityRun,
    details: Option<Payloads>,
) -> ApplyResult<()> {
    measured::activity_ended(tx, &run.record, &run.activity, ActivityEnd::Canceled);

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

/// Handles TerminateActivityExecution. A closed run refuses it, unless it is a retry of the request that terminated the run.
pub(crate) fn terminate(
    tx: &mut Transaction<'_>,
    request: &TerminateActivityExecutionRequest,
) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &request.run_id)?;

    let earlier_id = &run.record.terminate_request_id;
    match run.state() {
        State::Closed(Status::Terminated) if *earlier_id == request.request_id => {
            return Ok(empty());
        }
        State::Closed(Status::Terminated) => {
            return refuse(format!("already terminated with request ID {earlier_id}"));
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

/// Closes a run as terminated. The caller saves or erases the run.
fn close_terminated(
    tx: &mut Transaction<'_>,
    run: &mut ActivityRun,
    reason: &str,
    identity: &str,
) -> ApplyResult<()> {
    measured::activity_ended(tx, &run.record, &run.activity, ActivityEnd::Terminated);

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

/// Handles DeleteActivityExecution. Clients no longer find the run from now on.
///
/// A run with undelivered callbacks stays for a limited time, or their receivers would wait for ever.
pub(crate) fn delete(tx: &mut Transaction<'_>, run_id: &str) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, run_id)?;

    // Only callbacks need an outcome. An open run without any is simply erased, and so is a copy, whose original reports.
    if run.is_open() && !run.record.callbacks.is_empty() && !is_held_copy(tx, &run)? {
        close_terminated(tx, &mut run, "Delete activity execution", "")?;
    }

    // At older feature levels, the deletion of a namespace does not wait for callbacks.
    let waits_for_callbacks = run.record.callbacks.iter().any(callbacks::is_under_way)
        && (tx.has(features::CALLBACKS_OUTLIVE_NAMESPACES)
            || tx.namespace()?.state() != NamespaceState::Deleted);
    if waits_for_callbacks {
        run.hide(tx)?;
        run.keep_for(tx, AFTER_DELETION_NS);
        run.save(tx);
    } else {
        run.erase(tx)?;
    }
    Ok(empty())
}

/// Whether a run is a migration's copy of an activity that the source is in charge of.
fn is_held_copy(tx: &Transaction<'_>, run: &ActivityRun) -> ApplyResult<bool> {
    if !tx.has(features::COMPLETE_COPIES) {
        return Ok(false);
    }
    let namespace = tx.namespace()?;
    if !namespace.is_held() || namespace.is_held_on_departure() {
        return Ok(false);
    }

    // A namespace that was open before its abort also has runs of its own. Those lack the link to an original.
    let was_never_open = namespace
        .migration
        .as_ref()
        .is_some_and(|migration| migration.opened_ns == 0);
    let has_original = run.record.links.iter().any(|link| {
        matches!(&link.variant, Some(LinkVariant::Activity(linked)) if linked.activity_id == run.activity.activity_id)
    });
    Ok(was_never_open || has_original)
}
