//! What a worker's reply to a Nexus task means for a caller in the same cluster. It is what [`crate::server`] and [`crate::client`] would
//! make of it together, without the detour through JSON.

use mainstay_api::log::NexusResult;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{Failure, NexusHandlerFailureInfo};
use mainstay_api::temporal::nexus::v1::start_operation_response::{Async, Variant as Started};
use mainstay_api::temporal::nexus::v1::{self as nexus, HandlerError, response::Variant};

use crate::failure::{
    self, INTERNAL, JsonFailure, UPSTREAM_TIMEOUT, handler_error, outcome_of_handler_error,
};
use crate::{content, link, result};

/// The token of an operation that has started, under its new name or its old one.
#[must_use]
#[allow(deprecated)]
pub fn token_of(started: &Async) -> &str {
    if started.operation_token.is_empty() {
        &started.operation_id
    } else {
        &started.operation_token
    }
}

/// Whether the details of a failure in the older form, and those of its causes, are JSON.
#[must_use]
pub fn has_json_details(failure: &nexus::Failure) -> bool {
    let is_json = |details: &[u8]| {
        details.is_empty() || serde_json::from_slice::<serde::de::IgnoredAny>(details).is_ok()
    };
    std::iter::successors(Some(failure), |failure| failure.cause.as_deref())
        .all(|failure| is_json(&failure.details))
}

/// The handler error for a request to which no worker has replied in time.
pub(crate) fn no_reply() -> Failure {
    handler_error(UPSTREAM_TIMEOUT, "upstream timeout")
}

/// The handler error for a reply that is empty, or does not fit its request.
pub(crate) fn empty_outcome() -> Failure {
    handler_error(INTERNAL, "empty outcome")
}

/// The type and retry behavior of an older SDK's handler error.
pub(crate) fn info_of(error: &HandlerError) -> NexusHandlerFailureInfo {
    NexusHandlerFailureInfo {
        r#type: error.error_type.clone(),
        retry_behavior: error.retry_behavior,
    }
}

/// Converts the handler error of an older SDK into a Temporal failure.
fn of_older_error(error: &HandlerError) -> Failure {
    let info = info_of(error);
    let cause = error
        .failure
        .as_ref()
        .map(|failure| Box::new(JsonFailure::of_older(failure).to_failure()));
    Failure {
        cause,
        failure_info: Some(FailureInfo::NexusHandlerFailureInfo(info)),
        ..Failure::default()
    }
}

/// Interprets a worker's reply to a start request, or to a cancel request if not `is_start`. `reply` is
/// `None` if no worker has replied in time.
#[must_use]
#[allow(deprecated)]
pub fn result_of(reply: Option<Reply>, is_start: bool) -> NexusResult {
    let linked = |outcome, links: &[nexus::Link]| NexusResult {
        result: Some(outcome),
        links: link::of_urls(links),
    };

    let response = match reply {
        None => return result(Outcome::Retryable(no_reply())),
        Some(Reply::Failure(failure)) => return result(outcome_of_handler_error(failure)),
        Some(Reply::Error(error)) => {
            return result(outcome_of_handler_error(of_older_error(&error)));
        }
        Some(Reply::Response(response)) => response.variant,
    };

    let started = match response {
        Some(Variant::CancelOperation(_)) if !is_start => return result(Outcome::Accepted(true)),
        Some(Variant::StartOperation(response)) if is_start => response.variant,
        _ => None,
    };

    let outcome = match started {
        Some(Started::SyncSuccess(success)) => {
            return linked(
                Outcome::Completed(success.payload.unwrap_or_else(content::null)),
                &success.links,
            );
        }
        Some(Started::AsyncSuccess(started)) => {
            return linked(Outcome::Started(token_of(&started).into()), &started.links);
        }
        Some(Started::Failure(failure)) if failure::is_canceled(&failure) => {
            Some(Outcome::Canceled(failure))
        }
        Some(Started::Failure(failure)) => Some(Outcome::Failed(failure)),
        Some(Started::OperationError(error)) => {
            let failure =
                JsonFailure::of_older(&error.failure.unwrap_or_default()).into_operation_failure();
            failure::outcome_of_state(&error.operation_state, failure)
        }
        None => None,
    };
    result(outcome.unwrap_or_else(|| Outcome::Retryable(empty_outcome())))
}
