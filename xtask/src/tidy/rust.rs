//! Just enough of Rust's grammar to see which modules a file names: words and signs without comments and texts, and the paths in them.

/// A word, `::`, or another sign, and its line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token<'a> {
    pub text: &'a str,
    pub line: usize,
}

/// A path as the source has it: `["crate", "state", "NodeState"]`.
#[derive(Debug, PartialEq, Eq)]
pub struct Named<'a> {
    pub segments: Vec<&'a str>,
    pub line: usize,
}

fn is_part(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// All tokens but comments, strings, characters and lifetimes.
pub fn tokens(source: &str) -> Vec<Token<'_>> {
    let (mut found, mut at, mut line) = (Vec::new(), 0, 1);
    while let Some(first) = source[at..].chars().next() {
        let rest = &source[at..];
        let skipped = comment(rest)
            .or_else(|| string(rest))
            .or_else(|| quote(rest));
        let length = match skipped {
            Some(length) => length,
            None if is_part(first) => rest.find(|c| !is_part(c)).unwrap_or(rest.len()),
            None if rest.starts_with("::") => 2,
            None => first.len_utf8(),
        };
        if skipped.is_none() && !first.is_whitespace() {
            found.push(Token {
                text: &rest[..length],
                line,
            });
        }
        line += rest[..length].matches('\n').count();
        at += length;
    }
    found
}

/// The length of a comment that begins here.
fn comment(rest: &str) -> Option<usize> {
    if rest.starts_with("//") {
        return Some(rest.find('\n').unwrap_or(rest.len()));
    }
    let mut depth = 0;
    let mut at = rest.starts_with("/*").then_some(0)?;
    while at < rest.len() {
        let (change, length) = match rest.as_bytes()[at..] {
            [b'/', b'*', ..] => (1, 2),
            [b'*', b'/', ..] => (-1, 2),
            _ => (0, 1),
        };
        depth += change;
        at += length;
        if depth == 0 {
            break;
        }
    }
    Some(at)
}

/// The length of a string that begins here, raw or not.
fn string(rest: &str) -> Option<usize> {
    let body = rest.trim_start_matches(['b', 'c']);
    let prefix = rest.len() - body.len();
    if prefix > 1 {
        return None;
    }
    if let Some(raw) = body.strip_prefix('r') {
        let text = raw.trim_start_matches('#');
        let (hashes, text) = (raw.len() - text.len(), text.strip_prefix('"')?);
        let end = format!("\"{}", "#".repeat(hashes));
        let length = text.find(&end).map_or(text.len(), |at| at + end.len());
        return Some(prefix + 2 + hashes + length);
    }
    let text = body.strip_prefix('"')?;
    let mut escaped = false;
    let end = text.bytes().position(|byte| {
        let ends = byte == b'"' && !escaped;
        escaped = byte == b'\\' && !escaped;
        ends
    });
    Some(prefix + 1 + end.map_or(text.len(), |at| at + 1))
}

/// The length of a character or a lifetime that begins here.
fn quote(rest: &str) -> Option<usize> {
    let text = rest.strip_prefix('\'')?;
    let mut chars = text.char_indices();
    let (_, first) = chars.next()?;
    if first == '\\' {
        // What is escaped may be a quote.
        return text[2..].find('\'').map(|at| at + 4);
    }
    match chars.next() {
        Some((at, '\'')) => Some(at + 2),
        _ => Some(1 + text.find(|c| !is_part(c)).unwrap_or(text.len())),
    }
}

/// Without items that are compiled for tests alone: those may know everything.
pub fn without_tests<'a>(tokens: &[Token<'a>]) -> Vec<Token<'a>> {
    const MARK: [&str; 7] = ["#", "[", "cfg", "(", "test", ")", "]"];
    let (mut kept, mut at) = (Vec::new(), 0);
    while at < tokens.len() {
        let is_marked = tokens.len() >= at + MARK.len()
            && (0..MARK.len()).all(|next| tokens[at + next].text == MARK[next]);
        if is_marked {
            at += item_length(&tokens[at..]);
        } else {
            kept.push(tokens[at]);
            at += 1;
        }
    }
    kept
}

