//! The suggestion to continue as new, which a worker gets when the run's history is long or large,
//! or has many updates.
//!
//! It is decided when a workflow task starts and is stored with the task, so that the task's
//! Started event is the same whenever it is shown.

use mainstay_api::record::RunRecord;
use mainstay_api::temporal::enums::v1::SuggestContinueAsNewReason as Reason;
use mainstay_base::Limits;

/// The reasons to suggest continue-as-new with a workflow task that starts now, as values of
/// `SuggestContinueAsNewReason`. Empty if there is no suggestion.
pub(crate) fn reasons(limits: &Limits, record: &RunRecord) -> Vec<i32> {
    let mut reasons = Vec::new();
    if record.history_size_bytes >= limits.history_size_suggest {
        reasons.push(Reason::HistorySizeTooLarge as i32);
    }
    if record.next_event_id > limits.history_count_suggest {
        reasons.push(Reason::TooManyHistoryEvents as i32);
    }
    if record.update_count >= limits.run.updates_suggest() as i64 {
        reasons.push(Reason::TooManyUpdates as i32);
    }
    reasons
}
