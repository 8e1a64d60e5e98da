//! The limits on a run's size at feature level 1. Any command that makes a run too large terminates
//! it, even if the data came from a client or another workflow.
//!
//! This must never change, because old logs are still applied with it. From
//! [`features::LIMITS_SPARE_RECEIVERS`] on it has no effect, and only the completion of a workflow
//! task terminates an oversized run. The termination itself is in `workflow::early_limits`.

use mainstay_api::record::ActivityRecord;
use mainstay_base::features;
use prost::Message;

use crate::state::run::Run;
use crate::state::run_limits::HistoryLimits;
use crate::state::transaction::Transaction;

/// The most bytes that a run may hold outside its history, in buffered events and large heartbeat
/// details.
const STATE_SIZE_MAX: i64 = 8 << 20;
/// Heartbeat details of at least this many bytes count towards [`STATE_SIZE_MAX`].
const COUNTED_DETAILS_SIZE_MIN: usize = 64 << 10;

/// The reason to terminate a run for its size, or `None` if it is within the limits.
pub(crate) fn over_limit(run: &Run) -> Option<&'static str> {
    if let Some(reason) = run.over_limit(HistoryLimits::DEFAULT) {
        return Some(reason);
    }

    let state_size = run.record.buffered_bytes + run.record.large_details_bytes;
    if state_size > STATE_SIZE_MAX {
        return Some("Workflow mutable state size exceeds limit.");
    }
    None
}

/// Marks an open run for termination if it is too large. Called whenever a run is saved.
pub(crate) fn check(tx: &mut Transaction<'_>, run: &Run) {
    if !tx.has(features::LIMITS_SPARE_RECEIVERS) && run.is_open() && over_limit(run).is_some() {
        tx.oversized.push(run.id);
    }
}

/// Accounts for an activity's heartbeat details in the size of its run. Returns whether the run's
/// record has changed, and so must be saved.
///
/// Small details are not counted, so that an ordinary heartbeat need not write the run.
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
    let counted_bytes = if size < COUNTED_DETAILS_SIZE_MIN {
        0
    } else {
        size as i64
    };

    let growth = counted_bytes - activity.counted_bytes;
    activity.counted_bytes = counted_bytes;
    run.record.large_details_bytes += growth;
    growth != 0
}
