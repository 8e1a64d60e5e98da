//! A large input of an activity has a row of its own, since every start, heartbeat and retry writes the activity's record again.

use bytes::Bytes;
use mainstay_api::record::ActivityRecord;
use mainstay_base::{RunId, features, sometimes};

use crate::state::store::{Fault, Row, Table};
use crate::state::transaction::{Transaction, numbered};

/// A smaller input costs less to write again than a second row does. Frozen, since rows depend on it.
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

fn large<'a>(tx: &Transaction<'_>, activity: &'a ActivityRecord) -> Option<&'a Bytes> {
    activity
        .input
        .as_ref()
        .filter(|input| input.len() > INLINE_BYTES_MAX && tx.has(features::ACTIVITY_INPUT_ROWS))
}

/// The size of a large input, whether it is in its row yet or not. 0 for a small one.
pub(crate) fn large_bytes(tx: &Transaction<'_>, activity: &ActivityRecord) -> u32 {
    large(tx, activity).map_or(activity.input_row_bytes, |input| input.len() as u32)
}

/// Moves a large input to its row, and returns the record without it. Records of earlier levels lose theirs when they are next stored.
pub(crate) fn detach(
    tx: &mut Transaction<'_>,
    run: RunId,
    activity: &ActivityRecord,
) -> Option<ActivityRecord> {
    tx.put_bytes(
        row(run, activity.scheduled_event_id),
        large(tx, activity)?.clone(),
    );
    sometimes!("activity: input stored in a row of its own");
    Some(ActivityRecord {
        input: None,
        input_row_bytes: large_bytes(tx, activity),
        ..activity.clone()
    })
}

/// The encoded input, wherever it is.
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
    tx.get_bytes(&row(run, activity.scheduled_event_id))?
        .map(Some)
        .ok_or_else(missing)
}

pub(crate) fn remove(tx: &mut Transaction<'_>, run: RunId, activity: &ActivityRecord) {
    // The caller may have a record from before this entry detached its input.
    if large_bytes(tx, activity) > 0 {
        tx.delete(row(run, activity.scheduled_event_id));
    }
}
