//! The timers of a standalone activity: its deadlines and backoffs, those of its callbacks, and the end of its retention.

use mainstay_api::record::{TimerRow, timer_row::Kind};

use crate::ApplyResult;
use crate::nexus::callbacks;
use crate::standalone_activity::run::ActivityRun;
use crate::standalone_activity::worker;
use crate::state::transaction::Transaction;
use crate::tasks::activities::attempts;
use crate::tasks::activities::endings::Lapse;

/// Handles a due timer of a standalone activity. A timer that was removed or replaced since it was proposed is ignored.
pub(crate) fn fire(tx: &mut Transaction<'_>, row: &TimerRow) -> ApplyResult<()> {
    if !tx.has_timer(row)? {
        return Ok(());
    }
    tx.remove_timer(row.clone());
    let Some(mut run) = ActivityRun::find(tx, &row.run_id)? else {
        return Ok(());
    };

    match row.kind() {
        Kind::Retention if !run.is_open() => return Ok(run.erase(tx)?),
        Kind::Activity if run.activity.timer_ns == row.due_ns => {
            // The timer may also end a backoff, or only need arming again. Then no timeout is returned.
            if let Some(timeout) = attempts::timer_fired(tx, &run.record, &mut run.activity) {
                worker::time_out(tx, &mut run, Lapse::Deadline(timeout))?;
            }
        }
        Kind::Callback => {
            for callback in &mut run.record.callbacks {
                if callback.id == row.id {
                    callbacks::retry_if_due(tx, &row.run_id, callback);
                }
            }
        }
        _ => return Ok(()),
    }

    run.save(tx);
    Ok(())
}
