//! Text attributes as Temporal searches them on Postgres.
//!
//! Temporal casts a value to a `tsvector`, and the parts of a filter's string, joined by `|`, to a `tsquery`. A cast
//! normalises nothing, so words keep their case and punctuation. Both syntaxes are in Postgres's manual, under "Text Search
//! Types". Two things differ on purpose: a backslash is an ordinary character, and a value that Postgres cannot parse is
//! still searched, where Temporal would never list its run.

use std::collections::BTreeSet;
use std::fmt;

use crate::letters::words;

/// How deep parentheses and negations may nest. It bounds the recursion.
const DEPTH_MAX: usize = 32;

/// The characters that end a word of a query, beside spaces.
const OPERATORS: [char; 7] = ['!', '&', '|', '(', ')', '<', ':'];

/// A parsed `tsquery`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TextQuery {
    Word(String),
    /// `word:*`
    Prefix(String),
    Not(Box<TextQuery>),
    All(Vec<TextQuery>),
    Any(Vec<TextQuery>),
}

/// Why a string is no query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyntaxError {
    MissingWord,
    MissingOperator,
    UnclosedQuote,
    UnclosedParenthesis,
    /// Distances and weights need the positions of words, which values do not have.
    NeedsPositions,
    TooDeep,
}

impl fmt::Display for SyntaxError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MissingWord => write!(f, "an operator lacks its word"),
            Self::MissingOperator => write!(f, "a word that has any of ! & | ( ) < : needs quotes"),
            Self::UnclosedQuote => write!(f, "a quote is empty or not closed"),
            Self::UnclosedParenthesis => write!(f, "a parenthesis is not closed"),
            Self::NeedsPositions => write!(f, "distances and weights are not supported"),
            Self::TooDeep => write!(f, "it is nested more than {DEPTH_MAX} deep"),
        }
    }
}

impl TextQuery {
    /// Parses the string of a filter. Its parts between spaces are alternatives.
    pub fn parse(written: &str) -> Result<Self, SyntaxError> {
        // Temporal strips every single quote from both ends of the string, and not only the one that ends it.
        let written = written.trim_matches('\'');
        let parts: Vec<&str> = written.split(' ').filter(|part| !part.is_empty()).collect();
        let joined = parts.join(" | ");

        let mut parser = Parser { rest: &joined };
        let query = parser.alternatives(0)?;
        match parser.rest.chars().next() {
            None => Ok(query),
            Some('<') => Err(SyntaxError::NeedsPositions),
            Some(_) => Err(SyntaxError::MissingOperator),
        }
    }

    /// Whether the value of a Text attribute matches.
    pub fn matches(&self, text: &str) -> bool {
        self.matches_lexemes(&lexemes(text))
    }

    fn matches_lexemes(&self, lexemes: &BTreeSet<String>) -> bool {
        match self {
            Self::Word(word) => lexemes.contains(word),
            Self::Prefix(prefix) => lexemes.iter().any(|lexeme| lexeme.starts_with(prefix)),
            Self::Not(inner) => !inner.matches_lexemes(lexemes),
            Self::All(parts) => parts.iter().all(|part| part.matches_lexemes(lexemes)),
            Self::Any(parts) => parts.iter().any(|part| part.matches_lexemes(lexemes)),
        }
    }

    /// Words of the index of which every matching text has at least one. `None` if there are no such words.
    ///
    /// The index cuts a text at every character that is no letter or digit, and so at least wherever a lexeme ends. That is
    /// why one index serves both sets of rules.
    pub fn indexed_words(&self) -> Option<Vec<String>> {
        match self {
            Self::Word(word) => {
                let longest = words(word).into_iter().max_by_key(String::len)?;
                Some(vec![longest])
            }
            Self::Prefix(_) | Self::Not(_) => None,
            Self::All(parts) => parts.iter().find_map(Self::indexed_words),
            Self::Any(parts) => {
                let of_each: Option<Vec<_>> = parts.iter().map(Self::indexed_words).collect();
                Some(of_each?.concat())
            }
        }
    }
}

/// A recursive-descent parser. `!` binds tightest, then `&`, then `|`.
struct Parser<'a> {
    rest: &'a str,
}

