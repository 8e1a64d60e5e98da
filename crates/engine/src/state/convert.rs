//! Conversions between the API's messages and the integers and bytes that records hold.

use std::borrow::Cow;

use bytes::Bytes;
use mainstay_api::temporal::common::v1::{Payload, Payloads};
pub(crate) use mainstay_api::time::{duration, nanos, time, time_ns};
use prost::Message;

use crate::state::store::Fault;

/// The smaller of two limits, where 0 means no limit.
pub(crate) fn least(a: i64, b: i64) -> i64 {
    match (a, b) {
        (0, b) => b,
        (a, 0) => a,
        (a, b) => a.min(b),
    }
}

/// The time at which a timeout of `span` expires. For a `span` of 0 (no timeout) it is 0 (no
/// deadline).
pub(crate) fn deadline(start: i64, span: i64) -> i64 {
    if span == 0 {
        0
    } else {
        start.saturating_add(span)
    }
}

/// Wraps JSON text as a single payload with the encoding `json/plain`.
pub(crate) fn json_payloads(json: &str) -> Payloads {
    debug_assert!(
        serde_json::from_str::<serde_json::Value>(json).is_ok(),
        "no SDK could decode {json}"
    );

    let payload = Payload {
        metadata: [("encoding".to_string(), Bytes::from_static(b"json/plain"))].into(),
        data: Bytes::copy_from_slice(json.as_bytes()),
        ..Payload::default()
    };
    Payloads {
        payloads: vec![payload],
    }
}

/// Encodes a message that a record stores as opaque bytes, because the engine never looks into it.
pub(crate) fn encoded<M: Message>(message: Option<&M>) -> Option<Bytes> {
    message.map(|message| message.encode_to_vec().into())
}

/// Decodes a message that was stored with [`encoded`].
pub(crate) fn decoded<M: Message + Default>(stored: Option<&Bytes>) -> Result<Option<M>, Fault> {
    let Some(bytes) = stored else {
        return Ok(None);
    };
    M::decode(bytes.clone())
        .map(Some)
        .map_err(|error| Fault(format!("a kept message does not decode: {error}")))
}

/// Borrows an optional field of a message, or returns its default if it is absent.
pub(crate) fn or_default<M: Clone + Default>(field: &Option<M>) -> Cow<'_, M> {
    field
        .as_ref()
        .map_or_else(|| Cow::Owned(M::default()), Cow::Borrowed)
}
