//! How a node shares out its memory and its outbound connections.

use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::limits::{TRANSACTION_SIZE_CEILING, UPDATES_IN_FLIGHT_BYTES_MAX};
use mainstay_base::{Knob, Timestamp, sometimes};
use mainstay_engine::Error;
use mainstay_runtime::Quota;

use crate::shed_results::ShedResults;

/// The memory budget of a node, in bytes, if nothing limits its process.
const DEFAULT_MEMORY: Knob<u64> =
    Knob::new("memory: budget of a node", 2 << 30, &[2 << 20, 16 << 20]);
/// A batch of applied entries ends with the entry at which it has looked up and written so many bytes of rows.
pub(crate) const APPLY_BATCH_BYTES: Knob<usize> =
    Knob::new("apply: bytes of rows of a batch", 8 << 20, &[1, 4_096]);
/// What a scan is assumed to hold: a page, and what its cursors have read ahead.
pub(crate) const SCAN_BYTES: usize = 4 << 20;
/// A cap on the share of outbound calls. Only the simulator sets one.
const CALL_BYTES_MAX: Knob<usize> =
    Knob::new("nexus: bytes of outbound calls", usize::MAX, &[256 << 10]);
/// A cap on the share of waiting updates. Only the simulator sets one.
const UPDATE_BYTES_MAX: Knob<usize> =
    Knob::new("memory: bytes of waiting updates", usize::MAX, &[16 << 10]);
/// The shares of archival and of snapshots are at least so large, however small the budget is.
const TRANSFER_SHARE_MIN: Knob<usize> = Knob::new(
    "memory: least bytes for archival and for snapshots",
    64 << 20,
    &[64 << 10],
);
/// A cap on outbound connections, below what the process allows. Only the simulator sets one.
const CONNECTIONS_MAX: Knob<usize> = Knob::new("nexus: outbound connections", usize::MAX, &[16]);

/// The shares of a node's memory, each a [`Quota`] in bytes, and its quota of outbound connections. Clones count together.
///
/// A share counts each payload once. The shares of the stages that copy it several times are the smallest.
#[derive(Clone, Debug)]
pub struct Resources {
    /// The bytes that the process could use at its start, for which the caches are sized.
    pub memory: u64,
    /// Large requests from their first byte to their response, by namespace.
    pub requests: Quota,
    /// The same for results and heartbeats of tasks, which new work must not crowd out.
    pub results: Quota,
    /// The namespaces that have exceeded that share.
    pub shed_results: ShedResults,
    /// Large responses until they are sent, by namespace or peer.
    pub responses: Quota,
    /// Objects of archival that are being read, by namespace, or written.
    pub archival: Quota,
    /// Large commands from their proposal to their outcome, by group.
    pub proposals: Quota,
    /// Large appends until their follower has answered, by follower.
    pub(crate) replication: Quota,
    /// Snapshots that are being sent, by follower.
    pub(crate) snapshots: Quota,
    /// Lists and counts, by namespace.
    pub(crate) scans: Quota,
    /// Nexus calls and callbacks that are under way, by destination.
    pub(crate) outbound_calls: Quota,
    /// Nexus requests of other servers that wait for a worker, by task queue.
    pub(crate) nexus_requests: Quota,
    /// Updates of any size that no worker has accepted yet, by namespace.
    pub(crate) updates: Quota,
    /// Connections for calls to other servers, by destination.
    pub(crate) outbound_connections: Quota,
}

/// The sizes of a node's caches, in bytes. The first four are divided among the groups.
#[derive(Clone, Copy)]
pub(crate) struct CacheShares {
    pub(crate) log: usize,
    pub(crate) rows: usize,
    pub(crate) tasks: usize,
    pub(crate) calls: usize,
    pub(crate) workers: usize,
    pub(crate) completion_pages: usize,
}

impl Resources {
    /// The error for a call that is shed. `part` is the share's name.
    #[must_use]
    pub fn refusal(part: &str) -> Error {
        sometimes!("memory: large message shed");
        let message = format!(
            "the server is overloaded: large {part} have used their share of --memory-budget; try again later"
        );
        Error::ResourceExhausted {
            cause: ResourceExhaustedCause::SystemOverloaded,
            message,
        }
    }

