//! Payloads as HTTP bodies. The common encodings have content types that any Nexus SDK reads; all others travel as the payload message.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::HeaderMap;
use mainstay_api::temporal::common::v1::Payload;
use prost::Message;

use crate::header::{self, CONTENT_PREFIX, JSON};

const ENCODING: &str = "encoding";
const MESSAGE_TYPE: &str = "messageType";
const NULL: &str = "binary/null";
/// The encoding of a payload whose content type is not known here. Its other metadata are the content
/// headers, without their prefix.
const UNKNOWN: &str = "unknown/nexus-content";
/// The content type of a body that is an encoded `Payload` message.
const WHOLE_PAYLOAD: &str = "application/x-temporal-payload";
const BYTES: &str = "application/octet-stream";
const PROTOBUF: &str = "application/x-protobuf";

/// Builds a payload with this encoding. `message_type` is empty unless the data are a protobuf message.
pub(crate) fn payload(encoding: &'static str, message_type: &str, data: Bytes) -> Payload {
    let mut metadata =
        BTreeMap::from([(ENCODING.to_owned(), Bytes::from_static(encoding.as_bytes()))]);
    if !message_type.is_empty() {
        metadata.insert(
            MESSAGE_TYPE.into(),
            Bytes::copy_from_slice(message_type.as_bytes()),
        );
    }
    Payload {
        metadata,
        data,
        ..Payload::default()
    }
}

/// The payload that stands for a missing input or result.
#[must_use]
pub fn null() -> Payload {
    payload(NULL, "", Bytes::new())
}

/// One value of a payload's metadata. `None` if it is missing or not UTF-8.
pub(crate) fn metadata<'a>(payload: &'a Payload, key: &str) -> Option<&'a str> {
    payload
        .metadata
        .get(key)
        .and_then(|value| str::from_utf8(value).ok())
}

/// Adds the content headers of a payload, and returns the body.
pub(crate) fn write(payload: &Payload, headers: &mut HeaderMap) -> Bytes {
    if let Some(content) = content_headers(payload) {
        headers.extend(content);
        return payload.data.clone();
    }

    headers.insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static(WHOLE_PAYLOAD),
    );
    payload.encode_to_vec().into()
}

/// The headers that describe a payload whose data are sent as the body. `None` if headers cannot
/// express all that the payload has.
fn content_headers(payload: &Payload) -> Option<HeaderMap> {
    if !payload.external_payloads.is_empty() {
        return None;
    }

    let is_name = |name: &&str| {
        name.chars()
            .all(|c| c.is_ascii_alphanumeric() || "._".contains(c))
    };
    let message_type = metadata(payload, MESSAGE_TYPE).filter(is_name);
    let encoding = metadata(payload, ENCODING)?;

    // The count of entries ensures that the content type leaves out no metadata.
    let mut headers = HeaderMap::new();
    let content_type = match (encoding, message_type, payload.metadata.len()) {
        (NULL, _, 1) if payload.data.is_empty() => return Some(headers),
        ("json/plain", _, 1) => JSON.to_owned(),
        ("binary/plain", _, 1) => BYTES.to_owned(),
        ("json/protobuf", Some(name), 2) => {
            format!("{JSON}; format=protobuf; message-type=\"{name}\"")
        }
        ("binary/protobuf", Some(name), 2) => format!("{PROTOBUF}; message-type=\"{name}\""),
        // The payload was read from a body of an unknown content type. Its other metadata are the content headers.
        (UNKNOWN, ..) => {
            for key in payload.metadata.keys() {
                if key == ENCODING || key.eq_ignore_ascii_case("length") {
                    continue;
                }
                let value = metadata(payload, key)?;
                header::set(&mut headers, &format!("{CONTENT_PREFIX}{key}"), value).ok()?;
            }
            return Some(headers);
        }
        _ => return None,
    };

    header::set(&mut headers, "content-type", &content_type).ok()?;
    Some(headers)
}

/// Converts a body and its content headers into a payload. `None` if it claims to be an encoded `Payload` message, and
/// is malformed or exceeds the limits of decoding.
pub(crate) fn read(headers: &HeaderMap, body: Bytes) -> Option<Payload> {
    let content_headers = headers
        .iter()
        .filter_map(|(name, value)| Some((name.as_str().strip_prefix(CONTENT_PREFIX)?, value)));
    let content: BTreeMap<String, Bytes> = content_headers
        .filter(|(key, _)| !["length", ENCODING].contains(key))
        .map(|(key, value)| (key.to_owned(), Bytes::copy_from_slice(value.as_bytes())))
        .collect();

    let content_type = header::text(headers, "content-type");
    let mut parts = content_type.split(';').map(str::trim);
    let media_type = parts.next().unwrap_or_default().to_ascii_lowercase();
    let parameters = parts
        .filter(|part| !part.is_empty())
        .map(|part| part.split_once('=').unwrap_or((part, "")));
    let parameters: BTreeMap<String, &str> = parameters
        .map(|(key, value)| {
            (
                key.trim().to_ascii_lowercase(),
                value.trim().trim_matches('"'),
            )
        })
        .collect();
    let format = parameters.get("format").copied();
    let message_type = parameters.get("message-type").copied();

    // `content` has the `content-*` headers without their prefix, except `content-length` and `content-encoding`,
    // which are dropped. A known encoding fits only if `content-type` is the one header left, and has no parameter that
    // would be lost. The exception is `WHOLE_PAYLOAD`, whose parameters are ignored.
    let decoded = match (
        media_type.as_str(),
        content.len(),
        parameters.len(),
        message_type,
    ) {
        (_, 0, ..) if body.is_empty() => null(),
        (WHOLE_PAYLOAD, 1, ..) => mainstay_api::wire::decode_limited(body).ok()?,
        (JSON, 1, 0, _) => payload("json/plain", "", body),
        (BYTES, 1, 0, _) => payload("binary/plain", "", body),
        (JSON, 1, 2, Some(name)) if format == Some("protobuf") => {
            payload("json/protobuf", name, body)
        }
        (PROTOBUF, 1, 1, Some(name)) => payload("binary/protobuf", name, body),
        _ => {
            let mut unknown = payload(UNKNOWN, "", body);
            unknown.metadata.extend(content);
            unknown
        }
    };
    Some(decoded)
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_payload_arrives_as_it_was_sent(
            encoding in "json/plain|json/protobuf|binary/plain|binary/protobuf|binary/null|binary/encrypted",
            more in btree_map("messageType|key", "[a.\"; \n]{1,4}", 0..3),
            data in vec(any::<u8>(), 0..4),
        ) {
            let metadata = more.into_iter().chain([(ENCODING.into(), encoding)]).map(|(key, value)| (key, value.into()));
            let sent = Payload { metadata: metadata.collect(), data: data.into(), ..Payload::default() };
            let mut headers = HeaderMap::new();
            let body = write(&sent, &mut headers);
            prop_assert_eq!(read(&headers, body), Some(sent));
        }
    }

    #[test]
    fn a_payload_cannot_set_the_length_of_a_body() {
        let mut sent = payload(UNKNOWN, "", Bytes::from_static(b"abc"));
        sent.metadata
            .insert("Length".into(), Bytes::from_static(b"1"));
        let mut headers = HeaderMap::new();
        write(&sent, &mut headers);
        assert!(headers.is_empty());
    }
}
