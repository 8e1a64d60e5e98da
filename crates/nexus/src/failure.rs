//! Failures: their JSON form, how Temporal's failures travel in it, and the types of handler errors.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::StatusCode;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use mainstay_api::temporal::enums::v1::NexusHandlerErrorRetryBehavior as RetryBehavior;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{
    ApplicationFailureInfo, CanceledFailureInfo, Failure, NexusHandlerFailureInfo,
};
use mainstay_api::temporal::nexus::v1 as nexus;
use mainstay_base::limits::FAILURE_DEPTH_MAX;
use prost::Message;
use serde::Serialize;
use serde_json::{Value, json};

use crate::lenient_json::{self, field, text};
use crate::{content, protojson};

pub const BAD_REQUEST: &str = "BAD_REQUEST";
pub const UNAUTHENTICATED: &str = "UNAUTHENTICATED";
pub const UNAUTHORIZED: &str = "UNAUTHORIZED";
pub const NOT_FOUND: &str = "NOT_FOUND";
pub const REQUEST_TIMEOUT: &str = "REQUEST_TIMEOUT";
pub const RESOURCE_EXHAUSTED: &str = "RESOURCE_EXHAUSTED";
pub const INTERNAL: &str = "INTERNAL";
pub const NOT_IMPLEMENTED: &str = "NOT_IMPLEMENTED";
pub const UNAVAILABLE: &str = "UNAVAILABLE";
pub const UPSTREAM_TIMEOUT: &str = "UPSTREAM_TIMEOUT";

/// The types of handler errors, each with its status and whether it is retried. Other types count as `INTERNAL`.
const TYPES: [(&str, u16, bool); 11] = [
    (BAD_REQUEST, 400, false),
    (UNAUTHENTICATED, 401, false),
    (UNAUTHORIZED, 403, false),
    (NOT_FOUND, 404, false),
    (REQUEST_TIMEOUT, 408, true),
    ("CONFLICT", 409, false),
    (RESOURCE_EXHAUSTED, 429, true),
    (INTERNAL, 500, true),
    (NOT_IMPLEMENTED, 501, false),
    (UNAVAILABLE, 503, true),
    (UPSTREAM_TIMEOUT, 520, true),
];

pub(crate) const HANDLER_ERROR: &str = "nexus.HandlerError";
const OPERATION_ERROR: &str = "nexus.OperationError";
const TEMPORAL_FAILURE: &str = "temporal.api.failure.v1.Failure";
/// Marks an operation error that only carries its cause from one Temporal server to another.
const UNWRAP: &str = "unwrap-error";
/// Temporal repeats a failure's causes in its details, at every level. Larger failures are sent without that, or they would grow quadratically.
const REPEATED_SIZE_MAX: usize = 16 << 10;

/// A failure in the JSON form of the Nexus specification.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct JsonFailure {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) message: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    stack_trace: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata: Option<BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Value::is_null")]
    details: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<Box<JsonFailure>>,
}

