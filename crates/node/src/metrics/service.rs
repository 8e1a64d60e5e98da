//! Temporal's `service_*` family for one operation of one role.

use std::time::Duration;

use metrics::{Counter, Gauge, Histogram, counter, gauge, histogram};

use super::{ErrorKind, HandleCache};

/// How many kinds of errors are counted apart for each operation.
const KINDS: usize = 64;

/// Which of Temporal's services an operation would belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// What clients and workers call.
    Frontend,
    /// What the leader of a shard does.
    History,
    /// What the owner of a task queue does.
    Matching,
}

impl Role {
    /// The value of the label `service_name`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Frontend => "frontend",
            Self::History => "history",
            Self::Matching => "matching",
        }
    }
}

/// The metrics of one operation, in one namespace or in all.
pub struct Operation {
    labels: [(&'static str, String); 3],
    requests: Counter,
    latency: Histogram,
    pending: Gauge,
    errors: HandleCache<ErrorKind, Vec<Counter>>,
}

impl Operation {
    /// `namespace` is the namespace's name, or a label that stands for all. `histogram_label` takes its place in the
    /// histogram: it is the same name if the namespace has histograms of its own.
    #[must_use]
    pub fn new(name: &str, role: Role, namespace: &str, histogram_label: &str) -> Self {
        let service = role.name().to_owned();
        let labels = |namespace: &str| {
            [
                ("operation", name.to_owned()),
                ("service_name", service.clone()),
                ("namespace", namespace.to_owned()),
            ]
        };
        let histogram_labels = labels(histogram_label);
        let labels = labels(namespace);

        Self {
            requests: counter!("service_requests", &labels),
            latency: histogram!("service_latency", &histogram_labels),
            pending: gauge!("service_pending_requests", &labels),
            errors: HandleCache::new(KINDS),
            labels,
        }
    }

    /// Counts a call that begins. It stays pending until [`Self::ended`].
    pub fn begun(&self) {
        self.requests.increment(1);
        self.pending.increment(1.0);
    }

    /// Records the latency of a call that has ended, and its error if it failed.
    pub fn ended(&self, took: Duration, failed: Option<ErrorKind>) {
        self.pending.decrement(1.0);
        self.latency.record(took.as_secs_f64());

        if let Some(kind) = failed {
            let counters = self.errors.get(&kind, |kind| self.error_counters(kind));
            for counter in counters.iter() {
                counter.increment(1);
            }
        }
    }

    /// The counters that an error of this kind increments: the one by type, and the kind's own if it has one.
    fn error_counters(&self, kind: Option<&ErrorKind>) -> Vec<Counter> {
        let Some(kind) = kind else { return Vec::new() };

        let mut labels_with_type = self.labels.to_vec();
        labels_with_type.push(("error_type", kind.name.to_owned()));
        let mut counters = vec![counter!("service_error_with_type", &labels_with_type)];

        if let Some(name) = kind.counter {
            let mut labels = self.labels.to_vec();
            if let Some(cause) = kind.cause {
                labels.push(("resource_exhausted_cause", cause.to_owned()));
            }
            counters.push(counter!(name, &labels));
        }
        counters
    }
}
