//! What the index holds of a row: postings, each an attribute and one value of it, encoded so that equal values have equal bytes and
//! numbers, times and texts sort as such. The shard appends a row's position in list order to each posting, so the rows of one value
//! are read newest first.
//!
//! An index finds rows; it does not decide. Long texts are cut, integers are kept as floats: what is found is tested against the
//! filter, so it is enough that nothing is missed. A text of more than [`WORDS_MAX`] words has a posting that every search for a word
//! looks at too.
//!
//! A list in an attribute has the postings of all its items. Before feature level 5 only a KeywordList had, and the postings of a row must
//! never change while it is stored. So a row says by `has_indexed_lists` whether its other lists have postings.
//!
//! Rows of the system have no postings: they are met by scans alone.

use std::collections::BTreeSet;

use mainstay_api::record::{ListSpace, VisibilityRecord};
use mainstay_api::temporal::enums::v1::{
    IndexedValueType as Kind, WorkflowExecutionStatus as Status,
};

use crate::attributes::{Attribute, Place};
use crate::letters::words;
use crate::literal::micros;
use crate::row::{Cell, is_closed, read};

/// The most distinct words of a text that get a posting each.
pub const WORDS_MAX: usize = 64;
/// The most bytes of a text that a posting keeps.
pub(crate) const TEXT_MAX: usize = 200;

// The first byte of a posting: what it indexes.
const TYPE: u8 = 1;
const STATUS: u8 = 2;
const PARENT: u8 = 3;
const ROOT: u8 = 4;
const START: u8 = 5;
const ATTRIBUTE: u8 = 16;

// The byte after a search attribute's name: which kind of value follows.
const KEYWORD: u8 = 1;
const NUMBER: u8 = 2;
const TIME: u8 = 3;
const WORD: u8 = 4;
const MANY_WORDS: u8 = 5;
const SEVERAL: u8 = 6;

/// Returns the postings of a row: the index keys under which it is found, each an attribute and one of its values.
#[must_use]
pub fn postings(row: &VisibilityRecord) -> BTreeSet<Vec<u8>> {
    let mut postings = BTreeSet::new();
    // Only the workflows of the namespace's users are indexed, and not the system's own rows.
    if !is_counted(row) {
        return postings;
    }

    postings.insert(of_type(&row.workflow_type, row.status));
    if is_closed(row) {
        postings.insert(of_status(row.status));
        // The list of closed runs is in order of their close. This posting has them in order of their start.
        postings.insert(of_start(micros(row.start_ns)));
    } else if row.status != Status::Running as i32 {
        // Open runs without this posting are running, as nearly all are: that saves a row for each of them.
        postings.insert(of_status(row.status));
    }

    if !row.parent_workflow_id.is_empty() {
        postings.insert(of_parent(&row.parent_workflow_id));
    }
    if !row.root_workflow_id.is_empty() && row.root_workflow_id != row.workflow_id {
        postings.insert(of_root(&row.root_workflow_id));
    }

    let fields = row
        .search_attributes
        .iter()
        .flat_map(|all| &all.indexed_fields);
    for (name, payload) in fields {
        let type_name = payload
            .metadata
            .get(mainstay_api::INDEXED_TYPE)
            .or_else(|| payload.metadata.get("type"))
            .and_then(|bytes| std::str::from_utf8(bytes).ok());
        match type_name.and_then(kind_of) {
            Some(kind) => add_attribute_postings(row, name, kind, &mut postings),
            // The payload does not name its type, so it is indexed as every type as which it can be read.
            None => {
                for (_, kind) in &KINDS {
                    add_attribute_postings(row, name, *kind, &mut postings);
                }
            }
        }
    }
    postings
}

/// Whether a row counts among those of the namespace's users: the rows that have postings.
#[must_use]
pub fn is_counted(row: &VisibilityRecord) -> bool {
    row.space() == ListSpace::Unspecified && !crate::has_division(row)
}

const KINDS: [(&str, Kind); 7] = [
    ("Keyword", Kind::Keyword),
    ("Text", Kind::Text),
    ("Int", Kind::Int),
    ("Double", Kind::Double),
    ("Bool", Kind::Bool),
    ("Datetime", Kind::Datetime),
    ("KeywordList", Kind::KeywordList),
];

fn kind_of(name: &str) -> Option<Kind> {
    KINDS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, kind)| *kind)
}

