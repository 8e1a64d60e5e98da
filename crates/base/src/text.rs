//! Bytes as text. Windows editors put a byte order mark first, and PowerShell's `>` writes UTF-16.

use std::borrow::Cow;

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
