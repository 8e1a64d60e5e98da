//! The fields that the records of both directions have, for the code that the two share.

use mainstay_api::record::MigrationRecord;

use crate::Phase;

/// A view of a command's cached record.
pub(crate) struct SharedFields<'a> {
    pub(crate) version: &'a mut u64,
    pub(crate) phase: Phase,
    pub(crate) pass: u64,
    pub(crate) opened_ns: i64,
    pub(crate) task_queues: &'a mut Vec<String>,
}

/// The fields of the record's departure if it has one, and otherwise its own. Only the way back caches a departure.
pub(crate) fn shared_fields(record: &mut MigrationRecord) -> SharedFields<'_> {
    let arrival_phase = record.phase();
    match &mut record.departure {
        Some(departure) => SharedFields {
            phase: departure.phase(),
            pass: departure.pass,
            opened_ns: departure.opened_ns,
            version: &mut departure.version,
            task_queues: &mut departure.task_queues,
        },
        None => SharedFields {
            phase: arrival_phase,
            pass: record.pass,
            opened_ns: record.opened_ns,
            version: &mut record.version,
            task_queues: &mut record.task_queues,
        },
    }
}
