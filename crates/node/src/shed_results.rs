//! The namespaces whose workers are about to retry results that were shed.
//!
//! An SDK gives a result up after a few tries, and its activity then runs again. So such a namespace gets no more activities, whose results
//! would compete with the retries.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use mainstay_base::sync::lock;
use mainstay_base::{Duration, Knob, Timestamp};

/// The shortest and the longest wait for a retry. SDKs retry RESOURCE_EXHAUSTED after a second, and double that up to
/// ten seconds, with a jitter of a fifth.
const RETRY_WAITS: Knob<[Duration; 2]> = Knob::new(
    "shed results: first and longest wait for a retry",
    [Duration::from_millis(1_500), Duration::from_secs(12)],
    &[[Duration::from_millis(1_250), Duration::from_secs(2)]],
);
/// How many namespaces are tracked at most. Their names come from a header and need not exist, so both their number and
/// their length are limited.
const NAMES_MAX: usize = 256;
const NAME_BYTES_MAX: usize = 1_000;

/// For each namespace, the time from its first shed result to the last retry that is expected. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ShedResults(Arc<Mutex<BTreeMap<String, Range<Timestamp>>>>);

impl ShedResults {
    /// Notes that a result of this namespace was shed. `now` is the machine's clock.
    pub fn record(&self, namespace: &str, now: Timestamp) {
        let [shortest_wait, longest_wait] = RETRY_WAITS.get();
        let mut spans = lock(&self.0);

        // A namespace whose expected retry has not come begins anew.
        spans.retain(|_, span| span.contains(&now));
        let first_shed = spans.remove(namespace).map_or(now, |span| span.start);

        // With a backoff that doubles, the next wait is about as long as all earlier ones. A quarter is added for jitter.
        let earlier_waits_ns = (now - first_shed).as_nanos();
        let wait = Duration::from_nanos(shortest_wait.as_nanos() + earlier_waits_ns / 4 * 5)
            .min(longest_wait);

        if spans.len() < NAMES_MAX && namespace.len() <= NAME_BYTES_MAX {
            spans.insert(namespace.to_owned(), first_shed..now + wait);
        }
    }

    /// For how much longer a retry of a result of this namespace is expected. `None` if none is.
    pub(crate) fn retry_expected_for(
        &self,
        namespace: &str,
        now: Timestamp,
    ) -> Option<std::time::Duration> {
        let spans = lock(&self.0);
        let span = spans.get(namespace).filter(|span| span.contains(&now))?;
        let remaining_ns = (span.end - now).as_nanos().unsigned_abs();
        Some(std::time::Duration::from_nanos(remaining_ns))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_parts(seconds, 0)
    }

    #[test]
    fn wait_grows_with_the_backoff_of_an_sdk_and_starts_anew_after_it() {
        let shed = ShedResults::default();
        let waits = [100, 101, 103, 107, 115, 130].map(|second| {
            shed.record("a", at(second));
            shed.retry_expected_for("a", at(second))
                .expect("it was shed")
                .as_millis()
        });
        assert_eq!(waits, [1_500, 2_750, 5_250, 10_250, 12_000, 1_500]);
        assert_eq!(
            [("b", 130), ("a", 132), ("a", 0)]
                .map(|(name, second)| shed.retry_expected_for(name, at(second))),
            [None; 3]
        );
    }

    #[test]
    fn names_are_bounded_and_forgotten() {
        let shed = ShedResults::default();
        (0..2 * NAMES_MAX).for_each(|name| shed.record(&name.to_string(), at(0)));
        assert_eq!(lock(&shed.0).len(), NAMES_MAX);
        shed.record(&"n".repeat(NAME_BYTES_MAX + 1), at(2));
        assert!(lock(&shed.0).is_empty());
    }
}
