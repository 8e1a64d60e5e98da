//! What operators have set for task queues: rates, fairness weights and concurrency limits.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::{NamespaceState, TaskQueueType};
use mainstay_api::temporal::taskqueue::v1::TaskQueueConfig;
use mainstay_base::Timestamp;
use mainstay_engine::{EntityKey, Table, task_queue_config};
use mainstay_matching::{QueueKey, QueueKind};
use mainstay_shard::Shard;
use mainstay_storage::StorageError;
use prost::Message;

use crate::lock;
use crate::state::NodeState;

/// Configurations of task queues, by namespace id, type and name of the queue.
#[derive(Default)]
pub(crate) struct QueueConfigs(pub(super) Mutex<BTreeMap<(String, i32, String), TaskQueueConfig>>);

impl QueueConfigs {
    pub(crate) fn get(&self, namespace_id: &str, kind: i32, name: &str) -> Option<TaskQueueConfig> {
        lock(&self.0)
            .get(&(namespace_id.to_string(), kind, name.to_string()))
            .cloned()
    }
}

impl NodeState {
    /// Applies the limits and configurations of all queues that the metadata group's rows have.
    pub(super) fn load_queue_configurations(
        &self,
        metadata: &Shard,
        now: Timestamp,
    ) -> Result<(), StorageError> {
        for namespace in self.registry.all() {
            self.limit_queues(&namespace, now);

            let entity = EntityKey {
                namespace_id: namespace.id.clone(),
                workflow_id: String::new(),
            };
            for (row_id, config) in
                metadata.records_of::<TaskQueueConfig>(&entity, Table::TaskQueueConfig, None)?
            {
                self.configure_queue(&namespace.id, &row_id, config.encode_to_vec().into(), now);
            }
        }
        Ok(())
    }

    /// Applies a namespace's concurrency limits. A deleted namespace has none: counting its permits would put it back into
    /// shards that have removed it.
    pub(super) fn limit_queues(&self, namespace: &NamespaceRecord, now: Timestamp) {
        let no_limits = BTreeMap::new();
        let limits = if namespace.state() == NamespaceState::Deleted {
            &no_limits
        } else {
            &namespace.queue_limits
        };
        self.dispatch.set_limits(&namespace.id, limits, now);
    }

    /// Takes the configuration of a task queue that the metadata group's log changed, or that its rows have.
    pub(super) fn configure_queue(
        &self,
        namespace_id: &str,
        row_id: &[u8],
        value: Bytes,
        now: Timestamp,
    ) {
        let Some((kind, name)) = task_queue_config::of_row_id(row_id) else {
            return;
        };
        let Ok(config) = TaskQueueConfig::decode(value) else {
            return;
        };
        self.apply_queue_config(namespace_id, kind, &name, &config, now);
        lock(&self.configured.0).insert((namespace_id.to_string(), kind, name), config);
    }

    /// Removes all settings of the queues of a namespace that is gone.
    pub(super) fn forget_queues(&self, namespace_id: &str, now: Timestamp) {
        self.dispatch
            .set_limits(namespace_id, &BTreeMap::new(), now);

        let gone: Vec<_> = lock(&self.configured.0)
            .extract_if(.., |(id, ..), _| id == namespace_id)
            .collect();
        for ((_, kind, name), _) in gone {
            self.apply_queue_config(namespace_id, kind, &name, &TaskQueueConfig::default(), now);
        }
    }

    /// Gives a configuration to the task queues. `kind` is a `TaskQueueType`; unknown ones are ignored.
    fn apply_queue_config(
        &self,
        namespace_id: &str,
        kind: i32,
        name: &str,
        config: &TaskQueueConfig,
        now: Timestamp,
    ) {
        let kind = match TaskQueueType::try_from(kind) {
            Ok(TaskQueueType::Workflow) => QueueKind::Workflow,
            Ok(TaskQueueType::Activity) => QueueKind::Activity,
            Ok(TaskQueueType::Nexus) => QueueKind::Nexus,
            _ => return,
        };
        let queue = QueueKey {
            namespace_id: namespace_id.into(),
            name: name.into(),
            kind,
        };
        self.dispatch.configure(&queue, config, now);
    }
}
