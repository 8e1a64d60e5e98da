//! What follows an attempt that has failed or timed out: a retry, or the end of its activity.
//!
//! Where Temporal treats standalone activities differently, so do these functions.
//! docs/internals/activities.md lists the differences.

use mainstay_api::record::ActivityRecord;
use mainstay_api::temporal::enums::v1::{RetryState, TimeoutType};
use mainstay_api::temporal::failure::v1::{
    ApplicationFailureInfo, Failure, ServerFailureInfo, TimeoutFailureInfo, failure::FailureInfo,
};
use mainstay_base::{features, sometimes};
use prost::Message;

use crate::Error;
use crate::failures::{self, KEPT_SIZE_MAX};
use crate::note::ActivityEnd;
use crate::state::transaction::Transaction;
use crate::tasks::activities::attempts::{Home, arm, close_deadline_ns, dispatch, is_standalone};
use crate::tasks::activities::claims;
use crate::tasks::measured;
use crate::tasks::retry::{self, Decision};

const NO_TIME_FOR_RETRY: &str = "Not enough time to schedule next retry before activity ScheduleToClose timeout, giving up retrying";

/// The failure of an activity that gets no further attempt. Its home must close it.
pub(crate) struct FinalFailure {
    pub(crate) failure: Failure,
    /// Why there is no retry.
    pub(crate) state: RetryState,
}

/// Why the server ends an attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lapse {
    /// One of the activity's timeouts has expired.
    Deadline(TimeoutType),
    /// The worker has stopped sending worker heartbeats. SDKs and retry policies know no such
    /// timeout, so it counts as a heartbeat timeout.
    LostWorker,
}

/// Handles a failure that the worker reports for the running attempt.
///
/// Returns `None` if the activity is now set up for a retry, and else the failure that closes it.
pub(crate) fn fail(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
    failure: Failure,
) -> Option<FinalFailure> {
    let decision = decide_retry(tx, activity, &failure);
    let is_final = matches!(decision, Decision::Stop(_));
    measured::activity_ended(tx, home, activity, ActivityEnd::Failed { is_final });

    let mut state = match decision {
        Decision::Retry(backoff_ns) => {
            activity.last_attempt_complete_ns = tx.now();
            prepare_retry(tx, home, activity, failure, backoff_ns);
            return None;
        }
        Decision::Stop(state) => state,
    };

    // A schedule-to-start or schedule-to-close timeout is never retried. Temporal gives it the retry state `Timeout`
    // even if the worker reported it as a failure.
    if state == RetryState::NonRetryableFailure
        && is_schedule_timeout(&failure)
        && !is_standalone(activity)
        && tx.has(features::FAITHFUL_TIMEOUTS)
    {
        state = RetryState::Timeout;
    }
    Some(FinalFailure { failure, state })
}

/// Whether a failure is a schedule-to-start or schedule-to-close timeout.
fn is_schedule_timeout(failure: &Failure) -> bool {
    let Some(FailureInfo::TimeoutFailureInfo(info)) = &failure.failure_info else {
        return false;
    };
    matches!(
        info.timeout_type(),
        TimeoutType::ScheduleToStart | TimeoutType::ScheduleToClose
    )
}

/// Handles the timeout of an attempt or of the whole activity.
///
/// Returns `None` if the activity is now set up for a retry, and else the failure that closes it.
pub(crate) fn time_out(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
    lapse: Lapse,
) -> Option<FinalFailure> {
    let kind = match lapse {
        Lapse::Deadline(kind) => kind,
        Lapse::LostWorker => TimeoutType::Heartbeat,
    };
    debug_assert!(
        kind != TimeoutType::Unspecified,
        "the workflow would not learn which time is up"
    );
    sometimes!(
        kind == TimeoutType::StartToClose,
        "activity: start-to-close time-out"
    );
    sometimes!(
        kind == TimeoutType::Heartbeat,
        "activity: heartbeat time-out"
    );

    let mut failure = timeout_failure(kind, activity);
    if lapse == Lapse::LostWorker {
        failure
            .message
            .push_str(": its worker has stopped sending heartbeats");
    }

    let decision = if is_timeout_of_attempt(kind) {
        if is_standalone(activity) {
            activity.last_attempt_complete_ns = tx.now();
        }
        decide_retry(tx, activity, &failure)
    } else if activity.cancel_requested && tx.has(features::FAITHFUL_TIMEOUTS) {
        Decision::Stop(RetryState::CancelRequested)
    } else {
        Decision::Stop(RetryState::Timeout)
    };
    let is_final = matches!(decision, Decision::Stop(_));
    measured::activity_ended(tx, home, activity, ActivityEnd::TimedOut { kind, is_final });

    match decision {
        Decision::Retry(backoff_ns) => {
            prepare_retry(tx, home, activity, without_heartbeat(failure), backoff_ns);
            None
        }
        Decision::Stop(state) => Some(final_timeout(activity, kind, failure, state)),
    }
}

