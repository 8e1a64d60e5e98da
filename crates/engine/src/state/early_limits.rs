//! Limits on a run's size as level 1 has them: whatever command makes a run too large ends it, though another may have sent what it grew by.
//!
//! Never changed: old logs are applied with it for ever. Since [`features::LIMITS_SPARE_RECEIVERS`], the completion of a workflow task is
//! what ends such a run, and nothing here has an effect. The end itself is in `workflow::early_limits`.

use mainstay_api::record::ActivityRecord;
use mainstay_base::{features, limits};
use prost::Message;

use crate::state::run::Run;
use crate::state::transaction::Transaction;

/// Bytes of what one run keeps besides its history: buffered events, large heartbeat details.
const STATE_SIZE_MAX: i64 = 8 << 20;
/// Heartbeat details from this size on count, in bytes.
const COUNTED_DETAILS_SIZE_MIN: usize = 64 << 10;

/// Why a run is too large, if it is.
pub(crate) fn over_limit(run: &Run) -> Option<&'static str> {
    let is_over = run.record.buffered_bytes + run.record.large_details_bytes > STATE_SIZE_MAX;
    run.over_limit(limits::HISTORY_SIZE_MAX)
        .or(is_over.then_some("Workflow mutable state size exceeds limit."))
}

/// Notes a run that is being saved, if it is too large.
pub(crate) fn check(tx: &mut Transaction<'_>, run: &Run) {
    if !tx.has(features::LIMITS_SPARE_RECEIVERS) && run.is_open() && over_limit(run).is_some() {
        tx.oversized.push(run.id);
    }
}

/// Counts heartbeat details into the size of the run's state. Small ones are not counted, so that an ordinary heartbeat need not
/// write the run. Answers whether the run changed.
pub(crate) fn count_details(
    tx: &Transaction<'_>,
    run: &mut Run,
    activity: &mut ActivityRecord,
) -> bool {
    if tx.has(features::LIMITS_SPARE_RECEIVERS) {
        return false;
    }
    let size = activity
        .heartbeat_details
        .as_ref()
        .map_or(0, |details| details.encoded_len());
    let counted = if size < COUNTED_DETAILS_SIZE_MIN {
        0
    } else {
        size as i64
    };
    let more = counted - activity.counted_bytes;
    activity.counted_bytes = counted;
    run.record.large_details_bytes += more;
    more != 0
}
