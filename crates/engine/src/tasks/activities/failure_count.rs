//! How often the pending activities of a run have failed in a row. Lists show the highest count, so that a filter finds what is stuck.
//!
//! The run also knows how many activities have that count. So its activities are read only when the last of those is gone.

use mainstay_api::record::ActivityRecord;
use mainstay_base::features;

use crate::state::run::Run;
use crate::state::store::Table;
use crate::state::transaction::Transaction;

/// Attempts that failed or timed out since the activity was scheduled or reset.
pub(crate) fn of(activity: &ActivityRecord) -> i32 {
    activity.attempt.saturating_sub(1).max(0)
}

/// An activity's count has changed, and its row is written or removed.
pub(crate) fn changed(tx: &Transaction<'_>, run: &mut Run, before: i32, after: i32) {
    if before == after || !tx.has(features::ACTIVITY_CONTROLS) {
        return;
    }
    let shown = run.record.activity_failures;
    let add = |(most, count): (i32, i32), failures: i32| match failures {
        0 => (most, count),
        _ if failures > most => (failures, 1),
        _ => (most, count + i32::from(failures == most)),
    };
    let others = run.record.most_failed_activities - i32::from(before > 0 && before == shown);
    let mut found = add((shown, others), after);
    if found.0 > 0 && found.1 <= 0 {
        match tx.scan_records::<ActivityRecord>(Table::Activity, run.id) {
            Ok(all) => found = all.iter().map(of).fold((0, 0), add),
            Err(fault) => tx.fail(fault),
        }
    }
    (
        run.record.activity_failures,
        run.record.most_failed_activities,
    ) = found;
    if found.0 != shown {
        run.mark_listed();
    }
}