/// Adds the postings (index keys) of the row's search attribute `name`, read as the type `kind`.
fn add_attribute_postings(
    row: &VisibilityRecord,
    name: &str,
    kind: Kind,
    postings: &mut BTreeSet<Vec<u8>>,
) {
    let attribute = Attribute {
        alias: String::new(),
        place: Place::Attribute(name.to_string()),
        kind,
        value_prefix: "",
    };

    let cell = indexed_cell(row, &attribute);
    if kind == Kind::Text {
        add_word_postings(name, &cell, postings);
        return;
    }

    if matches!(cell, Cell::Several(_)) {
        postings.insert(of_several(name));
    }
    for item in cell.items() {
        match item {
            Cell::Null | Cell::Several(_) => {}
            Cell::Text(text) => {
                postings.insert(of_keyword(name, text));
            }
            Cell::List(keywords) => {
                postings.extend(keywords.iter().map(|keyword| of_keyword(name, keyword)));
            }
            Cell::Int(value) => {
                postings.insert(of_number(name, *value as f64));
            }
            Cell::Double(value) => {
                postings.insert(of_number(name, *value));
            }
            Cell::Time(value) => {
                postings.insert(of_time(name, *value));
            }
        }
    }
}

/// Adds the postings of the words in a Text attribute.
fn add_word_postings(name: &str, cell: &Cell<'_>, postings: &mut BTreeSet<Vec<u8>>) {
    let texts = cell.items().iter().filter_map(Cell::text);
    let distinct_words: BTreeSet<String> = texts.flat_map(words).collect();

    // Not all words of a long text are indexed. It gets a posting that every search for a word reads as well.
    if distinct_words.len() > WORDS_MAX {
        postings.insert(of_many_words(name));
    }
    let indexed_words = distinct_words.iter().take(WORDS_MAX);
    postings.extend(indexed_words.map(|word| of_word(name, word)));
}

/// Reads an attribute as the index has it. A list without postings counts as null.
pub(crate) fn indexed_cell<'a>(row: &'a VisibilityRecord, attribute: &Attribute) -> Cell<'a> {
    match read(row, attribute) {
        Cell::Several(_) if !row.has_indexed_lists => Cell::Null,
        cell => cell,
    }
}

/// Appends a text so that it sorts as such and ends: a zero byte becomes `00 ff`, and the end is `00 01`.
fn text(posting: &mut Vec<u8>, text: &str) {
    open_text(posting, text);
    posting.extend_from_slice(&[0, 1]);
}

/// Appends a text without its end. The result is a prefix of the postings of all texts that begin with `text`.
fn open_text(posting: &mut Vec<u8>, text: &str) {
    for byte in cut(text).bytes() {
        posting.push(byte);
        if byte == 0 {
            posting.push(0xff);
        }
    }
}

/// Truncates a text to at most [`TEXT_MAX`] bytes, at a character boundary.
fn cut(text: &str) -> &str {
    text.get(..text.floor_char_boundary(TEXT_MAX))
        .unwrap_or(text)
}

/// Whether a posting keeps the whole of a text.
pub(crate) fn is_whole(text: &str) -> bool {
    cut(text).len() == text.len()
}

/// A posting that consists of its first byte and a text.
fn named(space: u8, name: &str) -> Vec<u8> {
    let mut posting = vec![space];
    text(&mut posting, name);
    posting
}

/// The posting of the runs that have a workflow type and a status. The status takes one byte.
pub(crate) fn of_type(workflow_type: &str, status: i32) -> Vec<u8> {
    let mut posting = named(TYPE, workflow_type);
    posting.push(status as u8);
    posting
}

/// The prefix of a workflow type's postings, whatever the status.
pub(crate) fn of_type_of_any_status(workflow_type: &str) -> Vec<u8> {
    named(TYPE, workflow_type)
}

/// The prefix of the postings of all workflow types whose names begin with `prefix`.
pub(crate) fn of_type_prefix(prefix: &str) -> Vec<u8> {
    let mut posting = vec![TYPE];
    open_text(&mut posting, prefix);
    posting
}

/// The posting of the runs with a status. Running workflows do not have it.
pub(crate) fn of_status(status: i32) -> Vec<u8> {
    vec![STATUS, status as u8]
}

/// The prefix of all postings of start times, which only closed runs have.
pub(crate) fn of_starts() -> Vec<u8> {
    vec![START]
}

/// The posting of the closed runs that started in this microsecond.
pub(crate) fn of_start(micros: i64) -> Vec<u8> {
    let mut posting = of_starts();
    time(&mut posting, micros);
    posting
}

/// The prefix of the postings of all child workflows.
pub(crate) fn of_parents() -> Vec<u8> {
    vec![PARENT]
}

/// The posting of a workflow's children.
pub(crate) fn of_parent(workflow_id: &str) -> Vec<u8> {
    named(PARENT, workflow_id)
}

