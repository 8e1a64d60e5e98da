//! What holds for the record of a namespace, whether a client changes it or a node's declaration does.

use std::collections::BTreeMap;

use mainstay_api::record::NamespaceRecord;
use prost::Message;

/// How many custom attributes of each type a namespace can have.
pub const ATTRIBUTES_PER_TYPE_MAX: usize = 100;

/// The key in a namespace's data that sets after how long the attempts of a silent worker are retried.
pub const LOST_WORKER_TIMEOUT: &str = "mainstay.lostWorkerTimeout";

/// The encoded size of what users put into a namespace. Limits of task queues, rules and a migration have bounds of their own.
#[must_use]
pub fn user_data_size(record: &NamespaceRecord) -> usize {
    NamespaceRecord {
        retention_ns: 0,
        revision: 0,
        queue_limits: BTreeMap::new(),
        rules: Vec::new(),
        migration: None,
        ..record.clone()
    }
    .encoded_len()
}
