//! The one table from what went wrong to what a client sees: gRPC code, message, error details.
//!
//! SDKs decide by code whether to retry, and by the first detail which exception to raise; so a permanent refusal never gets a
//! code that clients retry.
//!
//! All of it travels in headers, of which clients accept 8 KiB (Java) or 16 KiB. More than that breaks not only the call
//! but the connection, and with it a worker's polls. So texts and details are cut (`Row::fitted`).

use http::HeaderMap;
use mainstay_api::camel;
use mainstay_api::pb::google::rpc::Status as RpcStatus;
use mainstay_api::temporal::enums::v1::{
    NamespaceState, ResourceExhaustedCause, ResourceExhaustedScope,
};
use mainstay_api::temporal::errordetails::v1 as details;
use mainstay_api::temporal::errordetails::v1::multi_operation_execution_failure::OperationStatus;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_base::EntityKind;
use mainstay_engine::Error;
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

const CAUSE_HEADER: &str = "x-resource-exhausted-cause";
const SCOPE_HEADER: &str = "x-resource-exhausted-scope";

/// After how many seconds a client may retry a call that was shed. The SDK for Go obeys this detail; others do not know
/// it, and wait as long by themselves.
const RETRY_AFTER_S: i64 = 1;

/// Temporal's text for a call that is denied. Without a reason after it, it means that authentication has failed.
pub const UNAUTHORIZED: &str = "Request unauthorized.";

/// The maximum size of a status's text.
const TEXT_BYTES_MAX: usize = 4_000;
/// The maximum size of a detail. Two ids of the greatest length fit.
const DETAIL_BYTES_MAX: usize = 2_400;
/// How many bytes the text and the details may take as headers. The other headers need some room too.
const HEADER_BYTES_MAX: usize = 7_400;
/// The maximum size of a text inside a detail.
const PART_BYTES_MAX: usize = 700;

/// The result of a handler.
pub(crate) type CallResult<T> = Result<T, Refusal>;

/// Why a call is refused: by the state, or by the frontend itself.
#[derive(Clone, Debug, PartialEq)]
pub enum Refusal {
    /// What the node or the engine says.
    Error(Error),
    /// The namespace is not in a state that allows this.
    NamespaceInvalidState {
        /// Its name.
        namespace: String,
        /// The state it is in.
        state: NamespaceState,
        /// The states that would do.
        allowed: Vec<NamespaceState>,
    },
    /// The id of a standalone activity or Nexus operation is in use. SDKs know that by another detail than for a workflow.
    StandaloneAlreadyStarted {
        /// Which of the two.
        kind: EntityKind,
        /// The text.
        message: String,
        /// The id of the request that started it.
        start_request_id: String,
        /// Its run.
        run_id: String,
    },
    /// A feature that is switched off.
    PermissionDenied(String),
    /// Authentication failed: the credentials are missing or invalid. The client is not told which.
    Unauthorized,
    /// The caller is authenticated, and lacks a permission. The sentence says which.
    Denied(String),
    /// A denial that the client sees as this other error. The audit log records it as a denial.
    Concealed(Box<Error>),
    /// Not all of several operations were done.
    MultiOperation(Vec<Operation>),
}

