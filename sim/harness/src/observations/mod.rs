//! What a scripted run lets users and operators observe, for the comparison with the baseline: responses, metrics, log messages and work.

mod logs;
mod responses;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use mainstay_sim_runtime::metrics::{self, Scrape};
use mainstay_sim_runtime::{net, trace};
use tracing::subscriber::DefaultGuard;

use crate::conventions::seed_of;
pub(crate) use responses::note_response;

/// In lockstep, clients act only at multiples of this. A second is 16 of them and the golden ratio, so no timer of a few whole seconds
/// fires close to a call.
pub const STEP: Duration = Duration::from_micros(60_175);
/// Digests have so many hexadecimal digits.
pub const DIGEST_DIGITS: usize = 5;
/// How often the same text counts. More are mostly the repetitions of a client that waits.
const REPETITIONS_MAX: u32 = 3;
/// Metrics that are also counted by one of their labels.
const COUNTED_APART: [(&str, &str); 4] = [
    ("client_requests", "operation"),
    ("task_requests", "operation"),
    ("mainstay_memory_used_bytes", "part"),
    ("mainstay_raft_proposal_errors_total", "reason"),
];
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
    OBSERVER.set(Some(Observer { is_lockstep, ..Observer::default() }));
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
            true => *observer.steps.entry(uuid.into()).or_insert(trace::now().as_micros() / STEP.as_micros()),
            false => 0,
        });
        let hash = seed_of(&text);
        let repetitions = observer.repetitions.entry(hash).or_default();
        if *repetitions < REPETITIONS_MAX {
            *repetitions += 1;
            let digest = (seed_of(&format!("{repetitions} {hash}")) % (1 << (4 * DIGEST_DIGITS))) as u32;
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

/// Also notes when it first happened.
pub(crate) fn count_event(name: &str) {
    let first = format!("first millisecond: {name}");
    if !OBSERVER
        .with_borrow(|observer| observer.as_ref().is_some_and(|it| it.seen.amounts.contains_key(&masked(&first))))
    {
        count(&first, trace::now().as_millis() as u64);
    }
    count(name, 1);
}

fn masked(name: &str) -> String {
    without_numbers(&without_uuids(name, |_| 0))
}

/// Adds the metrics and the work of the whole run.
pub(crate) fn take() -> Observations {
    if is_on() {
        count_metrics();
        let traffic = net::traffic();
        count("work: messages", traffic.values().map(|it| it.writes).sum());
        count("work: bytes on wires", traffic.values().map(|it| it.bytes).sum());
        count("work: task polls", metrics::task_polls());
        count("work: disk operations", metrics::disk_operations());
        count("work: simulated seconds", trace::now().as_secs());
    }
    OBSERVER.take().unwrap_or_default().seen
}

fn count_metrics() {
    let mut labels: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (key, reading) in Scrape::of_run().0 {
        let name = key.name();
        if reading.count > 0.0 {
            count(&format!("samples: {name}"), reading.count as u64);
            count(&format!("thousandths: {name}"), (1_000.0 * reading.value) as u64);
        } else {
            count(&format!("metric: {name}"), reading.value.ceil() as u64);
            count(&format!("below its peak: {name}"), (reading.max - reading.value).ceil() as u64);
        }
        for label in key.labels().filter(|label| COUNTED_APART.contains(&(name, label.key()))) {
            count(&format!("metric: {name} {}", label.value()), reading.value.ceil() as u64);
        }
        labels.entry(name.into()).or_default().extend(key.labels().map(|it| format!("{}={}", it.key(), it.value())));
    }
    // One text for each first word of the names, which keeps the recordings small.
    let mut families: BTreeMap<&str, String> = BTreeMap::new();
    for (name, labels) in &labels {
        *families.entry(name.split('_').next().unwrap_or(name)).or_default() += &format!(" {name} {labels:?}");
    }
    families.values().for_each(|labels| note(&format!("labels of{labels}")));
}

fn without_uuids(text: &str, mut name: impl FnMut(&str) -> u128) -> String {
    let is_uuid = |part: &&str| {
        part.bytes()
            .enumerate()
            .all(|(at, it)| if [8, 13, 18, 23].contains(&at) { it == b'-' } else { it.is_ascii_hexdigit() })
    };
    let (mut masked, mut done) = (String::new(), 0);
    for start in text.match_indices('-').filter_map(|(dash, _)| dash.checked_sub(8)) {
        if let Some(uuid) = text.get(start..start + UUID_LENGTH).filter(|_| start >= done).filter(is_uuid) {
            masked += &format!("{}<{}>", &text[done..start], name(uuid));
            done = start + UUID_LENGTH;
        }
    }
    masked + &text[done..]
}

fn without_numbers(text: &str) -> String {
    let mut masked = String::new();
    for letter in text.chars().map(|it| if it.is_control() { ' ' } else { it }).take(NAME_LENGTH_MAX * 2) {
        match masked.chars().last() {
            Some('#') if letter.is_ascii_digit() || letter == '.' => {}
            last if letter.is_ascii_digit() && !last.is_some_and(char::is_alphanumeric) => masked.push('#'),
            _ => masked.push(letter),
        }
    }
    masked.chars().take(NAME_LENGTH_MAX).collect::<String>().trim_end().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masks_keep_all_but_uuids_and_numbers() {
        let text = "é-run 0326e115-df89-446c-976a-25a277b82dae of node12 took 1.25 s, 0326e115-df89";
        assert_eq!(without_uuids(text, |_| 7), "é-run <7> of node12 took 1.25 s, 0326e115-df89");
        assert_eq!(without_numbers("node12 took 1.25 s\n"), "node12 took # s");
    }
}
