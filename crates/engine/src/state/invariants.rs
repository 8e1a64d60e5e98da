//! Invariants of a run's rows. They are checked in debug builds, where tests and the simulator run.
//!
//! A check passes if it cannot read its rows. If the transition needs those rows, its own read
//! reports the fault.

use mainstay_api::record::{ActivityRecord, RunRecord};
use mainstay_api::wire::NamedMessage;
use mainstay_base::RunId;
use mainstay_base::limits::PENDING_MAX;

use crate::state::run::Run;
use crate::state::store::{Row, Table};
use crate::state::transaction::Transaction;

/// Asserts the invariants of a run that is about to be saved. Each message says what would go wrong.
pub(crate) fn check(tx: &Transaction<'_>, run: &Run) {
    // An invariant that was broken before this entry passes, since a damaged row is no bug of the transition.
    let holds = |invariant: RunInvariant| is_preserved(tx, run, invariant);

    // Limits are checked against the counters, and a counter of 0 skips reading the rows.
    debug_assert!(
        holds(counters_equal_rows),
        "the counters of a run do not equal its rows"
    );
    debug_assert!(
        holds(no_activity_is_forgotten),
        "an activity waits for nothing that will come"
    );

    debug_assert!(
        holds(|_, run| run.is_open() == (run.record.close_ns == 0)),
        "lists show a run as what it is not"
    );
    debug_assert!(
        holds(|_, run| run.is_open()
            || (run.record.run_timer_ns == 0 && !run.record.first_task_backoff)),
        "a run that has closed times out, or begins"
    );
    debug_assert!(
        holds(|_, run| !run.is_open() || run.record.retention_timer_ns == 0),
        "a run is erased while it is open"
    );
    debug_assert!(
        holds(|_, run| !run.is_open() || run.is_paused() == run.record.pause.is_some()),
        "nobody can end a pause that is not noted"
    );

    debug_assert!(
        holds(workflow_task_can_progress),
        "no worker ever gets or ends the workflow task"
    );
    debug_assert!(
        holds(|_, run| run.record.buffered_count == 0
            || run.task_started()
            || is_first_task_delayed(&run.record)),
        "events wait for the answer of a worker that has no task"
    );
    debug_assert!(
        holds(|_, run| (run.record.buffered_count == 0) == (run.record.buffered_bytes == 0)),
        "an empty buffer counts as full, or a full one as empty"
    );

    debug_assert!(
        holds(|_, run| (0..=run.record.update_count).contains(&run.record.open_update_count)),
        "an update ends that was not accepted"
    );
    debug_assert!(
        holds(|_, run| run.record.is_child || !run.record.awaits_parent),
        "a run waits for a parent that it does not have"
    );

    debug_assert!(
        holds(|_, run| run.record.last_completed_started_event_id < run.record.next_event_id),
        "a worker is sent the history from behind its end"
    );
    debug_assert!(
        keeps_history(tx, run),
        "events are written over, or a run ends twice"
    );
}

type RunInvariant = fn(&Transaction<'_>, &Run) -> bool;

/// Whether this entry has not broken an invariant: it holds now, or did not hold before either.
/// A row that was already damaged is no bug of the transition.
fn is_preserved(tx: &Transaction<'_>, run: &Run, invariant: RunInvariant) -> bool {
    if invariant(tx, run) {
        return true;
    }

    let before = tx.before();
    match Run::find(&before, run.id) {
        Ok(Some(old_run)) => !invariant(&before, &old_run),
        // This entry created the run.
        Ok(None) => false,
        Err(_) => true,
    }
}

/// Whether this entry has neither shortened the run's history, nor changed how a closed run ended.
fn keeps_history(tx: &Transaction<'_>, run: &Run) -> bool {
    let Ok(Some(old_run)) = Run::find(&tx.before(), run.id) else {
        return true;
    };

    let keeps_events = old_run.record.next_event_id <= run.record.next_event_id;
    let has_same_end = old_run.record.status == run.record.status
        && old_run.record.close_ns == run.record.close_ns;
    keeps_events && (old_run.is_open() || has_same_end)
}

/// Whether a run's first workflow task waits for a backoff, or for the run's parent.
fn is_first_task_delayed(record: &RunRecord) -> bool {
    record.first_task_backoff || record.awaits_parent
}

/// Whether the pending workflow task of an open run is either dispatched, or started with a
/// timeout. A paused run must have no dispatched task.
fn workflow_task_can_progress(_: &Transaction<'_>, run: &Run) -> bool {
    if !run.is_open() {
        return true;
    }

    match &run.record.workflow_task {
        None => true,
        Some(task) if task.started_event_id == 0 => task.task_sequence != 0 && !run.is_paused(),
        Some(task) => task.timer_ns != 0,
    }
}

/// Whether each activity of a running workflow is dispatched, started, waits for a timer, or is
/// paused.
fn no_activity_is_forgotten(tx: &Transaction<'_>, run: &Run) -> bool {
    if !run.is_open() || run.is_paused() || run.record.activity_count == 0 {
        return true;
    }
    let Ok(activities) = tx.scan_records::<ActivityRecord>(Table::Activity, run.id) else {
        return true;
    };

    activities.iter().all(|activity| {
        activity.task_sequence != 0
            || activity.started_ns != 0
            || activity.timer_ns != 0
            || activity.pause.is_some()
    })
}

/// Whether writing `new_value` to a row does not break an invariant: it holds for the new value, or
/// did not hold for the stored one either.
pub(crate) fn is_preserved_by_write<M: NamedMessage>(
    tx: &Transaction<'_>,
    row: &Row,
    new_value: &M,
    invariant: impl Fn(&M) -> bool,
) -> bool {
    if invariant(new_value) {
        return true;
    }

    match tx.before().get::<M>(row) {
        Ok(Some(old_value)) => !invariant(&old_value),
        Ok(None) => false,
        Err(_) => true,
    }
}

/// Whether each counter in the run's record equals the number of rows in its table.
fn counters_equal_rows(tx: &Transaction<'_>, run: &Run) -> bool {
    let record = &run.record;
    let external = record.external_signal_count + record.external_cancel_count;
    let counters = [
        (Table::Buffered, record.buffered_count),
        (Table::Activity, record.activity_count),
        (Table::ActivityId, record.activity_count),
        (Table::UserTimer, record.timer_count),
        (Table::Child, record.child_count),
        (Table::External, external),
        (Table::Update, record.update_count),
        (Table::NexusOperation, record.nexus_operation_count),
        (Table::Callback, record.callback_count),
    ];

    // A run is saved for each answer to one of its messages, so the scans cost the square of these two counts. Only a raised
    // limit allows so many, and then the scans would hold up the shard for seconds.
    let is_too_costly = |table| match table {
        Table::Child => record.child_count > PENDING_MAX as i64,
        Table::External => {
            record
                .external_signal_count
                .max(record.external_cancel_count)
                > PENDING_MAX as i64
        }
        _ => false,
    };

    counters.into_iter().all(|(table, count)| {
        is_too_costly(table)
            || tx
                .scan(table, run.id)
                .map_or(true, |rows| rows.len() as i64 == count)
    })
}

/// Whether no row of a run is left.
pub(crate) fn is_erased(tx: &Transaction<'_>, run: RunId) -> bool {
    Table::ALL
        .iter()
        .filter(|table| table.is_of_run())
        .all(|table| tx.scan(*table, run).map_or(true, |rows| rows.is_empty()))
}
