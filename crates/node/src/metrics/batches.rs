//! The targets of batch jobs.

use mainstay_api::log::AdvanceBatch;
use metrics::{Counter, counter};

use super::by_namespace::ByNamespace;
use crate::namespace_registry::Registry;

/// The metrics of the batch jobs that this node runs.
#[derive(Default)]
pub(crate) struct Batches(ByNamespace<(), Targets>);

struct Targets {
    done: Counter,
    failed: Counter,
}

impl Batches {
    /// Counts the targets in a job's report, once that is applied.
    pub(crate) fn advanced(&self, registry: &Registry, namespace_id: &str, report: &AdvanceBatch) {
        let targets = self.0.get(registry, namespace_id, &(), |label| {
            let labels = [
                ("operation", "Batcher".to_owned()),
                ("service_name", "worker".to_owned()),
                ("namespace", label.of_counters.clone()),
            ];
            Targets {
                done: counter!("batcher_processor_requests", &labels),
                failed: counter!("batcher_processor_errors", &labels),
            }
        });

        targets.done.increment(report.complete.unsigned_abs());
        targets.failed.increment(report.failed.unsigned_abs());
    }
}
