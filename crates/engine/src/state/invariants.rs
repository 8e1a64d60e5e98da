//! What must hold of a run's rows whatever happened. Checked in debug builds, where tests and the simulator run.
//!
//! Rows that cannot be read prove nothing here: the read that the transition needs itself reports the failure.

use mainstay_api::record::{ActivityRecord, RunRecord};
use mainstay_api::wire::NamedMessage;
use mainstay_base::RunId;

use crate::state::run::Run;
use crate::state::store::{Row, Table};
use crate::state::transaction::Transaction;

/// What holds of a run whenever it is saved.
pub(crate) fn check(tx: &Transaction<'_>, run: &Run) {
    let still = |holds: &dyn Fn(&Transaction<'_>, &Run) -> bool| stays(tx, run, holds);
    let record = |holds: &dyn Fn(&RunRecord) -> bool| still(&|_, run| holds(&run.record));
    // Limits, and whether anything is looked for at all, depend on them.
    debug_assert!(
        still(&counters_equal_rows),
        "the counters of a run do not equal its rows"
    );
    debug_assert!(
        still(&no_activity_is_forgotten),
        "an activity waits for nothing that will come"
    );
    debug_assert!(
        still(&|_, run| run.is_open() == (run.record.close_ns == 0)),
        "lists show a run as what it is not"
    );
    debug_assert!(
        still(&|_, run| run.is_open()
            || (run.record.run_timer_ns == 0 && !run.record.first_task_backoff)),
        "a run that has closed times out, or begins"
    );
    debug_assert!(
        still(&|_, run| !run.is_open() || run.record.retention_timer_ns == 0),
        "a run is erased while it is open"
    );
    debug_assert!(
        still(&|_, run| !run.is_open() || run.is_paused() == run.record.pause.is_some()),
        "nobody can end a pause that is not noted"
    );
    debug_assert!(
        still(&task_goes_on),
        "no worker ever gets or ends the workflow task"
    );
    debug_assert!(
        still(&|_, run| run.record.buffered_count == 0
            || run.task_started()
            || is_delayed(&run.record)),
        "events wait for the answer of a worker that has no task"
    );
    debug_assert!(
        record(&|r| (r.buffered_count == 0) == (r.buffered_bytes == 0)),
        "an empty buffer counts as full, or a full one as empty"
    );
    debug_assert!(
        record(&|r| (0..=r.update_count).contains(&r.open_update_count)),
        "an update ends that was not accepted"
    );
    debug_assert!(
        record(&|r| r.is_child || !r.awaits_parent),
        "a run waits for a parent that it does not have"
    );
    debug_assert!(
        record(&|r| r.last_completed_started_event_id < r.next_event_id),
        "a worker is sent the history from behind its end"
    );
    debug_assert!(
        keeps_history(tx, run),
        "events are written over, or a run ends twice"
    );
}

/// Whether something holds of a run if it did before this entry: a damaged row is not the code's doing.
fn stays(tx: &Transaction<'_>, run: &Run, holds: &dyn Fn(&Transaction<'_>, &Run) -> bool) -> bool {
    let was_right = || {
        let before = tx.before();
        let known = Run::find(&before, run.id);
        known.is_ok_and(|known| known.is_none_or(|known| holds(&before, &known)))
    };
    holds(tx, run) || !was_right()
}

/// Whether a run has all events that it had, and is closed as it was.
fn keeps_history(tx: &Transaction<'_>, run: &Run) -> bool {
    let Ok(Some(known)) = Run::find(&tx.before(), run.id) else {
        return true;
    };
    let ended = |run: &Run| (run.record.status, run.record.close_ns);
    known.record.next_event_id <= run.record.next_event_id
        && (known.is_open() || ended(&known) == ended(run))
}

/// Whether a run's first task waits for something else than a worker.
fn is_delayed(record: &RunRecord) -> bool {
    record.first_task_backoff || record.awaits_parent
}

/// Whether the workflow task of an open run is offered, or is with a worker that has a limited time. A paused run offers none.
fn task_goes_on(_: &Transaction<'_>, run: &Run) -> bool {
    let Some(task) = run.record.workflow_task.as_ref().filter(|_| run.is_open()) else {
        return true;
    };
    if task.started_event_id == 0 {
        task.task_sequence != 0 && !run.is_paused()
    } else {
        task.timer_ns != 0
    }
}

/// Whether each activity of a run that goes on is offered, or is with a worker, or has its next time, or is paused.
fn no_activity_is_forgotten(tx: &Transaction<'_>, run: &Run) -> bool {
    let goes_on = |activity: ActivityRecord| {
        activity.task_sequence != 0
            || activity.started_ns != 0
            || activity.timer_ns != 0
            || activity.pause.is_some()
    };
    let rests = !run.is_open() || run.is_paused() || run.record.activity_count == 0;
    rests
        || tx
            .scan_records(Table::Activity, run.id)
            .map_or(true, |all| all.into_iter().all(goes_on))
}

/// Whether something holds of a row that is being written, if it did of what is there.
pub(crate) fn row_stays<M: NamedMessage>(
    tx: &Transaction<'_>,
    row: &Row,
    new: &M,
    holds: impl Fn(&M) -> bool,
) -> bool {
    holds(new)
        || tx
            .before()
            .get::<M>(row)
            .map_or(true, |known| known.is_some_and(|known| !holds(&known)))
}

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
    counters.into_iter().all(|(table, count)| {
        tx.scan(table, run.id)
            .map_or(true, |rows| rows.len() as i64 == count)
    })
}

/// Whether no row of a run is left.
pub(crate) fn is_erased(tx: &Transaction<'_>, run: RunId) -> bool {
    let of_run = Table::ALL.iter().filter(|table| table.is_of_run());
    of_run
        .into_iter()
        .all(|table| tx.scan(*table, run).map_or(true, |rows| rows.is_empty()))
}
