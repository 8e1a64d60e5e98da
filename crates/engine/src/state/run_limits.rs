//! How the limits of a namespace apply to the names and the history of one run.
//!
//! A run may be above a limit, because an earlier release let it grow or because an operator has lowered the limit. It keeps
//! what it has: it may use its own names again, and its history is not a reason to terminate it.

use mainstay_api::record::RunRecord;
use mainstay_base::{features, limits, sometimes};

use crate::state::transaction::Transaction;

/// The length and the limit of a name that is too long.
pub(crate) struct TooLong {
    pub(crate) length: usize,
    pub(crate) limit: usize,
}

/// Checks the length of an id or a name that lives in a run. It may be too long if it is one of `names_in_use`.
pub(crate) fn check_name(
    tx: &Transaction<'_>,
    name: &str,
    names_in_use: &[&str],
) -> Result<(), TooLong> {
    let limit = tx.context.limits.run.id_length as usize;
    check_length(tx, name, limit, names_in_use)
}

/// Like [`check_name`], for the name of a task queue.
pub(crate) fn check_queue_name(
    tx: &Transaction<'_>,
    name: &str,
    names_in_use: &[&str],
) -> Result<(), TooLong> {
    let limit = tx.context.limits.run.lasting_id_length();
    check_length(tx, name, limit, names_in_use)
}

fn check_length(
    tx: &Transaction<'_>,
    name: &str,
    limit: usize,
    names_in_use: &[&str],
) -> Result<(), TooLong> {
    // Older feature levels count characters, although the limit of clients' requests is in bytes.
    let (length, is_spared) = if tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
        (name.len(), names_in_use.contains(&name))
    } else {
        (name.chars().count(), false)
    };

    if length > limit && !is_spared {
        return Err(TooLong { length, limit });
    }
    Ok(())
}

/// The limits of one run's history.
#[derive(Clone, Copy)]
pub(crate) struct HistoryLimits {
    /// The most events.
    pub(crate) count: i64,
    /// The most bytes.
    pub(crate) size: i64,
}

impl HistoryLimits {
    pub(crate) const DEFAULT: Self = Self {
        count: limits::HISTORY_COUNT_MAX,
        size: limits::HISTORY_SIZE_MAX,
    };

    /// The limits that are set for the namespace.
    pub(crate) fn configured(tx: &Transaction<'_>) -> Self {
        Self {
            count: tx.context.limits.run.history_count.into(),
            size: tx.context.limits.history_size,
        }
    }

    /// The limits that apply to a run. If one was lowered to less than the run has, the run keeps the limit under which it
    /// began or completed its last workflow task. Otherwise a change of the settings would terminate it.
    pub(crate) fn of(tx: &Transaction<'_>, record: &RunRecord) -> Self {
        let mut limits = Self::configured(tx);
        if !tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
            return limits;
        }

        let or_default = |stored: i64, default: i64| if stored == 0 { default } else { stored };
        let earlier_count = or_default(record.history_count_max, Self::DEFAULT.count);
        let earlier_size = or_default(record.history_size_max, Self::DEFAULT.size);

        if record.next_event_id - 1 > limits.count && earlier_count > limits.count {
            sometimes!("limits: run keeps its earlier limit of events");
            limits.count = earlier_count;
        }
        if record.history_size_bytes > limits.size && earlier_size > limits.size {
            limits.size = earlier_size;
        }
        limits
    }

    /// Notes in a run's record that it works under these limits. A default is stored as 0, which takes no bytes.
    pub(crate) fn store(self, tx: &Transaction<'_>, record: &mut RunRecord) {
        if !tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
            return;
        }

        let zero_if_default = |limit: i64, default: i64| if limit == default { 0 } else { limit };
        record.history_count_max = zero_if_default(self.count, Self::DEFAULT.count);
        record.history_size_max = zero_if_default(self.size, Self::DEFAULT.size);
    }
}
