//! Calls from other servers: the routes, a request read from HTTP, and a worker's reply written as HTTP.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode};
use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{Failure, NexusHandlerFailureInfo};
use mainstay_api::temporal::nexus::v1::start_operation_response::Variant as Started;
use mainstay_api::temporal::nexus::v1::{
    CancelOperationRequest, Request, StartOperationRequest, request, response::Variant,
};
use mainstay_base::limits::{ID_LENGTH_MAX, NEXUS_TOKEN_SIZE_MAX};
use percent_encoding::percent_decode_str;

use crate::client::OperationInfo;
use crate::failure::{self, BAD_REQUEST, INTERNAL, JsonFailure, NOT_FOUND, handler_error};
use crate::header::{self, CALLBACK_PREFIX, CONTENT_PREFIX, FAILURE_SUPPORT, OPERATION_TOKEN};
use crate::{content, link, worker};

/// The routes, each as its method and its path.
pub const ROUTES: [&str; 6] = [
    "POST /nexus/endpoints/{id}/services/{service}/{operation}",
    "POST /nexus/endpoints/{id}/services/{service}/{operation}/cancel",
    "POST /namespaces/{namespace}/task-queues/{task_queue}/nexus-services/{service}/{operation}",
    "POST /namespaces/{namespace}/task-queues/{task_queue}/nexus-services/{service}/{operation}/cancel",
    "POST /nexus/callback",
    "POST /namespaces/{namespace}/nexus/callback",
];
/// The longest timeout of a request, and that of one without a timeout header.
const TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// Headers that a worker is not shown. The caller's credentials are for this server.
const HIDDEN: [&str; 6] = [
    "accept-encoding",
    "authorization",
    "authorization-extras",
    "cookie",
    "x-forwarded-for",
    FAILURE_SUPPORT,
];

/// The handler error with which the server itself refuses a request.
pub type Refusal = Box<Failure>;

/// A refusal with the status 400.
#[must_use]
pub fn bad_request(message: impl Into<String>) -> Refusal {
    handler_error(BAD_REQUEST, message).into()
}

/// The refusal of a request for an endpoint that does not exist.
#[must_use]
pub fn unknown_endpoint() -> Refusal {
    let failure_info = Some(FailureInfo::NexusHandlerFailureInfo(failure::handler_info(
        NOT_FOUND,
        Some(false),
    )));
    Failure {
        message: "nexus endpoint not found".into(),
        failure_info,
        ..Failure::default()
    }
    .into()
}

/// Whose workers a request is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// Those behind the endpoint with this id.
    Endpoint(String),
    /// Those that poll this task queue.
    Queue {
        namespace: String,
        task_queue: String,
    },
}

/// What a path asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// The completion of an operation, perhaps only of one in this namespace.
    Callback(Option<String>),
    /// A handler. The rest of the path is its service, its operation and what to do.
    Handler(Target, Vec<String>),
}

impl Route {
    /// Parses a path. `None` if it is not one of Nexus. It is split before it is decoded, so that names may
    /// contain a slash.
    #[must_use]
    pub fn of(path: &str) -> Option<Self> {
        let decoded = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
        let all_decoded = |parts: &[&str]| parts.iter().copied().map(decoded).collect();

        // The longest route has nine segments: a task queue's five, and `service/operation/token/cancel`. A tenth takes
        // all the rest, which bounds the memory. `read_request` refuses a rest of another form.
        let segments: Vec<_> = path.strip_prefix('/')?.splitn(10, '/').collect();
        let route = match segments.as_slice() {
            ["nexus", "callback"] => Self::Callback(None),
            ["namespaces", namespace, "nexus", "callback"] => {
                Self::Callback(Some(decoded(namespace)))
            }
            ["nexus", "endpoints", id, "services", rest @ ..] => {
                Self::Handler(Target::Endpoint(decoded(id)), all_decoded(rest))
            }
            [
                "namespaces",
                namespace,
                "task-queues",
                queue,
                "nexus-services",
                rest @ ..,
            ] => Self::Handler(
                Target::Queue {
                    namespace: decoded(namespace),
                    task_queue: decoded(queue),
                },
                all_decoded(rest),
            ),
            _ => return None,
        };
        Some(route)
    }
}

/// Checks that the method is POST, the only one that any route takes.
///
/// # Errors
/// For another method.
pub fn check_method(head: &Parts) -> Result<(), Refusal> {
    if head.method == Method::POST {
        return Ok(());
    }
    Err(bad_request(format!(
        "invalid request method: expected POST, got \"{}\"",
        head.method
    )))
}

