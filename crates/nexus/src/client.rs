//! Calls to an external endpoint: a request as HTTP, and what the response means.

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use mainstay_api::log::NexusResult;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::nexus::v1::{Request, request::Variant};
use mainstay_base::limits::NEXUS_TOKEN_SIZE_MAX;
use percent_encoding::utf8_percent_encode;
use serde::Serialize;

use crate::failure::{self, HANDLER_ERROR, JsonFailure, call_error, final_call_error};
use crate::header::{
    self, CALLBACK_PREFIX, FAILURE_SUPPORT, OPERATION_STATE, OPERATION_TOKEN, RETRYABLE,
};
use crate::lenient_json::{self, field, text};
use crate::link::{self, SEGMENT};
use crate::{content, result};

/// The body of a 201 response, with which a handler says that an operation runs asynchronously.
#[derive(Serialize)]
pub(crate) struct OperationInfo {
    pub(crate) token: String,
    pub(crate) state: String,
}

/// The HTTP form of a request to the endpoint at `base`.
///
/// # Errors
/// Why HTTP cannot carry it.
pub fn write_request(base: &str, request: &Request) -> Result<http::Request<Bytes>, String> {
    let mut headers = header::of_user(&request.header)?;

    // The endpoint's URL keeps its query, and loses its fragment.
    let base = base.split('#').next().unwrap_or_default();
    let (base, query) = base.split_once('?').unwrap_or((base, ""));
    let mut query = form_urlencoded::Serializer::new(query.to_owned());

    let (path, body) = match request.variant.as_ref().ok_or("the request is empty")? {
        Variant::StartOperation(start) => {
            for (name, value) in &start.callback_header {
                header::set(&mut headers, &format!("{CALLBACK_PREFIX}{name}"), value)?;
            }
            header::set(&mut headers, FAILURE_SUPPORT, "true")?;
            query.append_pair("callback", &start.callback);
            let body = start
                .payload
                .as_ref()
                .map(|payload| content::write(payload, &mut headers));
            (
                path_of(&start.service, &start.operation)?,
                body.unwrap_or_default(),
            )
        }
        Variant::CancelOperation(cancel) => {
            header::set(&mut headers, OPERATION_TOKEN, &cancel.operation_token)?;
            (
                path_of(&cancel.service, &cancel.operation)? + "/cancel",
                Bytes::new(),
            )
        }
    };

    let query = query.finish();
    let separator = if query.is_empty() { "" } else { "?" };
    post(
        &format!("{}/{path}{separator}{query}", base.trim_end_matches('/')),
        headers,
        body,
    )
}

/// The path of an operation below its endpoint's URL, with both names escaped.
fn path_of(service: &str, operation: &str) -> Result<String, String> {
    // No escape protects these from being resolved, which would leave the endpoint's path.
    if let Some(dots) = [service, operation]
        .into_iter()
        .find(|name| matches!(*name, "." | ".."))
    {
        return Err(format!(
            "a service or operation of an external endpoint cannot be named {dots:?}"
        ));
    }
    Ok(format!(
        "{}/{}",
        utf8_percent_encode(service, SEGMENT),
        utf8_percent_encode(operation, SEGMENT)
    ))
}

/// Builds a POST request. Fails if the URL is invalid.
pub(crate) fn post(
    url: &str,
    headers: http::HeaderMap,
    body: Bytes,
) -> Result<http::Request<Bytes>, String> {
    let mut request = http::Request::new(body);
    *request.uri_mut() = url
        .parse()
        .map_err(|error| format!("invalid URL: {error}"))?;
    *request.method_mut() = Method::POST;
    *request.headers_mut() = headers;
    Ok(request)
}

/// Interprets a handler's response to a start request, or to a cancel request if not `is_start`.
#[must_use]
pub fn read_response(response: &Response<Bytes>, is_start: bool) -> NexusResult {
    let outcome = match (response.status(), is_start) {
        (StatusCode::OK, true) => {
            match content::read(response.headers(), response.body().clone()) {
                Some(payload) => Outcome::Completed(payload),
                None => final_call_error("invalid result content"),
            }
        }
        (StatusCode::CREATED, true) => started(response),
        (StatusCode::FAILED_DEPENDENCY, true) => return result(unsuccessful(response)),
        (StatusCode::ACCEPTED, false) => return result(Outcome::Accepted(true)),
        _ => {
            let outcome = match handler_error_of(response) {
                Ok(error) => failure::outcome_of_handler_error(error),
                Err(message) => call_error(message),
            };
            return result(outcome);
        }
    };

    // Malformed links are dropped, and do not fail the operation.
    let links = link::read_headers(response.headers()).unwrap_or_default();
    NexusResult {
        result: Some(outcome),
        links: link::of_urls(&links),
    }
}

