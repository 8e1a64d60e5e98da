//! Keys of Temporal's dynamic configuration that cannot be set here, and what to tell an operator who sets one.

use mainstay_base::limits::{
    HISTORY_COUNT_MAX, ID_LENGTH_MAX, MEMO_SIZE_MAX, PENDING_MAX, SIGNALS_MAX,
    UPDATES_IN_FLIGHT_MAX, UPDATES_MAX,
};
use mainstay_base::wildcard;

use super::values::{boolean, size};
use super::{KEYS, Verdict};

/// Limits that are constants here.
const FIXED: [(&str, u64); 10] = [
    ("limit.memoSize.error", MEMO_SIZE_MAX as u64),
    ("limit.maxIDLength", ID_LENGTH_MAX as u64),
    ("limit.historyCount.error", HISTORY_COUNT_MAX.unsigned_abs()),
    ("limit.numPendingActivities.error", PENDING_MAX as u64),
    ("limit.numPendingChildExecutions.error", PENDING_MAX as u64),
    ("limit.numPendingSignals.error", PENDING_MAX as u64),
    ("limit.numPendingCancelRequests.error", PENDING_MAX as u64),
    (
        "history.maximumSignalsPerExecution",
        SIGNALS_MAX.unsigned_abs(),
    ),
    ("history.maxInFlightUpdates", UPDATES_IN_FLIGHT_MAX as u64),
    ("history.maxTotalUpdates", UPDATES_MAX as u64),
];

/// The edit distance up to which an unknown name is taken for a typo of a known one.
const TYPO_EDITS: usize = 2;

/// All keys that Temporal defines.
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

/// Judges the value of a key that cannot be set. It counts as obeyed if it equals what is fixed here. `value` is `None`
/// for a list or a map.
pub(super) fn judge(key: &str, value: Option<&str>) -> Verdict {
    if let Some((_, fixed)) = FIXED
        .iter()
        .find(|(known, _)| key.eq_ignore_ascii_case(known))
    {
        return if value.and_then(size) == Some(*fixed) {
            Verdict::Obeyed
        } else {
            Verdict::NotObeyed(format!("this limit is fixed at {fixed}"))
        };
    }

    // `decisions.txt` gives a kind and a text for Temporal's keys. The text of a `fixed` switch is its value here, and
    // that of the other kinds is the reason.
    Verdict::NotObeyed(match decision(key) {
        Some(("harmless", _)) => return Verdict::Meaningless,
        Some(("fixed", fixed))
            if value.map(|value| boolean(key, value)) == Some(boolean(key, fixed)) =>
        {
            return Verdict::Obeyed;
        }
        Some(("fixed", fixed)) => format!("this switch is fixed at {fixed}"),
        Some((_, why)) => why.into(),
        None => match KEYS.iter().find(|known| is_typo(key, known.name)) {
            Some(known) => format!("did you mean {}?", known.name),
            None => "this is no key of Temporal 1.32, and it is not known here".into(),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_of_temporal_has_a_decision() {
        let is_known = |key: &str| {
            KEYS.iter().any(|known| known.name == key) || FIXED.iter().any(|(name, _)| *name == key)
        };
        let undecided: Vec<_> = temporal_keys()
            .filter(|key| !is_known(key) && decision(key).is_none())
            .collect();
        assert_eq!((temporal_keys().count(), undecided), (695, Vec::new()));
    }
}
