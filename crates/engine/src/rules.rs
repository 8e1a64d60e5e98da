//! What task queues, priorities and retry policies may be, with Temporal's texts. Clients' requests and workers' commands obey the same
//! rules: the frontend calls them for the first, the engine for the second.

use std::collections::BTreeMap;

use mainstay_api::temporal::common::v1::{Priority, RetryPolicy};
use mainstay_api::temporal::enums::v1::{TimeoutType, VersioningBehavior};
use mainstay_api::temporal::workflow::v1::VersioningOverride;
use mainstay_api::temporal::workflow::v1::versioning_override::{Override, PinnedOverrideBehavior};
use mainstay_base::limits::NEXUS_HEADER_SIZE_MAX;

use crate::state::convert::nanos;

/// What names of the server's own task queues begin with.
pub const RESERVED_QUEUE_PREFIX: &str = "/_sys/";
/// Longest fairness key, in bytes.
const FAIRNESS_KEY_MAX: usize = 64;
const RESERVED_NEXUS_HEADERS: [&str; 6] = [
    "request-timeout",
    "caller-name",
    "caller-type",
    "call-initiation",
    "temporal-principal-type",
    "temporal-principal-name",
];
/// Before a kind of time-out, where a retry policy names errors.
pub(crate) const TIMEOUT_TYPE_PREFIX: &str = "TemporalTimeout:";

/// Refuses names of queues that are the server's own.
///
/// # Errors
/// What is wrong.
pub fn check_queue(name: &str) -> Result<(), &'static str> {
    if name.starts_with(RESERVED_QUEUE_PREFIX) {
        return Err("task queue name cannot start with reserved prefix /_sys/");
    }
    Ok(())
}

/// Checks a priority, or none.
///
/// # Errors
/// What is wrong.
pub fn check_priority(priority: Option<&Priority>) -> Result<(), &'static str> {
    let Some(priority) = priority else {
        return Ok(());
    };
    if priority.priority_key < 0 {
        return Err("priority key can't be negative");
    }
    check_fairness_key(&priority.fairness_key)?;
    if priority.fairness_weight < 0.0 {
        Err("must be greater than zero")
    } else {
        Ok(())
    }
}

/// Checks a fairness key.
///
/// # Errors
/// What is wrong.
pub fn check_fairness_key(key: &str) -> Result<(), &'static str> {
    if key.len() > FAIRNESS_KEY_MAX {
        Err("fairness key length exceeds limit")
    } else {
        Ok(())
    }
}

/// Checks a versioning override, or none.
///
/// # Errors
/// What is wrong.
#[allow(deprecated)]
pub fn check_versioning_override(given: Option<&VersioningOverride>) -> Result<(), String> {
    let Some(given) = given else { return Ok(()) };
    let wrong = match &given.r#override {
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
        None => return check_old_override(given),
    };
    Err(wrong.into())
}

/// The same of an override in the fields of older clients.
#[allow(deprecated)]
fn check_old_override(given: &VersioningOverride) -> Result<(), String> {
    let (has_deployment, pinned) = (given.deployment.is_some(), given.pinned_version.as_str());
    let wrong = match given.behavior() {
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
    Err(wrong.into())
}

/// Checks a retry policy as a command gives it.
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

/// Whether there may be retries: the rest of the policy does not matter otherwise.
#[must_use]
pub fn retries(policy: &RetryPolicy) -> bool {
    policy.maximum_attempts != 1
}

/// Checks by how much each wait of a retry policy is longer than the last; 0 means the default.
///
/// # Errors
/// What is wrong.
pub fn check_backoff_coefficient(coefficient: f64) -> Result<(), &'static str> {
    if coefficient != 0.0 && coefficient < 1.0 {
        return Err("BackoffCoefficient cannot be less than 1 on retry policy.");
    }
    Ok(())
}

/// Checks what remains of a retry policy whose intervals are not negative.
///
/// # Errors
/// What is wrong.
pub fn check_retry_bounds(policy: &RetryPolicy) -> Result<(), String> {
    let (initial, maximum) = (
        nanos(policy.initial_interval.as_ref()),
        nanos(policy.maximum_interval.as_ref()),
    );
    if maximum != 0 && maximum < initial {
        return Err("MaximumInterval cannot be less than InitialInterval on retry policy.".into());
    }
    if policy.maximum_attempts < 0 {
        return Err("MaximumAttempts cannot be negative on retry policy.".into());
    }
    let timeouts = policy
        .non_retryable_error_types
        .iter()
        .filter_map(|kind| kind.strip_prefix(TIMEOUT_TYPE_PREFIX));
    match timeouts.into_iter().find(|name| timeout_of(name).is_none()) {
        Some(name) => Err(format!("Invalid timeout type value: {name}.")),
        None => Ok(()),
    }
}

/// What is wrong with the header of a Nexus operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeaderProblem {
    /// The server sets this key itself, or gives it a meaning.
    Disallowed(String),
    TooLarge,
}

/// The header of a Nexus operation as it is stored: with keys in lower case.
///
/// # Errors
/// What is wrong.
pub fn nexus_header(
    given: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>, HeaderProblem> {
    let mut header = BTreeMap::new();
    for (key, value) in given {
        let lower = key.to_ascii_lowercase();
        if is_reserved_nexus_header(&lower) {
            return Err(HeaderProblem::Disallowed(key.clone()));
        }
        header.insert(lower, value.clone());
    }
    let size: usize = header
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if size > NEXUS_HEADER_SIZE_MAX {
        Err(HeaderProblem::TooLarge)
    } else {
        Ok(header)
    }
}

/// Why a namespace cannot call an endpoint that does not list it among its callers.
#[must_use]
pub fn forbidden_caller(namespace: &str, endpoint: &str) -> String {
    format!("caller namespace {namespace:?} unauthorized for {endpoint:?}")
}

/// Whether only a server may set this header of a Nexus request. The name must be in lower case.
#[must_use]
pub fn is_reserved_nexus_header(name: &str) -> bool {
    RESERVED_NEXUS_HEADERS.contains(&name) || name.starts_with("xdc-redirection")
}

pub(crate) fn timeout_of(name: &str) -> Option<TimeoutType> {
    Some(match name {
        "StartToClose" => TimeoutType::StartToClose,
        "ScheduleToStart" => TimeoutType::ScheduleToStart,
        "ScheduleToClose" => TimeoutType::ScheduleToClose,
        "Heartbeat" => TimeoutType::Heartbeat,
        _ => return None,
    })
}