/// Whether a timeout ends only the running attempt, so that the activity may be retried.
fn is_timeout_of_attempt(kind: TimeoutType) -> bool {
    matches!(kind, TimeoutType::StartToClose | TimeoutType::Heartbeat)
}

/// Builds the failure with which an activity closes after a timeout of `kind`. `state` says why it
/// is not retried. The failure of the previous attempt becomes the cause.
fn final_timeout(
    activity: &mut ActivityRecord,
    kind: TimeoutType,
    mut failure: Failure,
    mut state: RetryState,
) -> FinalFailure {
    let cause = activity.last_failure.clone().map(Box::new);

    // If there is no time for a retry, Temporal reports a schedule-to-close timeout instead. In a
    // workflow it gives the same message for that timeout itself.
    let may_lack_time = if is_standalone(activity) {
        is_timeout_of_attempt(kind)
    } else {
        kind != TimeoutType::ScheduleToStart
    };
    if state == RetryState::Timeout && may_lack_time {
        if is_standalone(activity) {
            activity.last_failure = Some(without_heartbeat(failure));
        }
        failure = timeout_failure(TimeoutType::ScheduleToClose, activity);
        failure.message = NO_TIME_FOR_RETRY.into();
    }
    failure.cause = cause;

    if is_standalone(activity) && activity.cancel_requested {
        state = RetryState::CancelRequested;
    }
    FinalFailure { failure, state }
}

/// The error for a worker that reports a cancellation which was not requested.
pub(crate) fn not_asked_to_cancel() -> Error {
    Error::invalid(
        "unable to mark activity as canceled without activity being request canceled first",
    )
}

/// Whether a standalone activity was reset during its running attempt. Such a reset takes effect
/// when the attempt ends.
fn is_reset_pending(activity: &ActivityRecord) -> bool {
    is_standalone(activity) && activity.was_reset
}

/// Decides whether the running attempt is retried after `failure`. A pending reset, a cancel
/// request and a pause take precedence over the retry policy.
fn decide_retry(tx: &Transaction<'_>, activity: &ActivityRecord, failure: &Failure) -> Decision {
    if is_reset_pending(activity) {
        return Decision::Retry(0);
    }
    let Some(policy) = &activity.retry_policy else {
        return Decision::Stop(RetryState::RetryPolicyNotSet);
    };
    if activity.cancel_requested {
        return Decision::Stop(RetryState::CancelRequested);
    }

    // A paused activity of a workflow is kept however many attempts it has had. It needs no
    // backoff, since it is not dispatched before it is unpaused.
    let expiration = close_deadline_ns(activity);
    let is_out_of_time = expiration != 0 && expiration <= tx.now();
    let is_paused_in_workflow = activity.pause.is_some() && !is_standalone(activity);
    if is_paused_in_workflow
        && !is_out_of_time
        && retry::is_retryable(failure, &policy.non_retryable_error_types)
    {
        return Decision::Retry(0);
    }

    retry::decide(&retry::Attempt {
        policy,
        attempt: activity.attempt,
        now: tx.now(),
        expiration,
        failure,
    })
}

/// Ends the running attempt, and schedules the next one after `backoff_ns`.
fn prepare_retry(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
    failure: Failure,
    backoff_ns: i64,
) {
    // A pending reset starts the count again. Its flag is read first, because `end_attempt` clears it.
    let is_reset = is_reset_pending(activity);
    activity.attempt = if is_reset {
        1
    } else {
        activity.attempt.saturating_add(1)
    };
    end_attempt(tx, activity);

    activity.attempt_scheduled_ns = tx.now().saturating_add(backoff_ns);
    activity.last_failure = Some(limit_failure_size(tx, activity, failure));

    // After a reset the attempt is dispatched at once. Any other retry waits for the timer, even without a backoff.
    if is_reset {
        dispatch(tx, home, activity);
    }
    arm(tx, home, activity);
}