impl JsonFailure {
    /// Parses an HTTP body. `None` if it is no JSON, or a field has the wrong type.
    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        Self::of_json(&lenient_json::parse(body)?)
    }

    /// Reads a Nexus failure with its causes from JSON. Null counts as an empty failure. `None` if the value or one of
    /// its fields has the wrong type.
    fn of_json(json: &Value) -> Option<Self> {
        if !json.is_object() && !json.is_null() {
            return None;
        }

        let entry = |(key, value): (&String, &Value)| Some((key.clone(), text(value)?));
        let metadata = match field(json, "metadata") {
            Value::Null => None,
            entries => Some(
                entries
                    .as_object()?
                    .iter()
                    .map(entry)
                    .collect::<Option<_>>()?,
            ),
        };
        let cause = match field(json, "cause") {
            Value::Null => None,
            cause => Some(Box::new(Self::of_json(cause)?)),
        };

        Some(Self {
            message: text(field(json, "message"))?,
            stack_trace: text(field(json, "stackTrace"))?,
            metadata,
            details: field(json, "details").clone(),
            cause,
        })
    }

    pub(crate) fn to_bytes(&self) -> bytes::Bytes {
        // Texts and values always serialize.
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// A failure whose metadata name its type.
    fn typed(kind: &str, message: &str, details: Value, cause: Option<Self>) -> Self {
        let metadata = Some([("type".to_owned(), kind.to_owned())].into());
        Self {
            message: message.into(),
            stack_trace: String::new(),
            metadata,
            details,
            cause: cause.map(Box::new),
        }
    }

    /// One value of the metadata; empty if it is missing.
    fn meta(&self, key: &str) -> &str {
        self.metadata
            .as_ref()
            .and_then(|metadata| metadata.get(key))
            .map_or("", String::as_str)
    }

    /// The type that the metadata name, such as [`HANDLER_ERROR`]; empty if they name none.
    pub(crate) fn kind(&self) -> &str {
        self.meta("type")
    }

    /// The state that an operation error names.
    pub(crate) fn operation_state(&self) -> Option<&str> {
        if self.kind() != OPERATION_ERROR {
            return None;
        }
        field(&self.details, "state").as_str()
    }

    /// Converts a failure in the form with which workers of older SDKs answer.
    pub(crate) fn of_older(failure: &nexus::Failure) -> Self {
        Self {
            message: failure.message.clone(),
            stack_trace: failure.stack_trace.clone(),
            metadata: Some(failure.metadata.clone()).filter(|metadata| !metadata.is_empty()),
            details: lenient_json::parse(&failure.details).unwrap_or_default(),
            cause: failure
                .cause
                .as_deref()
                .map(|cause| Box::new(Self::of_older(cause))),
        }
    }

    /// Converts a Temporal failure with its causes. A handler error has a type of its own in Nexus; any
    /// other failure travels as protojson in the details.
    pub(crate) fn of(failure: &Failure) -> Self {
        let cause = failure.cause.as_deref().map(Self::of);
        let converted = match &failure.failure_info {
            Some(FailureInfo::NexusHandlerFailureInfo(info)) => {
                let mut error = Self::handler_error(info, &failure.message, cause);
                if let Some(encoded) = failure
                    .encoded_attributes
                    .as_ref()
                    .and_then(protojson::write)
                {
                    error.details["encodedAttributes"] =
                        URL_SAFE_NO_PAD.encode(encoded.to_string()).into();
                }
                error
            }
            _ => {
                // Temporal repeats the causes in the details at every level. A large failure would grow quadratically.
                let repeated_cause = if failure.encoded_len() <= REPEATED_SIZE_MAX {
                    failure.cause.clone()
                } else {
                    None
                };
                let details = Failure {
                    source: failure.source.clone(),
                    encoded_attributes: failure.encoded_attributes.clone(),
                    cause: repeated_cause,
                    failure_info: failure.failure_info.clone(),
                    ..Failure::default()
                };
                Self::typed(
                    TEMPORAL_FAILURE,
                    &failure.message,
                    protojson::write(&details).unwrap_or(json!({})),
                    cause,
                )
            }
        };

        Self {
            stack_trace: failure.stack_trace.clone(),
            ..converted
        }
    }

    /// A handler error, whose details have its type and whether the handler overrides its retries.
    pub(crate) fn handler_error(
        info: &NexusHandlerFailureInfo,
        message: &str,
        cause: Option<Self>,
    ) -> Self {
        let mut details = json!({ "type": info.r#type });
        if let Some(retryable) = retry_override(info) {
            details["retryableOverride"] = retryable.into();
        }
        Self::typed(HANDLER_ERROR, message, details, cause)
    }

    /// Wraps this failure in the operation error in which it goes to another Temporal server.
    pub(crate) fn wrapping(self, state: &str) -> Self {
        let mut wrapper = Self::typed(
            OPERATION_ERROR,
            "operation error",
            json!({ "state": state }),
            Some(self),
        );
        wrapper
            .metadata
            .get_or_insert_default()
            .insert(UNWRAP.into(), "true".into());
        wrapper
    }

    /// Converts it into the Temporal failure of an operation, without the wrapper of [`Self::wrapping`].
    pub(crate) fn into_operation_failure(self) -> Failure {
        let is_wrapper = self.meta(UNWRAP) == "true";
        match &self.cause {
            Some(cause) if is_wrapper => cause.to_failure(),
            _ => self.to_failure(),
        }
    }

    /// Converts it into a Temporal failure. Causes beyond [`FAILURE_DEPTH_MAX`] are dropped.
    pub(crate) fn to_failure(&self) -> Failure {
        self.to_failure_within(FAILURE_DEPTH_MAX)
    }

    /// Converts it into a chain of at most `depth` failures.
    fn to_failure_within(&self, depth: usize) -> Failure {
        let mut failure = self.typed_part();
        failure.message.clone_from(&self.message);
        failure.stack_trace.clone_from(&self.stack_trace);

        // Causes in the details count only at the top, or two chains could add up.
        let is_top = depth >= FAILURE_DEPTH_MAX;
        if self.cause.is_some() || !is_top {
            failure.cause = match &self.cause {
                Some(cause) if depth > 1 => Some(Box::new(cause.to_failure_within(depth - 1))),
                _ => None,
            };
        }
        failure
    }

    /// The part of the Temporal failure that the metadata and details describe. The caller adds the
    /// message, the stack trace and the cause.
    fn typed_part(&self) -> Failure {
        let with = |info| Failure {
            failure_info: Some(info),
            ..Failure::default()
        };
        match self.kind() {
            TEMPORAL_FAILURE => {
                protojson::read(&self.details).unwrap_or_else(|_| with(self.foreign()))
            }
            HANDLER_ERROR => {
                let kind = field(&self.details, "type").as_str().unwrap_or_default();
                let info = handler_info(kind, field(&self.details, "retryableOverride").as_bool());
                Failure {
                    encoded_attributes: self.encoded_attributes(),
                    ..with(FailureInfo::NexusHandlerFailureInfo(info))
                }
            }
            OPERATION_ERROR if self.operation_state() == Some("canceled") => with(
                FailureInfo::CanceledFailureInfo(CanceledFailureInfo::default()),
            ),
            // The application failure is not retryable.
            OPERATION_ERROR => application("", "OperationError", true),
            _ if self.metadata.as_ref().is_none_or(BTreeMap::is_empty)
                && self.details.is_null() =>
            {
                Failure::default()
            }
            // A failure of an unknown type becomes an application failure that keeps its metadata and details.
            _ => with(self.foreign()),
        }
    }

    /// The attributes that a payload codec has encoded, from the details of a handler error.
    fn encoded_attributes(&self) -> Option<Payload> {
        let text = field(&self.details, "encodedAttributes").as_str()?;
        // It is JSON in base64. Release 0.1.2 sends the JSON itself.
        let json = URL_SAFE_NO_PAD
            .decode(text.trim_end_matches('='))
            .unwrap_or_else(|_| text.into());
        protojson::read(&lenient_json::parse(&json)?).ok()
    }

    /// Keeps the metadata and details of a failure whose type is not known.
    fn foreign(&self) -> FailureInfo {
        let preserved = Self {
            metadata: self.metadata.clone(),
            details: self.details.clone(),
            ..Self::default()
        };
        let details = Some(Payloads {
            payloads: vec![content::payload("json/plain", "", preserved.to_bytes())],
        });
        let info = ApplicationFailureInfo {
            r#type: "NexusFailure".into(),
            details,
            ..Default::default()
        };
        FailureInfo::ApplicationFailureInfo(info)
    }
}

/// Describes a handler error. Without `retry_override`, its type decides whether it is retried.
pub(crate) fn handler_info(kind: &str, retry_override: Option<bool>) -> NexusHandlerFailureInfo {
    let behavior = match retry_override {
        None => RetryBehavior::Unspecified,
        Some(true) => RetryBehavior::Retryable,
        Some(false) => RetryBehavior::NonRetryable,
    };
    NexusHandlerFailureInfo {
        r#type: kind.into(),
        retry_behavior: behavior as i32,
    }
}

/// Whether the handler has said that its error is to be retried. `None` if it leaves that to the type.
pub(crate) fn retry_override(info: &NexusHandlerFailureInfo) -> Option<bool> {
    match info.retry_behavior() {
        RetryBehavior::Unspecified => None,
        behavior => Some(behavior == RetryBehavior::Retryable),
    }
}

/// Whether a handler error is retried: as the handler says, or else by its type. Unknown types are.
pub(crate) fn is_retryable(info: &NexusHandlerFailureInfo) -> bool {
    let by_type = || {
        TYPES
            .iter()
            .find(|(kind, ..)| *kind == info.r#type)
            .is_none_or(|(.., is_retried)| *is_retried)
    };
    retry_override(info).unwrap_or_else(by_type)
}

/// The HTTP status of a type of handler error; 500 for an unknown type.
pub(crate) fn status_of(kind: &str) -> StatusCode {
    let known = TYPES.iter().find(|(known, ..)| *known == kind);
    known
        .and_then(|(_, status, _)| StatusCode::from_u16(*status).ok())
        .unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

/// The type of handler error that an HTTP status stands for, if the specification has one.
pub(crate) fn type_of(status: StatusCode) -> Option<&'static str> {
    TYPES
        .iter()
        .find(|(_, known, _)| *known == status.as_u16())
        .map(|(kind, ..)| *kind)
}

/// Builds a handler error of a type such as [`BAD_REQUEST`].
#[must_use]
pub fn handler_error(kind: &str, message: impl Into<String>) -> Failure {
    let info = FailureInfo::NexusHandlerFailureInfo(handler_info(kind, None));
    Failure {
        message: message.into(),
        failure_info: Some(info),
        ..Failure::default()
    }
}

/// The outcome of a call that ended with this error: a final failure if it is a handler error that is
/// not retryable, and otherwise a retry.
#[must_use]
pub fn outcome_of_handler_error(failure: Failure) -> Outcome {
    match &failure.failure_info {
        Some(FailureInfo::NexusHandlerFailureInfo(info)) if !is_retryable(info) => {
            Outcome::Failed(failure)
        }
        _ => Outcome::Retryable(failure),
    }
}

/// Builds an application failure of the type `kind`.
pub(crate) fn application(message: impl Into<String>, kind: &str, non_retryable: bool) -> Failure {
    let info = ApplicationFailureInfo {
        r#type: kind.into(),
        non_retryable,
        ..ApplicationFailureInfo::default()
    };
    let failure_info = Some(FailureInfo::ApplicationFailureInfo(info));
    Failure {
        message: message.into(),
        failure_info,
        ..Failure::default()
    }
}

/// The outcome of a call that got no usable response, and is retried.
#[must_use]
pub fn call_error(message: impl Into<String>) -> Outcome {
    Outcome::Retryable(application(message, "CallError", false))
}

/// The outcome of a call whose response is unusable in a way that a retry would not change.
#[must_use]
pub fn final_call_error(message: impl Into<String>) -> Outcome {
    Outcome::Failed(application(message, "CallError", true))
}

/// The outcome of an operation that ended in a state other than `succeeded`. None if there is no such state.
pub(crate) fn outcome_of_state(state: &str, mut failure: Failure) -> Option<Outcome> {
    match state {
        "failed" => Some(Outcome::Failed(failure)),
        "canceled" => {
            // SDKs recognize a cancellation by the kind of its failure.
            if !is_canceled(&failure) {
                failure.failure_info = Some(FailureInfo::CanceledFailureInfo(
                    CanceledFailureInfo::default(),
                ));
            }
            Some(Outcome::Canceled(failure))
        }
        _ => None,
    }
}

pub(crate) fn is_canceled(failure: &Failure) -> bool {
    matches!(
        failure.failure_info,
        Some(FailureInfo::CanceledFailureInfo(_))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(depth: usize, message: &str) -> Failure {
        let link = |cause: Option<Failure>| Failure {
            cause: cause.map(Box::new),
            ..application(message, "T", false)
        };
        (1..depth).fold(link(None), |cause, _| link(Some(cause)))
    }

    fn depth(failure: &Failure) -> usize {
        std::iter::successors(Some(failure), |failure| failure.cause.as_deref()).count()
    }

    #[test]
    fn a_failure_arrives_as_it_was_sent() {
        let encoded_attributes = Some(content::payload("binary/encrypted", "", "secret".into()));
        let cause = Some(Box::new(chain(3, "why")));
        for sent in [
            chain(FAILURE_DEPTH_MAX, "deep"),
            Failure {
                cause,
                encoded_attributes,
                ..handler_error(INTERNAL, "no")
            },
        ] {
            assert_eq!(
                JsonFailure::parse(&JsonFailure::of(&sent).to_bytes())
                    .unwrap()
                    .to_failure(),
                sent
            );
        }
    }

    #[test]
    fn a_long_chain_does_not_grow_quadratically() {
        let sent = chain(FAILURE_DEPTH_MAX, &"x".repeat(10_000));
        assert!(JsonFailure::of(&sent).to_bytes().len() < 2 * sent.encoded_len());
    }

    #[test]
    fn what_another_server_sends_is_bounded() {
        let nested = format!("{}{{}}{}", "{\"cause\":".repeat(120), "}".repeat(120));
        assert_eq!(
            depth(&JsonFailure::parse(nested.as_bytes()).unwrap().to_failure()),
            FAILURE_DEPTH_MAX
        );
        let inner =
            format!("{{\"metadata\":{{\"type\":\"{TEMPORAL_FAILURE}\"}},\"details\":{nested}}}");
        assert!(
            depth(&JsonFailure::parse(inner.as_bytes()).unwrap().to_failure()) <= FAILURE_DEPTH_MAX
        );
        assert_eq!(
            JsonFailure::parse(format!("{{\"details\":[{}0]}}", "0,".repeat(100_000)).as_bytes()),
            None
        );
        assert!(
            JsonFailure::parse(
                format!("{{\"message\":\"\\\"{}\"}}", ",".repeat(100_000)).as_bytes()
            )
            .is_some()
        );
    }
}
