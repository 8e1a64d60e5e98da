//! Reads JSON as Go does, and so Temporal: broken text becomes U+FFFD, keys have any case, and `null` is as good as no value.
//!
//! A completion that is refused is not sent again, so its result would be lost.

use mainstay_base::limits::JSON_ELEMENTS_MAX;
use serde_json::Value;

/// The length of `\uXXXX`.
const ESCAPE_LENGTH: usize = 6;

/// Parses JSON, and repairs invalid UTF-8 and lone surrogates if it must. `None` if it is no JSON even
/// then, or has too many elements.
pub(crate) fn parse(body: &[u8]) -> Option<Value> {
    if !has_few_elements(body) {
        return None;
    }
    if let Ok(json) = serde_json::from_slice(body) {
        return Some(json);
    }

    let repaired = without_lone_surrogates(&String::from_utf8_lossy(body));
    serde_json::from_str(&repaired).ok()
}

/// Looks up a field by its exact name, or else in any case. `Null` if there is none.
pub(crate) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let in_any_case = || {
        let (_, value) = object
            .as_object()?
            .iter()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        Some(value)
    };
    object
        .get(name)
        .or_else(in_any_case)
        .unwrap_or(&Value::Null)
}

/// Reads a string, for which `null` counts as empty. `None` for a value of another type.
pub(crate) fn text(value: &Value) -> Option<String> {
    if value.is_null() {
        Some(String::new())
    } else {
        value.as_str().map(str::to_owned)
    }
}

/// Replaces each escaped surrogate that is not part of a pair with U+FFFD. JavaScript leaves one behind
/// when it truncates a string.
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
            // Skip the escaped character too, since it may be another backslash.
            _ => (rest.ceil_char_boundary(2), None),
        };
        repaired.push_str(replacement.unwrap_or(&rest[..length]));
        rest = &rest[length..];
    }
    repaired + rest
}

/// Whether JSON text has few enough elements to be parsed, judged by the separators outside of strings.
/// An element takes far more memory parsed than written.
pub(crate) fn has_few_elements(json: &[u8]) -> bool {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut count = 0;
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = is_in_string,
            b'"' => is_in_string = !is_in_string,
            b',' | b'[' | b'{' if !is_in_string => count += 1,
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
