//! Payloads as the JSON that they hold.
//!
//! `[1, "two"]` stands for two payloads whose encoding is `json/plain`; `null` for one whose encoding is `binary/null`; and an object
//! with `_protoMessageType` for one whose encoding is `json/protobuf`. Everything else is written, and can always be given, as what
//! it is: an object of `metadata` and `data`.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost_reflect::{DynamicMessage, MapKey, MessageDescriptor, Value as Field};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::compact::compact;
use super::read::is_base64;
use crate::PayloadReading;

const PAYLOAD: &str = "temporal.api.common.v1.Payload";
const PAYLOADS: &str = "temporal.api.common.v1.Payloads";
const ENCODING: &str = "encoding";
const MESSAGE_TYPE: &str = "messageType";
const MESSAGE_TYPE_KEY: &str = "_protoMessageType";
const PLAIN: &[u8] = b"json/plain";
const PROTOBUF: &[u8] = b"json/protobuf";
const NULL: &[u8] = b"binary/null";

/// Which messages have a shorthand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Payload,
    Payloads,
}

impl Kind {
    pub(super) fn of(message: &MessageDescriptor) -> Option<Self> {
        match message.full_name() {
            PAYLOAD => Some(Self::Payload),
            PAYLOADS => Some(Self::Payloads),
            _ => None,
        }
    }
}

/// The JSON that can stand for a payload.
pub(super) enum InlinePayload<'a> {
    /// The payload's data as it is.
    Text(&'a str),
    /// The members of a protobuf message, and the message's type, which is written as one more member.
    Object(Members<'a>, &'a str),
}

impl InlinePayload<'_> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => out.extend_from_slice(text.as_bytes()),
            Self::Object(object, message_type) => {
                // Writing into memory does not fail.
                let Ok(message_type) = serde_json::value::to_raw_value(message_type) else {
                    return;
                };

                let mut object: Members<'_> = object.clone();
                object.insert(MESSAGE_TYPE_KEY.into(), &message_type);
                let text = serde_json::to_string(&object).unwrap_or_default();
                out.extend(compact(&text, None).unwrap_or_else(|_| text.into_bytes()));
            }
        }
    }
}

/// The shorthand of a [`Kind::Payload`], which is the JSON that it holds; `None` if that would lose something.
pub(super) fn inline(payload: &DynamicMessage) -> Option<InlinePayload<'_>> {
    let mut metadata: Option<&Field> = None;
    let mut data: &[u8] = &[];
    for (field, value) in payload.fields() {
        match (field.name(), value) {
            ("metadata", value) => metadata = Some(value),
            ("data", Field::Bytes(bytes)) => data = bytes,
            _ => return None,
        }
    }

    let metadata = metadata?.as_map()?;
    let value = |key: &str| {
        metadata
            .get(&MapKey::String(key.into()))
            .and_then(Field::as_bytes)
    };

    // The number of entries ensures that there is no metadata beyond what the shorthand implies.
    match (value(ENCODING)?.as_ref(), metadata.len()) {
        (NULL, 1) if data.is_empty() => Some(InlinePayload::Text("null")),
        (PLAIN, 1) => Some(InlinePayload::Text(
            serde_json::from_slice::<&RawValue>(data).ok()?.get(),
        )),
        (PROTOBUF, 2) => {
            let message_type = std::str::from_utf8(value(MESSAGE_TYPE)?)
                .ok()
                .filter(|message_type| !message_type.is_empty())?;
            Some(InlinePayload::Object(
                serde_json::from_slice(data).ok()?,
                message_type,
            ))
        }
        _ => None,
    }
}

/// The members of an object, unparsed.
type Members<'a> = BTreeMap<String, &'a RawValue>;

