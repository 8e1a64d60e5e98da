//! Reads JSON as Go does, and so Temporal: broken text becomes U+FFFD, keys have any case, and `null` is as good as no value.
//!
//! A completion that is refused is not sent again, so its result would be lost.

use mainstay_base::limits::JSON_ELEMENTS_MAX;
use serde_json::Value;

/// The length of `\uXXXX`.
const ESCAPE_LENGTH: usize = 6;

/// None if it is no JSON, or has too many elements.
pub(crate) fn parse(body: &[u8]) -> Option<Value> {
    let repaired =
        || serde_json::from_str(&without_lone_surrogates(&String::from_utf8_lossy(body))).ok();
    has_few_elements(body)
        .then(|| serde_json::from_slice(body).ok().or_else(repaired))
        .flatten()
}

pub(crate) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let in_any_case = || {
        Some(
            object
                .as_object()?
                .iter()
                .find(|(key, _)| key.eq_ignore_ascii_case(name))?
                .1,
        )
    };
    object
        .get(name)
        .or_else(in_any_case)
        .unwrap_or(&Value::Null)
}

/// None for a value of another type.
pub(crate) fn text(value: &Value) -> Option<String> {
    if value.is_null() {
        Some(String::new())
    } else {
        value.as_str().map(str::to_owned)
    }
}

/// JavaScript leaves one behind when it truncates a string.
fn without_lone_surrogates(mut rest: &str) -> String {
    let mut repaired = String::with_capacity(rest.len());
    while let Some(at) = rest.find('\\') {
        repaired.push_str(&rest[..at]);
        rest = &rest[at..];
        let unit = |at: usize| {
            u16::from_str_radix(rest.get(at..at + ESCAPE_LENGTH)?.strip_prefix("\\u")?, 16).ok()
        };
        let (length, replacement) = match (unit(0), unit(ESCAPE_LENGTH)) {
            (Some(0xd800..=0xdbff), Some(0xdc00..=0xdfff)) => (2 * ESCAPE_LENGTH, None),
            (Some(0xd800..=0xdfff), _) => (ESCAPE_LENGTH, Some("\u{fffd}")),
            _ => (rest.ceil_char_boundary(2), None),
        };
        repaired.push_str(replacement.unwrap_or(&rest[..length]));
        rest = &rest[length..];
    }
    repaired + rest
}

/// Counts the separators outside of strings. An element takes far more memory parsed than written.
pub(crate) fn has_few_elements(json: &[u8]) -> bool {
    let (mut is_text, mut is_escaped, mut count) = (false, false, 0);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_text,
            b'"' => is_text = !is_text,
            b',' | b'[' | b'{' if !is_text => count += 1,
            _ => {}
        }
    }
    count <= JSON_ELEMENTS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broken_text_is_replaced_and_the_rest_is_kept() {
        let read = parse(br#""\ud83d \ude00 \ud83d\ude00 \\ud83d \ud83d""#).unwrap();
        assert_eq!(read, "\u{fffd} \u{fffd} \u{1f600} \\ud83d \u{fffd}");
        assert_eq!(parse(b"\"caf\xe9\"").unwrap(), "caf\u{fffd}");
        assert_eq!(
            [parse(b"\"\\"), parse("\"\\\u{e9}\"".as_bytes())],
            [None, None]
        );
    }
}
