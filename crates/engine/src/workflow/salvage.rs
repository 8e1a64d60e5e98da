//! Reduces a run to what closing it needs, so that it can be terminated whatever is wrong with the rest of its rows.
//!
//! Its history stays, and so does what its parent and its children need to be told. The shard removes its tasks and timers, which it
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

/// Hides the run's pending items from closing, and replaces or drops the rows that do not decode. Returns how many activities it has: a
/// closed run still shows them.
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
    let (activities, _) = keep_readable::<ActivityRecord>(tx, Table::Activity, run.id)?;
    if tx.has(features::NARROW_FORCE) {
        drop_unused_activity_ids(tx, run.id)?;
    }
    let record = &mut run.record;
    (record.activity_count, record.timer_count) = (0, 0);
    (record.external_signal_count, record.external_cancel_count) = (0, 0);
    (record.child_count, _) = keep_readable::<ChildRecord>(tx, Table::Child, run.id)?;
    (record.nexus_operation_count, _) =
        keep_readable::<NexusOperationRecord>(tx, Table::NexusOperation, run.id)?;
    (record.callback_count, _) = keep_readable::<CallbackRecord>(tx, Table::Callback, run.id)?;
    // Buffered events were acknowledged, so they still go into the history.
    (record.buffered_count, record.buffered_bytes) =
        keep_readable::<HistoryEvent>(tx, Table::Buffered, run.id)?;
    let details = tx.get_bytes(&details_row(run.id))?;
    if details.is_none_or(|value| decode::<RunDetails>(Table::RunDetails, value).is_err()) {
        tx.put(details_row(run.id), &RunDetails::default());
        // Who its parent is was in them.
        (record.is_child, record.awaits_parent) = (false, false);
    }
    Ok(activities)
}

/// The row of an activity's id names the activity's own row, which may have been dropped.
fn drop_unused_activity_ids(tx: &mut Transaction<'_>, run: RunId) -> Result<(), Fault> {
    for (id, activity) in tx.scan(Table::ActivityId, run)? {
        if tx
            .get_bytes(&Row {
                table: Table::Activity,
                run: Some(run),
                id: activity.to_vec(),
            })?
            .is_none()
        {
            tx.delete(Row {
                table: Table::ActivityId,
                run: Some(run),
                id,
            });
        }
    }
    Ok(())
}

/// Drops the rows of a table that do not decode. Returns the number and the bytes of the others.
fn keep_readable<M: NamedMessage>(
    tx: &mut Transaction<'_>,
    table: Table,
    run: RunId,
) -> Result<(i64, i64), Fault> {
    let (mut count, mut bytes) = (0, 0);
    for (id, value) in tx.scan(table, run)? {
        let size = value.len() as i64;
        match decode::<M>(table, value) {
            Ok(_) => (count, bytes) = (count + 1, bytes + size),
            Err(_) => tx.delete(Row {
                table,
                run: Some(run),
                id,
            }),
        }
    }
    Ok((count, bytes))
}