/// The posting of a root workflow's descendants.
pub(crate) fn of_root(workflow_id: &str) -> Vec<u8> {
    named(ROOT, workflow_id)
}

/// The prefix of a search attribute's postings for one kind of value.
fn attribute(name: &str, kind: u8) -> Vec<u8> {
    let mut posting = named(ATTRIBUTE, name);
    posting.push(kind);
    posting
}

/// The posting of a Keyword, or of one element of a KeywordList.
pub(crate) fn of_keyword(name: &str, value: &str) -> Vec<u8> {
    let mut posting = attribute(name, KEYWORD);
    text(&mut posting, value);
    posting
}

/// The prefix of the postings of an attribute's keywords that begin with `prefix`.
pub(crate) fn of_keyword_prefix(name: &str, prefix: &str) -> Vec<u8> {
    let mut posting = attribute(name, KEYWORD);
    open_text(&mut posting, prefix);
    posting
}

/// All numbers of an attribute begin with this.
pub(crate) fn of_numbers(name: &str) -> Vec<u8> {
    attribute(name, NUMBER)
}

/// The posting of an Int, a Double or a Bool.
pub(crate) fn of_number(name: &str, value: f64) -> Vec<u8> {
    let mut posting = of_numbers(name);
    posting.extend_from_slice(&sortable(value).to_be_bytes());
    posting
}

/// Maps a float to an integer with the same order: a negative one is inverted, and any other gets its sign bit set.
pub(crate) fn sortable(value: f64) -> u64 {
    // A negative zero equals zero.
    let bits = (value + 0.0).to_bits();
    if bits >> 63 == 1 {
        !bits
    } else {
        bits ^ (1 << 63)
    }
}

/// Decodes the number at the end of a posting: the inverse of [`sortable`].
pub(crate) fn read_number(bytes: &[u8]) -> Option<f64> {
    let bits = u64::from_be_bytes(bytes.try_into().ok()?);
    Some(f64::from_bits(if bits >> 63 == 0 {
        !bits
    } else {
        bits ^ (1 << 63)
    }))
}

/// All times of an attribute begin with this.
pub(crate) fn of_times(name: &str) -> Vec<u8> {
    attribute(name, TIME)
}

pub(crate) fn of_time(name: &str, micros: i64) -> Vec<u8> {
    let mut posting = of_times(name);
    time(&mut posting, micros);
    posting
}

/// Appends a time with its sign bit flipped, so that earlier times sort first.
fn time(posting: &mut Vec<u8>, micros: i64) {
    posting.extend_from_slice(&((micros as u64) ^ (1 << 63)).to_be_bytes());
}

/// The posting of one word of a Text attribute.
pub(crate) fn of_word(name: &str, word: &str) -> Vec<u8> {
    let mut posting = attribute(name, WORD);
    text(&mut posting, word);
    posting
}

/// The posting of the rows whose Text attribute has more than [`WORDS_MAX`] distinct words, so that some of them are not indexed.
pub(crate) fn of_many_words(name: &str) -> Vec<u8> {
    attribute(name, MANY_WORDS)
}

/// The posting of the rows that have several values in an attribute by which lists can be ordered.
pub(crate) fn of_several(name: &str) -> Vec<u8> {
    attribute(name, SEVERAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_times_and_texts_sort_as_such() {
        let numbers = [f64::MIN, -2.5, -1.0, 0.0, 1e-300, 3.0, f64::MAX];
        assert!(
            numbers
                .windows(2)
                .all(|pair| of_number("n", pair[0]) < of_number("n", pair[1]))
        );
        assert_eq!(of_number("n", -0.0), of_number("n", 0.0));
        let times = [i64::MIN, -1, 0, 1, i64::MAX];
        assert!(
            times
                .windows(2)
                .all(|pair| of_time("t", pair[0]) < of_time("t", pair[1]))
        );
        let texts = ["", "\0", "\0\u{1}", "a", "a\0", "ab", "b"];
        assert!(
            texts
                .windows(2)
                .all(|pair| of_keyword("k", pair[0]) < of_keyword("k", pair[1]))
        );
        assert!(of_keyword("k", "ab").starts_with(&of_keyword_prefix("k", "a")));
        assert!(!of_keyword("k", "ba").starts_with(&of_keyword_prefix("k", "a")));
    }

    #[test]
    fn long_texts_are_cut_between_letters() {
        let long = "ä".repeat(TEXT_MAX);
        assert!(!is_whole(&long));
        assert_eq!(
            of_keyword("k", &long),
            of_keyword("k", &"ä".repeat(TEXT_MAX / 2))
        );
    }
}
