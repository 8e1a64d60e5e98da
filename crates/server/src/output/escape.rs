//! Users' text on a terminal. Ids and names may hold any character, also those that move the cursor, begin a new line
//! or reorder what follows.

use std::borrow::Cow;
use std::fmt::Write;

use crate::telemetry::line::is_unprintable;

/// A text that stays on its line and does nothing to a terminal: control characters are shown as `\n` or `\u{1b}`.
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, is_unprintable)
}

/// As [`printable`], for a text whose lines and tabs are meant.
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_unprintable(c) && !matches!(c, '\n' | '\t'))
}

/// As [`printable`], for a field of CSV, which has its own way to quote line ends.
pub fn printable_record(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_unprintable(c) && !is_blank(c))
}

/// The same JSON value, with escapes for what JSON permits in strings and a terminal obeys.
pub fn printable_json(json: &str) -> String {
    let mut shown = String::with_capacity(json.len());
    for c in json.chars() {
        if is_unprintable(c) && !is_blank(c) {
            let _ = write!(shown, "\\u{:04x}", u32::from(c));
        } else {
            shown.push(c);
        }
    }
    shown
}

fn is_blank(c: char) -> bool {
    matches!(c, '\n' | '\r' | '\t')
}

fn escaped(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) {
            shown.extend(c.escape_default())
        } else {
            shown.push(c)
        }
    }
    Cow::Owned(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "é\u{1b}[2J\u{9b}\u{202e}\r\n\\";

    #[test]
    fn a_terminal_is_not_moved() {
        assert_eq!(printable(TEXT), r"é\u{1b}[2J\u{9b}\u{202e}\r\n\");
        assert_eq!(printable_lines("a\u{7}\r\n\tb"), "a\\u{7}\\r\n\tb");
        assert_eq!(printable_record("a\u{7}\r\n\tb"), "a\\u{7}\r\n\tb");
        assert!(matches!(printable("注文 17"), Cow::Borrowed(_)));
    }

    #[test]
    fn json_keeps_its_value() {
        let json = printable_json(&serde_json::Value::from(TEXT).to_string());
        assert!(!json.contains(is_unprintable), "{json}");
        assert_eq!(
            serde_json::from_str::<String>(&json).expect("is JSON"),
            TEXT
        );
    }
}
