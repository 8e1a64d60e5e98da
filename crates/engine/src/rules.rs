//! Validates task queue names, priorities, versioning overrides, retry policies and Nexus headers, with Temporal's error texts.
//!
//! Clients' requests and workers' commands obey the same rules. The frontend checks the requests, and the engine the commands.

use std::collections::BTreeMap;

use mainstay_api::temporal::common::v1::{Priority, RetryPolicy};
use mainstay_api::temporal::enums::v1::{TimeoutType, VersioningBehavior};
use mainstay_api::temporal::workflow::v1::VersioningOverride;
use mainstay_api::temporal::workflow::v1::versioning_override::{Override, PinnedOverrideBehavior};
use mainstay_base::limits::NEXUS_HEADER_SIZE_MAX;

use crate::state::convert::nanos;

/// The prefix of the server's own task queue names.
pub const RESERVED_QUEUE_PREFIX: &str = "/_sys/";
/// Longest fairness key, in bytes.
pub(crate) const FAIRNESS_KEY_MAX: usize = 64;
/// Headers of a Nexus request that only a server may set.
const RESERVED_NEXUS_HEADERS: [&str; 6] = [
    "request-timeout",
    "caller-name",
    "caller-type",
    "call-initiation",
    "temporal-principal-type",
    "temporal-principal-name",
];
/// The prefix by which a retry policy names a kind of timeout among its non-retryable error types.
pub(crate) const TIMEOUT_TYPE_PREFIX: &str = "TemporalTimeout:";

/// Checks a task queue name.
///
/// # Errors
/// If it has the server's reserved prefix.
pub fn check_queue(name: &str) -> Result<(), &'static str> {
    if name.starts_with(RESERVED_QUEUE_PREFIX) {
        return Err("task queue name cannot start with reserved prefix /_sys/");
    }
    Ok(())
}

/// Checks a priority. An absent one is valid.
///
/// # Errors
/// If its key or its weight is negative, or its fairness key is too long.
pub fn check_priority(priority: Option<&Priority>) -> Result<(), &'static str> {
    let Some(priority) = priority else {
        return Ok(());
    };

    if priority.priority_key < 0 {
        return Err("priority key can't be negative");
    }
    check_fairness_key(&priority.fairness_key)?;

    // Despite the text, a weight of 0 is valid: it means that none is set.
    if priority.fairness_weight < 0.0 {
        return Err("must be greater than zero");
    }
    Ok(())
}

/// Checks a fairness key.
///
/// # Errors
/// If it is too long.
pub fn check_fairness_key(key: &str) -> Result<(), &'static str> {
    if key.len() > FAIRNESS_KEY_MAX {
        Err("fairness key length exceeds limit")
    } else {
        Ok(())
    }
}

/// Checks a versioning override, in its current or its deprecated fields. An absent one is valid.
///
/// # Errors
/// If it lacks what its kind needs, or has what its kind forbids.
#[allow(deprecated)]
pub fn check_versioning_override(requested: Option<&VersioningOverride>) -> Result<(), String> {
    let Some(requested) = requested else {
        return Ok(());
    };

    let problem = match &requested.r#override {
        Some(Override::AutoUpgrade(true)) => return Ok(()),
        Some(Override::AutoUpgrade(false)) => "auto-upgrade override must be true",
        Some(Override::Pinned(pinned)) if pinned.version.is_none() => {
            "must provide version if override is pinned."
        }
        Some(Override::Pinned(pinned))
            if pinned.behavior() == PinnedOverrideBehavior::Unspecified =>
        {
            "must specify pinned override behavior if override is pinned."
        }
        Some(Override::OneTime(once)) if once.target_deployment_version.is_none() => {
            "must provide target deployment version if override is one-time."
        }
        Some(Override::Pinned(_) | Override::OneTime(_)) => return Ok(()),
        None => return check_deprecated_override(requested),
    };
    Err(problem.into())
}

/// Checks an override in the deprecated fields that older clients send.
#[allow(deprecated)]
fn check_deprecated_override(requested: &VersioningOverride) -> Result<(), String> {
    let has_deployment = requested.deployment.is_some();
    let pinned = requested.pinned_version.as_str();

    let problem = match requested.behavior() {
        VersioningBehavior::Pinned if has_deployment => return Ok(()),
        VersioningBehavior::Pinned if pinned.is_empty() => {
            "must provide deployment (deprecated) or pinned version if behavior is 'PINNED'"
        }
        VersioningBehavior::Pinned if !pinned.contains('.') => {
            let expected = "expected format is \"<deployment_name>.<build_id>\"";
            return Err(format!("invalid version string \"{pinned}\", {expected}"));
        }
        VersioningBehavior::AutoUpgrade if has_deployment => {
            "only provide deployment if behavior is 'PINNED'"
        }
        VersioningBehavior::AutoUpgrade if !pinned.is_empty() => {
            "only provide pinned version if behavior is 'PINNED'"
        }
        VersioningBehavior::Pinned | VersioningBehavior::AutoUpgrade => return Ok(()),
        VersioningBehavior::Unspecified => "override behavior is required",
    };
    Err(problem.into())
}