/// Reads a request for a handler, and its timeout. `rest` is the rest of the path from
/// [`Route::Handler`], and `body` is `None` if it is too large.
///
/// # Errors
/// If it is malformed.
pub fn read_request(
    head: &Parts,
    rest: &[String],
    body: Option<Bytes>,
) -> Result<(Request, Duration), Refusal> {
    let timeout = match header::text(&head.headers, header::REQUEST_TIMEOUT).as_ref() {
        "" => TIMEOUT_MAX,
        given => header::read_timeout(given)
            .ok_or_else(|| bad_request("invalid request timeout header"))?,
    };

    if percent_decode_str(head.uri.path()).decode_utf8().is_err() {
        return Err(bad_request("the path is not UTF-8"));
    }
    if rest.iter().take(2).any(|name| name.len() > ID_LENGTH_MAX) {
        return Err(bad_request(format!(
            "the service or operation name exceeds length limit of {ID_LENGTH_MAX}"
        )));
    }

    let mut shown = headers_for_worker(head);
    let (variant, has_failure_support) = match rest {
        [service, operation] => (
            read_start(head, service, operation, body, &mut shown)?,
            has_failure_support(head),
        ),
        [service, operation, verb] if verb == "cancel" => {
            shown.remove(OPERATION_TOKEN);
            (read_cancel(head, service, operation)?, false)
        }
        // The form of older SDKs.
        [service, operation, token, verb] if verb == "cancel" => {
            check_token(token).map_err(bad_request)?;
            (cancel_request(service, operation, token), false)
        }
        _ => return Err(handler_error(NOT_FOUND, "not found").into()),
    };

    let capabilities = Some(request::Capabilities {
        temporal_failure_responses: has_failure_support,
    });
    let request = Request {
        header: shown,
        capabilities,
        variant: Some(variant),
        ..Request::default()
    };
    Ok((request, timeout.min(TIMEOUT_MAX)))
}

/// The headers of a request, without those that are meant for this server or the connection.
fn headers_for_worker(head: &Parts) -> BTreeMap<String, String> {
    let mut shown = BTreeMap::new();
    for name in head.headers.keys().map(http::HeaderName::as_str) {
        let is_hidden = HIDDEN.contains(&name)
            || header::is_hop_by_hop(name)
            || name.starts_with("xdc-redirection");
        if !is_hidden {
            shown.insert(
                name.to_owned(),
                header::text(&head.headers, name).into_owned(),
            );
        }
    }
    shown
}

/// Whether the caller reads failures in the newer form.
fn has_failure_support(head: &Parts) -> bool {
    header::text(&head.headers, FAILURE_SUPPORT) == "true"
}

/// The first value of a query parameter; empty if there is none.
fn query_value(head: &Parts, key: &str) -> String {
    let mut pairs = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
    pairs
        .find(|(name, _)| name == key)
        .map(|(_, value)| value.into_owned())
        .unwrap_or_default()
}

/// Reads a request to start an operation. It removes the content and callback headers from `shown`,
/// the headers for the worker, because the request has fields for them.
fn read_start(
    head: &Parts,
    service: &str,
    operation: &str,
    body: Option<Bytes>,
    shown: &mut BTreeMap<String, String>,
) -> Result<request::Variant, Refusal> {
    let links = link::read_headers(&head.headers)
        .ok_or_else(|| bad_request("invalid \"nexus-link\" header"))?;
    let payload = body
        .and_then(|body| content::read(&head.headers, body))
        .ok_or_else(|| bad_request("invalid input"))?;

    let of_callback = |(name, value): (&String, &String)| {
        Some((name.strip_prefix(CALLBACK_PREFIX)?.into(), value.clone()))
    };
    let callback_header = shown.iter().filter_map(of_callback).collect();
    shown.retain(|name, _| !name.starts_with(CALLBACK_PREFIX) && !name.starts_with(CONTENT_PREFIX));

    Ok(request::Variant::StartOperation(StartOperationRequest {
        service: service.into(),
        operation: operation.into(),
        request_id: header::text(&head.headers, header::REQUEST_ID).into_owned(),
        callback: query_value(head, "callback"),
        payload: Some(payload),
        callback_header,
        links,
    }))
}

