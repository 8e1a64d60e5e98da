//! Completions over HTTP: what a callback is sent when its workflow has ended, and how such a request is read.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::{HeaderMap, Response};
use jiff::Timestamp;
use jiff::fmt::rfc2822::{DateTimeParser, DateTimePrinter};
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{NexusCompletion, NexusResult};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;

use crate::failure::{self, JsonFailure};
use crate::header::{self, OPERATION_STATE, OPERATION_TOKEN};
use crate::server::{Refusal, bad_request, check_token};
use crate::{client, content, link};

/// The name of a completion in the audit log.
pub const AUDIT_METHOD: &str = "CompleteNexusOperation";
/// Why a completion is refused whose token this cluster has not signed.
pub const INVALID_TOKEN: &str = "invalid callback token";

const START_TIME: &str = "nexus-operation-start-time";
const CLOSE_TIME: &str = "nexus-operation-close-time";

/// Builds the request that delivers a completion to a callback's URL. `given` has the callback's own
/// headers, and `close_ns` is when the workflow closed.
///
/// # Errors
/// Why HTTP cannot carry it.
pub fn write_request(
    url: &str,
    given: &BTreeMap<String, String>,
    completion: &NexusCompletion,
    close_ns: i64,
) -> Result<http::Request<Bytes>, String> {
    let mut headers = header::of_user(given)?;
    let outcome = completion
        .outcome
        .as_ref()
        .ok_or("the workflow has no outcome")?;

    let (state, body) = match &outcome.result {
        Some(Outcome::Completed(payload)) => ("succeeded", content::write(payload, &mut headers)),
        Some(Outcome::Failed(failure)) => ("failed", JsonFailure::of(failure).to_bytes()),
        Some(Outcome::Canceled(failure)) => ("canceled", JsonFailure::of(failure).to_bytes()),
        _ => return Err("the workflow has no outcome".into()),
    };
    if state != "succeeded" {
        header::set(&mut headers, "content-type", header::JSON)?;
    }

    // The start time is an HTTP date, and the close time is RFC 3339 with milliseconds.
    let time = |ns: i64| Timestamp::from_nanosecond(ns.into()).map_err(|error| error.to_string());
    let started = DateTimePrinter::new().timestamp_to_rfc9110_string(&time(completion.started_ns)?);
    header::set(
        &mut headers,
        START_TIME,
        &started.map_err(|error| error.to_string())?,
    )?;
    header::set(&mut headers, CLOSE_TIME, &format!("{:.3}", time(close_ns)?))?;

    header::set(&mut headers, OPERATION_STATE, state)?;
    header::set(&mut headers, header::USER_AGENT, header::SERVER_AGENT)?;
    let links: Vec<_> = outcome.links.iter().filter_map(link::to_url).collect();
    link::write_header(&mut headers, &links);

    client::post(url, headers, body)
}

/// Interprets the response to a completion: it was accepted, is retried, or has failed for good.
#[must_use]
pub fn read_response(response: &Response<Bytes>) -> Outcome {
    if response.status().is_success() {
        return Outcome::Accepted(true);
    }
    match client::handler_error_of(response) {
        Ok(error) => refused(&error),
        Err(message) => undelivered(message),
    }
}

/// The outcome of a callback that got no usable response, and is retried.
#[must_use]
pub fn undelivered(why: impl Into<String>) -> Outcome {
    Outcome::Retryable(failure::application(why, "", false))
}

/// The outcome of a callback that was refused with this error. It is retried unless that is a handler
/// error which is not retryable.
#[must_use]
pub fn refused(error: &Failure) -> Outcome {
    let Some(FailureInfo::NexusHandlerFailureInfo(info)) = &error.failure_info else {
        return undelivered(&error.message);
    };

    let separator = if error.message.is_empty() { "" } else { ": " };
    let text = format!(
        "handler error ({}){separator}{}",
        info.r#type, error.message
    );
    if failure::is_retryable(info) {
        undelivered(text)
    } else {
        Outcome::Failed(failure::application(text, "", true))
    }
}

