//! Redacts secrets. No input should have any, but anybody may have written to a log file.

/// Stands for what was taken out.
const GONE: &str = "[removed]";
/// Parts of names are shorter, those of keys longer.
const PART_LONGEST: usize = 20;

/// The text without API keys, tokens, passwords in addresses, and private keys.
pub fn without(text: &str) -> String {
    let mut is_key = false;
    let lines = text.lines().filter_map(|line| {
        let begins = line.contains("-----BEGIN") && line.contains("PRIVATE KEY");
        let was_key = is_key;
        is_key = (was_key || begins) && !line.contains("-----END");
        match (begins, was_key) {
            (true, _) => Some(GONE.to_owned()),
            (false, true) => None,
            (false, false) => Some(of_line(line)),
        }
    });
    lines.map(|line| line + "\n").collect()
}

fn of_line(line: &str) -> String {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "-_.~+/=:@%".contains(c);
    let (mut clean, mut rest, mut follows_bearer) = (String::new(), line, false);
    while !rest.is_empty() {
        let end = rest.find(|c| !is_part(c)).unwrap_or(rest.len());
        let (word, behind) = rest.split_at(end);
        clean += &if follows_bearer && !word.is_empty() {
            GONE.to_owned()
        } else {
            of_word(word)
        };
        if !word.is_empty() {
            follows_bearer = word.eq_ignore_ascii_case("bearer");
        }
        let next = behind.find(is_part).unwrap_or(behind.len());
        clean += &behind[..next];
        rest = &behind[next..];
    }
    clean
}

fn of_word(word: &str) -> String {
    if let Some(at) = word.find("mainstay_")
        && word[at..].split('_').any(|part| part.len() > PART_LONGEST)
    {
        return word[..at].to_owned() + GONE;
    }
    if let Some(at) = word.find("eyJ").filter(|at| word[*at..].contains('.')) {
        return word[..at].to_owned() + GONE;
    }
    let user = word
        .split_once("://")
        .and_then(|(scheme, rest)| Some((scheme, rest.split('/').next()?.rsplit_once('@')?.0)));
    match user {
        Some((scheme, user)) => word.replacen(
            &format!("{scheme}://{user}@"),
            &format!("{scheme}://{GONE}@"),
            1,
        ),
        None => word.to_owned(),
    }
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
