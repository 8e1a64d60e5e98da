//! Retry policies.

use mainstay_api::temporal::common::v1::RetryPolicy;
use mainstay_engine::rules;
use prost_types::Duration;

use crate::status::{CallResult, invalid};
use crate::validate::times;

/// Checks a retry policy and caps its intervals. Defaults are filled in where the policy is used.
/// A policy that allows only one attempt passes whatever its other fields are.
pub(crate) fn check(policy: Option<&mut RetryPolicy>) -> CallResult<()> {
    let Some(policy) = policy else { return Ok(()) };
    if !rules::retries(policy) {
        return Ok(());
    }

    interval("InitialInterval", &mut policy.initial_interval)?;

    // NaN is refused like a coefficient below 1. The engine's rule lets it pass, since logs may
    // hold commands that have it.
    let coefficient = if policy.backoff_coefficient.is_nan() {
        -1.0
    } else {
        policy.backoff_coefficient
    };
    rules::check_backoff_coefficient(coefficient).map_err(invalid)?;

    interval("MaximumInterval", &mut policy.maximum_interval)?;
    rules::check_retry_bounds(policy).map_err(invalid)
}

/// Normalises the interval that error texts call `name`.
fn interval(name: &str, value: &mut Option<Duration>) -> CallResult<()> {
    times::normalise(value)
        .map_err(|problem| invalid(format!("invalid {name} set on retry policy: {problem}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::status_of;

    fn refusal(mut policy: RetryPolicy) -> String {
        check(Some(&mut policy))
            .err()
            .map(|r| status_of(&r).message().to_string())
            .unwrap_or_default()
    }

    #[test]
    fn texts_are_temporals() {
        let second = |seconds| Some(Duration { seconds, nanos: 0 });
        let policy = RetryPolicy::default;
        let negative = RetryPolicy {
            initial_interval: second(-1),
            ..policy()
        };
        assert_eq!(
            refusal(negative),
            "invalid InitialInterval set on retry policy: negative duration"
        );
        let shrinking = RetryPolicy {
            initial_interval: second(5),
            maximum_interval: second(1),
            ..policy()
        };
        assert_eq!(
            refusal(shrinking),
            "MaximumInterval cannot be less than InitialInterval on retry policy."
        );
        let half = RetryPolicy {
            backoff_coefficient: 0.5,
            ..policy()
        };
        assert_eq!(
            refusal(half),
            "BackoffCoefficient cannot be less than 1 on retry policy."
        );
        let attempts = RetryPolicy {
            maximum_attempts: -1,
            ..policy()
        };
        assert_eq!(
            refusal(attempts),
            "MaximumAttempts cannot be negative on retry policy."
        );
        let unreal = RetryPolicy {
            backoff_coefficient: f64::NAN,
            ..policy()
        };
        assert_eq!(
            refusal(unreal),
            "BackoffCoefficient cannot be less than 1 on retry policy."
        );
        let late = RetryPolicy {
            maximum_interval: second(-1),
            backoff_coefficient: 0.5,
            ..policy()
        };
        assert_eq!(
            refusal(late),
            "BackoffCoefficient cannot be less than 1 on retry policy."
        );
        let huge = RetryPolicy {
            initial_interval: second(i64::MAX),
            maximum_interval: second(i64::MAX),
            ..policy()
        };
        assert_eq!(refusal(huge), "");
        let once = RetryPolicy {
            maximum_attempts: 1,
            initial_interval: second(-1),
            ..policy()
        };
        assert_eq!(refusal(once), "");
        let kinds = RetryPolicy {
            non_retryable_error_types: vec!["TemporalTimeout:Bogus".into()],
            ..policy()
        };
        assert_eq!(refusal(kinds), "Invalid timeout type value: Bogus.");
        assert_eq!(refusal(policy()), "");
    }
}