/// Expands the shorthand of a [`Kind::Payload`] to its canonical JSON. `None` if `value` is a payload already.
pub(super) fn expanded(
    value: &RawValue,
    reading: PayloadReading,
    is_map_value: bool,
) -> serde_json::Result<Option<Value>> {
    let text = value.get();
    if text == "null" {
        return Ok(Some(json!({"metadata": {ENCODING: STANDARD.encode(NULL)}})));
    }

    let mut message_type = None;
    if text.starts_with('{') {
        let object: Members<'_> = serde_json::from_str(text)?;
        let is_payload = match reading {
            PayloadReading::Shorthand => looks_like_payload(&object),
            PayloadReading::Either => {
                // No SDK can decode an argument without an encoding, but context propagators write such headers.
                let is_raw = is_map_value && has_only_bytes(&object);
                may_be_payload(&object) && (is_encoded(&object) || is_raw)
            }
            PayloadReading::Full => may_be_payload(&object),
        };
        if is_payload {
            return Ok(None);
        }

        message_type = object
            .get(MESSAGE_TYPE_KEY)
            .and_then(|message_type| string(message_type))
            .filter(|message_type| !message_type.is_empty());
    }

    let data = compact(text, message_type.as_ref().map(|_| MESSAGE_TYPE_KEY))?;
    let metadata = match message_type {
        Some(message_type) => {
            json!({ENCODING: STANDARD.encode(PROTOBUF), MESSAGE_TYPE: STANDARD.encode(message_type)})
        }
        None => json!({ENCODING: STANDARD.encode(PLAIN)}),
    };

    Ok(Some(
        json!({"metadata": metadata, "data": STANDARD.encode(data)}),
    ))
}

/// Whether the value is an object whose metadata name an encoding, whatever else it has.
pub(super) fn has_encoding(value: &RawValue) -> bool {
    member(value, "metadata")
        .and_then(|metadata| member(metadata, ENCODING))
        .is_some()
}

fn member<'a>(object: &'a RawValue, name: &str) -> Option<&'a RawValue> {
    serde_json::from_str::<Members<'a>>(object.get())
        .ok()?
        .remove(name)
}

fn string(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

/// Whether the object has nothing but fields of a payload.
fn may_be_payload(object: &Members<'_>) -> bool {
    object.keys().all(|name| {
        ["metadata", "data", "externalPayloads", "external_payloads"].contains(&name.as_str())
    })
}

/// Whether the object refers to external storage, or has an encoding and perhaps data, both in base64. An application's
/// own object such as `{"data": 1}` has neither.
fn is_encoded(object: &Members<'_>) -> bool {
    if object.keys().any(|name| name.starts_with("external")) {
        return true;
    }

    let encoding = object
        .get("metadata")
        .and_then(|metadata| member(metadata, ENCODING));
    let data = object.get("data").filter(|data| data.get() != "null");
    encoding.is_some_and(is_bytes) && data.copied().is_none_or(is_bytes)
}

/// Whether the data and the metadata are in base64, as far as the object has them.
fn has_only_bytes(object: &Members<'_>) -> bool {
    let given = |name: &str| object.get(name).copied().filter(|raw| raw.get() != "null");
    let is_map_of_bytes = |metadata: &RawValue| {
        serde_json::from_str::<Members<'_>>(metadata.get())
            .is_ok_and(|members| members.values().copied().all(is_bytes))
    };

    given("data").is_none_or(is_bytes) && given("metadata").is_none_or(is_map_of_bytes)
}

fn is_bytes(value: &RawValue) -> bool {
    string(value).is_some_and(|text| is_base64(&text))
}

/// Whether the object has exactly metadata with an encoding, and data unless the encoding needs none, all in base64.
fn looks_like_payload(object: &Members<'_>) -> bool {
    let metadata = object
        .get("metadata")
        .and_then(|metadata| serde_json::from_str::<Members<'_>>(metadata.get()).ok());
    let Some(metadata) = metadata else {
        return false;
    };
    let Some(encoding) = metadata.get(ENCODING) else {
        return false;
    };

    let has_valid_data = match object.get("data") {
        Some(data) => object.len() == 2 && is_bytes(data),
        None => object.len() == 1 && string(encoding) == Some(STANDARD.encode(NULL)),
    };
    metadata.values().copied().all(is_bytes) && has_valid_data
}
