//! What follows an attempt that failed or timed out: another one, or the end of its activity.
//!
//! Where Temporal treats standalone activities differently, so do these functions. docs/internals/activities.md lists the differences.

use mainstay_api::record::ActivityRecord;
use mainstay_api::temporal::enums::v1::{RetryState, TimeoutType};
use mainstay_api::temporal::failure::v1::{
    ApplicationFailureInfo, Failure, ServerFailureInfo, TimeoutFailureInfo, failure::FailureInfo,
};
use mainstay_base::{features, sometimes};
use prost::Message;

use crate::failures::{self, KEPT_SIZE_MAX};
use crate::state::convert::deadline;
use crate::state::transaction::Transaction;
use crate::tasks::activities::attempts::{Home, arm, dispatch, is_standalone};
use crate::tasks::activities::claims;
use crate::tasks::retry::{self, Decision};
use crate::{Error, Note};

const NO_TIME_FOR_RETRY: &str = "Not enough time to schedule next retry before activity ScheduleToClose timeout, giving up retrying";

/// There is no further attempt: the activity's home closes it.
pub(crate) struct FinalFailure {
    pub(crate) failure: Failure,
    pub(crate) state: RetryState,
}

/// Why the server ends an attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lapse {
    Deadline(TimeoutType),
    /// SDKs and retry policies know no such kind, so it counts as a heartbeat time-out.
    LostWorker,
}

/// The worker has failed the running attempt. None if there will be another.
pub(crate) fn fail(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
    failure: Failure,
) -> Option<FinalFailure> {
    match after_attempt(tx, activity, &failure) {
        Decision::Retry(interval) => {
            activity.last_attempt_complete_ns = tx.now();
            retry(tx, home, activity, failure, interval);
            None
        }
        Decision::Stop(RetryState::NonRetryableFailure)
            if is_schedule_timeout(&failure)
                && !is_standalone(activity)
                && tx.has(features::FAITHFUL_TIMEOUTS) =>
        {
            Some(FinalFailure {
                failure,
                state: RetryState::Timeout,
            })
        }
        Decision::Stop(state) => Some(FinalFailure { failure, state }),
    }
}

fn is_schedule_timeout(failure: &Failure) -> bool {
    let Some(FailureInfo::TimeoutFailureInfo(info)) = &failure.failure_info else {
        return false;
    };
    matches!(
        info.timeout_type(),
        TimeoutType::ScheduleToStart | TimeoutType::ScheduleToClose
    )
}

