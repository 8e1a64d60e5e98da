//! Conversion of messages to canonical proto3 JSON by their descriptors, and rendering of such JSON.
//!
//! So an event that is new in the API is shown without new code here. Only payloads, durations and a few wrapper
//! messages are treated specially.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use maud::{Markup, html};
use prost_reflect::{DescriptorPool, DynamicMessage, SerializeOptions};
use serde_json::{Map, Value};

use crate::format::{duration, sentence_case};
use crate::payload::{self, PayloadView};

/// How many levels of a message are rendered. A failure's chain of causes may be long.
const DEPTH_MAX: usize = 24;
/// The suffixes by which a field's name shows that it is a duration.
const DURATION_SUFFIXES: [&str; 4] = ["Timeout", "Interval", "Backoff", "Delay"];

static POOL: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(mainstay_api::DESCRIPTOR_SET).unwrap_or_default());

/// An encoded message as JSON; null if it is not of that type.
pub fn of(type_name: &str, encoded: &[u8]) -> Value {
    let message = POOL
        .get_message_by_name(type_name)
        .and_then(|descriptor| DynamicMessage::decode(descriptor, encoded).ok());
    let options = SerializeOptions::new().stringify_64_bit_integers(true);
    message
        .and_then(|message| {
            message
                .serialize_with_options(serde_json::value::Serializer, &options)
                .ok()
        })
        .unwrap_or_default()
}

/// Parses proto JSON as the message `M`, whose full protobuf name is `type_name`.
pub fn parse<M: prost::Message + Default>(
    type_name: &str,
    text: &str,
) -> Result<M, serde_json::Error> {
    use serde::de::Error;

    let descriptor = POOL
        .get_message_by_name(type_name)
        .ok_or_else(|| serde_json::Error::custom("unknown message type"))?;
    let message = DynamicMessage::deserialize(descriptor, serde_json::from_str::<Value>(text)?)?;
    message.transcode_to().map_err(serde_json::Error::custom)
}

/// Renders any JSON value.
pub fn any(value: &Value) -> Markup {
    render(value, 0)
}

/// Renders the fields of an object as a definition list, and any other value as nothing.
pub fn fields(value: &Value) -> Markup {
    html! { @if let Some(object) = value.as_object() { (definitions(object, 0)) } }
}

/// Renders the fields of an object that are not empty.
fn definitions(object: &Map<String, Value>, depth: usize) -> Markup {
    html! {
        dl.fields {
            @for (name, value) in object.iter().filter(|(_, value)| !is_empty(value)) {
                dt { (sentence_case(name)) }
                @match value.as_str().filter(|_| DURATION_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))) {
                    Some(text) => dd { span.value { (duration(text)) } },
                    None => dd { (render(value, depth)) },
                }
            }
        }
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(object) => object.is_empty(),
        _ => false,
    }
}

/// Renders a value that is nested `depth` levels deep.
fn render(value: &Value, depth: usize) -> Markup {
    if depth > DEPTH_MAX {
        return html! { span.muted { "… see JSON" } };
    }

    match value {
        Value::Object(object) => match payload_of(object) {
            Some(payload) => payload.markup(),
            // Wrappers such as `Payloads` and `WorkflowType` are shown as their only field.
            None if object.contains_key("payloads") && object.len() == 1 => {
                render(&object["payloads"], depth)
            }
            None if object.contains_key("name") && object.len() == 1 => {
                render(&object["name"], depth)
            }
            None => definitions(object, depth + 1),
        },
        Value::Array(items) => {
            html! { @for element in items { div.item { (render(element, depth + 1)) } } }
        }
        Value::String(text) if text.contains('\n') => html! { pre.trace { (text) } },
        Value::String(text) => html! { span.value { (text) } },
        other => html! { span.value { (other.to_string()) } },
    }
}

/// Decodes an object as a payload; `None` if it has no `metadata.encoding`.
pub fn payload_of(object: &Map<String, Value>) -> Option<PayloadView> {
    let metadata = object.get("metadata")?.as_object()?;
    let decode_base64 = |value: &Value| value.as_str().and_then(|text| STANDARD.decode(text).ok());
    let encoding = decode_base64(metadata.get("encoding")?)?;
    let data = object
        .get("data")
        .and_then(decode_base64)
        .unwrap_or_default();

    let json = || Value::Object(object.clone()).to_string();
    Some(payload::read(
        &String::from_utf8_lossy(&encoding),
        &data,
        json,
    ))
}

/// The value at a path of field names; null if there is none.
pub fn at<'a>(value: &'a Value, path: &[&str]) -> &'a Value {
    path.iter().fold(value, |value, name| {
        value.get(*name).unwrap_or(&Value::Null)
    })
}

/// The text at a path; empty if there is none.
pub fn text<'a>(value: &'a Value, path: &[&str]) -> &'a str {
    at(value, path).as_str().unwrap_or_default()
}

/// The integer at a path; 0 if there is none. Proto JSON writes 64-bit integers as strings.
pub fn integer(value: &Value, path: &[&str]) -> i64 {
    match at(value, path) {
        Value::String(text) => text.parse().unwrap_or_default(),
        other => other.as_i64().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::common::v1::{Payload, Payloads};
    use mainstay_api::temporal::failure::v1::Failure;
    use prost::Message;

    use super::*;

    #[test]
    fn a_message_is_shown_with_its_payloads_and_causes() {
        let cause = Failure {
            message: "<b>inner</b>".into(),
            stack_trace: "a\nb".into(),
            ..Failure::default()
        };
        let failure = Failure {
            message: "outer".into(),
            cause: Some(Box::new(cause)),
            ..Failure::default()
        };
        let value = of("temporal.api.failure.v1.Failure", &failure.encode_to_vec());
        assert_eq!(text(&value, &["cause", "message"]), "<b>inner</b>");
        let page = fields(&value).into_string();
        assert!(
            page.contains("&lt;b&gt;inner") && page.contains("<pre class=\"trace\">"),
            "{page}"
        );

        let metadata = [("encoding".to_owned(), "json/plain".into())].into();
        let payload = Payload {
            metadata,
            data: "{\"a\":1}".into(),
            ..Payload::default()
        };
        let payloads = Payloads {
            payloads: vec![payload],
        };
        let value = of("temporal.api.common.v1.Payloads", &payloads.encode_to_vec());
        assert!(
            fields(&value).into_string().contains("&quot;a&quot;: 1"),
            "{value}"
        );
    }

    #[test]
    fn what_is_no_message_is_null() {
        assert_eq!(of("temporal.api.failure.v1.Failure", b"\xff"), Value::Null);
        assert_eq!(of("no.such.Message", b""), Value::Null);
    }
}