/// What became of one of several operations.
#[derive(Clone, Debug, PartialEq)]
pub enum Operation {
    /// It was done.
    Done,
    /// It was not done, because of another.
    Aborted,
    /// It was refused.
    Refused(Refusal),
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

/// INVALID_ARGUMENT.
pub(crate) fn invalid(text: impl Into<String>) -> Refusal {
    Refusal::Error(Error::invalid(text))
}

/// FAILED_PRECONDITION.
pub(crate) fn precondition(text: impl Into<String>) -> Refusal {
    Refusal::Error(Error::FailedPrecondition(text.into()))
}

/// NOT_FOUND.
pub(crate) fn not_found(text: impl Into<String>) -> Refusal {
    Refusal::Error(Error::not_found(text))
}

/// The status for a refusal, before it is cut to size.
fn row_of_refusal(refusal: &Refusal) -> Row {
    match refusal {
        Refusal::Error(error) => row_of(error),
        // The client sees this error in place of a denial. Only the audit log records the denial.
        Refusal::Concealed(error) => row_of(error),
        Refusal::NamespaceInvalidState {
            namespace,
            state,
            allowed,
        } => invalid_state(namespace, *state, allowed.as_slice()),
        Refusal::PermissionDenied(text) => permission_denied(text, ""),
        Refusal::StandaloneAlreadyStarted {
            kind,
            message,
            start_request_id,
            run_id,
        } => {
            let row = Row::plain(Code::AlreadyExists, message);
            let start_request_id = start_request_id.clone();
            let run_id = run_id.clone();

            if *kind == EntityKind::Activity {
                let detail = details::ActivityExecutionAlreadyStartedFailure {
                    start_request_id,
                    run_id,
                };
                return row.with("ActivityExecutionAlreadyStartedFailure", &detail);
            }

            let detail = details::NexusOperationExecutionAlreadyStartedFailure {
                start_request_id,
                run_id,
            };
            row.with("NexusOperationExecutionAlreadyStartedFailure", &detail)
        }
        Refusal::Unauthorized => permission_denied(UNAUTHORIZED, ""),
        Refusal::Denied(reason) => permission_denied(&format!("{UNAUTHORIZED} {reason}"), reason),
        Refusal::MultiOperation(operations) => multi_operation(operations),
    }
}

/// PERMISSION_DENIED, with the reason as a detail.
fn permission_denied(text: &str, reason: &str) -> Row {
    let reason = cut(reason);
    Row::plain(Code::PermissionDenied, text).with(
        "PermissionDeniedFailure",
        &details::PermissionDeniedFailure { reason },
    )
}

/// Converts a refusal to the gRPC status that its client sees, with details, and cut to fit into headers.
pub fn status_of(refusal: &Refusal) -> Status {
    let row = row_of_refusal(refusal).fitted();

    let mut headers = HeaderMap::new();
    if let Some((cause, scope)) = row.exhausted {
        for (name, value) in [(CAUSE_HEADER, camel(cause)), (SCOPE_HEADER, camel(scope))] {
            if let Ok(value) = value.parse() {
                headers.insert(name, value);
            }
        }
    }
    let metadata = MetadataMap::from_headers(headers);

    let Some(any) = row.any() else {
        return Status::with_metadata(row.code, row.message, metadata);
    };
    let mut details = vec![any];
    details.extend(row.retry_after_s.map(retry_info));
    let status = RpcStatus {
        code: row.code as i32,
        message: row.message.clone(),
        details,
    };
    Status::with_details_and_metadata(
        row.code,
        row.message,
        status.encode_to_vec().into(),
        metadata,
    )
}

/// One row of the table: the parts of a status, before they are encoded.
struct Row {
    code: Code,
    message: String,
    /// Name and encoded value of a message of `temporal.api.errordetails.v1`.
    detail: Option<(&'static str, Vec<u8>)>,
    /// Enum names of cause and scope, for headers.
    exhausted: Option<(&'static str, &'static str)>,
    /// When the call may be repeated, in seconds from now.
    retry_after_s: Option<i64>,
}

/// `google.rpc.RetryInfo`.
#[derive(Clone, PartialEq, Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<prost_types::Duration>,
}

fn retry_info(seconds: i64) -> prost_types::Any {
    let info = RetryInfo {
        retry_delay: Some(prost_types::Duration { seconds, nanos: 0 }),
    };
    prost_types::Any {
        type_url: "type.googleapis.com/google.rpc.RetryInfo".into(),
        value: info.encode_to_vec(),
    }
}

impl Row {
    /// A status without a detail.
    fn plain(code: Code, message: impl ToString) -> Self {
        Self {
            code,
            message: message.to_string(),
            detail: None,
            exhausted: None,
            retry_after_s: None,
        }
    }

    /// Adds the detail. `name` is that of its message in `temporal.api.errordetails.v1`.
    fn with(self, name: &'static str, detail: &impl Message) -> Self {
        Self {
            detail: Some((name, detail.encode_to_vec())),
            ..self
        }
    }

