//! What a scripted run lets users and operators observe, for the comparison with the baseline: responses, metrics, log messages and work.

mod logs;
mod metrics;
mod responses;
mod work;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use mainstay_sim_runtime::trace;
use tracing::subscriber::DefaultGuard;

use crate::conventions::seed_of;
pub(crate) use responses::note_response;
pub(crate) use work::{count_peer_call, count_rows};

/// In lockstep, clients act only at multiples of this. A second is 16 of them and the golden ratio, so no timer of a few whole seconds
/// fires close to a call.
pub const STEP: Duration = Duration::from_micros(60_175);
/// Digests have so many hexadecimal digits.
pub const DIGEST_DIGITS: usize = 5;
/// How often the same text counts. More are mostly the repetitions of a client that waits.
const REPETITIONS_MAX: u32 = 3;
/// In lockstep these counts are compared exactly. The bands of smaller ones are exact anyway, and larger ones follow the clock.
const EXACT: RangeInclusive<u64> = 5..=300;
/// A word of so many letters and digits is an id or a hash.
const ID_LENGTH_MIN: usize = 12;
const UUID_LENGTH: usize = 36;
const NAME_LENGTH_MAX: usize = 120;

/// Those of one run.
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct Observations {
    /// Counts and sums, by name.
    pub amounts: BTreeMap<String, u64>,
    /// Of texts, such as a request with its response. The trace has the texts.
    pub digests: BTreeSet<u32>,
}

#[derive(Default)]
struct Observer {
    seen: Observations,
    is_lockstep: bool,
    repetitions: BTreeMap<u64, u32>,
    /// The step at which each UUID was first seen, which takes its place.
    steps: BTreeMap<String, u128>,
}

thread_local! {
    static OBSERVER: RefCell<Option<Observer>> = const { RefCell::new(None) };
}

/// Observes this run. In lockstep, times and the identity of UUIDs repeat, and so they count. Logs are observed until the result is dropped.
pub(crate) fn begin(is_lockstep: bool) -> DefaultGuard {
    OBSERVER.set(Some(Observer {
        is_lockstep,
        ..Observer::default()
    }));
    logs::observe()
}

pub(crate) fn is_on() -> bool {
    OBSERVER.with_borrow(Option::is_some)
}

fn is_lockstep() -> bool {
    OBSERVER.with_borrow(|observer| observer.as_ref().is_some_and(|it| it.is_lockstep))
}

/// The wait until the next step for which `is_own` holds.
pub(crate) fn until_step(is_own: impl Fn(u64) -> bool) -> (u64, Duration) {
    let next = (trace::now().as_micros() / STEP.as_micros()) as u64 + 1;
    let step = (next..).find(|step| is_own(*step)).unwrap_or(next);
    (step, STEP * step as u32 - trace::now())
}

/// A text that must be the same in every run of the case.
pub(crate) fn note(text: &str) {
    OBSERVER.with_borrow_mut(|observer| {
        let Some(observer) = observer else { return };
        let text = without_uuids(text, |uuid| match observer.is_lockstep {
            true => *observer
                .steps
                .entry(uuid.into())
                .or_insert(trace::now().as_micros() / STEP.as_micros()),
            false => 0,
        });
        let hash = seed_of(&text);
        let repetitions = observer.repetitions.entry(hash).or_default();
        if *repetitions < REPETITIONS_MAX {
            *repetitions += 1;
            let digest =
                (seed_of(&format!("{repetitions} {hash}")) % (1 << (4 * DIGEST_DIGITS))) as u32;
            observer.seen.digests.insert(digest);
            trace::event(format!("observed {digest:0DIGEST_DIGITS$x}: {text}"));
        }
    });
}

/// Numbers in the name are left out, unless they are part of a word such as `node1`.
pub(crate) fn count(name: &str, amount: u64) {
    OBSERVER.with_borrow_mut(|observer| {
        if let Some(observer) = observer.as_mut().filter(|_| amount > 0) {
            let sum = observer.seen.amounts.entry(masked(name)).or_default();
            *sum = sum.saturating_add(amount);
        }
    });
}

