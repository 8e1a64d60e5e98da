//! Which fields of messages a log and the rows made of it have.

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_api::DESCRIPTOR_SET;
use mainstay_engine::Table;
use mainstay_storage::{
    MemoryState, StateBatch, StateOp, StateStore, StateView, StorageError, Usage, Visit,
};
use prost_reflect::{DescriptorPool, DynamicMessage, Value};

/// The log's records.
pub const ENTRY: &str = "mainstay.log.v1.Entry";

/// Fields as `package.Message.field`.
pub type Fields = BTreeSet<String>;

pub fn pool() -> DescriptorPool {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(DESCRIPTOR_SET).expect("own descriptors decode"));
    POOL.clone()
}

/// Adds the fields that an encoded message has, and those of all messages in it.
pub fn add(pool: &DescriptorPool, message: &str, bytes: Bytes, fields: &mut Fields) {
    let kind = pool
        .get_message_by_name(message)
        .expect("the message exists");
    let message = DynamicMessage::decode(kind, bytes).expect("a stored message decodes");
    add_message(&message, fields);
}

fn add_message(message: &DynamicMessage, fields: &mut Fields) {
    for (field, value) in message.fields() {
        fields.insert(field.full_name().to_string());
        add_value(value, fields);
    }
}

fn add_value(value: &Value, fields: &mut Fields) {
    match value {
        Value::Message(message) => add_message(message, fields),
        Value::List(items) => items.iter().for_each(|item| add_value(item, fields)),
        Value::Map(items) => items.values().for_each(|item| add_value(item, fields)),
        _ => {}
    }
}

/// The message that a row holds, by its key; none for what is no message.
pub fn message_of(key: &[u8]) -> Option<&'static str> {
    let (space, rest) = key.get(4..)?.split_first()?;
    Some(match space {
        0 => match rest {
            b"slots" => "mainstay.record.v1.SlotsRecord",
            b"replicas" => "mainstay.record.v1.ReplicasRecord",
            b"splits" => "mainstay.record.v1.SplitsRecord",
            b"members" => "mainstay.record.v1.ClusterRecord",
            b"access" => "mainstay.record.v1.AccessRecord",
            b"restored" => "mainstay.record.v1.RestoredRecord",
            b"backup" => "mainstay.record.v1.BackupRecord",
            b"archive" => "mainstay.record.v1.ArchiveRecord",
            b"archival" => "mainstay.record.v1.ArchivalRecord",
            b"fence" => "mainstay.record.v1.FenceRecord",
            b"discards" => "mainstay.record.v1.DiscardsRecord",
            _ => return None,
        },
        1 => return message_of_entity(rest.get(2..)?),
        2 => "mainstay.record.v1.TaskRow",
        3 => "mainstay.record.v1.TimerRow",
        4 => "mainstay.record.v1.VisibilityRecord",
        7 => "mainstay.record.v1.NamespaceRecord",
        8 => "mainstay.record.v1.EntityMessage",
        9 => "mainstay.record.v1.MessageOutcome",
        11 => "mainstay.record.v1.SetAsideRecord",
        30 => "mainstay.log.v1.Outcome",
        35 => "mainstay.record.v1.KeyRecord",
        36 => "mainstay.record.v1.DeploymentRecord",
        37 => "mainstay.record.v1.NexusEndpointRecord",
        38 => "mainstay.record.v1.Permit",
        _ => return None,
    })
}

/// The same by the rest of the key behind an entity's slot: two names, a run or none, a table, an id.
fn message_of_entity(key: &[u8]) -> Option<&'static str> {
    let behind_name = |key: &[u8]| {
        key.windows(2)
            .position(|end| end == [0, 1])
            .map(|at| at + 2)
    };
    let key = &key[behind_name(key)?..];
    let (has_run, rest) = key[behind_name(key)?..].split_first()?;
    let number = *rest.get(if *has_run == 0 { 0 } else { 16 })?;
    Some(
        match Table::ALL.iter().find(|table| **table as u8 == number)? {
            Table::Execution => "mainstay.record.v1.ExecutionRecord",
            Table::Run => "mainstay.record.v1.RunRecord",
            Table::RunDetails => "mainstay.record.v1.RunDetails",
            Table::History => "temporal.api.history.v1.History",
            Table::Buffered => "temporal.api.history.v1.HistoryEvent",
            Table::Activity => "mainstay.record.v1.ActivityRecord",
            Table::ActivityInput | Table::StandaloneActivityInput => {
                "temporal.api.common.v1.Payloads"
            }
            Table::UserTimer => "mainstay.record.v1.UserTimerRecord",
            Table::RequestId | Table::SignalRequest => "mainstay.record.v1.RequestIdRecord",
            Table::Child => "mainstay.record.v1.ChildRecord",
            Table::External => "mainstay.record.v1.ExternalRecord",
            Table::Update => "mainstay.record.v1.UpdateRecord",
            Table::TaskQueueConfig => "temporal.api.taskqueue.v1.TaskQueueConfig",
            Table::Schedule => "mainstay.record.v1.ScheduleRecord",
            Table::ScheduleDefinition => "mainstay.record.v1.ScheduleDefinition",
            Table::Batch => "mainstay.record.v1.BatchRecord",
            Table::BatchRequest => "temporal.api.workflowservice.v1.StartBatchOperationRequest",
            Table::NexusOperation => "mainstay.record.v1.NexusOperationRecord",
            Table::Callback => "mainstay.record.v1.CallbackRecord",
            Table::StandaloneOperation => "mainstay.record.v1.StandaloneOperationRecord",
            Table::StandaloneActivity => "mainstay.record.v1.StandaloneActivityRecord",
            Table::ActivityId
            | Table::UserTimerEvent
            | Table::Request
            | Table::StandaloneOperationRun
            | Table::StandaloneActivityRun => return None,
        },
    )
}

/// A store that notes the fields of all messages that are written to it.
#[derive(Default)]
pub struct Noting {
    store: MemoryState,
    pub fields: Mutex<Fields>,
}

impl Noting {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    /// What was noted since the last time.
    pub fn take(&self) -> Fields {
        std::mem::take(&mut self.fields.lock().expect("nobody panicked"))
    }
}

impl StateView for Noting {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.store.scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.store.scan_reverse(from, to, visit)
    }
}

impl StateStore for Noting {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        thread_local!(static POOL: DescriptorPool = pool());
        let mut fields = self.fields.lock().expect("nobody panicked");
        for op in batch.ops() {
            if let StateOp::Put(key, value) = op
                && let Some(message) = message_of(key)
            {
                POOL.with(|pool| add(pool, message, value.clone(), &mut fields));
            }
        }
        self.store.write(batch)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.store.flush()
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        self.store.view()
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        self.store.export()
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.store.usage()
    }
}
