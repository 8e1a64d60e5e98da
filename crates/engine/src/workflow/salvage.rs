//! Reduces a run to what closing it needs, so that it can be terminated by force even if its other rows are damaged.
//!
//! Its history stays, and so does what is needed to notify its parent and its children. The shard removes its tasks and timers, which it
//! finds in the indexes without the run's help.

use mainstay_api::record::{
    ActivityRecord, CallbackRecord, ChildRecord, NexusOperationRecord, RunDetails,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::wire::NamedMessage;
use mainstay_base::{RunId, features};

use crate::state::run::Run;
use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::{Transaction, decode, details_row};

/// Prepares a run for termination by force, which must succeed even if its rows are damaged. Its timers and requests to
/// other workflows are deleted, its activities are hidden, and rows that do not decode are replaced or deleted.
///
/// Returns the number of its activities. The caller restores that count after closing, because a closed run still shows them.
pub(crate) fn strip(tx: &mut Transaction<'_>, run: &mut Run) -> Result<i64, Fault> {
    for table in [Table::UserTimer, Table::UserTimerEvent, Table::External] {
        for (id, _) in tx.scan(table, run.id)? {
            tx.delete(Row {
                table,
                run: Some(run.id),
                id,
            });
        }
    }

    let activities = keep_readable::<ActivityRecord>(tx, Table::Activity, run.id)?;
    if tx.has(features::NARROW_FORCE) {
        drop_unused_activity_ids(tx, run.id)?;
    }

    // Closing does not scan a table whose count is zero.
    let record = &mut run.record;
    record.activity_count = 0;
    record.timer_count = 0;
    record.external_signal_count = 0;
    record.external_cancel_count = 0;

    record.child_count = keep_readable::<ChildRecord>(tx, Table::Child, run.id)?.count;
    record.nexus_operation_count =
        keep_readable::<NexusOperationRecord>(tx, Table::NexusOperation, run.id)?.count;
    record.callback_count = keep_readable::<CallbackRecord>(tx, Table::Callback, run.id)?.count;

    // Buffered events were acknowledged, so they still go into the history.
    let buffered = keep_readable::<HistoryEvent>(tx, Table::Buffered, run.id)?;
    record.buffered_count = buffered.count;
    record.buffered_bytes = buffered.bytes;

    let details = tx.get_bytes(&details_row(run.id))?;
    let are_details_lost =
        details.is_none_or(|value| decode::<RunDetails>(Table::RunDetails, value).is_err());
    if are_details_lost {
        tx.put(details_row(run.id), &RunDetails::default());

        // The details named the parent, which cannot be notified without them.
        record.is_child = false;
        record.awaits_parent = false;
    }
    Ok(activities.count)
}

/// Deletes the rows that lead from an activity id to an activity row which no longer exists.
fn drop_unused_activity_ids(tx: &mut Transaction<'_>, run: RunId) -> Result<(), Fault> {
    for (id, activity_row_id) in tx.scan(Table::ActivityId, run)? {
        let activity_row = Row {
            table: Table::Activity,
            run: Some(run),
            id: activity_row_id.to_vec(),
        };
        if tx.get_bytes(&activity_row)?.is_none() {
            tx.delete(Row {
                table: Table::ActivityId,
                run: Some(run),
                id,
            });
        }
    }
    Ok(())
}

/// The number and the total size of the rows of a table that decode.
struct ReadableRows {
    count: i64,
    bytes: i64,
}

/// Deletes a run's rows in `table` that do not decode as `M`, and counts the others.
fn keep_readable<M: NamedMessage>(
    tx: &mut Transaction<'_>,
    table: Table,
    run: RunId,
) -> Result<ReadableRows, Fault> {
    let mut readable = ReadableRows { count: 0, bytes: 0 };
    for (id, value) in tx.scan(table, run)? {
        let size = value.len() as i64;
        if decode::<M>(table, value).is_ok() {
            readable.count += 1;
            readable.bytes += size;
        } else {
            tx.delete(Row {
                table,
                run: Some(run),
                id,
            });
        }
    }
    Ok(readable)
}