/// The sum of the amounts so far whose names have this text.
pub(crate) fn sum_of(text: &str) -> u64 {
    OBSERVER.with_borrow(|observer| {
        let all = observer.iter().flat_map(|it| &it.seen.amounts);
        all.filter(|(name, _)| name.contains(text) && !name.starts_with("first "))
            .map(|(_, amount)| amount)
            .sum()
    })
}

/// Also notes when it first happened.
pub(crate) fn count_event(name: &str) {
    let first = format!("first millisecond: {name}");
    if !OBSERVER.with_borrow(|observer| {
        observer
            .as_ref()
            .is_some_and(|it| it.seen.amounts.contains_key(&masked(&first)))
    }) {
        count(&first, trace::now().as_millis() as u64);
    }
    count(name, 1);
}

fn masked(name: &str) -> String {
    let name = without_uuids(name, |_| 0);
    let is_id =
        |word: &str| word.len() >= ID_LENGTH_MIN && word.bytes().all(|it| it.is_ascii_hexdigit());
    let words = name
        .split_inclusive(|it: char| !it.is_ascii_alphanumeric())
        .map(|part| {
            let word = part.trim_end_matches(|it: char| !it.is_ascii_alphanumeric());
            if is_id(word) {
                part.replacen(word, "0", 1)
            } else {
                part.into()
            }
        });
    without_numbers(&String::from_iter(words))
}

/// Adds the metrics and the work of the whole run.
pub(crate) fn take() -> Observations {
    if is_on() {
        metrics::count_all();
        work::count_all();
    }
    if is_lockstep() {
        let amounts =
            OBSERVER.with_borrow(|observer| observer.as_ref().map(|it| it.seen.amounts.clone()));
        let is_count = |name: &str| {
            [
                "metric: ",
                "peer calls: ",
                "rows: ",
                "WARN",
                "INFO",
                "DEBUG",
            ]
            .iter()
            .any(|it| name.starts_with(it))
        };
        for (name, amount) in amounts
            .iter()
            .flatten()
            .filter(|(name, amount)| is_count(name) && EXACT.contains(amount))
        {
            note(&format!("exactly {amount} of {name}"));
        }
    }
    OBSERVER.take().unwrap_or_default().seen
}

fn without_uuids(text: &str, mut name: impl FnMut(&str) -> u128) -> String {
    let is_uuid = |part: &&str| {
        part.bytes().enumerate().all(|(at, it)| {
            if [8, 13, 18, 23].contains(&at) {
                it == b'-'
            } else {
                it.is_ascii_hexdigit()
            }
        })
    };
    let (mut masked, mut done) = (String::new(), 0);
    for start in text
        .match_indices('-')
        .filter_map(|(dash, _)| dash.checked_sub(8))
    {
        if let Some(uuid) = text
            .get(start..start + UUID_LENGTH)
            .filter(|_| start >= done)
            .filter(is_uuid)
        {
            masked += &format!("{}<{}>", &text[done..start], name(uuid));
            done = start + UUID_LENGTH;
        }
    }
    masked + &text[done..]
}

fn without_numbers(text: &str) -> String {
    let mut masked = String::new();
    for letter in text
        .chars()
        .map(|it| if it.is_control() { ' ' } else { it })
        .take(NAME_LENGTH_MAX * 2)
    {
        match masked.chars().last() {
            Some('#') if letter.is_ascii_digit() || letter == '.' => {}
            last if letter.is_ascii_digit() && !last.is_some_and(char::is_alphanumeric) => {
                masked.push('#')
            }
            _ => masked.push(letter),
        }
    }
    masked
        .chars()
        .take(NAME_LENGTH_MAX)
        .collect::<String>()
        .trim_end()
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_keep_all_but_uuids_and_numbers() {
        let text =
            "é-run 0326e115-df89-446c-976a-25a277b82dae of node12 took 1.25 s, 0326e115-df89";
        assert_eq!(
            without_uuids(text, |_| 7),
            "é-run <7> of node12 took 1.25 s, 0326e115-df89"
        );
        assert_eq!(without_numbers("node12 took 1.25 s\n"), "node12 took # s");
    }
}
