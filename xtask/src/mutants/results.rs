//! What came of a mutant, as the files of samples and of mechanisms say it: `20 s, only cost: a cache is not filled`.
//!
//! The seconds are the budget that a survivor had. The class comes before the colon.

use std::collections::BTreeMap;

use super::search::{Reach, Verdict};
use crate::Failure;

pub const NOT_PLAYED: &str = "not played";
pub const UNCOMPILABLE: &str = "does not compile";
pub const FOUND: &str = "found";
pub const SURVIVED: &str = "survived";
pub const NOT_REACHED: &str = "not reached";

pub const GAP: &str = "gap";
pub const NO_EFFECT: &str = "no effect";
pub const NOT_SIMULATED: &str = "not simulated";

/// The classes that playing gives.
const PLAYED: [&str; 5] = [FOUND, SURVIVED, NOT_REACHED, NOT_PLAYED, UNCOMPILABLE];
/// One of these, with a reason, replaces `survived` and `not reached` when the mutant has been read.
const LABELS: [&str; 5] = [GAP, "harmless", "only cost", NO_EFFECT, NOT_SIMULATED];

/// Splits a result into its budget in seconds, which is 0 if it has none, and the rest.
pub fn split_budget(result: &str) -> (u64, &str) {
    let budget = result.split_once(" s, ");
    let budget = budget.and_then(|(seconds, rest)| Some((seconds.parse().ok()?, rest)));
    budget.unwrap_or((0, result))
}

pub fn class(result: &str) -> &str {
    let (_, rest) = split_budget(result);
    rest.split_once(':').map_or(rest, |(class, _)| class)
}

pub fn is_labelled(result: &str) -> bool {
    LABELS.contains(&class(result))
}

/// The result of a search with a budget of so many seconds.
pub fn describe(verdict: &Verdict, reach: Reach, seconds: u64) -> String {
    if let Some(find) = &verdict.find {
        return format!("{FOUND}: {}, by {}", find.invariant, find.arguments);
    }

    let Verdict { changed, clean, .. } = verdict;
    match reach {
        Reach::None => NOT_REACHED.into(),
        Reach::SameValue if *changed == 0 => {
            format!("{seconds} s, {SURVIVED}: the original always had the mutant's value")
        }
        _ => format!("{seconds} s, {SURVIVED}: {changed} of {clean} traces changed"),
    }
}

/// Combines the result of a new search with the stored one. A survivor keeps its label.
pub fn merge(stored: &str, new: &str) -> String {
    if class(new) == FOUND || !is_labelled(stored) {
        return new.into();
    }

    let (stored_seconds, label) = split_budget(stored);
    match split_budget(new).0.max(stored_seconds) {
        0 => label.into(),
        seconds => format!("{seconds} s, {label}"),
    }
}

/// How many results each class has.
#[derive(Default)]
pub struct Tally(BTreeMap<&'static str, usize>);

impl Tally {
    pub fn add(&mut self, mutant: &str, result: &str) -> Result<(), Failure> {
        let classes = || PLAYED.into_iter().chain(LABELS);
        let Some(class) = classes().find(|known| *known == class(result)) else {
            let classes = Vec::from_iter(classes());
            return Err(format!(
                "{mutant}: the result must be of one of {classes:?}, got {result:?}"
            ));
        };

        let has_reason = result
            .split_once(": ")
            .is_some_and(|(_, reason)| !reason.is_empty());
        if is_labelled(result) && !has_reason {
            return Err(format!("{mutant}: `{class}` needs a colon and a reason"));
        }

        *self.0.entry(class).or_default() += 1;
        Ok(())
    }

    pub fn count(&self, class: &str) -> usize {
        self.0.get(class).copied().unwrap_or_default()
    }

    pub fn total(&self) -> usize {
        self.0.values().sum()
    }
}

impl std::fmt::Display for Tally {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let classes = PLAYED.into_iter().chain(LABELS);
        let counts: Vec<String> = classes
            .filter(|class| self.count(class) > 0)
            .map(|class| format!("{} {class}", self.count(class)))
            .collect();
        write!(f, "{} mutants: {}", self.total(), counts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_label_lasts_until_the_mutant_is_found() {
        let label = "5 s, only cost: a retry comes 1 s, or more, later";

        assert_eq!(class(label), "only cost");
        assert_eq!(merge(label, "3 s, survived: 0 of 9 traces changed"), label);
        assert_eq!(
            merge(label, "20 s, survived: 0 of 9 traces changed"),
            label.replacen('5', "20", 1)
        );
        assert_eq!(merge(label, "found: panic"), "found: panic");
        assert_eq!(merge("found: panic", NOT_REACHED), NOT_REACHED);
    }

    #[test]
    fn an_unknown_class_or_a_label_without_a_reason_is_refused() {
        let add = |result| Tally::default().add("a", result);

        assert_eq!(add("gap: nothing demands it"), Ok(()));
        assert!(add("fine").is_err_and(|problem| problem.contains("must be of one of")));
        assert!(add("3 s, harmless").is_err_and(|problem| problem.contains("a reason")));
    }
}