/// Reads a request to cancel an operation. Its token is in a header, or else in the query.
fn read_cancel(head: &Parts, service: &str, operation: &str) -> Result<request::Variant, Refusal> {
    let given = header::text(&head.headers, OPERATION_TOKEN);
    let token = if given.is_empty() {
        query_value(head, "token")
    } else {
        given.into_owned()
    };

    if token.is_empty() {
        return Err(bad_request("missing operation token"));
    }
    check_token(&token).map_err(bad_request)?;
    Ok(cancel_request(service, operation, &token))
}

/// Builds a request to cancel an operation. The token also goes into the deprecated `operation_id`,
/// which older SDKs read.
#[must_use]
#[allow(deprecated)]
pub fn cancel_request(service: &str, operation: &str, token: &str) -> request::Variant {
    request::Variant::CancelOperation(CancelOperationRequest {
        service: service.into(),
        operation: operation.into(),
        operation_id: token.into(),
        operation_token: token.into(),
    })
}

/// Checks the length of an operation's token.
///
/// # Errors
/// If it is too long, with Temporal's message.
pub fn check_token(token: &str) -> Result<(), String> {
    match token.len() {
        ..=NEXUS_TOKEN_SIZE_MAX => Ok(()),
        length => Err(format!(
            "operation token length exceeds allowed limit ({length}/{NEXUS_TOKEN_SIZE_MAX})"
        )),
    }
}

/// The response for a worker's reply. `reply`: none if no worker has replied in time.
#[must_use]
#[allow(deprecated)]
pub fn write_reply(head: &Parts, is_start: bool, reply: Option<Reply>) -> Response<Bytes> {
    let has_newer_failures = has_failure_support(head);
    let mut response = match reply {
        None => write_refusal(&worker::no_reply()),
        Some(Reply::Failure(failure)) => write_refusal(&failure),
        Some(Reply::Error(error)) => {
            let cause = JsonFailure::of_older(&error.failure.clone().unwrap_or_default());
            let info = worker::info_of(&error);
            let body = if has_newer_failures {
                JsonFailure::handler_error(&info, "", Some(cause))
            } else {
                cause
            };
            write_handler_error(&info, &body)
        }
        Some(Reply::Response(response)) => match response.variant {
            Some(Variant::CancelOperation(_)) if !is_start => {
                with_status(StatusCode::ACCEPTED, Bytes::new())
            }
            Some(Variant::StartOperation(response)) if is_start => {
                write_start(response.variant, has_newer_failures)
            }
            _ => write_refusal(&worker::empty_outcome()),
        },
    };

    if !response.status().is_success() {
        response.headers_mut().insert(
            "temporal-nexus-failure-source",
            HeaderValue::from_static("worker"),
        );
    }
    response
}

/// The response for a worker's reply to a start request. `has_newer_failures` says that the caller has announced
/// support for Temporal's failures, so that a failure is sent wrapped in an operation error.
#[allow(deprecated)]
fn write_start(started: Option<Started>, has_newer_failures: bool) -> Response<Bytes> {
    let (is_canceled, failure) = match started {
        Some(Started::SyncSuccess(success)) => {
            let mut response = Response::new(Bytes::new());
            *response.body_mut() = content::write(
                &success.payload.unwrap_or_else(content::null),
                response.headers_mut(),
            );
            link::write_header(response.headers_mut(), &success.links);
            return response;
        }
        Some(Started::AsyncSuccess(started)) => {
            let info = OperationInfo {
                token: worker::token_of(&started).into(),
                state: "running".into(),
            };
            let mut response = json(
                StatusCode::CREATED,
                serde_json::to_vec(&info).unwrap_or_default().into(),
            );
            link::write_header(response.headers_mut(), &started.links);
            return response;
        }
        Some(Started::Failure(failure)) => {
            (failure::is_canceled(&failure), JsonFailure::of(&failure))
        }
        Some(Started::OperationError(error)) => (
            error.operation_state == "canceled",
            JsonFailure::of_older(&error.failure.unwrap_or_default()),
        ),
        None => return write_refusal(&worker::empty_outcome()),
    };

    let state = if is_canceled { "canceled" } else { "failed" };
    let failure = if has_newer_failures {
        failure.wrapping(state)
    } else {
        failure
    };
    let mut response = json(StatusCode::FAILED_DEPENDENCY, failure.to_bytes());
    response
        .headers_mut()
        .insert(header::OPERATION_STATE, HeaderValue::from_static(state));
    response
}

