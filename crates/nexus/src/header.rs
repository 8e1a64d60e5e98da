//! Names and values of HTTP headers.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};

pub const REQUEST_ID: &str = "nexus-request-id";
pub const REQUEST_TIMEOUT: &str = "request-timeout";
pub const OPERATION_TIMEOUT: &str = "operation-timeout";
pub const LINK: &str = "nexus-link";
pub const OPERATION_TOKEN: &str = "nexus-operation-token";
/// Holds a completion token.
pub const CALLBACK_TOKEN: &str = "temporal-callback-token";
pub const USER_AGENT: &str = "user-agent";
/// The user agent by which handlers recognize Temporal's server.
pub const SERVER_AGENT: &str = "temporalio/server";
pub(crate) const OPERATION_STATE: &str = "nexus-operation-state";
pub(crate) const RETRYABLE: &str = "nexus-request-retryable";
/// Says that the caller reads failures in the newer form.
pub(crate) const FAILURE_SUPPORT: &str = "temporal-nexus-failure-support";
/// The prefix of the headers that a handler is to send back with its completion.
pub(crate) const CALLBACK_PREFIX: &str = "nexus-callback-";
pub(crate) const CONTENT_PREFIX: &str = "content-";
pub(crate) const JSON: &str = "application/json";

/// Headers of one connection. They are neither sent for a user nor shown to a worker.
const HOP_BY_HOP: [&str; 10] = [
    "connection",
    "expect",
    "host",
    "keep-alive",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

pub(crate) fn is_hop_by_hop(name: &str) -> bool {
    HOP_BY_HOP.contains(&name)
}

/// The first value of a header; empty if there is none.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Cow<'a, str> {
    headers
        .get(name)
        .map(|value| String::from_utf8_lossy(value.as_bytes()))
        .unwrap_or_default()
}

/// Sets a header. Fails, with a message that does not quote the value, if HTTP does not allow it.
pub(crate) fn set(headers: &mut HeaderMap, name: &str, value: &str) -> Result<(), String> {
    let invalid = || format!("header {name:?} has a name or value that HTTP does not allow");
    let name = HeaderName::try_from(name).map_err(|_| invalid())?;
    // Only as bytes may a value have other characters than ASCII.
    let value = HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?;
    headers
        .try_insert(name, value)
        .map(drop)
        .map_err(|_| invalid())
}

/// The headers that a user has given, without those that describe the connection or the body.
pub(crate) fn of_user(given: &BTreeMap<String, String>) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    for (name, value) in given {
        // Names that came with an imported history, or with an update that a worker has quoted, may have any case.
        let name = name.to_ascii_lowercase();
        if !is_hop_by_hop(&name) && !name.starts_with(CONTENT_PREFIX) {
            set(&mut headers, &name, value)?;
        }
    }
    Ok(headers)
}

/// Whether a body is declared as JSON.
pub(crate) fn is_json(headers: &HeaderMap) -> bool {
    text(headers, "content-type")
        .split(';')
        .next()
        .is_some_and(|kind| kind.trim().eq_ignore_ascii_case(JSON))
}

/// Formats a timeout as the Nexus specification writes it, in whole milliseconds.
#[must_use]
pub fn write_timeout(timeout: Duration) -> String {
    format!("{}ms", timeout.as_millis())
}

/// Parses a timeout such as `500ms`, `5s` or `1.5m`.
#[must_use]
pub fn read_timeout(text: &str) -> Option<Duration> {
    let unit_start = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = text.split_at(unit_start);
    let seconds_per_unit = match unit {
        "ms" => 0.001,
        "s" => 1.0,
        "m" => 60.0,
        _ => return None,
    };
    Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds_per_unit).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_have_a_number_and_a_unit() {
        let millis = |text| read_timeout(text).map(|timeout| timeout.as_millis());
        assert_eq!(
            [millis("500ms"), millis("5s"), millis("1.5m")],
            [Some(500), Some(5_000), Some(90_000)]
        );
        for wrong in [
            "",
            "5",
            "s",
            "-1s",
            "1h",
            "1..2s",
            "1e9s",
            "99999999999999999999999m",
            "é",
        ] {
            assert_eq!(millis(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_user_cannot_change_the_framing_of_a_request() {
        let given =
            |name: &str, value: &str| of_user(&[(name.to_owned(), value.to_owned())].into());
        for name in ["host", "Host", "transfer-encoding", "Content-Length"] {
            assert!(given(name, "1").unwrap().is_empty(), "{name}");
        }
        assert!(given("a", "b\r\nhost: c").is_err() && given("a b", "c").is_err());
    }
}
