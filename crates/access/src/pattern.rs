//! Glob patterns for rules: literal text, at most one `*`, and named captures in braces, which grants can use.
//!
//! The matched text comes from a token or a certificate. To prevent injection into a grant, a capture matches only
//! letters, digits, `-`, `_` and `.`.

use std::collections::BTreeMap;

/// Captures by name.
pub(crate) type Captures = BTreeMap<String, String>;

/// Longer input never matches, which bounds the matching time.
const INPUT_MAX: usize = 1_000;

/// A parsed glob pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pattern {
    parts: Vec<Part>,
    /// A character that captures do not match.
    separator: Option<char>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    /// Literal text.
    Text(String),
    /// Any text, including none.
    Any,
    /// A capture with this name, which matches at least one character.
    Name(String),
}

impl Pattern {
    /// Parses a pattern. The error says what is wrong with it, for the author of the rules file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some(at) = rest.find(['*', '{', '}']) {
            if at > 0 {
                parts.push(Part::Text(rest[..at].to_owned()));
            }

            let (part, after) = match rest.as_bytes()[at] {
                b'*' => (Part::Any, &rest[at + 1..]),
                b'{' => {
                    let (name, after) = rest[at + 1..].split_once('}').unwrap_or_default();
                    if !is_name(name) {
                        return Err(format!(
                            "{text:?} has a {{ without a name of letters and a }}, as in {{ns}}"
                        ));
                    }
                    (Part::Name(name.to_owned()), after)
                }
                _ => return Err(format!("{text:?} has a }} without a {{")),
            };

            if matches!(parts.last(), Some(Part::Any | Part::Name(_))) {
                return Err(format!(
                    "{text:?} has two wildcards or captures with nothing between them"
                ));
            }
            parts.push(part);
            rest = after;
        }
        if !rest.is_empty() {
            parts.push(Part::Text(rest.to_owned()));
        }

        let pattern = Self {
            parts,
            separator: None,
        };

        let mut names: Vec<&str> = pattern.names().collect();
        names.sort_unstable();
        if let Some(twice) = names.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("{text:?} has the name {{{}}} twice", twice[0]));
        }

        let stars = pattern
            .parts
            .iter()
            .filter(|part| **part == Part::Any)
            .count();
        if stars > 1 {
            return Err(format!("{text:?} has more than one *"));
        }
        Ok(pattern)
    }

    /// Makes captures stop at this character.
    pub fn separated_by(self, separator: char) -> Self {
        Self {
            separator: Some(separator),
            ..self
        }
    }

    /// Lowercases the literal parts, for lowercase input.
    pub fn in_lower_case(mut self) -> Self {
        for part in &mut self.parts {
            if let Part::Text(text) = part {
                text.make_ascii_lowercase();
            }
        }
        self
    }

    /// The names of the captures.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().filter_map(|part| match part {
            Part::Name(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Whether it has a `*`.
    pub fn has_star(&self) -> bool {
        self.parts.contains(&Part::Any)
    }

    /// Matches the whole text. Wildcards and captures are non-greedy.
    pub fn matches(&self, text: &str) -> Option<Captures> {
        if text.len() > INPUT_MAX {
            return None;
        }

        let mut captures = Captures::new();
        let mut failed = vec![false; (self.parts.len() + 1) * (text.len() + 1)];
        if self.matches_from(0, text, 0, &mut captures, &mut failed) {
            Some(captures)
        } else {
            None
        }
    }

    /// Whether the parts from the index `part` on match the text from the offset `at` on. On success, it adds their captures.
    ///
    /// It backtracks. `failed` has a flag for each pair of part and offset, so that no pair is tried twice.
    fn matches_from(
        &self,
        part: usize,
        text: &str,
        at: usize,
        captures: &mut Captures,
        failed: &mut [bool],
    ) -> bool {
        let place = part * (text.len() + 1) + at;
        if failed[place] {
            return false;
        }

        let rest = &text[at..];
        let matches = match self.parts.get(part) {
            None => rest.is_empty(),
            Some(Part::Text(wanted)) => {
                rest.starts_with(wanted.as_str())
                    && self.matches_from(part + 1, text, at + wanted.len(), captures, failed)
            }
            Some(Part::Any) => {
                let mut ends = rest.char_indices().map(|(end, _)| end).chain([rest.len()]);
                ends.any(|end| self.matches_from(part + 1, text, at + end, captures, failed))
            }
            Some(Part::Name(name)) => {
                // Captures are ASCII, so this count of characters is also one of bytes.
                let length = rest
                    .chars()
                    .take_while(|c| self.may_be_captured(*c))
                    .count();
                let end = (1..=length)
                    .find(|end| self.matches_from(part + 1, text, at + end, captures, failed));

                // The name is always new, since `parse` refuses duplicates.
                match end {
                    Some(end) => captures
                        .insert(name.clone(), rest[..end].to_owned())
                        .is_none(),
                    None => false,
                }
            }
        };

        failed[place] = !matches;
        matches
    }

    /// Whether a capture may contain this character. All such characters have one byte.
    fn may_be_captured(&self, c: char) -> bool {
        (c.is_ascii_alphanumeric() || "-_.".contains(c)) && Some(c) != self.separator
    }
}

/// Whether a text is valid as the name of a capture.
fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Substitutes captures into a template.
pub(crate) fn fill(template: &str, captures: &Captures) -> String {
    let mut text = template.to_owned();
    for (name, value) in captures {
        text = text.replace(&format!("{{{name}}}"), value);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(pattern: &str, text: &str) -> Option<String> {
        let names = Pattern::parse(pattern).unwrap().matches(text)?;
        Some(
            names
                .into_iter()
                .map(|(name, found)| format!("{name}={found};"))
                .collect(),
        )
    }

    #[test]
    fn a_pattern_matches_a_whole_text() {
        for (pattern, text, expected) in [
            ("a", "a", Some("")),
            ("a", "ab", None),
            ("a*", "a", Some("")),
            ("*-admins", "é-admins", Some("")),
            ("a*c", "abd", None),
            ("*", "", Some("")),
            (
                "ns/{ns}/sa/{who}",
                "ns/billing/sa/w-1",
                Some("ns=billing;who=w-1;"),
            ),
            ("ns/{ns}/sa/*", "ns/a/b/sa/x", None),
            ("{team}-oncall", "a-oncall-oncall", Some("team=a-oncall;")),
            ("{a}-{b}", "x-y-z", Some("a=x;b=y-z;")),
            ("{ns}", "", None),
            ("{ns}", "a*", None),
            ("{ns}", "a:admin", None),
            ("{ns}", "é", None),
        ] {
            assert_eq!(
                found(pattern, text).as_deref(),
                expected,
                "{pattern} {text}"
            );
        }
        let host = Pattern::parse("{ns}.example").unwrap();
        assert!(
            host.matches("a.b.example").is_some()
                && host.separated_by('.').matches("a.b.example").is_none()
        );
    }

    #[test]
    fn matching_time_is_bounded() {
        let text = "-".repeat(INPUT_MAX);
        assert_eq!(found("{a}-{b}-{c}-{d}-{e}+", &text), None);
        assert_eq!(found("*", &"-".repeat(INPUT_MAX + 1)), None);
    }

    #[test]
    fn invalid_patterns_are_rejected() {
        for wrong in [
            "{", "}", "{}", "{a b}", "{a}{b}", "{a}*", "a*b*c", "{a}-{a}", "{a",
        ] {
            assert!(Pattern::parse(wrong).is_err(), "{wrong}");
        }
    }
}
