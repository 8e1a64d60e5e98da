//! When a worker is told that its run should continue as new: the history is long or large, or has seen many updates.
//!
//! It is decided when a workflow task starts and kept with the task, so that every look at the task shows the same.

use mainstay_api::record::RunRecord;
use mainstay_api::temporal::enums::v1::SuggestContinueAsNewReason as Reason;
use mainstay_base::{Limits, limits};

/// Why a run should continue as new whose next workflow task starts now; nothing if it should not.
pub(crate) fn reasons(limits: &Limits, record: &RunRecord) -> Vec<i32> {
    let reasons = [
        (
            record.history_size_bytes >= limits.history_size_suggest,
            Reason::HistorySizeTooLarge,
        ),
        (
            record.next_event_id > limits.history_count_suggest,
            Reason::TooManyHistoryEvents,
        ),
        (
            record.update_count >= limits::UPDATES_SUGGEST as i64,
            Reason::TooManyUpdates,
        ),
    ];
    reasons
        .into_iter()
        .filter(|(given, _)| *given)
        .map(|(_, reason)| reason as i32)
        .collect()
}
