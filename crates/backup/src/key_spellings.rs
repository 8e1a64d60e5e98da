//! The ways in which editors, shells and people save the same key.
//!
//! The secret is the bytes of its file, so a byte order mark, UTF-16 or other line ends make another one. A backup
//! names its key, by which the spelling that it was written with is found among these.

use mainstay_base::text::{from_utf16, to_utf8};

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the secrets that the same text gives in other encodings and with other line ends.
/// Empty if the secret is not text.
pub(crate) fn of(secret: &[u8]) -> Vec<Vec<u8>> {
    let Some(text) = decode(secret) else {
        return Vec::new();
    };

    let is_padding =
        |c: char| c.is_whitespace() || c.is_control() || [BYTE_ORDER_MARK, '\u{200b}'].contains(&c);
    let lines: Vec<&str> = text
        .split(['\r', '\n'])
        .map(|line| line.trim_matches(is_padding))
        .filter(|line| !line.is_empty())
        .collect();
    let mut texts = vec![lines.join("\n"), lines.join("\r\n")];
    texts.dedup();

    // Only in hexadecimal digits does the case mean nothing.
    let is_hexadecimal = lines
        .iter()
        .all(|line| line.bytes().all(|digit| digit.is_ascii_hexdigit()));
    if is_hexadecimal {
        texts = texts
            .iter()
            .flat_map(|text| [text.to_lowercase(), text.to_uppercase(), text.clone()])
            .collect();
    }

    texts
        .iter()
        .flat_map(|text| encodings(text))
        .map(|file| file.trim_ascii().to_vec())
        .collect()
}

/// Decodes a secret as UTF-8 or UTF-16. `None` if it is neither.
fn decode(secret: &[u8]) -> Option<String> {
    // A secret that was trimmed may have lost half of its last character, and not all programs write a mark.
    match secret {
        [0, ..] => from_utf16(secret, u16::from_be_bytes).ok(),
        [_, 0, ..] => from_utf16(secret, u16::from_le_bytes).ok(),
        _ => String::from_utf8(to_utf8(secret).ok()?.into()).ok(),
    }
}

/// The contents that a file with this text can have: UTF-8 with and without a byte order mark, and
/// UTF-16 in both byte orders.
fn encodings(text: &str) -> Vec<Vec<u8>> {
    let marked = format!("{BYTE_ORDER_MARK}{text}");
    let mut files = vec![text.as_bytes().to_vec(), marked.as_bytes().to_vec()];

    // In UTF-16 the end of the line is not trimmed, so it is part of the secret.
    for line in ["", "\n", "\r\n"].map(|end| format!("{marked}{end}")) {
        files.push(line.encode_utf16().flat_map(u16::to_le_bytes).collect());
        files.push(line.encode_utf16().flat_map(u16::to_be_bytes).collect());
    }
    files
}
