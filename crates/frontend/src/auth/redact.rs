//! Keeps secrets out of audit events: the secret part of an API key, and the parts of a URL that may hold one.

use mainstay_access::is_api_key;
use mainstay_nexus::redact::{self, REDACTED};

/// No word of a key's name is this long, and the secret part of every key is longer.
const SECRET_LENGTH_MIN: usize = 24;
const BUCKET_SCHEMES: [&str; 3] = ["s3", "gs", "az"];

/// The location of an object store without a user, a password and a query. The path in a bucket is only a prefix, and
/// stays. So does the path of a directory. Any other URL is redacted as that of a callback is.
pub(super) fn address(address: &str) -> String {
    let Some((scheme, rest)) = address.split_once("://") else {
        return address.to_owned();
    };
    if !BUCKET_SCHEMES.contains(&scheme) {
        return redact::url(address);
    }

    // A secret access key may contain slashes, so the last `@` counts even if it follows one.
    let without_query = rest.split(['?', '#']).next().unwrap_or_default();
    let without_user = without_query.rsplit('@').next().unwrap_or_default();
    format!("{scheme}://{without_user}")
}

/// A text that may quote a request, such as an error, without the secrets of the URLs and API keys in it.
pub(super) fn without_secrets(text: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || c == '"';
    let mut redacted = String::with_capacity(text.len());

    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        redacted += &redact_word(word);
        redacted += &piece[word.len()..];
    }
    redacted
}

/// One word without its secret, if it is a URL or looks like an API key.
fn redact_word(word: &str) -> String {
    if word.contains("://") {
        return address(word);
    }

    // A mistyped key does not parse, and still gives away most of the secret.
    match word.rsplit_once('_') {
        Some((public, secret)) if is_api_key(word) && secret.len() >= SECRET_LENGTH_MIN => {
            format!("{public}_{REDACTED}")
        }
        _ => word.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_access::ApiKey;

    use super::*;

    #[test]
    fn addresses_lose_what_may_be_secret() {
        for (given, shown) in [
            ("https://host:8/path?code=1", "https://host:8/[redacted]"),
            ("s3://id:se/cret@bucket/prod?sig=1", "s3://bucket/prod"),
            ("/var/backups/a?b", "/var/backups/a?b"),
        ] {
            assert_eq!(address(given), shown);
        }
    }

    #[test]
    fn errors_keep_all_but_secrets() {
        let key = ApiKey::new([1, 2, 3]);
        assert_eq!(
            without_secrets(&format!(
                "no key {:?} at http://host/a?b=c, or mainstay_ops",
                key.reveal()
            )),
            format!(
                "no key \"mainstay_{}_[redacted]\" at http://host/[redacted] or mainstay_ops",
                key.id()
            )
        );
    }
}
