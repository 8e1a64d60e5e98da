//! Which of the JSON dialects a caller speaks.
//!
//! Temporal's HTTP API writes payloads as the JSON that they hold ("shorthand"); its web interface, which uses the paths below
//! `/api/v1`, wants them as they are. Either can be had on either path, by the query or by `Accept`.

use http::HeaderMap;
use http::header::{ACCEPT, CONTENT_TYPE};

/// The paths of the web interface.
const API_V1: &str = "/api/v1/";

/// How answers are written, and how requests are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dialect {
    /// Whether answers are indented.
    pub pretty: bool,
    /// Payloads are written as the JSON that they hold, where they hold some.
    pub shorthand: bool,
    /// How the payloads of a request are read.
    pub reading: PayloadReading,
}

/// Decides whether an object in the place of a payload is a full payload, or the JSON that the payload holds. Values
/// other than objects are always that JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PayloadReading {
    /// It is a full payload only if it has exactly an encoding and data, as on Temporal's gateway.
    Shorthand,
    /// It is also a full payload if it has an encoding and no data, or refers to external storage. The value of a
    /// map needs no encoding. So what the web interface has read in full can be sent back.
    Either,
    /// It is a full payload if it has no other fields than a payload's.
    #[default]
    Full,
}

impl Dialect {
    /// The dialect that a request asks for. The query wins over the headers, which win over the path.
    ///
    /// "Shorthand" writes a payload as the JSON that it holds. `shorthand` is for the response, and follows `Accept`;
    /// `reading` is for the request's body, and follows `Content-Type`.
    pub fn of(path: &str, query: &str, headers: &HeaderMap) -> Self {
        let path_uses_shorthand = !path.starts_with(API_V1);
        let mut dialect = Self {
            pretty: false,
            shorthand: path_uses_shorthand,
            reading: if path_uses_shorthand {
                PayloadReading::Shorthand
            } else {
                PayloadReading::Either
            },
        };

        let text = |name| {
            headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };

        for suffix in suffixes(text(ACCEPT)) {
            match suffix {
                "pretty" => dialect.pretty = true,
                "no-payload-shorthand" => dialect.shorthand = false,
                "payload-shorthand" => dialect.shorthand = true,
                _ => {}
            }
        }

        for suffix in suffixes(text(CONTENT_TYPE)) {
            match suffix {
                "no-payload-shorthand" => dialect.reading = PayloadReading::Full,
                "payload-shorthand" => dialect.reading = PayloadReading::Shorthand,
                _ => {}
            }
        }

        for (name, _) in form_urlencoded::parse(query.as_bytes()) {
            match name.as_ref() {
                "pretty" => dialect.pretty = true,
                "noPayloadShorthand" => dialect.shorthand = false,
                "payloadShorthand" => {
                    dialect.shorthand = true;
                    dialect.reading = PayloadReading::Shorthand;
                }
                _ => {}
            }
        }

        dialect
    }
}

/// The `+` suffixes of the first media type that begins with `application/json`.
fn suffixes(media_types: &str) -> impl Iterator<Item = &str> {
    let mut types = media_types
        .split(',')
        .map(|text| text.split(';').next().unwrap_or_default().trim());
    types
        .find_map(|text| text.strip_prefix("application/json"))
        .into_iter()
        .flat_map(|rest| rest.split('+'))
        .skip(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(path: &str, query: &str, accept: &'static str) -> (bool, bool) {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, http::HeaderValue::from_static(accept));
        let dialect = Dialect::of(path, query, &headers);
        (dialect.pretty, dialect.shorthand)
    }

    #[test]
    fn path_then_accept_then_query() {
        assert_eq!(of("/namespaces", "", "*/*"), (false, true));
        assert_eq!(of("/api/v1/namespaces", "", ""), (false, false));
        assert_eq!(
            of("/api/v1/namespaces", "payloadShorthand", ""),
            (false, true)
        );
        assert_eq!(
            of("/namespaces", "", "application/json+pretty"),
            (true, true)
        );
        assert_eq!(
            of(
                "/namespaces",
                "",
                "text/html, application/json+pretty+no-payload-shorthand;q=1"
            ),
            (true, false)
        );
        assert_eq!(
            of(
                "/namespaces",
                "a=b&pretty&noPayloadShorthand=",
                "application/json"
            ),
            (true, false)
        );
    }

    #[test]
    fn a_content_type_says_how_the_body_is_read() {
        let mut headers = HeaderMap::new();
        assert_eq!(
            Dialect::of("/namespaces", "", &headers).reading,
            PayloadReading::Shorthand
        );
        assert_eq!(
            Dialect::of("/api/v1/namespaces", "", &headers).reading,
            PayloadReading::Either
        );
        headers.insert(
            CONTENT_TYPE,
            http::HeaderValue::from_static("application/json+no-payload-shorthand"),
        );
        assert_eq!(
            Dialect::of("/namespaces", "", &headers).reading,
            PayloadReading::Full
        );
    }
}