    /// Cuts the status so that it fits into [`HEADER_BYTES_MAX`]. A detail that is too large is dropped, and the text gets
    /// the room that is left.
    fn fitted(mut self) -> Self {
        self.detail = self
            .detail
            .filter(|(_, value)| value.len() <= DETAIL_BYTES_MAX);
        let detail_bytes = self.any().map(|any| {
            let status = RpcStatus {
                details: vec![any],
                ..RpcStatus::default()
            };
            status.encoded_len() + 16
        });

        // Sizes are counted in thirds of a byte, since details are sent in base64.
        const PLAIN: usize = 3;
        const BASE64: usize = 4;
        const PERCENT_ENCODED: usize = 9;
        let mut room = PLAIN * HEADER_BYTES_MAX - BASE64 * detail_bytes.unwrap_or(0);
        // If there are details, the text is sent a second time among them.
        let cost_in_details = if detail_bytes.is_some() { BASE64 } else { 0 };

        let mut end = 0;
        for (at, character) in self.message.char_indices() {
            let is_plain = character.is_ascii_graphic() && !"\"#%<>`?{}".contains(character);
            let cost_in_header = if is_plain { PLAIN } else { PERCENT_ENCODED };
            let cost = character.len_utf8() * (cost_in_header + cost_in_details);

            let next_end = at + character.len_utf8();
            if next_end > TEXT_BYTES_MAX || cost > room {
                break;
            }
            room -= cost;
            end = next_end;
        }
        self.message.truncate(end);
        self
    }

    /// The detail as a `google.protobuf.Any`, if there is one.
    fn any(&self) -> Option<prost_types::Any> {
        let (name, value) = self.detail.clone()?;
        Some(prost_types::Any {
            type_url: format!("type.googleapis.com/temporal.api.errordetails.v1.{name}"),
            value,
        })
    }
}

/// The status for an error of the node or the engine, before it is cut to size.
fn row_of(error: &Error) -> Row {
    let row = |code| Row::plain(code, error);
    match error {
        Error::NotFound(_) => {
            row(Code::NotFound).with("NotFoundFailure", &details::NotFoundFailure::default())
        }
        Error::InvalidArgument(_) | Error::BadCommandSequence(_) => row(Code::InvalidArgument),
        Error::FailedPrecondition(_) => row(Code::FailedPrecondition),
        Error::WorkflowNotReady(_) => row(Code::FailedPrecondition).with(
            "WorkflowNotReadyFailure",
            &details::WorkflowNotReadyFailure::default(),
        ),
        Error::AlreadyStarted {
            start_request_id,
            run_id,
            first_execution_run_id,
            ..
        } => row(Code::AlreadyExists).with(
            "WorkflowExecutionAlreadyStartedFailure",
            &details::WorkflowExecutionAlreadyStartedFailure {
                start_request_id: start_request_id.clone(),
                run_id: run_id.clone(),
                first_execution_run_id: first_execution_run_id.clone(),
            },
        ),
        Error::NamespaceNotFound(namespace) => row(Code::NotFound).with(
            "NamespaceNotFoundFailure",
            &details::NamespaceNotFoundFailure {
                namespace: namespace.clone(),
            },
        ),
        Error::NamespaceAlreadyExists(_) => row(Code::AlreadyExists).with(
            "NamespaceAlreadyExistsFailure",
            &details::NamespaceAlreadyExistsFailure::default(),
        ),
        Error::AlreadyExists(_) => row(Code::AlreadyExists),
        Error::ResourceExhausted { cause, .. } => exhausted(row(Code::ResourceExhausted), *cause),
        Error::QueryFailed { failure, .. } => {
            let failure = Some(failure.as_ref())
                .filter(|failure| **failure != Failure::default())
                .cloned();
            let failure = failure.map(short_failure);
            row(Code::InvalidArgument).with(
                "QueryFailedFailure",
                &details::QueryFailedFailure { failure },
            )
        }
        Error::CompletionPagesLost => row(Code::Aborted).with(
            "WorkflowTaskCompletionBufferLostFailure",
            &details::WorkflowTaskCompletionBufferLostFailure {},
        ),
        Error::Aborted(_) => row(Code::Aborted),
        Error::DeadlineExceeded(_) => row(Code::DeadlineExceeded),
        // `DiscardPending`: the replicas have yet to confirm that an earlier command of the entity was discarded.
        // `Moved`: the shard has another leader. Both are temporary, so the client should retry.
        Error::Unavailable(_) | Error::DiscardPending | Error::Moved => row(Code::Unavailable),
        Error::Unimplemented(_) => row(Code::Unimplemented),
        // `Discarded`: the command failed while it was applied, and was dropped.
        Error::Internal(_) | Error::Discarded => row(Code::Internal),
    }
}

/// The beginning of a text, up to [`PART_BYTES_MAX`].
fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(PART_BYTES_MAX)].to_owned()
}

