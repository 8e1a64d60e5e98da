//! Metrics of admission control: time in the queue, and rejections.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use metrics::{Counter, Histogram, counter, histogram};

use super::HandleCache;
use super::outcomes::label;
use crate::namespace_registry::Registry;

/// How many namespaces get labels of their own, for each of the two reasons of a rejection.
const NAMESPACES: usize = 100;

/// The metrics of all limiters.
pub(crate) struct Admission {
    waited: Histogram,
    rejected: HandleCache<(String, &'static str), Counter>,
    /// Whether a call was rejected since the last sample of the load.
    pub(crate) has_rejected: AtomicBool,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            waited: histogram!("mainstay_admission_wait_seconds"),
            rejected: HandleCache::new(2 * NAMESPACES),
            has_rejected: AtomicBool::new(false),
        }
    }
}

impl Admission {
    /// Records how long a call was queued before it was admitted.
    pub(crate) fn admitted(&self, waited: Duration) {
        self.waited.record(waited.as_secs_f64());
    }

    /// Counts a rejected call. `reason` says whether it timed out in the queue (`waited`), or the queue was full (`full`).
    pub(crate) fn rejected(&self, registry: &Registry, namespace_id: &str, reason: &'static str) {
        let rejected = self.rejected.get(&(namespace_id.to_owned(), reason), |key| {
            let namespace = label(registry, key.map(|(id, _)| id.as_str()));
            counter!("mainstay_admission_refused_total", "namespace" => namespace, "reason" => reason)
        });
        rejected.increment(1);
        self.has_rejected.store(true, Ordering::Relaxed);
    }
}
