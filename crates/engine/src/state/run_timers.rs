//! The timers that belong to a run as a whole: its timeout, the backoff before its first workflow
//! task, and its retention.

use mainstay_api::record::{TimerRow, timer_row};

use crate::state::run::Run;
use crate::state::transaction::Transaction;

/// A row of the timer index that belongs to the run as a whole.
pub(crate) fn timer(
    tx: &Transaction<'_>,
    run: &Run,
    kind: timer_row::Kind,
    due_ns: i64,
) -> TimerRow {
    tx.timer(&run.record.run_id, kind, 0, due_ns)
}

/// Arms the timer at which the run times out, if the run has a deadline. It must not be armed yet.
pub(crate) fn arm_run_timer(tx: &mut Transaction<'_>, run: &mut Run) {
    debug_assert!(
        run.record.run_timer_ns == 0,
        "nobody would remove the timer that it has"
    );

    let due_ns = run.record.run_deadline_ns;
    if due_ns != 0 {
        run.record.run_timer_ns = due_ns;
        tx.add_timer(timer(tx, run, timer_row::Kind::RunTimeout, due_ns));
    }
}

/// Ends the backoff before the run's first workflow task, if there is one, and removes its timer.
/// It does not schedule the task.
pub(crate) fn end_backoff(tx: &mut Transaction<'_>, run: &mut Run) {
    if !run.record.first_task_backoff {
        return;
    }

    let due_ns = run.record.backoff_timer_ns;
    tx.remove_timer(timer(tx, run, timer_row::Kind::FirstTaskBackoff, due_ns));
    run.record.first_task_backoff = false;
    run.record.backoff_timer_ns = 0;
}