/// Up to the `;` or the closing brace of the item that begins here with its attributes.
fn item_length(tokens: &[Token<'_>]) -> usize {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate() {
        match token.text {
            "{" | "(" | "[" => depth += 1,
            "}" if depth == 1 => return at + 1,
            "}" | ")" | "]" => depth -= 1,
            ";" if depth == 0 => return at + 1,
            _ => {}
        }
    }
    tokens.len()
}

/// What `use` brings in, one path for each name of a group, and paths elsewhere that begin at `crate`, `super` or `self`.
pub fn paths<'a>(tokens: &[Token<'a>]) -> Vec<Named<'a>> {
    let (mut found, mut at) = (Vec::new(), 0);
    while at < tokens.len() {
        let next = tokens.get(at + 1).map_or("", |token| token.text);
        match tokens[at].text {
            // `use<'a>` of a bound brings nothing in.
            "use" if next != "<" => {
                at += 1;
                use_tree(tokens, &mut at, &[], &mut found);
            }
            "crate" | "super" | "self" if next == "::" => {
                let (line, mut segments) = (tokens[at].line, vec![tokens[at].text]);
                while tokens.get(at + 1).is_some_and(|token| token.text == "::")
                    && tokens
                        .get(at + 2)
                        .is_some_and(|token| token.text.starts_with(is_part))
                {
                    segments.push(tokens[at + 2].text);
                    at += 2;
                }
                found.push(Named { segments, line });
                at += 1;
            }
            _ => at += 1,
        }
    }
    found
}

/// Reads one tree of a `use`, up to the `,`, `}` or `;` behind it.
fn use_tree<'a>(
    tokens: &[Token<'a>],
    at: &mut usize,
    before: &[&'a str],
    found: &mut Vec<Named<'a>>,
) {
    let mut segments = before.to_vec();
    let line = tokens.get(*at).map_or(0, |token| token.line);
    while let Some(token) = tokens.get(*at) {
        match token.text {
            "{" => {
                while tokens
                    .get(*at)
                    .is_some_and(|token| token.text != "}" && token.text != ";")
                {
                    *at += 1;
                    use_tree(tokens, at, &segments, found);
                }
                *at += 1;
                return;
            }
            "," | "}" | ";" => break,
            // The new name says nothing of the module.
            "as" => *at += 2,
            "::" => *at += 1,
            word => {
                segments.push(word);
                *at += 1;
            }
        }
    }
    if segments.len() > before.len() {
        found.push(Named { segments, line });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(source: &str) -> Vec<String> {
        paths(&without_tests(&tokens(source)))
            .iter()
            .map(|path| path.segments.join("::"))
            .collect()
    }

    #[test]
    fn groups_are_read_name_by_name() {
        let source = "use crate::{Failure, a::{self, B as C}, d::*};\npub use super::e;";
        assert_eq!(
            named(source),
            [
                "crate::Failure",
                "crate::a::self",
                "crate::a::B",
                "crate::d::*",
                "super::e"
            ]
        );
    }

    #[test]
    fn paths_in_code_are_found_and_those_in_texts_are_not() {
        let source = r##"fn f<'a>(c: char) -> crate::x::Y { g('"', '\'', "crate::no", r#"crate::"no"#); /* crate::no */ super::z::h() } // crate::no"##;
        assert_eq!(named(source), ["crate::x::Y", "super::z::h"]);
    }

    #[test]
    fn tests_may_name_anything() {
        let source = "use crate::a;\n#[cfg(test)]\nmod tests { use crate::b; fn f() { {} } }\n#[cfg(test)]\nuse crate::c;\nuse crate::d;";
        assert_eq!(named(source), ["crate::a", "crate::d"]);
    }
}
