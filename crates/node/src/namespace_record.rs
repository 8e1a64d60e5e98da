//! What holds for the record of a namespace, whether a client changes it or a node's declaration does.

use std::collections::BTreeMap;

use mainstay_api::close_rules::{self, SECRET, URL};
use mainstay_api::record::NamespaceRecord;
use mainstay_base::features;
use mainstay_nexus::notice_secret;
use mainstay_runtime::Runtime;
use prost::Message;

/// How many custom attributes of each type a namespace can have.
pub const ATTRIBUTES_PER_TYPE_MAX: usize = 100;

/// The key in a namespace's data that sets after how long the attempts of a silent worker are retried.
pub const LOST_WORKER_TIMEOUT: &str = "mainstay.lostWorkerTimeout";

/// Gives a namespace that sends notices to a URL a secret, unless it has one. `level` is the cluster's feature level.
pub fn ensure_notice_secret<R: Runtime>(record: &mut NamespaceRecord, level: u32) {
    let is_set = |key| close_rules::value(&record.data, key).is_some();
    if level >= features::CLOSE_RULES && is_set(URL) && !is_set(SECRET) {
        let secret = notice_secret::generate([R::random(), R::random()]);
        record.data.insert(SECRET.into(), secret);
    }
}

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
