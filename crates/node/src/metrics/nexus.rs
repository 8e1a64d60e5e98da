//! Outbound calls of Nexus operations and callbacks.

use std::time::Duration;

use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::record::{TaskRow, task_row::Kind};
use mainstay_nexus::redact;
use metrics::{Counter, Histogram, counter, histogram};

use super::{HandleCache, OTHER, Room};

/// How many combinations of namespace, destination, method and outcome have labels of their own, and how many have histograms.
const SERIES: usize = 200;
const SERIES_TIMED: usize = 20;

/// The namespace, the destination, the kind of task (which gives the method), and the outcome.
type Key = (String, String, Kind, &'static str);

/// The metrics of outbound calls, for Nexus operations and for callbacks.
pub(crate) struct Nexus {
    operations: HandleCache<Key, Series>,
    callbacks: HandleCache<Key, Series>,
    timed: Room,
}

struct Series {
    requests: Counter,
    latency: Histogram,
}

impl Default for Nexus {
    fn default() -> Self {
        Self {
            operations: HandleCache::new(SERIES),
            callbacks: HandleCache::new(SERIES),
            timed: Room::new(SERIES_TIMED),
        }
    }
}

impl Nexus {
    /// Records one attempt of the outbound call for a task.
    pub(crate) fn called(
        &self,
        namespace: &str,
        row: &TaskRow,
        outcome: Option<&Outcome>,
        took: Duration,
    ) {
        let outcome = match outcome {
            Some(Outcome::Completed(_) | Outcome::Accepted(_)) => "successful",
            Some(Outcome::Started(_)) => "pending",
            Some(Outcome::Failed(_)) => "failed",
            Some(Outcome::Canceled(_)) => "canceled",
            Some(Outcome::TimedOut(_)) => "operation-timeout",
            Some(Outcome::Retryable(_)) | None => "retryable-error",
        };

        let (cache, [requests, latency]) = match row.kind() {
            Kind::Callback => (
                &self.callbacks,
                ["callback_outbound_requests", "callback_outbound_latency"],
            ),
            _ => (
                &self.operations,
                ["nexus_outbound_requests", "nexus_outbound_latency"],
            ),
        };

        // The row of an outbound call has its destination in place of a task queue.
        let destination = redact::destination(&row.task_queue);
        let key = (
            namespace.to_owned(),
            destination.to_owned(),
            row.kind(),
            outcome,
        );
        let series = cache.get(&key, |key| {
            // Histograms are bounded more tightly than counters. Without a key, a series gets the shared labels.
            let histogram_key =
                key.filter(|(_, destination, ..)| self.timed.own(destination) != OTHER);
            Series {
                requests: counter!(requests, &labels(key)),
                latency: histogram!(latency, &labels(histogram_key)),
            }
        });

        series.requests.increment(1);
        series.latency.record(took.as_secs_f64());
    }
}

/// The labels of a series. Without a key they are those of the shared series.
fn labels(key: Option<&Key>) -> [(&'static str, String); 5] {
    let [namespace, destination, method, outcome] =
        key.map_or([OTHER; 4], |(namespace, destination, kind, outcome)| {
            let method = match kind {
                Kind::NexusStart => "StartOperation",
                Kind::NexusCancel => "CancelOperation",
                _ => "CompleteOperation",
            };
            [namespace, destination, method, outcome]
        });

    [
        ("namespace", namespace),
        ("destination", destination),
        ("method", method),
        ("outcome", outcome),
        ("service_name", "history"),
    ]
    .map(|(name, value)| (name, value.to_owned()))
}
