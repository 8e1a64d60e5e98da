//! Compares results that may contain generated ids, and shows where they differ.

use std::collections::BTreeSet;

use mainstay_chaos::words;

/// A shorter word is never taken for a generated id.
const ID_CHARS_MIN: usize = 6;
/// Results up to this length are shown whole.
const SHOWN_CHARS: usize = 120;
/// How many words an excerpt shows before the difference, at most.
const CONTEXT_WORDS: usize = 12;

/// A result on which two runs agree, apart from ids.
#[derive(Debug)]
pub struct Expected {
    text: String,
    /// The positions of the words that are ids.
    ids: BTreeSet<usize>,
}

impl Expected {
    /// What two results have in common, as a pattern for further results. A long word of `first` that `second` lacks
    /// counts as a generated id. `None` if they differ in more than ids, such as in a number or in their order.
    #[must_use]
    pub fn of(first: &str, second: &str) -> Option<Self> {
        let second_words: BTreeSet<&str> = words(second).collect();
        let is_id = |word: &str| {
            word.len() >= ID_CHARS_MIN
                && word.contains(char::is_alphabetic)
                && !word.contains('\\')
                && !second_words.contains(word)
        };

        let ids = words(first)
            .enumerate()
            .filter(|(_, word)| is_id(word))
            .map(|(position, _)| position)
            .collect();
        let expected = Self {
            text: first.into(),
            ids,
        };

        // An id alone leaves nothing to compare.
        let has_more_than_ids =
            words(first).any(|word| word.contains(char::is_alphanumeric) && !is_id(word));
        let is_comparable = has_more_than_ids || first == second;
        (is_comparable && expected.difference(second).is_none()).then_some(expected)
    }

    /// Excerpts of `actual` and of this result around their first difference, if they have one.
    #[must_use]
    pub fn difference(&self, actual: &str) -> Option<(String, String)> {
        let mut actual_words = words(actual);
        let mut expected_words = words(&self.text);
        // Unlike `zip`, this goes on to the end of the longer text.
        let pairs = std::iter::from_fn(|| {
            Some((actual_words.next(), expected_words.next())).filter(|pair| *pair != (None, None))
        });

        let (position, _) = pairs
            .enumerate()
            .find(|(position, (one, other))| one != other && !self.ids.contains(position))?;
        Some((excerpt(actual, position), excerpt(&self.text, position)))
    }
}

/// Excerpts of two texts around their first difference, if they have one.
#[must_use]
pub fn between(actual: &str, expected: &str) -> Option<(String, String)> {
    Expected {
        text: expected.into(),
        ids: BTreeSet::new(),
    }
    .difference(actual)
}

/// The part of a text around the word at this position, with an ellipsis where it is cut.
fn excerpt(text: &str, word: usize) -> String {
    if text.len() <= SHOWN_CHARS {
        return text.into();
    }

    let offset = |word| words(text).take(word).map(str::len).sum::<usize>();
    let from = offset(word.saturating_sub(CONTEXT_WORDS))
        .max(offset(word).saturating_sub(SHOWN_CHARS / 2));
    let to = text.floor_char_boundary(from + SHOWN_CHARS);
    let from = text.floor_char_boundary(from);

    let dots = |is_cut| if is_cut { "…" } else { "" };
    format!(
        "{}{}{}",
        dots(from > 0),
        &text[from..to],
        dots(to < text.len())
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expected_ignores_ids_and_nothing_else() {
        let expected = Expected::of(r#"{"id":"kq-zvab","n":20}"#, r#"{"id":"Xy_12q9","n":20}"#)
            .expect("they agree");
        assert_eq!(expected.difference(r#"{"id":"mmmmmmm","n":20}"#), None);
        assert!(expected.difference(r#"{"id":"mmmmmmm","n":40}"#).is_some());
        for (first, second) in [
            ("[1234567]", "[7654321]"),
            ("apples cherries", "cherries apples"),
            ("abcdef", "ghijkl"),
        ] {
            assert!(Expected::of(first, second).is_none(), "{first}");
        }
    }

    #[test]
    fn excerpts_of_long_results_have_the_difference() {
        let text = |total: u8| {
            format!(
                "{} total {total} {}",
                "größe ".repeat(200),
                "x ".repeat(200)
            )
        };
        let (actual, expected) = between(&text(40), &text(20)).expect("they differ");
        assert!(
            actual.contains("total 40") && expected.contains("total 20") && actual.len() < 130,
            "{actual}"
        );
    }
}
