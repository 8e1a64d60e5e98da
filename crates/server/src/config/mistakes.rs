//! Explains a line that is not valid TOML, and says how to write it. The parser's own messages speak of its grammar.

use mainstay_base::text::copying_mistake;

/// Explains a line that the TOML parser has rejected. If the mistake is not a common one, returns `parser_message`.
pub fn explain(line: &str, parser_message: &str) -> String {
    let code = without_comment(line).trim();

    // `trim` would remove a no-break space at either end of the line.
    if let Some(mistake) = copying_mistake(without_comment(line)) {
        return mistake;
    }
    if code.starts_with('{') {
        return "this is not TOML; `mainstay config example` prints a file to begin with".into();
    }

    let Some((key, value)) = code.split_once('=') else {
        return without_equals_sign(code, parser_message);
    };
    let key = key.trim();
    let value = value.trim();
    if parser_message == "duplicate key" {
        return format!("{key} is there already; delete one of them");
    }
    if value.is_empty() {
        return format!("{key} has no value; delete the line, or write {key} = \"…\"");
    }
    if value.contains('\\') && value.starts_with('"') {
        return format!(
            "a backslash needs single quotes; write {key} = '{}'",
            value.trim_matches('"')
        );
    }

    advise_on_bare_value(key, value).unwrap_or_else(|| parser_message.to_owned())
}

/// Says how to write an unquoted value. Returns `None` if the value is not the mistake.
fn advise_on_bare_value(key: &str, value: &str) -> Option<String> {
    let bare = value.trim_end_matches([';', ',']).trim_end();
    if bare.is_empty() || bare.contains(['"', '\'', '[', ']', '{', '}']) {
        return None;
    }
    if bare.parse::<f64>().is_ok() {
        return (bare != value).then(|| format!("write {key} = {bare}"));
    }

    Some(match truth(bare) {
        Some(truth) => format!("write {key} = {truth}"),
        None => format!("a text needs quotes; write {key} = \"{bare}\""),
    })
}

/// Parses the usual words for true and false.
pub fn truth(word: &str) -> Option<bool> {
    match word.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Some(true),
        "false" | "no" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Explains a line without `=`, which is often YAML's `key: value`.
fn without_equals_sign(code: &str, parser_message: &str) -> String {
    let Some((key, value)) = code.split_once(':').filter(|_| !code.starts_with('[')) else {
        return parser_message.to_owned();
    };
    match (key.trim(), value.trim()) {
        (key, "") => format!("write the name of a table as [{key}]"),
        (key, value) => {
            advise_on_bare_value(key, value).unwrap_or_else(|| format!("write {key} = {value}"))
        }
    }
}

/// The line up to the first `#` outside of quotes.
fn without_comment(line: &str) -> &str {
    let mut open_quote = None;
    for (at, c) in line.char_indices() {
        match (open_quote, c) {
            (None, '#') => return &line[..at],
            (None, '"' | '\'') => open_quote = Some(c),
            (Some(quote), _) if quote == c => open_quote = None,
            _ => {}
        }
    }

    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_mistake_has_its_cure() {
        for (line, cure) in [
            (
                "data-dir = “/var/lib”  # “fine” here",
                "“ is a quote of a word processor; write \" instead",
            ),
            (
                "port =\u{a0}7",
                "it has an invisible character (U+00A0); delete it, or write a space",
            ),
            (
                "\u{a0}port = 7",
                "it has an invisible character (U+00A0); delete it, or write a space",
            ),
            ("insecure = yes", "write insecure = true"),
            ("headless = Off # for now", "write headless = false"),
            (
                "disk-budget = 500MiB",
                "a text needs quotes; write disk-budget = \"500MiB\"",
            ),
            (
                "data-dir = ~/data",
                "a text needs quotes; write data-dir = \"~/data\"",
            ),
            (
                "disk-budget = 20 GB",
                "a text needs quotes; write disk-budget = \"20 GB\"",
            ),
            ("port = 7233;", "write port = 7233"),
            ("port = 07233", "unclosed"),
            ("port: 7233", "write port = 7233"),
            (
                "data-dir: /data",
                "a text needs quotes; write data-dir = \"/data\"",
            ),
            (
                "```toml",
                "this line belongs to a page about the file; delete it",
            ),
            ("http:", "write the name of a table as [http]"),
            (
                r#"{"port": 1}"#,
                "this is not TOML; `mainstay config example` prints a file to begin with",
            ),
            (
                r#"data-dir = "C:\data""#,
                r"a backslash needs single quotes; write data-dir = 'C:\data'",
            ),
            (
                "port =",
                "port has no value; delete the line, or write port = \"…\"",
            ),
            ("[http", "unclosed"),
            ("a = \"x", "unclosed"),
        ] {
            assert_eq!(explain(line, "unclosed"), cure, "{line}");
        }
        assert_eq!(
            explain("port = 2", "duplicate key"),
            "port is there already; delete one of them"
        );
    }
}
