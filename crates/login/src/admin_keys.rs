//! Bootstrap admin keys, listed by hash in a file: for automation that must work before the cluster has any API key.

use mainstay_access::{ApiKey, Caller, CallerKind, is_api_key};

/// The name of a key that the file does not name.
const DEFAULT_NAME: &str = "admin-key";

/// The admin keys of a file, each as the hash of its secret and its name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AdminKeys(Vec<(Vec<u8>, String)>);

impl AdminKeys {
    /// Parses a file with one hash per line, optionally followed by a name. `#` starts a comment.
    ///
    /// # Errors
    /// If a line is malformed. The error does not quote it, since it may hold a key.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut keys = Vec::new();
        for (index, line) in text.lines().enumerate() {
            let line = line.split('#').next().unwrap_or_default().trim();
            let (hash, name) = line
                .split_once(char::is_whitespace)
                .unwrap_or((line, DEFAULT_NAME));
            if line.is_empty() {
                continue;
            }

            let line_error = |message: &str| format!("line {}: {message}", index + 1);
            if is_api_key(hash) {
                return Err(line_error(
                    "this is a key, and only its hash belongs here: mainstay auth hash prints it",
                ));
            }
            let hash = parse_hash(hash)
                .ok_or_else(|| line_error("this is not a hash as printed by mainstay auth hash"))?;
            keys.push((hash, name.trim().to_owned()));
        }
        Ok(Self(keys))
    }

    /// The admin caller for a key; `None` if the file does not list it.
    #[must_use]
    pub fn caller(&self, key: &ApiKey) -> Option<Caller> {
        // No early exit, so the timing does not reveal which entry matched.
        let matched_name = self.0.iter().fold(None, |matched_name, (hash, name)| {
            if key.matches(hash) {
                Some(name)
            } else {
                matched_name
            }
        });
        matched_name.map(|name| Caller {
            key_id: key.id().to_owned(),
            ..Caller::admin(CallerKind::Key, name)
        })
    }
}

/// Decodes a hash of 32 bytes from hexadecimal.
fn parse_hash(text: &str) -> Option<Vec<u8>> {
    if text.len() != 64 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    (0..32)
        .map(|index| u8::from_str_radix(&text[2 * index..2 * index + 2], 16).ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;

    use super::*;

    fn hash(key: &ApiKey) -> String {
        key.hash().iter().fold(String::new(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
    }

    #[test]
    fn a_key_is_known_by_its_hash() {
        let [one, other, unlisted] = [1, 2, 3].map(|n| ApiKey::new([n, n, n]));
        let text = format!(
            "# Keys of the pipeline.\n\n{}\n{}  deploy bot # old\n",
            hash(&one),
            hash(&other).to_uppercase()
        );
        let keys = AdminKeys::parse(&text).unwrap();
        let caller = |key| {
            keys.caller(key)
                .map(|matched_name| (matched_name.name, matched_name.key_id))
        };
        assert_eq!(caller(&one), Some(("admin-key".into(), one.id().into())));
        assert_eq!(
            caller(&other),
            Some(("deploy bot".into(), other.id().into()))
        );
        assert_eq!(caller(&unlisted), None);
    }

    #[test]
    fn an_error_does_not_quote_a_key() {
        let key = ApiKey::new([1, 2, 3]).reveal();
        let line_error = AdminKeys::parse(&format!("\n{key}")).unwrap_err();
        assert!(
            line_error.starts_with("line 2: this is a key") && !line_error.contains(&key),
            "{line_error}"
        );
        assert!(
            AdminKeys::parse("abc")
                .unwrap_err()
                .contains("mainstay auth hash")
        );
        assert!(AdminKeys::parse(&"é".repeat(32)).is_err());
    }
}
