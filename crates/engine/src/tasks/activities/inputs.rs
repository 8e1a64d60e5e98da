//! Large inputs of activities. Each has a row of its own, because every start, heartbeat and retry
//! rewrites the activity's record.

use bytes::Bytes;
use mainstay_api::record::ActivityRecord;
use mainstay_base::{RunId, features, sometimes};

use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::{Transaction, numbered};

/// An input up to this size stays in the record, where rewriting it costs less than a second row.
/// It must never change, since rows depend on it.
const INLINE_BYTES_MAX: usize = 4 << 10;

/// The row of an activity's input. A standalone activity has the event id 0.
#[must_use]
pub fn row(run: RunId, scheduled_event_id: i64) -> Row {
    match scheduled_event_id {
        0 => Row {
            table: Table::StandaloneActivityInput,
            run: None,
            id: run.to_bytes().to_vec(),
        },
        id => numbered(Table::ActivityInput, run, id),
    }
}

/// The input in an activity's record, if it is large and has yet to be moved to its own row.
fn large_inline_input<'a>(tx: &Transaction<'_>, activity: &'a ActivityRecord) -> Option<&'a Bytes> {
    let input = activity.input.as_ref()?;
    let needs_row = input.len() > INLINE_BYTES_MAX && tx.has(features::ACTIVITY_INPUT_ROWS);
    needs_row.then_some(input)
}

/// The size of a large input, whether it is in its row yet or not. 0 for a small one.
pub(crate) fn large_bytes(tx: &Transaction<'_>, activity: &ActivityRecord) -> u32 {
    match large_inline_input(tx, activity) {
        Some(input) => input.len() as u32,
        None => activity.input_row_bytes,
    }
}

/// Writes a large input to its own row, and returns a copy of the record without it, for the caller
/// to store. Returns `None` if the record can be stored as it is.
///
/// A record from an earlier feature level loses its large input when it is next stored.
pub(crate) fn detach(
    tx: &mut Transaction<'_>,
    run: RunId,
    activity: &ActivityRecord,
) -> Option<ActivityRecord> {
    let input = large_inline_input(tx, activity)?;
    tx.put_bytes(row(run, activity.scheduled_event_id), input.clone());
    sometimes!("activity: input stored in a row of its own");

    Some(ActivityRecord {
        input: None,
        input_row_bytes: input.len() as u32,
        ..activity.clone()
    })
}

/// The encoded input of an activity, from its record or from the input's own row.
pub(crate) fn read(
    tx: &Transaction<'_>,
    run_id: &str,
    activity: &ActivityRecord,
) -> Result<Option<Bytes>, Fault> {
    if activity.input_row_bytes == 0 {
        return Ok(activity.input.clone());
    }

    let missing = || {
        Fault(format!(
            "the input of an activity of run {run_id} is missing"
        ))
    };
    let run = run_id.parse().map_err(|_| missing())?;
    match tx.get_bytes(&row(run, activity.scheduled_event_id))? {
        Some(input) => Ok(Some(input)),
        None => Err(missing()),
    }
}

/// Deletes the row of an activity's input, if it has one.
pub(crate) fn remove(tx: &mut Transaction<'_>, run: RunId, activity: &ActivityRecord) {
    // The caller may have a record from before this entry detached its input.
    if large_bytes(tx, activity) > 0 {
        tx.delete(row(run, activity.scheduled_event_id));
    }
}
