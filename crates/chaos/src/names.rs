//! Names of workflows that are the same in each run of a test, although their ids and inputs have UUIDs, times and ports in them.

use std::collections::BTreeSet;

use mainstay_api::temporal::common::v1::Payloads;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// Between the name of a parent and the place of its child.
pub(crate) const CHILD: &str = " > ";
const PART_CHARS_MAX: usize = 60;
const UUID_GROUPS: [usize; 5] = [8, 4, 4, 4, 12];

/// Replaces with `*` whatever looks generated: UUIDs, words with four digits or more, and long words that
/// have a digit or are hexadecimal.
#[must_use]
pub fn masked(text: &str) -> String {
    let mut shown = String::new();
    let mut rest = text;

    while let Some(first) = rest.chars().next() {
        let word_end = rest
            .find(|c: char| !c.is_ascii_alphanumeric())
            .unwrap_or(rest.len());
        let word = &rest[..word_end];
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        let is_generated = digits >= 4
            || word.len() >= 8 && (digits > 0 || word.bytes().all(|b| b.is_ascii_hexdigit()));

        if let Some(length) = uuid_length(rest) {
            shown.push('*');
            rest = &rest[length..];
        } else if is_generated {
            shown.push('*');
            rest = &rest[word.len()..];
        } else {
            // An ordinary word, or a single separator.
            let length = word.len().max(first.len_utf8());
            shown.push_str(&rest[..length]);
            rest = &rest[length..];
        }
    }
    shown
}

/// The length of the UUID with which a text begins, if it begins with one.
fn uuid_length(text: &str) -> Option<usize> {
    let uuid = text.get(..36)?;
    let groups = uuid.split('-').map(|group| {
        if group.bytes().all(|b| b.is_ascii_hexdigit()) {
            group.len()
        } else {
            0
        }
    });
    groups.eq(UUID_GROUPS).then_some(uuid.len())
}

/// A user's text as part of a name: short, and without what separates fields and lines.
pub(crate) fn part(text: &str) -> String {
    let plain = |c: char| {
        if c.is_control() || c.is_whitespace() || matches!(c, '|' | '>') {
            '_'
        } else {
            c
        }
    };
    masked(text)
        .chars()
        .map(plain)
        .take(PART_CHARS_MAX)
        .collect()
}

/// The JSON payloads of an input, as text. Others are left out: encrypted payloads differ each time.
pub(crate) fn json_of(input: Option<&Payloads>) -> Vec<String> {
    let payloads = input.into_iter().flat_map(|input| &input.payloads);
    let json = payloads.filter(|payload| {
        payload
            .metadata
            .get("encoding")
            .is_some_and(|encoding| encoding.starts_with(b"json/"))
    });
    json.map(|payload| String::from_utf8_lossy(&payload.data).into_owned())
        .collect()
}

/// Splits an id or JSON into words and single separators. A generated id or a time is one word.
pub fn words(mut text: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        let first = text.chars().next()?;
        let end = text
            .find(|c: char| c.is_whitespace() || "\"{}[],".contains(c))
            .unwrap_or(text.len());
        let is_separator = first == ':' || end == 0;
        let length = if is_separator { first.len_utf8() } else { end };

        let (word, rest) = text.split_at(length);
        text = rest;
        Some(word)
    })
}

/// Hides what differs between the runs of a test. A short random id looks like any word, so only two runs can tell.
/// The default goes by looks alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mask(Option<BTreeSet<u64>>);

impl Mask {
    /// Keeps the words that the texts of both runs have.
    pub fn of<'a>(
        first: impl IntoIterator<Item = &'a str>,
        second: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let first: BTreeSet<u64> = first
            .into_iter()
            .flat_map(words)
            .map(hash_without_uuids)
            .collect();
        let second = second.into_iter().flat_map(words).map(hash_without_uuids);
        Self(Some(second.filter(|word| first.contains(word)).collect()))
    }

    /// The text with `*` for what is generated.
    #[must_use]
    pub fn apply(&self, text: &str) -> String {
        let is_stable = |word| {
            self.0
                .as_ref()
                .is_none_or(|stable| stable.contains(&hash_without_uuids(word)))
        };
        words(text)
            .map(|word| {
                if is_stable(word) {
                    masked(word)
                } else {
                    "*".into()
                }
            })
            .collect()
    }

    /// The name of a workflow: its type, its masked id and a hash of its masked input. Workflows that a test
    /// starts alike get the same one.
    #[must_use]
    pub fn name(&self, workflow_type: &str, workflow_id: &str, input: &[String]) -> String {
        let input: String = input.iter().map(|json| self.apply(json)).collect();
        let hash = xxh3_64(input.as_bytes()) & 0xffff;
        format!(
            "{} {} {hash:04x}",
            part(workflow_type),
            part(&self.apply(workflow_id))
        )
    }
}

/// Hashes a word with `*` in place of each UUID in it.
fn hash_without_uuids(mut word: &str) -> u64 {
    let mut stable = String::new();
    while let Some(first) = word.chars().next() {
        if let Some(length) = uuid_length(word) {
            stable.push('*');
            word = &word[length..];
        } else {
            stable.push(first);
            word = &word[first.len_utf8()..];
        }
    }
    xxh3_64(stable.as_bytes())
}

/// The name of the root of a workflow's family, which is the workflow that a client started.
#[must_use]
pub fn family(name: &str) -> &str {
    name.split_once(CHILD).map_or(name, |(root, _)| root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_parts_are_masked() {
        assert_eq!(
            masked("order-5f1cabcd-abcd-4bcd-abcd-274a9d250475/2"),
            "order-*/2"
        );
        assert_eq!(
            masked(r#"{"at":1798574292.25,"port":41233,"n":42,"dir":"/tmp/tmpk3j2h1ab"}"#),
            r#"{"at":*.25,"port":*,"n":42,"dir":"/tmp/*"}"#
        );
        assert_eq!(
            masked("Größe deadbeefcafe charge_card"),
            "Größe * charge_card"
        );
    }

    #[test]
    fn mask_hides_words_that_differ_between_runs() {
        let mask = Mask::of(
            ["order-kqzv_-", r#"{"n":42,"by":"xa"}"#],
            ["order-Ab-cde", r#"{"n":42,"by":"qq"}"#],
        );
        assert_eq!(mask.apply("order-zzzzzz"), "*");
        assert_eq!(mask.apply(r#"{"n":42,"by":"mm"}"#), r#"{"n":42,"by":"*"}"#);
    }

    #[test]
    fn mask_keeps_the_text_around_a_uuid() {
        let id = |digit: char| format!("größe-{digit}f1cabcd-abcd-4bcd-abcd-274a9d250475");
        assert_eq!(
            Mask::of([&*id('1')], [&*id('2')]).apply(&id('3')),
            "größe-*"
        );
    }

    #[test]
    fn a_name_has_no_separator_of_its_own() {
        assert_eq!(part("a | b > c\n"), "a___b___c_");
        assert_eq!(family("A a 00 #1 > B #1 > C #2"), "A a 00 #1");
    }
}
