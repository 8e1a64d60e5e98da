//! Checks that rows can be read and decoded. It covers the rows that no other check decodes.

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

/// Checks that the value of an entity's row decodes, unless `runs` decodes that table anyway.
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

/// Checks a value that is a number or an id of `expected` bytes. `what` names it in the error.
fn check_length(what: &str, value: &[u8], expected: usize) -> Result<(), StorageError> {
    if value.len() != expected {
        let reason = format!("expected {expected} bytes, got {}", value.len());
        return Err(corrupt(what, reason));
    }
    Ok(())
}

/// Checks the rows that belong to no entity and to no index.
pub(super) fn check(auditor: &mut Auditor<'_>) {
    let shard = auditor.shard;

    // Read every row, and decode those that have no reader below. Byte 4 of a key is its space.
    let [settings, _indexes, messages, metadata] = shard.keys().originals();
    for (from, to) in [settings, messages, metadata] {
        let result = shard.store().scan(&from, &to, &mut |key, value| {
            auditor.count_row();
            auditor.check_read(match key.get(4) {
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
        auditor.check_read(result);
    }

    // The shard's own readers decode the other rows.
    let results = [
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
    for result in results {
        auditor.check_read(result);
    }
}
