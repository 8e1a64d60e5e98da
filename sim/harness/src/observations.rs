//! Counts what happens in a scripted run, for a script's line `count`: log messages, calls between nodes, and what the
//! cluster reports about itself.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::io::Write;

use mainstay_api::peer::Call;
use mainstay_consensus::peer::{CALL_SERVICE, WAIT_SERVICE};
use mainstay_sim_runtime::{marks, trace};
use prost::Message;
use tracing::field::Field;
use tracing::subscriber::DefaultGuard;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

thread_local! {
    /// How often each text has occurred. `None` unless the run is scripted.
    static COUNTS: RefCell<Option<BTreeMap<String, u64>>> = const { RefCell::new(None) };
}

/// Starts counting in this run. Log messages are counted until the result is dropped.
pub(crate) fn begin() -> DefaultGuard {
    COUNTS.set(Some(BTreeMap::new()));
    tracing::subscriber::set_default(tracing_subscriber::registry().with(LogCounter))
}

/// Counts one occurrence of a text. Each number in it becomes `#`, so that a script need not know the numbers.
pub(crate) fn count(text: &str) {
    COUNTS.with_borrow_mut(|counts| {
        if let Some(counts) = counts {
            *counts.entry(mask_numbers(text)).or_default() += 1;
        }
    });
}

/// How many of the texts so far contain this part.
pub(crate) fn occurrences_of(part: &str) -> u64 {
    COUNTS.with_borrow(|counts| {
        counts
            .iter()
            .flatten()
            .filter(|(text, _)| text.contains(part))
            .map(|(_, times)| times)
            .sum()
    })
}

/// Counts a call between nodes by the name of its variant, such as `ReadLog`.
pub(crate) fn count_peer_call(service: u16, body: &[u8]) {
    let is_counting = COUNTS.with_borrow(Option::is_some);
    if !is_counting || ![CALL_SERVICE, WAIT_SERVICE].contains(&service) {
        return;
    }

    if let Ok(Call {
        call: Some(call), ..
    }) = Call::decode(body)
    {
        count(&format!("peer call: {}", variant_name(call)));
    }
}

fn variant_name(value: impl fmt::Debug) -> String {
    // Formatting stops when the buffer is full, which saves the cost of formatting large fields.
    let mut start = [0; 48];
    let _too_long = write!(&mut start[..], "{value:?}");

    start
        .into_iter()
        .take_while(u8::is_ascii_alphanumeric)
        .map(char::from)
        .collect()
}

/// Digits that are part of a word, such as `node1`, stay.
fn mask_numbers(text: &str) -> String {
    let mut masked = String::new();

    for letter in text.chars() {
        let previous = masked.chars().last();
        let continues_number = previous == Some('#') && (letter.is_ascii_digit() || letter == '.');
        let begins_number = letter.is_ascii_digit() && !previous.is_some_and(char::is_alphanumeric);

        if continues_number {
            continue;
        }
        masked.push(if begins_number { '#' } else { letter });
    }

    masked
}

/// Counts the messages that nodes log, and adds them to the trace.
struct LogCounter;

impl<S: Subscriber> Layer<S> for LogCounter {
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        let target = metadata.target();
        let is_of_product = target.starts_with("mainstay") && !target.starts_with("mainstay_sim");

        is_of_product && *metadata.level() <= Level::DEBUG
    }

    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut message = String::new();
        let mut fields = Vec::new();
        event.record(
            &mut |field: &Field, value: &dyn fmt::Debug| match field.name() {
                "message" => message = format!("{value:?}"),
                name => fields.push((name, format!("{value:?}"))),
            },
        );

        let line = format!("{}: {message}", event.metadata().level());
        trace::event(format!("log of {}: {line} {fields:?}", marks::machine()));
        count(&line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_masked_unless_they_are_part_of_a_word() {
        assert_eq!(mask_numbers("node12 took 1.25 s"), "node12 took # s");
    }
}
