//! Keys of Temporal's dynamic configuration that cannot be set here, and what to tell an operator who sets one.

use mainstay_base::wildcard;
use serde_json::{Map, Value};

use super::values::boolean;
use super::{KEYS, Verdict};

/// The edit distance up to which an unknown name is taken for a typo of a known one.
const TYPO_EDITS: usize = 2;

/// All keys that Temporal defines, or did in a version that users still run.
fn temporal_keys() -> impl Iterator<Item = &'static str> {
    include_str!("temporal-keys.txt").lines().skip(1)
}

/// Looks up a key in `decisions.txt`, and returns the kind and the text of its decision.
///
/// Each section of that file has a heading `KIND: TEXT` and then patterns of keys. Wildcards match only keys that
/// Temporal defines, so that a misspelt key is not called harmless.
fn decision(key: &str) -> Option<(&'static str, &'static str)> {
    let listed = temporal_keys().find(|known| key.eq_ignore_ascii_case(known));
    let is_meant = |pattern: &str| {
        listed.map_or(key.eq_ignore_ascii_case(pattern), |name| {
            wildcard::matches(pattern, name)
        })
    };

    let mut sections = include_str!("decisions.txt")
        .split("\n\n")
        .filter_map(|section| section.split_once('\n'));
    let (heading, _) = sections.find(|(_, patterns)| patterns.split_whitespace().any(is_meant))?;
    heading.split_once(": ")
}

/// Whether `written` is `known` or a typo of it, ignoring case.
pub(super) fn is_typo(written: &str, known: &str) -> bool {
    known.len().abs_diff(written.len()) <= TYPO_EDITS
        && strsim::osa_distance(&known.to_ascii_lowercase(), &written.to_ascii_lowercase())
            <= TYPO_EDITS
}

/// Whether the fixed value of a key is a map, with which [`judge`] compares one in JSON.
pub(super) fn takes_map(key: &str) -> bool {
    decision(key).is_some_and(|(kind, text)| kind == "fixed" && text.starts_with('{'))
}

/// Whether a value means the same as the fixed one. A map may leave fields out, since the fixed ones are Temporal's
/// defaults.
fn equals_fixed(key: &str, value: &str, fixed: &str) -> bool {
    let fields_of = |text| serde_json::from_str::<Map<String, Value>>(text).ok();
    let Some(fixed_fields) = fields_of(fixed) else {
        return boolean(key, value) == boolean(key, fixed);
    };

    let is_fixed = |(name, given): (&String, &Value)| {
        fixed_fields.iter().any(|(known, wanted)| {
            let is_same_number = given.is_number() && given.as_f64() == wanted.as_f64();
            name.eq_ignore_ascii_case(known) && (given == wanted || is_same_number)
        })
    };
    fields_of(value).is_some_and(|fields| fields.iter().all(is_fixed))
}

/// Judges the value of a key that cannot be set. It counts as obeyed if it equals what is fixed here. `value` is `None`
/// for a list or a map that the key does not take.
pub(super) fn judge(key: &str, value: Option<&str>) -> Verdict {
    // `decisions.txt` gives a kind and a text for Temporal's keys. The text of a `fixed` key is its value here, and
    // that of the other kinds is the reason.
    Verdict::NotObeyed(match decision(key) {
        Some(("harmless", _)) => return Verdict::Meaningless,
        Some(("fixed", fixed)) if value.is_some_and(|value| equals_fixed(key, value, fixed)) => {
            return Verdict::Obeyed;
        }
        Some(("fixed", fixed)) if takes_map(key) => format!("this is fixed at {fixed}"),
        Some(("fixed", fixed)) => format!("this switch is fixed at {fixed}"),
        Some((_, why)) => why.into(),
        None => match KEYS.iter().find(|known| is_typo(key, known.name)) {
            Some(known) => format!("did you mean {}?", known.name),
            None => "this is no key of Temporal 1.25 to 1.33, and it is not known here".into(),
        },
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::{env, fs};

    use super::super::keys::key_of;
    use super::*;

    #[test]
    fn every_key_of_temporal_has_a_decision() {
        let is_known = |key: &str| KEYS.iter().any(|known| known.name == key);
        let undecided: Vec<_> = temporal_keys()
            .filter(|key| !is_known(key) && decision(key).is_none())
            .collect();
        assert_eq!((temporal_keys().count(), undecided), (824, Vec::new()));
    }

    /// The lines of `evidence.txt`: a file, a function in it, and the keys that it shows.
    fn evidence() -> Vec<(&'static str, &'static str, Vec<&'static str>)> {
        let mut entries = Vec::new();
        for section in include_str!("evidence.txt").split("\n\n").skip(1) {
            let (file, lines) = section.split_once('\n').expect("a section has tests");
            for line in lines.lines() {
                let mut words = line.split_whitespace();
                let function = words.next().expect("a line names a function");
                entries.push((file, function, words.collect()));
            }
        }
        entries
    }

    #[test]
    fn every_key_that_is_called_obeyed_names_its_test() {
        let is_fixed = |key: &&str| matches!(decision(key), Some(("fixed", _)));
        let obeyed: BTreeSet<&str> = KEYS
            .iter()
            .map(|key| key.name)
            .chain(temporal_keys().filter(is_fixed))
            .collect();
        let shown: BTreeSet<&str> = evidence().into_iter().flat_map(|(.., keys)| keys).collect();

        let untested: Vec<_> = obeyed.difference(&shown).collect();
        assert!(
            untested.is_empty(),
            "evidence.txt names no test for {untested:?}"
        );
        let outdated: Vec<_> = shown.difference(&obeyed).collect();
        assert!(
            outdated.is_empty(),
            "evidence.txt has {outdated:?}, which are not obeyed"
        );
    }

    /// A test cannot show a key that it never sets. Keys with a fixed value need not be set.
    #[test]
    fn every_test_that_is_named_exists_and_sets_its_keys() {
        // The variable is read when the test runs, since a build may be kept while its checkout moves.
        let folder = env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is");
        let repository = Path::new(&folder).join("../../..");

        for (file, function, keys) in evidence() {
            let source = fs::read_to_string(repository.join(file)).expect(file);
            assert!(
                source.contains(&format!("def {function}(")),
                "evidence.txt names {function}, which {file} does not have"
            );

            for key in keys.into_iter().filter(|key| key_of(key).is_some()) {
                assert!(source.contains(key), "{file} does not set {key}");
            }
        }
    }

    /// A fixed key that `temporal-keys.txt` lacks would be called obeyed without the need for a test.
    #[test]
    fn every_fixed_key_is_one_of_temporal() {
        let sections = include_str!("decisions.txt").split("\n\n");
        for section in sections.filter(|section| section.starts_with("fixed: ")) {
            for pattern in section.lines().skip(1).flat_map(str::split_whitespace) {
                assert!(
                    temporal_keys().any(|key| wildcard::matches(pattern, key)),
                    "{pattern}"
                );
            }
        }
    }
}
