//! The rows of the timer index that belong to a run as a whole: its deadline, the wait before its first task, its retention.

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

pub(crate) fn arm_run_timer(tx: &mut Transaction<'_>, run: &mut Run) {
    debug_assert!(
        run.record.run_timer_ns == 0,
        "nobody would remove the timer that it has"
    );
    let due = run.record.run_deadline_ns;
    if due != 0 {
        run.record.run_timer_ns = due;
        tx.add_timer(timer(tx, run, timer_row::Kind::RunTimeout, due));
    }
}

/// Ends the wait before the first workflow task.
pub(crate) fn end_backoff(tx: &mut Transaction<'_>, run: &mut Run) {
    if run.record.first_task_backoff {
        run.record.first_task_backoff = false;
        let due = run.record.backoff_timer_ns;
        tx.remove_timer(timer(tx, run, timer_row::Kind::FirstTaskBackoff, due));
        run.record.backoff_timer_ns = 0;
    }
}