/// Shortens a failure so that it fits into a detail. One that is too large keeps only the beginnings of its texts and,
/// if that still fits, the information about its kind.
fn short_failure(failure: Failure) -> Failure {
    if failure.encoded_len() <= DETAIL_BYTES_MAX - 16 {
        return failure;
    }

    let info = failure.failure_info.clone();
    let short = Failure {
        message: cut(&failure.message),
        source: cut(&failure.source),
        stack_trace: cut(&failure.stack_trace),
        ..Failure::default()
    };
    let with_info = Failure {
        failure_info: info,
        ..short.clone()
    };
    if with_info.encoded_len() <= DETAIL_BYTES_MAX - 16 {
        with_info
    } else {
        short
    }
}

/// Adds what RESOURCE_EXHAUSTED carries: the cause and the scope, and for an overload the time of a retry.
fn exhausted(row: Row, cause: ResourceExhaustedCause) -> Row {
    let scope = match cause {
        ResourceExhaustedCause::SystemOverloaded
        | ResourceExhaustedCause::PersistenceStorageLimit => ResourceExhaustedScope::System,
        _ => ResourceExhaustedScope::Namespace,
    };
    let detail = details::ResourceExhaustedFailure {
        cause: cause as i32,
        scope: scope as i32,
    };
    let row = row.with("ResourceExhaustedFailure", &detail);
    let retry_after_s =
        (cause == ResourceExhaustedCause::SystemOverloaded).then_some(RETRY_AFTER_S);

    let cause = cause
        .as_str_name()
        .trim_start_matches("RESOURCE_EXHAUSTED_CAUSE_");
    let scope = scope
        .as_str_name()
        .trim_start_matches("RESOURCE_EXHAUSTED_SCOPE_");
    Row {
        exhausted: Some((cause, scope)),
        retry_after_s,
        ..row
    }
}

/// FAILED_PRECONDITION, for a namespace that is in none of the `allowed` states.
fn invalid_state(namespace: &str, state: NamespaceState, allowed: &[NamespaceState]) -> Row {
    let name =
        |state: &NamespaceState| camel(state.as_str_name().trim_start_matches("NAMESPACE_STATE_"));
    let names: Vec<String> = allowed.iter().map(name).collect();
    let message = format!(
        "Namespace has invalid state: {}. Must be {}.",
        name(&state),
        names.join(" or ")
    );

    let detail = details::NamespaceInvalidStateFailure {
        namespace: namespace.into(),
        state: state as i32,
        allowed_states: allowed.iter().map(|state| *state as i32).collect(),
    };
    Row::plain(Code::FailedPrecondition, message).with("NamespaceInvalidStateFailure", &detail)
}

/// The status of a failed update-with-start. It has the code of the first operation that is at fault, and a detail with
/// the status of each operation.
fn multi_operation(operations: &[Operation]) -> Row {
    let mut code = Code::Aborted;
    let mut statuses = Vec::with_capacity(operations.len());

    for operation in operations {
        let status = match operation {
            Operation::Done => OperationStatus::default(),
            Operation::Aborted => aborted_operation(),
            Operation::Refused(refusal) => {
                let row = row_of_refusal(refusal);
                if code == Code::Aborted {
                    code = row.code;
                }
                refused_operation(&row)
            }
        };
        statuses.push(status);
    }

    let detail = details::MultiOperationExecutionFailure { statuses };
    Row::plain(code, "Update-with-Start could not be executed.")
        .with("MultiOperationExecutionFailure", &detail)
}

