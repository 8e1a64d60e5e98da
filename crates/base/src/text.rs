//! Bytes as text. Windows editors put a byte order mark first, and PowerShell's `>` writes UTF-16.

use std::borrow::Cow;
use std::fmt;

/// Quotes that word processors and web pages put in the place of `"` and `'`.
const TYPOGRAPHIC_QUOTES: &str = "“”„‟«»‘’‚‛′″";

/// A file is in another encoding, such as Windows-1252. The message has the cure, and leaves the line to the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotUtf8 {
    /// The line of the first invalid byte, counted from 1.
    pub line: usize,
}

impl fmt::Display for NotUtf8 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a character is not UTF-8; save the file as UTF-8")
    }
}

impl std::error::Error for NotUtf8 {}

/// A file's content as UTF-8, without a byte order mark. A file that is not marked as UTF-16 is not validated.
///
/// # Errors
/// If its UTF-16 is invalid. The error is the text, with replacement characters.
pub fn to_utf8(file: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    let text = match file {
        [0xff, 0xfe, rest @ ..] => from_utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => from_utf16(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => return Ok(rest.into()),
    };
    Ok(text?.into_bytes().into())
}

/// Decodes UTF-16 of a known byte order. An odd byte at the end is ignored.
///
/// # Errors
/// As [`to_utf8`].
pub fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
    String::from_utf16(&units).map_err(|_| String::from_utf16_lossy(&units))
}

/// Validates what [`to_utf8`] has returned.
///
/// # Errors
/// If it is not UTF-8.
pub fn validated(bytes: &[u8]) -> Result<&str, NotUtf8> {
    std::str::from_utf8(bytes).map_err(|error| {
        let before = bytes.iter().take(error.valid_up_to());
        let line = 1 + before.filter(|byte| **byte == b'\n').count();
        NotUtf8 { line }
    })
}

/// Explains text that a parser has rejected, if its mistake comes from copying it out of a document or a web page.
#[must_use]
pub fn copying_mistake(rejected: &str) -> Option<String> {
    if let Some(quote) = rejected.chars().find(|c| TYPOGRAPHIC_QUOTES.contains(*c)) {
        return Some(format!(
            "{quote} is a quote of a word processor; write \" instead"
        ));
    }
    if let Some(invisible) = rejected.chars().find(|c| is_invisible(*c)) {
        return Some(format!(
            "it has an invisible character (U+{:04X}); delete it, or write a space",
            u32::from(invisible)
        ));
    }

    let is_markdown_fence = rejected.trim_start().starts_with("```");
    is_markdown_fence.then(|| "this line belongs to a page about the file; delete it".into())
}

/// Whether a character looks like a blank or like nothing, but is no whitespace to TOML or JSON.
fn is_invisible(c: char) -> bool {
    let is_unusual_space = c.is_whitespace() && !" \t\r\n".contains(c);
    let has_no_width = matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\0');
    is_unusual_space || has_no_width
}

/// Lower-case hexadecimal digits.
#[must_use]
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn to_utf8_follows_the_byte_order_mark() {
        for file in [
            &b"\xc3\xa9"[..],
            b"\xef\xbb\xbf\xc3\xa9",
            b"\xff\xfe\xe9\0",
            b"\xfe\xff\0\xe9",
        ] {
            assert_eq!(to_utf8(file).as_deref(), Ok("é".as_bytes()), "{file:?}");
        }
        assert_eq!(to_utf8(b"\xff\xfea\0\0\xd8"), Err("a\u{fffd}".into()));
    }
}
