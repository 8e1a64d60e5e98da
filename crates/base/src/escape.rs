//! Escapes control characters in users' text, for terminals, logs and exports. Ids and names may hold any character,
//! also those that move the cursor, begin a new line or reorder what follows.

use std::borrow::Cow;
use std::fmt::Write;

/// Whether a terminal obeys a character instead of showing it. That includes Unicode's line breaks and its
/// bidirectional (bidi) controls, which change the writing direction.
#[must_use]
pub fn is_unprintable(c: char) -> bool {
    let is_line_break = matches!(c, '\u{2028}' | '\u{2029}');
    let is_bidi_control = matches!(
        c,
        '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    c.is_control() || is_line_break || is_bidi_control
}

/// A text that stays on its line and does nothing to a terminal: control characters are shown as `\n` or `\u{1b}`.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    escaped(text, is_unprintable)
}

/// As [`printable`], for a text whose lines and tabs are meant.
#[must_use]
pub fn printable_lines(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_unprintable(c) && !matches!(c, '\n' | '\t'))
}

/// As [`printable`], for a field of CSV, which has its own way to quote line ends.
#[must_use]
pub fn printable_record(text: &str) -> Cow<'_, str> {
    escaped(text, |c| is_unprintable(c) && !is_blank(c))
}

/// The same JSON value, with escapes for what JSON permits in strings and a terminal obeys.
#[must_use]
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

/// Whether a character is a line end or a tab.
fn is_blank(c: char) -> bool {
    matches!(c, '\n' | '\r' | '\t')
}

/// Escapes the characters for which `is_escaped` holds. Allocates only if there is one.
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
        let json = "[\"é\\u001b\u{7f}\u{9b}\u{200f}\u{202e}\\\\\",\n1]";
        let escaped = "[\"é\\u001b\\u007f\\u009b\\u200f\\u202e\\\\\",\n1]";
        assert_eq!(printable_json(json), escaped);
    }
}