/// The status of one refused operation. It is cut, since those of both operations must fit into one detail.
fn refused_operation(row: &Row) -> OperationStatus {
    let detail = row
        .any()
        .filter(|any| any.value.len() <= DETAIL_BYTES_MAX / 2);
    OperationStatus {
        code: row.code as i32,
        details: Vec::from_iter(detail),
        message: cut(&row.message),
    }
}

fn aborted_operation() -> OperationStatus {
    let aborted = prost_types::Any {
        type_url: "type.googleapis.com/temporal.api.failure.v1.MultiOperationExecutionAborted"
            .into(),
        value: Vec::new(),
    };
    OperationStatus {
        code: Code::Aborted as i32,
        message: "Operation was aborted.".into(),
        details: vec![aborted],
    }
}

/// A status as a whole response of gRPC over HTTP/2.
pub(crate) fn response(status: Status) -> http::Response<tonic::body::Body> {
    // The text may quote what the client sent, and so be of any length.
    let short = Row::plain(status.code(), status.message()).fitted();
    if short.message.len() < status.message().len() {
        return Status::new(short.code, short.message).into_http();
    }
    status.into_http()
}

/// The details of a status.
#[cfg(test)]
pub(crate) fn details_of(status: &Status) -> Option<RpcStatus> {
    RpcStatus::decode(status.details())
        .ok()
        .filter(|s| !s.details.is_empty())
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::failure::v1::failure::FailureInfo;

    use super::*;

    /// Code, message and detail name of each kind of error; a new kind does not compile until it has a row in `row_of`, and
    /// belongs here too.
    #[test]
    fn every_row() {
        let text = || "text".to_string();
        let busy = ResourceExhaustedCause::BusyWorkflow;
        let started = Error::AlreadyStarted {
            message: text(),
            start_request_id: "q".into(),
            run_id: "r".into(),
            first_execution_run_id: "f".into(),
        };
        let failure = Box::new(Failure {
            message: "inner".into(),
            ..Failure::default()
        });
        let rows = [
            (Error::NotFound(text()), Code::NotFound, "NotFoundFailure"),
            (Error::InvalidArgument(text()), Code::InvalidArgument, ""),
            (
                Error::FailedPrecondition(text()),
                Code::FailedPrecondition,
                "",
            ),
            (
                Error::WorkflowNotReady(text()),
                Code::FailedPrecondition,
                "WorkflowNotReadyFailure",
            ),
            (
                started,
                Code::AlreadyExists,
                "WorkflowExecutionAlreadyStartedFailure",
            ),
            (
                Error::NamespaceNotFound("n".into()),
                Code::NotFound,
                "NamespaceNotFoundFailure",
            ),
            (
                Error::NamespaceAlreadyExists(text()),
                Code::AlreadyExists,
                "NamespaceAlreadyExistsFailure",
            ),
            (Error::AlreadyExists(text()), Code::AlreadyExists, ""),
            (
                Error::ResourceExhausted {
                    cause: busy,
                    message: text(),
                },
                Code::ResourceExhausted,
                "ResourceExhaustedFailure",
            ),
            (
                Error::QueryFailed {
                    message: text(),
                    failure,
                },
                Code::InvalidArgument,
                "QueryFailedFailure",
            ),
            (Error::Aborted(text()), Code::Aborted, ""),
            (Error::DeadlineExceeded(text()), Code::DeadlineExceeded, ""),
            (Error::Unavailable(text()), Code::Unavailable, ""),
            (Error::Moved, Code::Unavailable, ""),
            (Error::Unimplemented(text()), Code::Unimplemented, ""),
            (Error::Internal(text()), Code::Internal, ""),
        ];
        for (error, code, detail) in rows {
            let status = status_of(&error.clone().into());
            assert_eq!(
                (status.code(), status.message()),
                (code, error.to_string().as_str())
            );
            let found = details_of(&status);
            let found = found
                .as_ref()
                .map(|s| s.details[0].type_url.rsplit('.').next().unwrap_or_default());
            assert_eq!(found.unwrap_or_default(), detail, "{error:?}");
        }
    }

    /// The bytes that a status takes of what clients allow: names, values, and 32 for each header.
    fn header_bytes(status: Status) -> usize {
        let answer: http::Response<tonic::body::Body> = status.into_http();
        answer
            .headers()
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len() + 32)
            .sum()
    }

    #[test]
    fn long_texts_and_details_are_cut_so_that_clients_bear_them() {
        for text in [
            "x".repeat(70_000),
            "a word ".repeat(1_000),
            "é%\n世".repeat(3_000),
        ] {
            let failure = Failure {
                message: text.clone(),
                stack_trace: text.clone(),
                cause: Some(Box::new(Failure {
                    message: text.clone(),
                    ..Failure::default()
                })),
                ..Failure::default()
            };
            let errors = [
                Error::invalid(text.as_str()),
                Error::not_found(text.as_str()),
                Error::NamespaceNotFound(text.clone()),
                Error::QueryFailed {
                    message: text.clone(),
                    failure: Box::new(failure),
                },
                Error::ResourceExhausted {
                    cause: ResourceExhaustedCause::BusyWorkflow,
                    message: text.clone(),
                },
            ];
            let refused = errors
                .iter()
                .map(|error| Operation::Refused(error.clone().into()))
                .collect();
            let refusals = errors
                .into_iter()
                .map(Refusal::from)
                .chain([Refusal::MultiOperation(refused)]);
            for refusal in refusals {
                let status = status_of(&refusal);
                let (whole, message) = (
                    row_of_refusal(&refusal).message,
                    status.message().to_owned(),
                );
                assert!(
                    whole.starts_with(&message) && message.len() <= TEXT_BYTES_MAX,
                    "{}",
                    message.len()
                );
                assert!(
                    message.len() >= 600.min(whole.len()),
                    "{} of {}",
                    message.len(),
                    whole.len()
                );
                if let Some(details) = details_of(&status) {
                    assert_eq!(details.message, message, "some clients compare the two");
                }
                let bytes = header_bytes(status);
                assert!(bytes < 8 << 10, "{bytes} bytes of headers");
            }
        }
    }

    #[test]
    fn a_query_that_failed_says_how_however_long_its_trace() {
        let info = mainstay_api::temporal::failure::v1::ApplicationFailureInfo {
            r#type: "ValueError".into(),
            ..Default::default()
        };
        let failure = Failure {
            message: "m".repeat(7_000),
            stack_trace: "at line 1\n".repeat(1_000),
            failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
            ..Failure::default()
        };
        let error = Error::QueryFailed {
            message: failure.message.clone(),
            failure: Box::new(failure.clone()),
        };
        let any = details_of(&status_of(&error.into()))
            .unwrap()
            .details
            .remove(0);
        let told = details::QueryFailedFailure::decode(any.value.as_slice())
            .unwrap()
            .failure
            .unwrap();
        assert_eq!(told.failure_info, failure.failure_info);
        assert!(failure.stack_trace.starts_with(&told.stack_trace) && !told.stack_trace.is_empty());
    }

    #[test]
    fn exhaustion_names_cause_and_scope_in_details_and_headers() {
        let error = Error::ResourceExhausted {
            cause: ResourceExhaustedCause::BusyWorkflow,
            message: "closing".into(),
        };
        let status = status_of(&error.into());
        assert_eq!(status.metadata().get(CAUSE_HEADER).unwrap(), "BusyWorkflow");
        assert_eq!(status.metadata().get(SCOPE_HEADER).unwrap(), "Namespace");
        let any = details_of(&status).unwrap().details.remove(0);
        let detail = details::ResourceExhaustedFailure::decode(any.value.as_slice()).unwrap();
        assert_eq!(detail.cause(), ResourceExhaustedCause::BusyWorkflow);
        assert_eq!(detail.scope(), ResourceExhaustedScope::Namespace);
    }

    #[test]
    fn who_meets_a_busy_server_hears_when_to_come_again() {
        let error = |cause| Error::ResourceExhausted {
            cause,
            message: "busy".into(),
        };
        let details = details_of(&status_of(
            &error(ResourceExhaustedCause::SystemOverloaded).into(),
        ))
        .unwrap()
        .details;
        // SDKs take the first detail for the kind of error.
        assert!(
            details[0]
                .type_url
                .ends_with("temporal.api.errordetails.v1.ResourceExhaustedFailure")
        );
        assert!(details[1].type_url.ends_with("google.rpc.RetryInfo"));
        let info = RetryInfo::decode(details[1].value.as_slice()).unwrap();
        assert_eq!(
            info.retry_delay,
            Some(prost_types::Duration {
                seconds: RETRY_AFTER_S,
                nanos: 0
            })
        );
        let other = details_of(&status_of(&error(ResourceExhaustedCause::RpsLimit).into()))
            .unwrap()
            .details;
        assert_eq!(other.len(), 1);
    }

    #[test]
    fn a_namespace_in_a_wrong_state_says_which_would_do() {
        let refusal = Refusal::NamespaceInvalidState {
            namespace: "n".into(),
            state: NamespaceState::Deprecated,
            allowed: vec![NamespaceState::Registered],
        };
        let status = status_of(&refusal);
        assert_eq!(
            status.message(),
            "Namespace has invalid state: Deprecated. Must be Registered."
        );
        assert_eq!(status.code(), Code::FailedPrecondition);
    }

    #[test]
    fn several_operations_have_a_status_each_and_the_code_of_the_first_at_fault() {
        let refused = Operation::Refused(invalid("bad update"));
        let statuses = |operations: Vec<Operation>| {
            let status = status_of(&Refusal::MultiOperation(operations));
            let any = details_of(&status).unwrap().details.remove(0);
            assert!(any.type_url.ends_with(".MultiOperationExecutionFailure"));
            let detail =
                details::MultiOperationExecutionFailure::decode(any.value.as_slice()).unwrap();
            let each: Vec<_> = detail
                .statuses
                .iter()
                .map(|one| (one.code, one.message.clone()))
                .collect();
            (status.code(), each)
        };
        let (aborted, bad) = (
            (10, "Operation was aborted.".to_string()),
            (3, "bad update".to_string()),
        );
        let (code, each) = statuses(vec![Operation::Aborted, refused.clone()]);
        assert_eq!(
            (code, each),
            (Code::InvalidArgument, vec![aborted, bad.clone()])
        );
        let (code, each) = statuses(vec![Operation::Done, refused]);
        assert_eq!(
            (code, each),
            (Code::InvalidArgument, vec![(0, String::new()), bad])
        );
    }

    #[test]
    fn whoever_is_known_hears_what_is_missing_and_others_do_not() {
        for (refusal, text, reason) in [
            (Refusal::Unauthorized, "Request unauthorized.", ""),
            (
                Refusal::Denied("x has no role.".into()),
                "Request unauthorized. x has no role.",
                "x has no role.",
            ),
        ] {
            let status = status_of(&refusal);
            assert_eq!(
                (status.code(), status.message()),
                (Code::PermissionDenied, text)
            );
            let any = details_of(&status).unwrap().details.remove(0);
            assert!(any.type_url.ends_with(".PermissionDeniedFailure"));
            let detail = details::PermissionDeniedFailure::decode(any.value.as_slice()).unwrap();
            assert_eq!(detail.reason, reason);
        }
    }

    #[test]
    fn a_feature_that_is_off_is_denied() {
        let status = status_of(&Refusal::PermissionDenied("not here".into()));
        assert_eq!(
            (status.code(), status.message()),
            (Code::PermissionDenied, "not here")
        );
        assert!(
            details_of(&status).unwrap().details[0]
                .type_url
                .ends_with(".PermissionDeniedFailure")
        );
    }
}
