//! The retention timer of a run that has a rule or a notice, or was kept.
//!
//! Such a run has a `RunRetention`, and its timer is a function of its record. Whatever changes an input of [`due_ns`] in a
//! closed run calls [`rearm`]. Any other run has the one timer that its close has armed.

use mainstay_api::close_rules::{KEPT_ATTRIBUTE, NOTICE_ATTRIBUTE};
use mainstay_api::record::{RunRecord, RunRetention, timer_row::Kind};
use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_base::Timestamp;

use crate::state::run_clock;
use crate::state::search_attributes::{quote, typed_json};
use crate::state::transaction::Transaction;

/// When a pending notice of the run is given up, by the run's clock. 0 if none is pending.
#[must_use]
pub fn give_up_ns(record: &RunRecord) -> i64 {
    record.notice.as_ref().map_or(0, |notice| notice.give_up_ns)
}

/// Until when the run is kept, by the shard's clock. 0 if it is not.
pub(crate) fn kept_until_ns(record: &RunRecord) -> i64 {
    record
        .retention
        .as_ref()
        .map_or(0, |retention| retention.kept_until_ns)
}

/// When a closed run is to be deleted, by its own clock. 0 if it must have no timer.
fn due_ns(record: &RunRecord, retention: &RunRetention) -> i64 {
    // A notice is read from its run. Without a timer, neither a late entry nor archival can delete the run before it.
    let awaits_notice = give_up_ns(record) != 0;
    let has_no_end = retention.end_ns == 0;
    if awaits_notice || has_no_end {
        return 0;
    }

    let mut due_ns = retention.end_ns;
    if retention.kept_until_ns != 0 {
        let skipped_ns = run_clock::skipped_ns(record);
        due_ns = due_ns.max(retention.kept_until_ns.saturating_add(skipped_ns));
    }
    // A Nexus caller would wait for ever if a short rule ended the retries of its callback.
    if record.undelivered_callback_count > 0 {
        due_ns = due_ns.max(retention.callbacks_end_ns);
    }
    due_ns
}

/// Moves the retention timer of a run to where its record says. The caller saves the run.
///
/// It does nothing for an open run, and for a deleted one, whose timer only limits the wait for its callbacks.
pub(crate) fn rearm(tx: &mut Transaction<'_>, record: &mut RunRecord) {
    let Some(retention) = record.retention.as_deref() else {
        return;
    };
    let new_ns = due_ns(record, retention);
    let old_ns = record.retention_timer_ns;
    if record.close_ns == 0 || record.is_deleted || new_ns == old_ns {
        return;
    }

    if old_ns != 0 {
        tx.remove_timer(tx.timer(&record.run_id, Kind::Retention, 0, old_ns));
        record.retention_timer_ns = 0;
    }
    if new_ns != 0 {
        // A timer in the past would look like a backlog of archival.
        let armed_ns = new_ns.max(tx.now());
        tx.add_timer(tx.timer(&record.run_id, Kind::Retention, 0, armed_ns));
        record.retention_timer_ns = armed_ns;
    }
}

/// Adds the state of a run's notice, and the time until which it is kept, to the attributes of its visibility record.
pub(crate) fn show(attributes: &mut Option<SearchAttributes>, record: &RunRecord) {
    let mut insert = |name: &str, kind: &'static str, value: &str| {
        let fields = &mut attributes.get_or_insert_default().indexed_fields;
        fields.insert(name.into(), typed_json(kind, &quote(value)));
    };

    if let Some(notice) = &record.notice {
        let state = match notice.give_up_ns {
            0 => "GivenUp",
            _ => "Pending",
        };
        insert(NOTICE_ATTRIBUTE, "Keyword", state);
    }

    let until_ns = kept_until_ns(record);
    if until_ns != 0 {
        let until = mainstay_calendar::rfc3339_nanos(Timestamp::from_nanos(until_ns));
        insert(KEPT_ATTRIBUTE, "Datetime", &until);
    }
}
