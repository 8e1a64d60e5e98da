//! Rendering of payloads. One that only a codec server can decode is marked for the page's script, which calls it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use maud::{Markup, html};

use crate::markdown;

/// How many bytes of a payload are shown. The JSON view has all of it.
const SHOWN_MAX_BYTES: usize = 16 << 10;
/// The length limit of [`PayloadView::short_line`].
const LABEL_CHARS_MAX: usize = 400;

/// A payload, decoded as far as its encoding allows.
#[derive(Clone, Debug, PartialEq)]
pub enum PayloadView {
    Null,
    /// JSON, indented.
    Json(String),
    Text(String),
    /// Bytes in base64, and how many there are.
    Bytes(String, usize),
    /// A payload in an encoding that only a codec server knows: the encoding's name, and the payload in proto JSON.
    Encoded(String, String),
}

/// Decodes a payload by its encoding. `proto_json` is called only if that needs a codec server.
pub fn read(encoding: &str, data: &[u8], proto_json: impl FnOnce() -> String) -> PayloadView {
    match encoding {
        "binary/null" => PayloadView::Null,
        "json/plain" | "json/protobuf" => match serde_json::from_slice::<serde_json::Value>(data) {
            Ok(value) => {
                PayloadView::Json(serde_json::to_string_pretty(&value).unwrap_or_default())
            }
            Err(_) => text_or_bytes(data),
        },
        "binary/plain" | "" => text_or_bytes(data),
        _ => PayloadView::Encoded(encoding.to_owned(), proto_json()),
    }
}

/// The data as text if it is printable UTF-8, or else as bytes.
fn text_or_bytes(data: &[u8]) -> PayloadView {
    let is_printable = |text: &&str| {
        !text.is_empty() && text.chars().all(|c| !c.is_control() || c.is_whitespace())
    };
    match std::str::from_utf8(data).ok().filter(is_printable) {
        Some(text) => PayloadView::Text(text.to_owned()),
        None => PayloadView::Bytes(STANDARD.encode(data), data.len()),
    }
}

/// Decodes a payload by the encoding in its metadata.
pub fn of(payload: &Payload) -> PayloadView {
    let encoding = payload
        .metadata
        .get("encoding")
        .map(|name| String::from_utf8_lossy(name).into_owned());
    read(&encoding.unwrap_or_default(), &payload.data, || {
        proto_json(payload)
    })
}

/// The payload in proto JSON, which is the form that a codec server accepts.
fn proto_json(payload: &Payload) -> String {
    let metadata: serde_json::Map<String, serde_json::Value> = payload
        .metadata
        .iter()
        .map(|(name, value)| (name.clone(), STANDARD.encode(value).into()))
        .collect();
    serde_json::json!({ "metadata": metadata, "data": STANDARD.encode(&payload.data) }).to_string()
}

impl PayloadView {
    /// The payload as compact text for tables. A JSON string loses its quotes.
    pub fn line(&self) -> String {
        match self {
            Self::Null => "null".into(),
            Self::Json(text) => match serde_json::from_str::<serde_json::Value>(text) {
                Ok(serde_json::Value::String(string)) => string,
                Ok(value) => value.to_string(),
                Err(_) => text.clone(),
            },
            Self::Text(text) => text.clone(),
            Self::Bytes(text, _) => text.clone(),
            Self::Encoded(encoding, _) => format!("({encoding})"),
        }
    }

    /// [`Self::line`], limited to [`LABEL_CHARS_MAX`] characters.
    pub fn short_line(&self) -> String {
        self.line().chars().take(LABEL_CHARS_MAX).collect()
    }

    /// Renders a summary that a developer wrote, as Markdown within a line.
    pub fn label(&self) -> Markup {
        let text = truncated_as(&self.line(), markdown::inline);
        html! { span.written data-payload=[self.for_codec_server()] { (text) } }
    }

    /// Renders details or a description that a developer wrote, as Markdown.
    pub fn document(&self) -> Markup {
        let text = truncated_as(&self.line(), markdown::blocks);
        html! { div.written.markdown data-payload=[self.for_codec_server()] { (text) } }
    }

    /// The payload in proto JSON, if the page's script is to have it decoded.
    fn for_codec_server(&self) -> Option<&str> {
        match self {
            Self::Encoded(_, json) if json.len() <= SHOWN_MAX_BYTES => Some(json.as_str()),
            _ => None,
        }
    }

