//! Whether rows can be read and decoded, for those that no other check reads.

use mainstay_api::record::{
    ExecutionRecord, MessageOutcome, RequestIdRecord, RunDetails, ScheduleDefinition, UpdateRecord,
};
use mainstay_api::temporal::common::v1::Payloads;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::taskqueue::v1::TaskQueueConfig;
use mainstay_api::temporal::workflowservice::v1::StartBatchOperationRequest;
use mainstay_engine::Table;
use mainstay_storage::StorageError;

use super::Auditor;
use crate::keys::{MESSAGE_LOW_WATER_MARK, MESSAGE_OUTCOME};
use crate::{corrupt, decode};

/// A row of an entity.
pub(super) fn check_row(table: Table, value: &[u8]) -> Result<(), StorageError> {
    match table {
        Table::Execution => {
            decode::<ExecutionRecord>("the pointer to the current run", value).map(drop)
        }
        Table::RunDetails => decode::<RunDetails>("the details of a run", value).map(drop),
        Table::Buffered => decode::<HistoryEvent>("a buffered event", value).map(drop),
        Table::RequestId | Table::SignalRequest => {
            decode::<RequestIdRecord>("a request id", value).map(drop)
        }
        Table::Update => decode::<UpdateRecord>("an update", value).map(drop),
        Table::ActivityInput | Table::StandaloneActivityInput => {
            decode::<Payloads>("the input of an activity", value).map(drop)
        }
        Table::ScheduleDefinition => {
            decode::<ScheduleDefinition>("the definition of a schedule", value).map(drop)
        }
        Table::BatchRequest => {
            decode::<StartBatchOperationRequest>("the request of a batch job", value).map(drop)
        }
        Table::TaskQueueConfig => {
            decode::<TaskQueueConfig>("a setting of a task queue", value).map(drop)
        }
        Table::ActivityId => check_length("the pointer to an activity", value, size_of::<i64>()),
        Table::Request | Table::StandaloneActivityRun | Table::StandaloneOperationRun => {
            check_length("a pointer to a run", value, size_of::<u128>())
        }
        // These are compared with other rows in `runs`.
        Table::Run
        | Table::History
        | Table::Activity
        | Table::UserTimer
        | Table::UserTimerEvent => Ok(()),
        Table::Child | Table::External | Table::NexusOperation | Table::Callback => Ok(()),
        Table::Schedule | Table::Batch | Table::StandaloneActivity | Table::StandaloneOperation => {
            Ok(())
        }
    }
}

fn check_length(what: &str, value: &[u8], expected: usize) -> Result<(), StorageError> {
    let error = || {
        corrupt(
            what,
            format!("expected {expected} bytes, got {}", value.len()),
        )
    };
    (value.len() == expected).then_some(()).ok_or_else(error)
}

/// The rows that belong to no entity and to no index.
pub(super) fn check(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;
    let [settings, _indexes, messages, metadata] = shard.keys().originals();
    for (from, to) in [settings, messages, metadata] {
        let read = shard.store().scan(&from, &to, &mut |key, value| {
            auditor.count();
            auditor.read(match key.get(4) {
                Some(&MESSAGE_OUTCOME) => {
                    decode::<MessageOutcome>("the outcome of a message", value).map(drop)
                }
                Some(&MESSAGE_LOW_WATER_MARK) => {
                    check_length("the mark of settled messages", value, size_of::<u64>())
                }
                _ => Ok(()),
            });
            true
        });
        auditor.read(read);
    }
    let reads = [
        shard.namespaces(&mut |_| true),
        shard.messages(&mut |_| true),
        shard.set_aside(&mut |_| true),
        shard.now().map(drop),
        shard.level().map(drop),
        shard.serving().map(drop),
        shard.discards().map(drop),
        shard.fence().map(drop),
        shard.members().map(drop),
        shard.replicas().map(drop),
        shard.splits().map(drop),
        shard.restored().map(drop),
        shard.last_backup().map(drop),
        shard.archive().map(drop),
        shard.archival().map(drop),
        shard.access_settings().map(drop),
        shard.access_keys().map(drop),
        shard.deployments().map(drop),
        shard.nexus_endpoints().map(drop),
    ];
    reads.into_iter().for_each(|read| auditor.read(read));
}