/// The completion token of a request; empty if it has none.
#[must_use]
pub fn token_of(headers: &HeaderMap) -> String {
    header::text(headers, header::CALLBACK_TOKEN).into_owned()
}

/// Reads a completion. `body`: none if it is too large.
///
/// # Errors
/// If it is malformed.
pub fn read_request(headers: &HeaderMap, body: Option<Bytes>) -> Result<NexusCompletion, Refusal> {
    let started = match header::text(headers, START_TIME).as_ref() {
        "" => Timestamp::UNIX_EPOCH,
        text => http_date(text)
            .ok_or_else(|| bad_request("failed to parse operation start time header"))?,
    };

    // The close time is only validated.
    let closed = header::text(headers, CLOSE_TIME);
    if !closed.is_empty() && closed.parse::<Timestamp>().is_err() {
        return Err(bad_request("failed to parse operation close time header"));
    }

    let links = link::read_headers(headers)
        .ok_or_else(|| bad_request("failed to decode links from request headers"))?;
    let token = header::text(headers, OPERATION_TOKEN).into_owned();
    check_token(&token).map_err(bad_request)?;

    let outcome = NexusResult {
        result: Some(read_outcome(headers, body)?),
        links: link::of_urls(&links),
    };
    let started_ns = i64::try_from(started.as_nanosecond())
        .unwrap_or_default()
        .max(0);
    Ok(NexusCompletion {
        outcome: Some(outcome),
        token,
        started_ns,
    })
}

/// Parses a date in any of the three forms that HTTP has. The weekday is not compared with the date.
fn http_date(text: &str) -> Option<Timestamp> {
    let obsolete = |form: &&str| {
        let time = jiff::civil::DateTime::strptime(form, text.split_once(' ')?.1).ok()?;
        jiff::tz::Offset::UTC.to_timestamp(time).ok()
    };
    let usual = DateTimeParser::new()
        .relaxed_weekday(true)
        .parse_timestamp(text)
        .ok();
    usual.or_else(|| ["%d-%b-%y %T GMT", "%b %e %T %Y"].iter().find_map(obsolete))
}

/// Reads the result or the failure of a completion, as its state header says.
fn read_outcome(headers: &HeaderMap, body: Option<Bytes>) -> Result<Outcome, Refusal> {
    let state = header::text(headers, OPERATION_STATE);
    let unknown = || bad_request(format!("invalid request operation state: {state:?}"));
    match state.as_ref() {
        "succeeded" => {
            let payload = body.and_then(|body| content::read(headers, body));
            payload
                .map(Outcome::Completed)
                .ok_or_else(|| bad_request("invalid result content"))
        }
        "failed" | "canceled" if !header::is_json(headers) => Err(bad_request(format!(
            "invalid request content type: {:?}",
            header::text(headers, "content-type")
        ))),
        "failed" | "canceled" => {
            let failure = body
                .and_then(|body| JsonFailure::parse(&body))
                .ok_or_else(|| bad_request("failed to decode Failure from request body"))?;
            failure::outcome_of_state(&state, failure.into_operation_failure()).ok_or_else(unknown)
        }
        _ => Err(unknown()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completion_arrives_as_it_was_sent() {
        let given = [(OPERATION_TOKEN.to_owned(), "é".to_owned())].into();
        let canceled = failure::outcome_of_state("canceled", Failure::default()).unwrap();
        for outcome in [
            Outcome::Completed(content::null()),
            Outcome::Failed(failure::application("no", "T", true)),
            canceled,
        ] {
            let outcome = Some(crate::result(outcome));
            let sent = NexusCompletion {
                outcome,
                token: "é".into(),
                started_ns: 1_700_000_000_000_000_000,
            };
            let (head, body) = write_request("http://a/cb", &given, &sent, 1)
                .unwrap()
                .into_parts();
            assert_eq!(read_request(&head.headers, Some(body)), Ok(sent));
        }
    }
}
