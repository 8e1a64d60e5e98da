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
    /// With the type of its message added.
    Object(Members<'a>, &'a str),
}

impl InlinePayload<'_> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => out.extend_from_slice(text.as_bytes()),
            Self::Object(object, kind) => {
                // Writing into memory does not fail.
                let Ok(kind) = serde_json::value::to_raw_value(kind) else {
                    return;
                };
                let mut object: Members<'_> = object.clone();
                object.insert(MESSAGE_TYPE_KEY.into(), &kind);
                let text = serde_json::to_string(&object).unwrap_or_default();
                out.extend(compact(&text, None).unwrap_or_else(|_| text.into_bytes()));
            }
        }
    }
}

/// What a message of [`Kind::Payload`] holds; none if the shorthand would lose something.
pub(super) fn inline(payload: &DynamicMessage) -> Option<InlinePayload<'_>> {
    let (mut metadata, mut data): (Option<&Field>, &[u8]) = (None, &[]);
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
    match (value(ENCODING)?.as_ref(), metadata.len()) {
        (NULL, 1) if data.is_empty() => Some(InlinePayload::Text("null")),
        (PLAIN, 1) => Some(InlinePayload::Text(
            serde_json::from_slice::<&RawValue>(data).ok()?.get(),
        )),
        (PROTOBUF, 2) => {
            let kind = std::str::from_utf8(value(MESSAGE_TYPE)?)
                .ok()
                .filter(|kind| !kind.is_empty())?;
            Some(InlinePayload::Object(
                serde_json::from_slice(data).ok()?,
                kind,
            ))
        }
        _ => None,
    }
}

/// The members of an object, unparsed.
type Members<'a> = BTreeMap<String, &'a RawValue>;

/// The canonical JSON of a [`Kind::Payload`] that is given as shorthand; none if it is given as what it is. `eager` takes every value for
/// what the payload shall hold that does not look exactly like a payload; otherwise every object is a payload that has no other fields than
/// one.
pub(super) fn expanded(value: &RawValue, eager: bool) -> serde_json::Result<Option<Value>> {
    let text = value.get();
    if text == "null" {
        return Ok(Some(json!({"metadata": {ENCODING: STANDARD.encode(NULL)}})));
    }
    let mut kind = None;
    if text.starts_with('{') {
        let object: Members<'_> = serde_json::from_str(text)?;
        if if eager {
            looks_like_payload(&object)
        } else {
            may_be_payload(&object)
        } {
            return Ok(None);
        }
        kind = object
            .get(MESSAGE_TYPE_KEY)
            .and_then(|kind| string(kind))
            .filter(|kind| !kind.is_empty());
    }
    let data = compact(text, kind.as_ref().map(|_| MESSAGE_TYPE_KEY))?;
    let metadata = match kind {
        Some(kind) => {
            json!({ENCODING: STANDARD.encode(PROTOBUF), MESSAGE_TYPE: STANDARD.encode(kind)})
        }
        None => json!({ENCODING: STANDARD.encode(PLAIN)}),
    };
    Ok(Some(
        json!({"metadata": metadata, "data": STANDARD.encode(data)}),
    ))
}

/// An object whose metadata name an encoding, whatever else it has.
pub(super) fn has_encoding(value: &RawValue) -> bool {
    fn member<'a>(object: &'a RawValue, name: &str) -> Option<&'a RawValue> {
        serde_json::from_str::<Members<'a>>(object.get())
            .ok()?
            .remove(name)
    }
    member(value, "metadata")
        .and_then(|metadata| member(metadata, ENCODING))
        .is_some()
}

fn string(value: &RawValue) -> Option<String> {
    serde_json::from_str(value.get()).ok()
}

/// An object of nothing but fields of a payload.
fn may_be_payload(object: &Members<'_>) -> bool {
    object.keys().all(|name| {
        ["metadata", "data", "externalPayloads", "external_payloads"].contains(&name.as_str())
    })
}

/// An object of nothing but metadata with an encoding, and data unless the encoding needs none.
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
    let is_bytes = |value: &&RawValue| string(value).is_some_and(|text| is_base64(&text));
    metadata.values().all(is_bytes)
        && match object.get("data") {
            Some(data) => object.len() == 2 && is_bytes(data),
            None => object.len() == 1 && string(encoding) == Some(STANDARD.encode(NULL)),
        }
}