impl Parser<'_> {
    fn alternatives(&mut self, depth: usize) -> Result<TextQuery, SyntaxError> {
        let mut parts = vec![self.conjunction(depth)?];
        while self.take('|') {
            parts.push(self.conjunction(depth)?);
        }
        Ok(TextQuery::Any(parts))
    }

    fn conjunction(&mut self, depth: usize) -> Result<TextQuery, SyntaxError> {
        let mut parts = vec![self.operand(depth)?];
        while self.take('&') {
            parts.push(self.operand(depth)?);
        }
        Ok(TextQuery::All(parts))
    }

    fn operand(&mut self, depth: usize) -> Result<TextQuery, SyntaxError> {
        if depth > DEPTH_MAX {
            return Err(SyntaxError::TooDeep);
        }
        if self.take('!') {
            return Ok(TextQuery::Not(Box::new(self.operand(depth + 1)?)));
        }
        if !self.take('(') {
            return self.word();
        }

        let inner = self.alternatives(depth + 1)?;
        if self.take(')') {
            Ok(inner)
        } else {
            Err(SyntaxError::UnclosedParenthesis)
        }
    }

    /// Reads a word, and what a colon adds to it.
    fn word(&mut self) -> Result<TextQuery, SyntaxError> {
        let (word, rest) = if self.rest.starts_with('\'') {
            split_quoted(self.rest).ok_or(SyntaxError::UnclosedQuote)?
        } else {
            // A tab or a line break parts no words here: Temporal escapes it.
            let (word, rest) = split_before(self.rest, |character| {
                character == ' '
                    || OPERATORS.contains(&character)
                    || (!character.is_ascii() && is_space(character))
            });
            (word.to_owned(), rest)
        };
        if word.is_empty() {
            return Err(SyntaxError::MissingWord);
        }

        let Some(after_colon) = rest.strip_prefix(':') else {
            self.rest = rest;
            return Ok(TextQuery::Word(word));
        };
        let (modifiers, rest) = split_before(after_colon, |character| !is_weight(character));
        self.rest = rest;
        match modifiers {
            "" => Ok(TextQuery::Word(word)),
            "*" => Ok(TextQuery::Prefix(word)),
            _ => Err(SyntaxError::NeedsPositions),
        }
    }

    /// Skips spaces, and then `operator` if it comes next.
    fn take(&mut self, operator: char) -> bool {
        self.rest = self.rest.trim_start_matches(is_space);
        let Some(rest) = self.rest.strip_prefix(operator) else {
            return false;
        };
        self.rest = rest;
        true
    }
}

/// The words of a value, as a `tsvector` has them.
fn lexemes(text: &str) -> BTreeSet<String> {
    let mut lexemes = BTreeSet::new();
    let mut rest = text.trim_start_matches(is_space);

    while !rest.is_empty() {
        if let Some((quoted, after_quote)) = split_quoted(rest) {
            lexemes.insert(quoted);
            let (suffix, after_suffix) = split_before(after_quote, is_space);
            rest = if is_position_suffix(suffix) {
                after_suffix
            } else {
                after_quote
            };
        } else {
            let (word, after_word) = split_before(rest, is_space);
            lexemes.insert(without_positions(word).to_owned());
            rest = after_word;
        }
        rest = rest.trim_start_matches(is_space);
    }
    lexemes
}

/// Removes a suffix such as `:12` from a word. Postgres takes it for the word's positions in the text.
fn without_positions(word: &str) -> &str {
    // A colon at the beginning belongs to the word.
    let colon = word.match_indices(':').find(|(at, _)| *at > 0);
    match colon.map(|(at, _)| word.split_at(at)) {
        Some((lexeme, suffix)) if is_position_suffix(suffix) => lexeme,
        _ => word,
    }
}

/// Whether a text is a colon and a list of numbers, each of which may have a weight: `:3,17A`.
fn is_position_suffix(suffix: &str) -> bool {
    let is_position = |position: &str| {
        let number = position.strip_suffix(is_weight).unwrap_or(position);
        !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
    };
    suffix
        .strip_prefix(':')
        .is_some_and(|positions| positions.split(',').all(is_position))
}

/// Splits off a word in single quotes, in which two quotes stand for one. `None` unless the text begins with such a word.
fn split_quoted(text: &str) -> Option<(String, &str)> {
    let mut word = String::new();
    let mut rest = text.strip_prefix('\'')?;

    loop {
        let (part, after_quote) = rest.split_once('\'')?;
        word.push_str(part);
        let Some(after_second_quote) = after_quote.strip_prefix('\'') else {
            return (!word.is_empty()).then_some((word, after_quote));
        };
        word.push('\'');
        rest = after_second_quote;
    }
}

/// Splits a text before the first character that `is_end` accepts, or at its end.
fn split_before(text: &str, is_end: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(is_end).unwrap_or(text.len()))
}

fn is_weight(character: char) -> bool {
    matches!(character, 'a'..='d' | 'A'..='D' | '*')
}

/// Whether Postgres parts words at a character, in a UTF-8 locale. It does not at a no-break space.
fn is_space(character: char) -> bool {
    character.is_whitespace() && !matches!(character, '\u{a0}' | '\u{2007}' | '\u{202f}')
}
