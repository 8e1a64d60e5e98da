//! Between the API's times and durations and the integers that records hold.

use std::borrow::Cow;

use bytes::Bytes;
use mainstay_api::temporal::common::v1::{Payload, Payloads};
pub(crate) use mainstay_api::time::{duration, nanos, time, time_ns};
use prost::Message;

use crate::state::store::Fault;

/// The smaller of two limits of which 0 means none.
pub(crate) fn least(a: i64, b: i64) -> i64 {
    match (a, b) {
        (0, b) => b,
        (a, 0) => a,
        (a, b) => a.min(b),
    }
}

/// A point `span` after `start`; none for a span of 0.
pub(crate) fn deadline(start: i64, span: i64) -> i64 {
    if span == 0 {
        0
    } else {
        start.saturating_add(span)
    }
}

/// One payload that holds this JSON text.
pub(crate) fn json_payloads(json: &str) -> Payloads {
    debug_assert!(
        serde_json::from_str::<serde_json::Value>(json).is_ok(),
        "no SDK could decode {json}"
    );
    let metadata = [("encoding".to_string(), Bytes::from_static(b"json/plain"))].into();
    let data = Bytes::copy_from_slice(json.as_bytes());
    Payloads {
        payloads: vec![Payload {
            metadata,
            data,
            ..Payload::default()
        }],
    }
}

/// A message that is kept encoded: nobody here looks into it.
pub(crate) fn encoded<M: Message>(message: Option<&M>) -> Option<Bytes> {
    message.map(|message| message.encode_to_vec().into())
}

/// A message that was kept encoded.
pub(crate) fn decoded<M: Message + Default>(kept: Option<&Bytes>) -> Result<Option<M>, Fault> {
    let decode = |bytes: &Bytes| {
        M::decode(bytes.clone()).map_err(|e| Fault(format!("a kept message does not decode: {e}")))
    };
    kept.map(decode).transpose()
}

/// A message's field, or its default: without copying what is there.
pub(crate) fn or_default<M: Clone + Default>(field: &Option<M>) -> Cow<'_, M> {
    field
        .as_ref()
        .map_or_else(|| Cow::Owned(M::default()), Cow::Borrowed)
}
