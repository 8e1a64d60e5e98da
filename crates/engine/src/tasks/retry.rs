//! Retry policies: whether another attempt is made, and after how long.
//!
//! Intervals are computed by multiplication alone. Library functions such as `powf` may round
//! differently on other platforms, and replicas must agree.

use mainstay_api::temporal::common::v1::RetryPolicy;
use mainstay_api::temporal::enums::v1::{RetryState, TimeoutType};
use mainstay_api::temporal::failure::v1::{Failure, failure::FailureInfo};
use mainstay_base::time::NANOS_PER_SECOND as SECOND;

use crate::rules::{TIMEOUT_TYPE_PREFIX, timeout_of};
use crate::state::convert::{duration, nanos};

/// What comes after a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Another attempt after this many nanoseconds.
    Retry(i64),
    /// No further attempt, for this reason.
    Stop(RetryState),
}

/// Fills in what a policy leaves out with the defaults of activities: an initial interval of 1 s,
/// which doubles up to a hundred times the initial interval.
pub(crate) fn with_defaults(policy: Option<&RetryPolicy>) -> RetryPolicy {
    let mut policy = policy.cloned().unwrap_or_default();
    if nanos(policy.initial_interval.as_ref()) == 0 {
        policy.initial_interval = duration(SECOND);
    }
    if policy.backoff_coefficient == 0.0 {
        policy.backoff_coefficient = 2.0;
    }
    if nanos(policy.maximum_interval.as_ref()) == 0 {
        policy.maximum_interval =
            duration(nanos(policy.initial_interval.as_ref()).saturating_mul(100));
    }
    policy
}

/// An attempt that failed.
pub(crate) struct Attempt<'a> {
    pub(crate) policy: &'a RetryPolicy,
    /// The number of the attempt, counted from 1.
    pub(crate) attempt: i32,
    /// When the attempt failed, in nanoseconds.
    pub(crate) now: i64,
    /// The latest time at which another attempt may begin, or 0 if there is no limit.
    pub(crate) expiration: i64,
    pub(crate) failure: &'a Failure,
}

/// Decides whether a failed attempt is retried. The order of the checks determines the reason that
/// is reported: see docs/internals/temporal-semantics.md, "Activities".
pub(crate) fn decide(attempt: &Attempt<'_>) -> Decision {
    if !is_retryable(attempt.failure, &attempt.policy.non_retryable_error_types) {
        return Decision::Stop(RetryState::NonRetryableFailure);
    }

    let are_attempts_limited = attempt.policy.maximum_attempts > 0;
    if are_attempts_limited && attempt.attempt >= attempt.policy.maximum_attempts {
        return Decision::Stop(RetryState::MaximumAttemptsReached);
    }

    let delay_ns = requested_delay(attempt.failure)
        .unwrap_or_else(|| interval(attempt.policy, attempt.attempt));
    let next_attempt_ns = attempt.now.saturating_add(delay_ns);
    if attempt.expiration != 0 && next_attempt_ns > attempt.expiration {
        return Decision::Stop(RetryState::Timeout);
    }

    Decision::Retry(delay_ns)
}

/// The backoff after `attempt` in nanoseconds: initial × coefficient^(attempt − 1), at most the
/// maximum interval. The policy must have its defaults filled in.
pub(crate) fn interval(policy: &RetryPolicy, attempt: i32) -> i64 {
    let maximum_ns = nanos(policy.maximum_interval.as_ref());
    let mut interval_ns = nanos(policy.initial_interval.as_ref()) as f64;

    if policy.backoff_coefficient > 1.0 {
        for _ in 1..attempt {
            interval_ns *= policy.backoff_coefficient;
            if interval_ns >= maximum_ns as f64 {
                return maximum_ns;
            }
        }
    }
    (interval_ns as i64).min(maximum_ns)
}

/// The `next_retry_delay` of an application failure in nanoseconds, which overrides the policy's
/// interval.
pub(crate) fn requested_delay(failure: &Failure) -> Option<i64> {
    match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) => info
            .next_retry_delay
            .as_ref()
            .map(|delay| nanos(Some(delay))),
        _ => None,
    }
}

/// Whether this kind of failure may be retried, given a policy's list of non-retryable error types.
pub(crate) fn is_retryable(failure: &Failure, non_retryable: &[String]) -> bool {
    match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) => {
            !info.non_retryable && !non_retryable.contains(&info.r#type)
        }
        Some(FailureInfo::TimeoutFailureInfo(info)) => {
            let timeout_type = info.timeout_type();
            let is_timeout_of_attempt = matches!(
                timeout_type,
                TimeoutType::StartToClose | TimeoutType::Heartbeat
            );
            // The list can name types of timeout too, with a prefix.
            let names_timeout = |error_type: &String| {
                let name = error_type.strip_prefix(TIMEOUT_TYPE_PREFIX);
                name.and_then(timeout_of) == Some(timeout_type)
            };
            is_timeout_of_attempt && !non_retryable.iter().any(names_timeout)
        }
        Some(FailureInfo::ServerFailureInfo(info)) => !info.non_retryable,
        Some(FailureInfo::TerminatedFailureInfo(_) | FailureInfo::CanceledFailureInfo(_)) => false,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_double_up_to_the_maximum() {
        let policy = with_defaults(None);
        let seconds: Vec<i64> = (1..10)
            .map(|attempt| interval(&policy, attempt) / SECOND)
            .collect();
        assert_eq!(seconds, [1, 2, 4, 8, 16, 32, 64, 100, 100]);
        assert_eq!(interval(&policy, i32::MAX) / SECOND, 100);
    }

    #[test]
    fn a_retry_that_would_begin_after_the_expiration_is_not_made() {
        let failure = Failure::default();
        let policy = with_defaults(None);
        let mut attempt = Attempt {
            policy: &policy,
            attempt: 1,
            now: 0,
            expiration: SECOND,
            failure: &failure,
        };
        assert_eq!(decide(&attempt), Decision::Retry(SECOND));
        attempt.expiration = SECOND - 1;
        assert_eq!(decide(&attempt), Decision::Stop(RetryState::Timeout));
    }
}