/// The response for a handler error. Any other failure is sent with the status of `INTERNAL`.
#[must_use]
pub fn write_refusal(failure: &Failure) -> Response<Bytes> {
    match &failure.failure_info {
        Some(FailureInfo::NexusHandlerFailureInfo(info)) => {
            write_handler_error(info, &JsonFailure::of(failure))
        }
        _ => write_handler_error(
            &failure::handler_info(INTERNAL, None),
            &JsonFailure::of(failure),
        ),
    }
}

fn write_handler_error(info: &NexusHandlerFailureInfo, body: &JsonFailure) -> Response<Bytes> {
    let mut response = json(failure::status_of(&info.r#type), body.to_bytes());
    if let Some(is_retryable) = failure::retry_override(info) {
        let value = HeaderValue::from_static(if is_retryable { "true" } else { "false" });
        response.headers_mut().insert(header::RETRYABLE, value);
    }
    response
}

fn with_status(status: StatusCode, body: Bytes) -> Response<Bytes> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
}

fn json(status: StatusCode, body: Bytes) -> Response<Bytes> {
    let mut response = with_status(status, body);
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(header::JSON));
    response
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::nexus::v1::start_operation_response::{Async, Sync};
    use mainstay_api::temporal::nexus::v1::{self as nexus, StartOperationResponse};

    use super::*;
    use crate::client;

    fn head(path: &str, headers: &[(&str, &str)]) -> Parts {
        let builder = headers
            .iter()
            .fold(http::Request::post(path), |builder, (name, value)| {
                builder.header(*name, *value)
            });
        builder.body(()).unwrap().into_parts().0
    }

    #[test]
    fn a_name_may_contain_a_slash() {
        let expected = Route::Handler(
            Target::Endpoint("e".into()),
            vec!["s".into(), "a/cancel".into()],
        );
        assert_eq!(
            Route::of("/nexus/endpoints/e/services/s/a%2Fcancel"),
            Some(expected)
        );
        assert_eq!(Route::of("/namespaces/n/task-queues/q"), None);
    }

    #[test]
    fn a_worker_does_not_see_the_credentials_of_the_caller() {
        let head = head(
            "/",
            &[
                ("authorization", "Bearer k"),
                ("cookie", "c"),
                ("x-mine", "1"),
            ],
        );
        let (request, _) =
            read_request(&head, &["s".into(), "o".into()], Some(Bytes::new())).unwrap();
        assert_eq!(request.header.keys().collect::<Vec<_>>(), ["x-mine"]);
    }

    #[test]
    #[allow(deprecated)]
    fn a_reply_means_the_same_over_http_as_within_a_cluster() {
        let start = |variant| {
            let variant = Some(Variant::StartOperation(StartOperationResponse { variant }));
            Some(Reply::Response(nexus::Response { variant }))
        };
        let older = nexus::Failure {
            message: "old".into(),
            details: "1".into(),
            ..Default::default()
        };
        let error = |state: &str| nexus::UnsuccessfulOperationError {
            operation_state: state.into(),
            failure: Some(older.clone()),
        };
        let replies = [
            None,
            start(None),
            start(Some(Started::SyncSuccess(Sync::default()))),
            start(Some(Started::AsyncSuccess(Async {
                operation_id: "t".into(),
                ..Async::default()
            }))),
            start(Some(Started::Failure(failure::application(
                "no", "T", false,
            )))),
            start(Some(Started::OperationError(error("failed")))),
            start(Some(Started::OperationError(error("canceled")))),
            Some(Reply::Failure(handler_error("MADE_UP", "no"))),
            Some(Reply::Failure(*unknown_endpoint())),
            Some(Reply::Error(nexus::HandlerError {
                error_type: BAD_REQUEST.into(),
                failure: Some(older.clone()),
                retry_behavior: 1,
            })),
            Some(Reply::Response(nexus::Response {
                variant: Some(Variant::CancelOperation(Default::default())),
            })),
        ];
        let head = head("/", &[(FAILURE_SUPPORT, "true")]);
        for (reply, is_start) in replies
            .iter()
            .flat_map(|reply| [(reply, true), (reply, false)])
        {
            let over_http =
                client::read_response(&write_reply(&head, is_start, reply.clone()), is_start);
            assert_eq!(
                over_http,
                worker::result_of(reply.clone(), is_start),
                "{reply:?}"
            );
        }
    }
}
