//! Lets simulations check that a node's memory is a cache of its rows, and that nothing stays behind a call.

use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

use crate::groups;
use crate::node::Node;
use crate::state::audit::MemoryAudit;

impl<R: Runtime> Node<R> {
    /// Compares this node's memory with its rows, and lists what is still in use. It reads all tasks and messages of the
    /// shards that this node leads.
    ///
    /// # Errors
    /// If rows cannot be read.
    pub fn audit_memory(&self) -> Result<MemoryAudit, StorageError> {
        let replicas: Vec<_> = (0..)
            .zip(self.groups())
            .filter(|(number, _)| groups::has_usable_replica(self, *number))
            .map(|(number, group)| (number, &group.machine().shard))
            .collect();
        let mut audit = self.state().audit(&replicas, self.config().shards)?;

        let resources = self.resources();
        let shares = resources
            .memory_shares()
            .into_iter()
            .chain([("connections", &resources.outbound_connections)]);
        // An update waits for a worker also when its caller has gone, so its memory is no leak.
        let is_awaited = |part: &str| part == "updates" && !self.state().updates.is_empty();
        for (part, quota) in shares {
            if quota.used() > 0 && !is_awaited(part) {
                audit.in_use.insert(part);
            }
        }
        Ok(audit)
    }
}
