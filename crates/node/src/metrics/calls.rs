//! Calls between nodes: Temporal's `client_*` family. A single node makes none.

use std::sync::Arc;
use std::time::Duration;

use metrics::{Counter, Histogram, counter, histogram};

use super::{HandleCache, Role};

/// A name that several older calls share in metrics. New calls get their own names.
pub(crate) const SHARED_NAME: &str = "Other";

/// The metrics of calls to other nodes, by operation.
pub(crate) struct Calls(HandleCache<&'static str, PeerCallMetrics>);

impl Default for Calls {
    fn default() -> Self {
        Self(HandleCache::new(64))
    }
}

/// The handles for the calls of one operation.
pub(crate) struct PeerCallMetrics {
    requests: Counter,
    errors: Counter,
    latency: Histogram,
}

impl Calls {
    /// Counts a call that begins. Returns the handles for its end.
    pub(crate) fn begin(&self, operation: &'static str, role: Role) -> Arc<PeerCallMetrics> {
        let outgoing = self.0.get(&operation, |_| {
            let labels = [
                ("operation", operation),
                ("service_role", role.name()),
                ("service_name", Role::Frontend.name()),
            ];
            PeerCallMetrics {
                requests: counter!("client_requests", &labels),
                errors: counter!("client_errors", &labels),
                latency: histogram!("client_latency", &labels),
            }
        });
        outgoing.requests.increment(1);
        outgoing
    }
}

impl PeerCallMetrics {
    /// Records the latency of a call, and whether it failed.
    pub(crate) fn ended(&self, took: Duration, failed: bool) {
        self.latency.record(took.as_secs_f64());
        if failed {
            self.errors.increment(1);
        }
    }
}
