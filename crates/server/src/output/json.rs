//! JSON in the exact form that the `cluster` commands have printed since the first release, since scripts may match it
//! as text. It differs from `serde_json`'s compact form twice: lists of numbers have a space after each comma, and
//! every control character is escaped as `\u00XX`.

use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{CharEscape, Formatter, Serializer};

use super::is_unprintable;

/// Formats a value as one line of JSON, without a newline.
pub fn to_json(value: &impl Serialize) -> String {
    let mut bytes = Vec::new();
    let written = value.serialize(&mut Serializer::with_formatter(
        &mut bytes,
        StableFormat::default(),
    ));

    // Only a map with keys that are not strings can fail, and no report has one.
    debug_assert!(written.is_ok(), "{written:?}");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The formatter that makes the two differences.
#[derive(Default)]
struct StableFormat {
    /// Whether the next value follows a comma in a list.
    follows_comma: bool,
}

impl Formatter for StableFormat {
    fn begin_array_value<W: ?Sized + Write>(&mut self, out: &mut W, first: bool) -> io::Result<()> {
        self.follows_comma = !first;
        out.write_all(if first { b"" } else { b"," })
    }

    fn begin_object_value<W: ?Sized + Write>(&mut self, out: &mut W) -> io::Result<()> {
        self.follows_comma = false;
        out.write_all(b":")
    }

    fn write_u32<W: ?Sized + Write>(&mut self, out: &mut W, value: u32) -> io::Result<()> {
        self.write_u64(out, value.into())
    }

    fn write_u64<W: ?Sized + Write>(&mut self, out: &mut W, value: u64) -> io::Result<()> {
        write!(out, "{}{value}", if self.follows_comma { " " } else { "" })
    }

    fn write_string_fragment<W: ?Sized + Write>(
        &mut self,
        out: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        fragment.chars().try_for_each(|c| write_char(out, c))
    }

    fn write_char_escape<W: ?Sized + Write>(
        &mut self,
        out: &mut W,
        escape: CharEscape,
    ) -> io::Result<()> {
        let c = match escape {
            CharEscape::Quote => '"',
            CharEscape::ReverseSolidus => '\\',
            CharEscape::Solidus => '/',
            CharEscape::Backspace => '\x08',
            CharEscape::FormFeed => '\x0c',
            CharEscape::LineFeed => '\n',
            CharEscape::CarriageReturn => '\r',
            CharEscape::Tab => '\t',
            CharEscape::AsciiControl(byte) => byte.into(),
        };
        write_char(out, c)
    }
}

/// Writes a character of a JSON string, escaped if necessary.
fn write_char(out: &mut (impl Write + ?Sized), c: char) -> io::Result<()> {
    match c {
        '"' | '\\' => write!(out, "\\{c}"),
        c if is_unprintable(c) => write!(out, "\\u{:04x}", u32::from(c)),
        c => write!(out, "{c}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn control_characters_are_escaped_by_number() {
        assert_eq!(to_json(&"a\"b\\\n\u{7f}é"), r#""a\"b\\\u000a\u007fé""#);
    }

    #[test]
    fn only_lists_of_numbers_have_spaces() {
        let value = json!([{ "a": 1, "b": [1, 2] }, { "a": 2, "b": ["x", "y"] }]);
        assert_eq!(
            to_json(&value),
            r#"[{"a":1,"b":[1, 2]},{"a":2,"b":["x","y"]}]"#
        );
    }
}