    /// Renders the payload as a block.
    pub fn markup(&self) -> Markup {
        match self {
            Self::Null => html! { pre.payload { span.muted { "null" } } },
            Self::Json(text) | Self::Text(text) => html! { pre.payload { (truncated(text)) } },
            Self::Bytes(text, size) => html! {
                pre.payload { span.muted { (size) " bytes, base64 " } (truncated(text)) }
            },
            Self::Encoded(encoding, json) => html! {
                pre.payload.encoded data-payload=[self.for_codec_server()] {
                    span.muted { "encoded as " (encoding) ", " (json.len()) " bytes" }
                }
            },
        }
    }
}

/// The first [`SHOWN_MAX_BYTES`] of a text, with a note on how much is left out.
fn truncated(text: &str) -> Markup {
    truncated_as(text, |shown| html! { (shown) })
}

/// Like [`truncated`], with a function that renders the part that is shown.
fn truncated_as(text: &str, render: fn(&str) -> Markup) -> Markup {
    let end = text.floor_char_boundary(SHOWN_MAX_BYTES);
    html! {
        (render(&text[..end]))
        @if end < text.len() { span.muted { " … " (text.len() - end) " more bytes, see JSON" } }
    }
}

/// Renders the payloads of a list, one below the other.
pub fn all(payloads: Option<&Payloads>) -> Markup {
    let payloads = payloads
        .map(|all| all.payloads.as_slice())
        .unwrap_or_default();
    html! {
        @if payloads.is_empty() { span.muted { "none" } }
        @for payload in payloads { (of(payload).markup()) }
    }
}

/// Converts the text of an input field to one JSON payload. Text that is no JSON becomes a string; blank text, `None`.
pub fn typed(text: &str) -> Option<Payloads> {
    let text = text.trim();
    if text.is_empty() {
        return None;
    }

    let value =
        serde_json::from_str(text).unwrap_or_else(|_| serde_json::Value::String(text.to_owned()));
    let payload = Payload {
        metadata: [("encoding".to_owned(), "json/plain".into())].into(),
        data: serde_json::to_vec(&value).unwrap_or_default().into(),
        ..Payload::default()
    };
    Some(Payloads {
        payloads: vec![payload],
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(encoding: &str, data: &[u8]) -> PayloadView {
        let metadata = [("encoding".to_owned(), encoding.to_owned().into())].into();
        of(&Payload {
            metadata,
            data: data.to_vec().into(),
            ..Payload::default()
        })
    }

    #[test]
    fn each_encoding_is_read() {
        assert_eq!(shown("binary/null", b""), PayloadView::Null);
        assert_eq!(
            shown("json/plain", b"{\"a\":[1]}"),
            PayloadView::Json("{\n  \"a\": [\n    1\n  ]\n}".into())
        );
        assert_eq!(
            shown("json/plain", b"{broken"),
            PayloadView::Text("{broken".into())
        );
        assert_eq!(
            shown("binary/plain", &[0, 255]),
            PayloadView::Bytes("AP8=".into(), 2)
        );
        let PayloadView::Encoded(name, json) = shown("binary/encrypted", b"x") else {
            panic!("encoded")
        };
        assert_eq!(
            (name.as_str(), json.as_str()),
            (
                "binary/encrypted",
                r#"{"data":"eA==","metadata":{"encoding":"YmluYXJ5L2VuY3J5cHRlZA=="}}"#
            )
        );
    }

    #[test]
    fn hostile_payloads_are_escaped_and_cut() {
        let page = shown("json/plain", br#""<script>alert(1)</script>""#)
            .markup()
            .into_string();
        assert!(
            !page.contains("<script>") && page.contains("&lt;script&gt;"),
            "{page}"
        );
        let quoted = shown("x\" onmouseover=\"alert(1)", b"x")
            .markup()
            .into_string();
        assert!(!quoted.contains("\" onmouseover"), "{quoted}");
        let long = shown("binary/plain", "ü".repeat(SHOWN_MAX_BYTES).as_bytes())
            .markup()
            .into_string();
        assert!(long.len() < 2 * SHOWN_MAX_BYTES && long.contains("more bytes"));
    }

    #[test]
    fn what_is_typed_is_json_or_a_string() {
        let text = |typed: Option<Payloads>| {
            typed.map(|all| String::from_utf8_lossy(&all.payloads[0].data).into_owned())
        };
        assert_eq!(text(typed(" ")), None);
        assert_eq!(text(typed("{\"a\": 1}")).as_deref(), Some("{\"a\":1}"));
        assert_eq!(text(typed("a word")).as_deref(), Some("\"a word\""));
    }
}