/// The failure as the activity's record stores it for the next attempt: truncated if it is large.
fn limit_failure_size(
    tx: &Transaction<'_>,
    activity: &ActivityRecord,
    failure: Failure,
) -> Failure {
    if failure.encoded_len() <= KEPT_SIZE_MAX {
        failure
    } else if tx.has(features::TRUNCATED_FAILURES) {
        size_limit_failure(failures::truncated(&failure))
    } else if is_standalone(activity) {
        size_limit_failure(truncate_early_standalone(&failure))
    } else {
        truncate_early(failure)
    }
}

/// Takes the activity from its worker: releases the attempt's claims, clears its start, and clears
/// its heartbeat details if a reset has asked for that. The caller arms the timer.
pub(crate) fn end_attempt(tx: &mut Transaction<'_>, activity: &mut ActivityRecord) {
    claims::release(tx, activity);

    activity.was_reset = false;
    if activity.reset_heartbeat {
        activity.reset_heartbeat = false;
        forget_heartbeat(activity);
    }

    activity.started_ns = 0;
    activity.poll_request_id.clear();
    activity.identity.clear();
}

/// Clears the details and the time of the activity's last heartbeat.
pub(crate) fn forget_heartbeat(activity: &mut ActivityRecord) {
    activity.heartbeat_details = None;
    activity.last_heartbeat_ns = 0;
}

/// Truncates a large failure of a workflow's activity, as levels before
/// [`features::TRUNCATED_FAILURES`] do.
fn truncate_early(mut failure: Failure) -> Failure {
    failure.stack_trace.clear();
    failure.cause = None;
    failure.encoded_attributes = None;
    if let Some(FailureInfo::ApplicationFailureInfo(info)) = &mut failure.failure_info {
        info.details = None;
    }

    let end = failure.message.floor_char_boundary(KEPT_SIZE_MAX / 2);
    failure.message.truncate(end);
    failure
}

/// Truncates a large failure of a standalone activity, as levels before
/// [`features::TRUNCATED_FAILURES`] do.
///
/// Its texts share one budget, in this order: type, source, message, stack trace.
fn truncate_early_standalone(failure: &Failure) -> Failure {
    // Temporal counts 8 bytes for the kind, and 4 for the tag and length of each text.
    let mut budget = KEPT_SIZE_MAX - 8;
    let mut take_prefix = |text: &str| {
        let prefix = &text[..text.floor_char_boundary(budget)];
        if !prefix.is_empty() {
            budget = budget.saturating_sub(prefix.len() + 4);
        }
        prefix.to_owned()
    };

    let failure_info = match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) => {
            let truncated = ApplicationFailureInfo {
                r#type: take_prefix(&info.r#type),
                non_retryable: info.non_retryable,
                next_retry_delay: info.next_retry_delay,
                ..Default::default()
            };
            Some(FailureInfo::ApplicationFailureInfo(truncated))
        }
        _ => None,
    };
    let source = take_prefix(&failure.source);
    let message = take_prefix(&failure.message);
    let stack_trace = take_prefix(&failure.stack_trace);

    Failure {
        message,
        source,
        stack_trace,
        failure_info,
        ..Failure::default()
    }
}

/// Wraps a truncated failure in a server failure which says that it was too large.
fn size_limit_failure(truncated: Failure) -> Failure {
    sometimes!("activity: large failure truncated");
    Failure {
        message: "Failure exceeds size limit.".into(),
        cause: Some(Box::new(truncated)),
        failure_info: Some(FailureInfo::ServerFailureInfo(ServerFailureInfo::default())),
        ..Failure::default()
    }
}

/// Removes the heartbeat details from a timeout failure that is stored in the activity's record,
/// which has them already.
fn without_heartbeat(mut failure: Failure) -> Failure {
    if let Some(FailureInfo::TimeoutFailureInfo(info)) = &mut failure.failure_info {
        info.last_heartbeat_details = None;
    }
    failure
}

/// The failure for a timeout of `kind`, with the activity's last heartbeat details.
fn timeout_failure(kind: TimeoutType, activity: &ActivityRecord) -> Failure {
    let name = match kind {
        TimeoutType::ScheduleToStart => "ScheduleToStart",
        TimeoutType::ScheduleToClose => "ScheduleToClose",
        TimeoutType::Heartbeat => "Heartbeat",
        _ => "StartToClose",
    };
    let source = if is_standalone(activity) {
        ""
    } else {
        "Server"
    };

    let info = TimeoutFailureInfo {
        timeout_type: kind as i32,
        last_heartbeat_details: activity.heartbeat_details.clone(),
    };
    Failure {
        message: format!("activity {name} timeout"),
        source: source.into(),
        failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
        ..Failure::default()
    }
}
