//! Reads PEM text as editors and shells save it. PEM parsers skip a block whose first line is not exactly as they
//! expect, so a bundle would silently lose a certificate.

use std::io;
use std::path::Path;

use crate::Problem;

/// How a certificate, a key or a PKCS #12 file in binary form begins: with an ASN.1 sequence of indefinite length or of
/// more than 127 bytes.
const DER_PREFIXES: [[u8; 2]; 3] = [[0x30, 0x80], [0x30, 0x81], [0x30, 0x82]];

/// Reads a PEM file once, and returns it as ASCII with Unix line ends.
///
/// # Errors
/// If the file cannot be read, or is binary.
pub fn read(path: &Path) -> Result<String, Problem> {
    let bytes = std::fs::read(path).map_err(|error| unreadable(path, &error))?;
    let text = normalised(&bytes);

    let is_binary = !text.contains("-----BEGIN ")
        && DER_PREFIXES.iter().any(|prefix| bytes.starts_with(prefix));
    if is_binary {
        let path = path.display();
        return Err(format!(
            "{path} is binary (DER or PKCS #12), not PEM; convert it with `openssl x509 -inform DER`, \
             `openssl pkey -inform DER` or `openssl pkcs12 -nodes`"
        ));
    }
    Ok(text)
}

/// The error for a file that cannot be read.
#[must_use]
pub fn unreadable(path: &Path, error: &io::Error) -> Problem {
    let path = path.display();
    match error.kind() {
        io::ErrorKind::PermissionDenied => format!(
            "{path} cannot be read: this user lacks permission; let one of its groups read the file and enter its \
             directory, with `chgrp GROUP` and `chmod g+rX` on both"
        ),
        _ => format!("{path} cannot be read: {error}"),
    }
}

/// Reduces a file to trimmed, non-empty ASCII lines.
///
/// PEM is ASCII, so dropping all other bytes removes byte order marks and decodes UTF-16 of either byte order. Unlike a
/// decoder, this also reads a bundle whose parts differ in encoding, as `cat` and `>>` make them.
fn normalised(bytes: &[u8]) -> String {
    let ascii: String = bytes
        .iter()
        .filter(|byte| byte.is_ascii() && **byte != 0)
        .copied()
        .map(char::from)
        .collect();

    // Concatenating files without a final line end joins an END line to the next BEGIN line.
    let separated = ascii.replace("----------BEGIN ", "-----\n-----BEGIN ");
    let lines = separated
        .split(['\r', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

    #[test]
    fn every_block_of_a_bundle_survives_however_its_parts_were_saved() {
        let marked = format!("\u{feff}{}", BLOCK.replace('\n', "\r\n"));
        let forms: [Vec<u8>; 8] = [
            BLOCK.into(),
            marked.clone().into(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            BLOCK.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            BLOCK.trim_end().into(),
            BLOCK.replace('\n', "\r").into(),
            BLOCK.replace('\n', " \n    ").into(),
        ];
        for first in &forms {
            for second in &forms {
                assert_eq!(
                    normalised(&[first.as_slice(), second.as_slice()].concat()),
                    BLOCK.repeat(2)
                );
            }
        }
    }
}
