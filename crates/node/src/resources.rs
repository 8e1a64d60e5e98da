//! How a node shares out its memory and its outbound connections.

use mainstay_base::Knob;
use mainstay_runtime::Quota;

/// What is assumed where nothing limits the process.
const DEFAULT_MEMORY: u64 = 2 << 30;
const CALL_BYTES_MAX: Knob<usize> = Knob::new("nexus: bytes of outbound calls", usize::MAX, &[256 << 10]);
const CONNECTIONS_MAX: Knob<usize> = Knob::new("nexus: outbound connections", usize::MAX, &[16]);

/// The shares of a node. Clones count together.
///
/// A share counts each payload once. It is copied a few times on its way, so the shares add up to much less than the memory.
#[derive(Clone, Debug)]
pub struct Resources {
    /// The bytes that the process may use.
    pub memory: u64,
    /// Large gRPC requests from their first byte to their response, by namespace.
    pub requests: Quota,
    /// Nexus calls and callbacks that are under way, by destination.
    pub(crate) outbound_calls: Quota,
    /// Nexus requests of other servers that wait for a worker, by task queue.
    pub(crate) nexus_requests: Quota,
    /// Connections for calls to other servers, by destination.
    pub(crate) outbound_connections: Quota,
}

impl Resources {
    /// `memory`: in bytes, if it is limited.
    #[must_use]
    pub fn new(memory: Option<u64>, outbound_connections: usize) -> Self {
        let memory = memory.unwrap_or(DEFAULT_MEMORY);
        let part = |divisor: u64| usize::try_from(memory / divisor).unwrap_or(usize::MAX);
        Self {
            memory,
            requests: Quota::new(part(8), 1),
            outbound_calls: Quota::new(part(16).min(CALL_BYTES_MAX.get()), 3),
            nexus_requests: Quota::new(part(16), 3),
            outbound_connections: Quota::new(outbound_connections.min(CONNECTIONS_MAX.get()), 7),
        }
    }

    /// With the label that each has in metrics.
    pub(crate) fn memory_shares(&self) -> [(&'static str, &Quota); 3] {
        [
            ("requests", &self.requests),
            ("outbound_calls", &self.outbound_calls),
            ("nexus_requests", &self.nexus_requests),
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