/// Checks the retry policy in a worker's command. A policy that allows no retry is always valid.
pub(crate) fn check_retry_policy(policy: &RetryPolicy) -> Result<(), String> {
    if !retries(policy) {
        return Ok(());
    }

    if nanos(policy.initial_interval.as_ref()) < 0 {
        return Err("invalid InitialInterval set on retry policy: negative duration".into());
    }
    check_backoff_coefficient(policy.backoff_coefficient)?;
    if nanos(policy.maximum_interval.as_ref()) < 0 {
        return Err("invalid MaximumInterval set on retry policy: negative duration".into());
    }
    check_retry_bounds(policy)
}

/// Whether a policy allows more than one attempt. If not, its other fields do not matter.
#[must_use]
pub fn retries(policy: &RetryPolicy) -> bool {
    policy.maximum_attempts != 1
}

/// Checks the factor by which each retry interval exceeds the last. 0 means the default.
///
/// # Errors
/// If it is below 1.
pub fn check_backoff_coefficient(coefficient: f64) -> Result<(), &'static str> {
    if coefficient != 0.0 && coefficient < 1.0 {
        return Err("BackoffCoefficient cannot be less than 1 on retry policy.");
    }
    Ok(())
}

/// Checks the rest of a retry policy, after the caller has checked its coefficient and that its intervals are not negative.
///
/// # Errors
/// If the maximum interval is below the initial one, the maximum attempts are negative, or a non-retryable timeout is unknown.
pub fn check_retry_bounds(policy: &RetryPolicy) -> Result<(), String> {
    let initial = nanos(policy.initial_interval.as_ref());
    let maximum = nanos(policy.maximum_interval.as_ref());
    if maximum != 0 && maximum < initial {
        return Err("MaximumInterval cannot be less than InitialInterval on retry policy.".into());
    }
    if policy.maximum_attempts < 0 {
        return Err("MaximumAttempts cannot be negative on retry policy.".into());
    }

    for error_type in &policy.non_retryable_error_types {
        if let Some(name) = error_type.strip_prefix(TIMEOUT_TYPE_PREFIX)
            && timeout_of(name).is_none()
        {
            return Err(format!("Invalid timeout type value: {name}."));
        }
    }
    Ok(())
}

/// Why the header of a Nexus operation is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderProblem {
    /// The server sets this key itself, or gives it a meaning.
    Disallowed(String),
    /// Its keys and values together exceed the size limit.
    TooLarge,
}

/// Validates the header of a Nexus operation, and returns it as it is stored: with its keys in lower case.
///
/// # Errors
/// If it has a reserved key or is too large.
pub fn nexus_header(
    requested: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, HeaderProblem> {
    let mut header = BTreeMap::new();
    for (key, value) in requested {
        let lower = key.to_ascii_lowercase();
        if is_reserved_nexus_header(&lower) {
            return Err(HeaderProblem::Disallowed(key.clone()));
        }
        header.insert(lower, value.clone());
    }

    if header_size(&header) > NEXUS_HEADER_SIZE_MAX {
        Err(HeaderProblem::TooLarge)
    } else {
        Ok(header)
    }
}

/// The bytes of a Nexus header that count against its limit.
pub(crate) fn header_size(header: &BTreeMap<String, String>) -> usize {
    header
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum()
}

/// The error text for a namespace that calls a Nexus endpoint which does not list it among its callers.
#[must_use]
pub fn forbidden_caller(namespace: &str, endpoint: &str) -> String {
    format!("caller namespace {namespace:?} unauthorized for {endpoint:?}")
}

/// Whether only a server may set this header of a Nexus request. The name must be in lower case.
#[must_use]
pub fn is_reserved_nexus_header(name: &str) -> bool {
    RESERVED_NEXUS_HEADERS.contains(&name) || name.starts_with("xdc-redirection")
}

/// Parses the name of a timeout type, as it follows [`TIMEOUT_TYPE_PREFIX`] in a retry policy.
pub(crate) fn timeout_of(name: &str) -> Option<TimeoutType> {
    Some(match name {
        "StartToClose" => TimeoutType::StartToClose,
        "ScheduleToStart" => TimeoutType::ScheduleToStart,
        "ScheduleToClose" => TimeoutType::ScheduleToClose,
        "Heartbeat" => TimeoutType::Heartbeat,
        _ => return None,
    })
}
