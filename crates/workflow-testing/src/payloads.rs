//! Payloads as text.

use mainstay_api::temporal::common::v1::{Payload, Payloads};

/// A payload's encoding, such as `json/plain`. Empty if it names none.
fn encoding(payload: &Payload) -> &[u8] {
    payload
        .metadata
        .get("encoding")
        .map_or(b"", |encoding| encoding)
}

/// Whether all payloads are JSON or null. Only then do equal values have equal bytes, which encrypted ones need not.
#[must_use]
pub fn is_plain(payloads: Option<&Payloads>) -> bool {
    let is_plain = |payload: &Payload| {
        encoding(payload).starts_with(b"json/") || encoding(payload) == b"binary/null"
    };
    payloads
        .iter()
        .flat_map(|list| &list.payloads)
        .all(is_plain)
}

/// Payloads as one line of text: JSON with its keys sorted, and anything else as its encoding and bytes.
#[must_use]
pub fn shown(payloads: Option<&Payloads>) -> String {
    let show = |payload: &Payload| match serde_json::from_slice::<serde_json::Value>(&payload.data)
    {
        Ok(mut json) if encoding(payload).starts_with(b"json/") => {
            json.sort_all_objects();
            json.to_string()
        }
        _ if encoding(payload) == b"binary/null" => "null".into(),
        _ => format!(
            "{} \"{}\"",
            encoding(payload).escape_ascii(),
            payload.data.escape_ascii()
        ),
    };

    let texts: Vec<String> = payloads
        .iter()
        .flat_map(|list| &list.payloads)
        .map(show)
        .collect();
    if texts.is_empty() {
        "null".into()
    } else {
        texts.join(", ")
    }
}
