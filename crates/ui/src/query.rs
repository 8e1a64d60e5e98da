//! Editing of list filters, for the buttons that add or remove a condition.
//!
//! This is no full parser of the query language. A filter that is a plain conjunction can have one of its terms
//! replaced or removed. Any other filter is put in parentheses and left alone.

/// The term `field = 'value'`, with the value escaped.
pub fn equals(field: &str, value: &str) -> String {
    format!("{field} = {}", quoted(value))
}

/// The term `field IN ('a', 'b')`, with the values escaped.
pub fn one_of(field: &str, values: &[&str]) -> String {
    let values: Vec<String> = values.iter().copied().map(quoted).collect();
    format!("{field} IN ({})", values.join(", "))
}

fn quoted(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// Adds the term `field = 'value'` to a filter, replacing such terms that it already has for the field.
pub fn with(filter: &str, field: &str, value: &str) -> String {
    let rest = without(filter, field);
    let term = equals(field, value);

    if rest.is_empty() {
        term
    } else if terms(&rest).is_some() {
        format!("{rest} AND {term}")
    } else {
        format!("({rest}) AND {term}")
    }
}

/// Removes the terms `field = '…'` from a filter, if it is a plain conjunction.
pub fn without(filter: &str, field: &str) -> String {
    let filter = filter.trim();
    let Some(terms) = terms(filter) else {
        return filter.to_owned();
    };

    let other_terms: Vec<&str> = terms
        .into_iter()
        .filter(|term| value_in(term, field).is_none())
        .collect();
    other_terms.join(" AND ")
}

/// The value of the filter's first term `field = 'value'`, if the filter is a plain conjunction.
pub fn value(filter: &str, field: &str) -> Option<String> {
    terms(filter.trim())?
        .into_iter()
        .find_map(|term| value_in(term, field))
}

/// Splits a plain conjunction into its terms. `None` if the filter has a top-level `OR`, a clause such as `ORDER BY`,
/// or unbalanced quotes or parentheses.
fn terms(filter: &str) -> Option<Vec<&str>> {
    let mut terms = Vec::new();
    let mut term_start = 0;
    let mut depth = 0_i32;
    let mut is_in_between = false;
    let mut open_quote = None;

    let mut at = 0;
    let bytes = filter.as_bytes();
    while at < bytes.len() {
        let byte = bytes[at];
        match (open_quote, byte) {
            // A backslash in a quoted text escapes the next byte.
            (Some(_), b'\\') => at += 1,
            (Some(open), _) if open == byte => open_quote = None,
            (Some(_), _) => {}
            (None, b'\'' | b'"' | b'`') => open_quote = Some(byte),
            (None, b'(') => depth += 1,
            (None, b')') => depth -= 1,
            (None, _) if depth == 0 && word_starts(bytes, at) => {
                match word(filter, at).to_ascii_uppercase().as_str() {
                    "OR" | "GROUP" | "ORDER" | "LIMIT" => return None,
                    "BETWEEN" => is_in_between = true,
                    // The AND of a BETWEEN does not separate terms.
                    "AND" if is_in_between => is_in_between = false,
                    "AND" => {
                        terms.push(filter[term_start..at].trim());
                        term_start = at + "AND".len();
                    }
                    _ => {}
                }
            }
            _ => {}
        }
        at += 1;
    }
    terms.push(filter.get(term_start..)?.trim());

    let is_balanced = open_quote.is_none() && depth == 0;
    if !is_balanced {
        return None;
    }
    Some(terms.into_iter().filter(|term| !term.is_empty()).collect())
}

/// Whether the byte at `at` is a letter that begins a word.
fn word_starts(bytes: &[u8], at: usize) -> bool {
    bytes[at].is_ascii_alphabetic()
        && at
            .checked_sub(1)
            .is_none_or(|before| !is_word_byte(bytes[before]))
}

/// Whether a byte can be part of an identifier. All bytes of non-ASCII characters can.
fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

/// The word that begins at `at`.
fn word(filter: &str, at: usize) -> &str {
    let rest = &filter[at..];
    let end = rest
        .bytes()
        .position(|byte| !is_word_byte(byte))
        .unwrap_or(rest.len());
    &rest[..end]
}

/// The unescaped value of a term, if the term has the form `field = 'value'`.
fn value_in(term: &str, field: &str) -> Option<String> {
    let (name, quoted) = term.split_once('=')?;
    let name = name.trim().trim_matches('`');

    let quoted = quoted.trim();
    let quote = quoted.chars().next().filter(|c| matches!(c, '\'' | '"'))?;
    let inner = quoted.strip_prefix(quote)?.strip_suffix(quote)?;
    name.eq_ignore_ascii_case(field).then(|| unescape(inner))
}

/// Replaces each backslash and the character after it by that character.
fn unescape(text: &str) -> String {
    let mut characters = text.chars();
    let mut unescaped = String::new();
    while let Some(character) = characters.next() {
        unescaped.extend(if character == '\\' {
            characters.next()
        } else {
            Some(character)
        });
    }
    unescaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_click_adds_or_replaces_a_term() {
        assert_eq!(with("", "WorkflowType", "a"), "WorkflowType = 'a'");
        assert_eq!(
            with("A = 1", "WorkflowType", "a"),
            "A = 1 AND WorkflowType = 'a'"
        );
        assert_eq!(
            with("WorkflowType = 'b' AND A = 1", "WorkflowType", "a"),
            "A = 1 AND WorkflowType = 'a'"
        );
        assert_eq!(
            with("A = 1 OR B = 2", "T", "a"),
            "(A = 1 OR B = 2) AND T = 'a'"
        );
        assert_eq!(
            with("(A = 1 OR B = 2) and T=\"b\"", "T", "a"),
            "(A = 1 OR B = 2) AND T = 'a'"
        );
    }

    #[test]
    fn quotes_and_between_are_understood() {
        assert_eq!(
            with("A = 'x AND y'", "T", "it's"),
            r"A = 'x AND y' AND T = 'it\'s'"
        );
        assert_eq!(
            value(r"A = 1 AND T = 'it\'s'", "T").as_deref(),
            Some("it's")
        );
        let between = "StartTime BETWEEN '1' AND '2' AND T = 'a'";
        assert_eq!(without(between, "T"), "StartTime BETWEEN '1' AND '2'");
        assert_eq!(value("Band = 'x'", "T"), None);
    }

    #[test]
    fn what_is_not_understood_is_left_alone() {
        for odd in [
            "A = 'open",
            "(A = 1",
            "A = 1 GROUP BY ExecutionStatus",
            "ü OR ö",
        ] {
            assert_eq!(without(odd, "T"), odd);
            assert_eq!(with(odd, "T", "a"), format!("({odd}) AND T = 'a'"));
        }
    }
}
