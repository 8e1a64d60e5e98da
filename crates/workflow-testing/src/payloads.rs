//! Payloads as text.

use mainstay_api::temporal::common::v1::{Payload, Payloads};

fn encoding(payload: &Payload) -> &[u8] {
    payload
        .metadata
        .get("encoding")
        .map_or(b"", |encoding| encoding)
}

/// Whether equal values have equal bytes, which encrypted ones need not.
#[must_use]
pub fn is_plain(payloads: Option<&Payloads>) -> bool {
    let is_plain = |payload: &Payload| {
        encoding(payload).starts_with(b"json/") || encoding(payload) == b"binary/null"
    };
    payloads.iter().flat_map(|all| &all.payloads).all(is_plain)
}

/// JSON as it is, with its keys in order; anything else by its encoding and bytes.
#[must_use]
pub fn shown(payloads: Option<&Payloads>) -> String {
    let one = |payload: &Payload| match serde_json::from_slice::<serde_json::Value>(&payload.data) {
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
    let all: Vec<String> = payloads
        .iter()
        .flat_map(|all| &all.payloads)
        .map(one)
        .collect();
    if all.is_empty() {
        "null".into()
    } else {
        all.join(", ")
    }
}
