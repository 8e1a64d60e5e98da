//! What a node keeps in memory of Nexus.

pub(crate) mod call_queues;
pub(crate) mod pending_tasks;

use std::sync::{Arc, Mutex};

use mainstay_api::record::NexusEndpointRecord;
use mainstay_base::Live;
use mainstay_nexus::endpoints::Endpoints;
use mainstay_nexus::token::SigningKey;

use crate::lock;
use crate::state::nexus::call_queues::CallQueues;
use crate::state::nexus::pending_tasks::PendingTasks;

/// Endpoints, calls that are to be made, and requests that wait for workers.
#[derive(Default)]
pub(crate) struct NexusState {
    endpoints: Mutex<Arc<Endpoints>>,
    pub(crate) calls: CallQueues,
    /// The memory that the cached calls of one shard may take.
    pub(crate) shard_bytes_max: Live<Option<usize>>,
    pub(crate) tasks: PendingTasks,
}

impl NexusState {
    /// The endpoints as far as this node has applied the metadata group's log.
    pub(crate) fn endpoints(&self) -> Arc<Endpoints> {
        Arc::clone(&lock(&self.endpoints))
    }

    pub(super) fn change_endpoints(&self, change: impl FnOnce(&mut Endpoints)) {
        change(Arc::make_mut(&mut lock(&self.endpoints)));
    }

    /// Replaces all endpoints and the signing key by those of the rows.
    pub(super) fn loaded(&self, records: Vec<NexusEndpointRecord>, key: &[u8]) {
        let mut endpoints = Endpoints::default();
        endpoints.key = SigningKey::new(key);
        for record in records {
            endpoints.put(record);
        }
        *lock(&self.endpoints) = Arc::new(endpoints);
    }
}
