//! The timers that workflow code starts. Each is pending from its Started event until it fires or
//! is cancelled.
//!
//! A timer has three rows: its record under its timer id, that id under the id of its Started event,
//! and a row in the shard's timer index.

use mainstay_api::record::{TimerRow, UserTimerRecord, timer_row::Kind};
use mainstay_api::temporal::history::v1::TimerFiredEventAttributes;

use crate::ApplyResult;
use crate::state::event::Attributes;
use crate::state::run::Run;
use crate::state::store::Table;
use crate::state::transaction::{Transaction, named, numbered};

/// Fires the timer of a due index row. Returns whether it added a TimerFired event, for which the
/// caller must schedule a workflow task. A timer that is no longer pending is ignored.
pub(crate) fn fired(tx: &mut Transaction<'_>, run: &mut Run, row: &TimerRow) -> ApplyResult<bool> {
    let Some(id_bytes) = tx.get_bytes(&numbered(Table::UserTimerEvent, run.id, row.id))? else {
        return Ok(false);
    };
    let timer_id = String::from_utf8_lossy(&id_bytes).into_owned();
    let Some(timer) = pending(tx, run, &timer_id)? else {
        return Ok(false);
    };

    remove_rows(tx, run, &timer);
    run.record.timer_count -= 1;

    let attributes = TimerFiredEventAttributes {
        timer_id,
        started_event_id: timer.started_event_id,
    };
    run.add(tx, Attributes::TimerFiredEventAttributes(attributes));
    Ok(true)
}

/// The pending user timer with this id.
pub(crate) fn pending(
    tx: &Transaction<'_>,
    run: &Run,
    timer_id: &str,
) -> ApplyResult<Option<UserTimerRecord>> {
    Ok(tx.get(&named(Table::UserTimer, run.id, timer_id))?)
}

/// Writes the rows of a new timer, and counts it in the run's record.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, timer: &UserTimerRecord) {
    debug_assert!(
        timer.started_event_id > 0 && !timer.timer_id.is_empty(),
        "a timer has an event and an id"
    );

    tx.put(named(Table::UserTimer, run.id, &timer.timer_id), timer);
    tx.put_bytes(
        numbered(Table::UserTimerEvent, run.id, timer.started_event_id),
        timer.timer_id.clone().into_bytes().into(),
    );
    tx.add_timer(row(tx, run, timer));
    run.record.timer_count += 1;
}

/// Removes the rows of a timer. The caller adjusts the run's `timer_count`.
pub(crate) fn remove_rows(tx: &mut Transaction<'_>, run: &Run, timer: &UserTimerRecord) {
    tx.remove_timer(row(tx, run, timer));
    tx.delete(named(Table::UserTimer, run.id, &timer.timer_id));
    tx.delete(numbered(
        Table::UserTimerEvent,
        run.id,
        timer.started_event_id,
    ));
}

/// The row of a timer in the shard's timer index.
fn row(tx: &Transaction<'_>, run: &Run, timer: &UserTimerRecord) -> TimerRow {
    tx.timer(
        &run.record.run_id,
        Kind::UserTimer,
        timer.started_event_id,
        timer.due_ns,
    )
}