/// The retryable outcome of a response that should have been JSON.
fn not_json(response: &Response<Bytes>) -> Outcome {
    call_error(format!(
        "invalid response content type: {:?}",
        header::text(response.headers(), "content-type")
    ))
}

/// The outcome of a 201 response, whose body has the token of an asynchronous operation. After a malformed response
/// the call is retried, except that a token that is too long fails the operation.
fn started(response: &Response<Bytes>) -> Outcome {
    if !header::is_json(response.headers()) {
        return not_json(response);
    }

    let info = lenient_json::parse(response.body()).and_then(|json| {
        Some(OperationInfo {
            token: text(field(&json, "token"))?,
            state: text(field(&json, "state"))?,
        })
    });
    match info {
        None => call_error(
            "failed to decode operation info from response body: expected an object with token and state",
        ),
        Some(OperationInfo { state, .. }) if state != "running" => call_error(format!(
            "invalid operation state in response info: {state:?}"
        )),
        Some(OperationInfo { token, .. }) => match token.len() {
            0 => call_error("empty operation token in response"),
            1..=NEXUS_TOKEN_SIZE_MAX => Outcome::Started(token),
            length => final_call_error(format!(
                "invalid operation token: length exceeds allowed limit ({length}/{NEXUS_TOKEN_SIZE_MAX})"
            )),
        },
    }
}

/// The failure in a response's body. `None` if the body is not declared as JSON, or is no failure.
fn failure_in(response: &Response<Bytes>) -> Option<JsonFailure> {
    if !header::is_json(response.headers()) {
        return None;
    }
    JsonFailure::parse(response.body())
}

/// The outcome of a 424 response, with which a handler says that the operation has failed or was
/// cancelled.
fn unsuccessful(response: &Response<Bytes>) -> Outcome {
    if !header::is_json(response.headers()) {
        return not_json(response);
    }
    let Some(body) = JsonFailure::parse(response.body()) else {
        return call_error("failed to decode Failure from response body");
    };

    // A state in the body takes precedence over the header.
    let state = match body.operation_state() {
        Some(state) => state.to_owned(),
        None => header::text(response.headers(), OPERATION_STATE).into_owned(),
    };
    let message = body.message.clone();
    failure::outcome_of_state(&state, body.into_operation_failure()).unwrap_or_else(|| {
        call_error(format!(
            "invalid operation state header: {state:?}: {message}"
        ))
    })
}

/// Reads the handler error of a response. Fails with a message if the Nexus specification has no error for
/// its status.
pub(crate) fn handler_error_of(response: &Response<Bytes>) -> Result<Failure, String> {
    let body = failure_in(response);
    let Some(kind) = failure::type_of(response.status()) else {
        let said = body
            .map(|body| format!(": {}", body.message))
            .unwrap_or_default();
        return Err(format!(
            "unexpected response status: \"{}\"{said}",
            response.status()
        ));
    };

    if let Some(body) = &body
        && body.kind() == HANDLER_ERROR
    {
        return Ok(body.to_failure());
    }

    // In the older form, the status and a header describe the error, and the body is its cause.
    let retry_override = header::text(response.headers(), RETRYABLE)
        .to_lowercase()
        .parse()
        .ok();
    let info = failure::handler_info(kind, retry_override);
    let cause = body.map(|body| Box::new(body.to_failure()));
    Ok(Failure {
        cause,
        failure_info: Some(FailureInfo::NexusHandlerFailureInfo(info)),
        ..Failure::default()
    })
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::nexus::v1::StartOperationRequest;

    use super::*;

    fn url(base: &str, service: &str) -> Result<String, String> {
        let (service, operation, callback) = (service.into(), "o".into(), "http://a/b?c".into());
        let start = StartOperationRequest {
            service,
            operation,
            callback,
            ..StartOperationRequest::default()
        };
        let request = Request {
            variant: Some(Variant::StartOperation(start)),
            ..Request::default()
        };
        write_request(base, &request).map(|request| request.uri().to_string())
    }

    #[test]
    fn a_call_stays_below_the_path_of_its_endpoint() {
        let callback = "callback=http%3A%2F%2Fa%2Fb%3Fc";
        assert_eq!(
            url("http://h/x/?k=1", "../s?").unwrap(),
            format!("http://h/x/..%2Fs%3F/o?k=1&{callback}")
        );
        assert!(url("http://h/x", "..").is_err());
    }

    #[test]
    fn a_redirect_is_an_error_that_is_retried() {
        let moved = Response::builder()
            .status(307)
            .header("location", "http://b/")
            .body(Bytes::new())
            .unwrap();
        let expected = call_error("unexpected response status: \"307 Temporary Redirect\"");
        assert_eq!(read_response(&moved, true).result, Some(expected));
    }
}