/// The time of an attempt or of the whole activity is up. None if there will be another attempt.
pub(crate) fn time_out(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
    lapse: Lapse,
) -> Option<FinalFailure> {
    let kind = if let Lapse::Deadline(kind) = lapse {
        kind
    } else {
        TimeoutType::Heartbeat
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
    let namespace_id = tx.entity.namespace_id.clone();
    tx.notes.push(Note::ActivityTimedOut { namespace_id, kind });
    let mut failure = timeout_failure(kind, activity);
    if lapse == Lapse::LostWorker {
        failure
            .message
            .push_str(": its worker has stopped sending heartbeats");
    }
    let is_of_attempt = matches!(kind, TimeoutType::StartToClose | TimeoutType::Heartbeat);
    if is_of_attempt && is_standalone(activity) {
        activity.last_attempt_complete_ns = tx.now();
    }
    let state = match is_of_attempt.then(|| after_attempt(tx, activity, &failure)) {
        None if activity.cancel_requested && tx.has(features::FAITHFUL_TIMEOUTS) => {
            RetryState::CancelRequested
        }
        None => RetryState::Timeout,
        Some(Decision::Stop(state)) => state,
        Some(Decision::Retry(interval)) => {
            retry(tx, home, activity, without_heartbeat(failure), interval);
            return None;
        }
    };
    let cause = activity.last_failure.clone().map(Box::new);
    let lacks_time = if is_standalone(activity) {
        is_of_attempt
    } else {
        kind != TimeoutType::ScheduleToStart
    };
    if state == RetryState::Timeout && lacks_time {
        let own = std::mem::replace(
            &mut failure,
            timeout_failure(TimeoutType::ScheduleToClose, activity),
        );
        failure.message = NO_TIME_FOR_RETRY.into();
        if is_standalone(activity) {
            activity.last_failure = Some(without_heartbeat(own));
        }
    }
    failure.cause = cause;
    let is_cancelled = is_standalone(activity) && activity.cancel_requested;
    Some(FinalFailure {
        failure,
        state: if is_cancelled {
            RetryState::CancelRequested
        } else {
            state
        },
    })
}

/// The answer to a worker that cancels an attempt by itself.
pub(crate) fn not_asked_to_cancel() -> Error {
    Error::invalid(
        "unable to mark activity as canceled without activity being request canceled first",
    )
}

/// A standalone activity's reset takes effect when its running attempt ends.
fn is_reset_pending(activity: &ActivityRecord) -> bool {
    is_standalone(activity) && activity.was_reset
}

fn after_attempt(tx: &Transaction<'_>, activity: &ActivityRecord, failure: &Failure) -> Decision {
    if is_reset_pending(activity) {
        return Decision::Retry(0);
    }
    let Some(policy) = &activity.retry_policy else {
        return Decision::Stop(RetryState::RetryPolicyNotSet);
    };
    if activity.cancel_requested {
        return Decision::Stop(RetryState::CancelRequested);
    }
    let expiration = deadline(activity.scheduled_ns, activity.schedule_to_close_ns);
    let over = expiration != 0 && expiration <= tx.now();
    let is_parked = activity.pause.is_some() && !is_standalone(activity);
    if is_parked && !over && retry::is_retryable(failure, &policy.non_retryable_error_types) {
        // It is not dispatched before it is unpaused, however many attempts there were.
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

/// Sets the activity back for its next attempt.
fn retry(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
    failure: Failure,
    interval: i64,
) {
    let is_reset = is_reset_pending(activity);
    activity.attempt = if is_reset {
        1
    } else {
        activity.attempt.saturating_add(1)
    };
    end_attempt(tx, activity);
    activity.attempt_scheduled_ns = tx.now().saturating_add(interval);
    activity.last_failure = Some(match failure.encoded_len() {
        ..=KEPT_SIZE_MAX => failure,
        _ if tx.has(features::TRUNCATED_FAILURES) => exceeding(failures::truncated(&failure)),
        _ if is_standalone(activity) => exceeding(cut_standalone(&failure)),
        _ => cut(failure),
    });
    if is_reset {
        dispatch(tx, home, activity);
    }
    arm(tx, home, activity);
}

/// No worker has the activity any more.
pub(crate) fn end_attempt(tx: &mut Transaction<'_>, activity: &mut ActivityRecord) {
    claims::release(tx, activity);
    activity.was_reset = false;
    if std::mem::take(&mut activity.reset_heartbeat) {
        forget_heartbeat(activity);
    }
    activity.started_ns = 0;
    activity.poll_request_id.clear();
    activity.identity.clear();
}

pub(crate) fn forget_heartbeat(activity: &mut ActivityRecord) {
    activity.heartbeat_details = None;
    activity.last_heartbeat_ns = 0;
}

/// What earlier levels keep of a large failure.
fn cut(mut failure: Failure) -> Failure {
    failure.stack_trace.clear();
    failure.cause = None;
    failure.encoded_attributes = None;
    if let Some(FailureInfo::ApplicationFailureInfo(info)) = &mut failure.failure_info {
        info.details = None;
    }
    let mut end = failure.message.len().min(KEPT_SIZE_MAX / 2);
    while !failure.message.is_char_boundary(end) {
        end -= 1;
    }
    failure.message.truncate(end);
    failure
}

/// The same for a standalone activity.
fn cut_standalone(failure: &Failure) -> Failure {
    // Temporal counts 8 bytes for the kind, and 4 for the tag and length of each text.
    let mut room = KEPT_SIZE_MAX - 8;
    let mut kept = |text: &str| {
        let kept = &text[..text.floor_char_boundary(room)];
        room = room.saturating_sub(if kept.is_empty() { 0 } else { kept.len() + 4 });
        kept.to_owned()
    };
    let failure_info = match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) => {
            let (r#type, non_retryable, next_retry_delay) = (
                kept(&info.r#type),
                info.non_retryable,
                info.next_retry_delay,
            );
            Some(FailureInfo::ApplicationFailureInfo(
                ApplicationFailureInfo {
                    r#type,
                    non_retryable,
                    next_retry_delay,
                    ..Default::default()
                },
            ))
        }
        _ => None,
    };
    let (source, message, stack_trace) = (
        kept(&failure.source),
        kept(&failure.message),
        kept(&failure.stack_trace),
    );
    Failure {
        message,
        source,
        stack_trace,
        failure_info,
        ..Failure::default()
    }
}

fn exceeding(truncated: Failure) -> Failure {
    sometimes!("activity: large failure truncated");
    Failure {
        message: "Failure exceeds size limit.".into(),
        cause: Some(Box::new(truncated)),
        failure_info: Some(FailureInfo::ServerFailureInfo(ServerFailureInfo::default())),
        ..Failure::default()
    }
}

/// The record has the details already.
fn without_heartbeat(mut failure: Failure) -> Failure {
    if let Some(FailureInfo::TimeoutFailureInfo(info)) = &mut failure.failure_info {
        info.last_heartbeat_details = None;
    }
    failure
}

fn timeout_failure(kind: TimeoutType, activity: &ActivityRecord) -> Failure {
    let name = match kind {
        TimeoutType::ScheduleToStart => "ScheduleToStart",
        TimeoutType::ScheduleToClose => "ScheduleToClose",
        TimeoutType::Heartbeat => "Heartbeat",
        _ => "StartToClose",
    };
    let info = TimeoutFailureInfo {
        timeout_type: kind as i32,
        last_heartbeat_details: activity.heartbeat_details.clone(),
    };
    Failure {
        message: format!("activity {name} timeout"),
        source: if is_standalone(activity) {
            ""
        } else {
            "Server"
        }
        .into(),
        failure_info: Some(FailureInfo::TimeoutFailureInfo(info)),
        ..Failure::default()
    }
}
