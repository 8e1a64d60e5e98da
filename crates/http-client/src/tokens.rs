//! Files with bearer tokens. They are read for each request, so a token can be rotated without a restart.

use std::path::Path;

use http::HeaderValue;

const SIZE_MAX: u64 = 16 << 10;

/// Reads a token file, and returns the value of the `authorization` header. An error never quotes the file's content.
pub(crate) fn read(path: &Path) -> Result<HeaderValue, String> {
    let unreadable = |error| format!("the token file {} cannot be read: {error}", path.display());
    let malformed = || {
        format!(
            "the token file {} must hold one token, in UTF-8, and nothing else",
            path.display()
        )
    };

    // Reading a FIFO or a device could block for ever.
    let metadata = std::fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() || metadata.len() > SIZE_MAX {
        return Err(malformed());
    }

    let text =
        String::from_utf8(std::fs::read(path).map_err(unreadable)?).map_err(|_| malformed())?;
    let token = text.trim_start_matches('\u{feff}').trim();
    let token = token.strip_prefix("Bearer ").unwrap_or(token);
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(malformed());
    }

    let mut value = HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| malformed())?;
    value.set_sensitive(true);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_read_as_editors_save_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let of = |content: &[u8]| {
            std::fs::write(&file, content)
                .map(|()| read(file.path()))
                .unwrap()
        };
        for good in ["k", "k\n", "\u{feff}k\r\n", " Bearer k \n\n"] {
            assert_eq!(of(good.as_bytes()).unwrap(), "Bearer k");
        }
        for wrong in [&b""[..], b"secret\nsecret", b"\xff\xfes\0e\0"] {
            assert!(of(wrong).is_err_and(
                |text| text.contains("must hold one token") && !text.contains("secret")
            ));
        }
    }
}
