//! The highest count of consecutive failures among the pending activities of a run. Lists show it,
//! so that a filter can find stuck workflows.
//!
//! The run also stores how many activities have that count. So its activities need to be read only
//! when the last of those closes or is reset.

use mainstay_api::record::ActivityRecord;
use mainstay_base::features;

use crate::state::run::Run;
use crate::state::store::Table;
use crate::state::transaction::Transaction;

/// How many attempts have failed or timed out since the activity was scheduled or reset.
pub(crate) fn of(activity: &ActivityRecord) -> i32 {
    activity.attempt.saturating_sub(1).max(0)
}

/// The highest failure count among some activities.
#[derive(Default)]
struct Maximum {
    failures: i32,
    /// How many of the activities have this count. Those without failures are not counted.
    activity_count: i32,
}

impl Maximum {
    /// Takes one more activity into account.
    fn include(&mut self, failures: i32) {
        if failures == 0 {
            return;
        }

        if failures > self.failures {
            self.failures = failures;
            self.activity_count = 1;
        } else if failures == self.failures {
            self.activity_count += 1;
        }
    }
}

/// Updates the run's maximum when the failure count of one activity has gone from `before` to
/// `after`, which is 0 for an activity that has closed.
///
/// The caller must have written or removed the activity's row already.
pub(crate) fn changed(tx: &Transaction<'_>, run: &mut Run, before: i32, after: i32) {
    if before == after || !tx.has(features::ACTIVITY_CONTROLS) {
        return;
    }

    let mut maximum = Maximum {
        failures: run.record.activity_failures,
        activity_count: run.record.most_failed_activities,
    };
    if before > 0 && before == maximum.failures {
        maximum.activity_count -= 1;
    }
    maximum.include(after);

    // If no activity has the old maximum any more, only the rows tell the new one.
    if maximum.failures > 0 && maximum.activity_count <= 0 {
        match tx.scan_records::<ActivityRecord>(Table::Activity, run.id) {
            Ok(activities) => {
                maximum = Maximum::default();
                for activity in &activities {
                    maximum.include(of(activity));
                }
            }
            Err(fault) => tx.fail(fault),
        }
    }

    if maximum.failures != run.record.activity_failures {
        run.mark_listed();
    }
    run.record.activity_failures = maximum.failures;
    run.record.most_failed_activities = maximum.activity_count;
}