    /// Divides a memory budget into shares. `memory` is in bytes, and `None` if nothing limits the process.
    #[must_use]
    pub fn new(memory: Option<u64>, outbound_connections: usize) -> Self {
        let memory = memory.unwrap_or(DEFAULT_MEMORY.get());
        let part = |divisor: u64| usize::try_from(memory / divisor).unwrap_or(usize::MAX);

        // One run must be able to reach its own limit of updates in flight.
        let update_bytes = part(16)
            .max(2 * UPDATES_IN_FLIGHT_BYTES_MAX + (4 << 20))
            .min(UPDATE_BYTES_MAX.get());

        // The second argument of each quota limits a single tenant: it may hold what is free, divided by that number.
        Self {
            memory,
            requests: Quota::new(part(8), 1),
            results: Quota::new(part(8), 1),
            shed_results: ShedResults::default(),
            responses: Quota::new(part(8), 1),
            archival: Quota::new(part(16).max(TRANSFER_SHARE_MIN.get()), 1),
            proposals: Quota::new(part(32), 1),
            replication: Quota::new(part(16), 2),
            snapshots: Quota::new(part(16).max(TRANSFER_SHARE_MIN.get()), 1),
            scans: Quota::new(part(16).max(4 * SCAN_BYTES), 1),
            outbound_calls: Quota::new(part(16).min(CALL_BYTES_MAX.get()), 3),
            nexus_requests: Quota::new(part(16), 3),
            updates: Quota::new(update_bytes, 1),
            outbound_connections: Quota::new(outbound_connections.min(CONNECTIONS_MAX.get()), 7),
        }
    }

    /// Sizes the shares for another amount of memory, as [`Self::new`] would, and returns that amount. Caches keep their sizes.
    pub fn resize(&self, memory: Option<u64>) -> u64 {
        let resized = Self::new(memory, self.outbound_connections.capacity());
        let pairs = self
            .memory_shares()
            .into_iter()
            .zip(resized.memory_shares());
        for ((_, share), (_, wanted)) in pairs {
            share.resize(wanted.capacity());
        }
        resized.memory
    }

    /// Whether results of a namespace wait for memory, here or in their workers. It then gets no more activities.
    pub(crate) fn are_results_waiting(&self, namespace: &str, now: Timestamp) -> bool {
        self.results.has_waiters(namespace)
            || self
                .shed_results
                .retry_expected_for(namespace, now)
                .is_some()
    }

    /// The sizes of the caches. Unlike a quota, a cache that is full evicts, and makes no call wait.
    pub(crate) fn caches(&self) -> CacheShares {
        let part = |divisor: u64| usize::try_from(self.memory / divisor).unwrap_or(usize::MAX);
        CacheShares {
            log: part(16),
            rows: part(16),
            tasks: part(32),
            calls: part(64),
            workers: part(32).max(8 << 20),
            completion_pages: part(16).max(TRANSACTION_SIZE_CEILING + (2 << 20)),
        }
    }

    /// All quotas of memory, each with its label in metrics.
    pub(crate) fn memory_shares(&self) -> [(&'static str, &Quota); 11] {
        [
            ("requests", &self.requests),
            ("results", &self.results),
            ("responses", &self.responses),
            ("proposals", &self.proposals),
            ("replication", &self.replication),
            ("snapshots", &self.snapshots),
            ("scans", &self.scans),
            ("outbound_calls", &self.outbound_calls),
            ("nexus_requests", &self.nexus_requests),
            ("updates", &self.updates),
            ("archival", &self.archival),
        ]
    }
}

impl Default for Resources {
    fn default() -> Self {
        Self::new(None, 1_024)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nexus_queue_without_workers_leaves_room_for_others() {
        let quota = Resources::default().nexus_requests;
        let reserve = |queue| quota.try_reserve(queue, 1 << 20);
        let mut waiting: Vec<_> = std::iter::from_fn(|| reserve("dead")).collect();
        assert_eq!(waiting.len(), 32);
        assert!(reserve("other").is_some());
        waiting.pop();
        assert!(reserve("dead").is_some());
    }
}
