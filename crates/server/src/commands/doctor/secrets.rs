//! Redacts secrets from the support bundle. No input should have any, but other programs may write to a log file too.

/// Replaces each secret.
const PLACEHOLDER: &str = "[removed]";
/// Tells metric names from API keys, which both begin with `mainstay_`: a key has a longer part between underscores.
const NAME_PART_LENGTH_MAX: usize = 20;

/// Returns the text without API keys, tokens, passwords in URLs, and private keys.
pub fn without(text: &str) -> String {
    let mut redacted = String::new();
    let mut is_in_key = false;

    for line in text.lines() {
        // A private key in PEM form spans several lines, and gets one placeholder.
        let begins_key = line.contains("-----BEGIN") && line.contains("PRIVATE KEY");
        if begins_key {
            redacted += PLACEHOLDER;
            redacted += "\n";
        } else if !is_in_key {
            redacted += &redact_line(line);
            redacted += "\n";
        }

        is_in_key = (is_in_key || begins_key) && !line.contains("-----END");
    }

    redacted
}

/// Redacts each word of a line by itself, and the whole word that follows `Bearer`.
fn redact_line(line: &str) -> String {
    let is_word_char = |c: char| c.is_ascii_alphanumeric() || "-_.~+/=:@%".contains(c);
    let mut redacted = String::new();
    let mut rest = line;
    let mut follows_bearer = false;

    while !rest.is_empty() {
        // The word is empty if the line begins with a separator.
        let word_end = rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
        let (word, after_word) = rest.split_at(word_end);
        if !word.is_empty() {
            if follows_bearer {
                redacted += PLACEHOLDER;
            } else {
                redacted += &redact_word(word);
            }
            follows_bearer = word.eq_ignore_ascii_case("bearer");
        }

        let next_word = after_word.find(is_word_char).unwrap_or(after_word.len());
        redacted += &after_word[..next_word];
        rest = &after_word[next_word..];
    }

    redacted
}

/// Redacts an API key, a JWT, or the credentials of a URL.
fn redact_word(word: &str) -> String {
    // API keys and metric names both begin with `mainstay_`, but only a key has such a long part.
    if let Some(start) = word.find("mainstay_")
        && word[start..]
            .split('_')
            .any(|part| part.len() > NAME_PART_LENGTH_MAX)
    {
        return word[..start].to_owned() + PLACEHOLDER;
    }

    // A JWT begins with `{"` in Base64, and has dots between its parts.
    if let Some(start) = word.find("eyJ")
        && word[start..].contains('.')
    {
        return word[..start].to_owned() + PLACEHOLDER;
    }

    if let Some((scheme, rest)) = word.split_once("://")
        && let Some(authority) = rest.split('/').next()
        && let Some((user, _)) = authority.rsplit_once('@')
    {
        return word.replacen(
            &format!("{scheme}://{user}@"),
            &format!("{scheme}://{PLACEHOLDER}@"),
            1,
        );
    }

    word.to_owned()
}

#[cfg(test)]
mod tests {
    use mainstay_access::ApiKey;

    use super::*;

    #[test]
    fn secrets_go_and_all_else_stays() {
        let key = ApiKey::new([1, 2, 3]).reveal();
        for (text, wanted) in [
            (
                "mainstay_apply_entries_total{node=\"a\"} 7",
                "mainstay_apply_entries_total{node=\"a\"} 7",
            ),
            (&format!("key={key}, x"), "key=[removed], x"),
            (
                "authorization: Bearer abc.def, x",
                "authorization: Bearer [removed], x",
            ),
            ("token eyJhbGci.eyJzdWIi.c2ln", "token [removed]"),
            (
                "at http://me:word@host:1/x@y",
                "at http://[removed]@host:1/x@y",
            ),
            (
                "a\n-----BEGIN PRIVATE KEY-----\nMIIE\n-----END PRIVATE KEY-----\nb",
                "a\n[removed]\nb",
            ),
            ("größe=1 µs", "größe=1 µs"),
        ] {
            assert_eq!(without(text), format!("{wanted}\n"));
        }
    }
}
