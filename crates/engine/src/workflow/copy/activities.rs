//! The pending activities of a copied run. A history has only their Scheduled events; all that happened since is in the description.

use std::collections::BTreeMap;

use mainstay_api::record::{ActivityPause, ActivityRecord};
use mainstay_api::temporal::enums::v1::PendingActivityState as State;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::temporal::workflow::v1::pending_activity_info::pause_info::PausedBy;
use mainstay_base::{features, sometimes};

use super::read::{require, time_or_zero};
use crate::state::convert::{nanos, or_default};
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::state::versioning;
use crate::tasks::activities::{self, failure_count};
use crate::tasks::activity_operations::{options, set_options, show_paused};
use crate::tasks::activity_options::{ActivitySpec, Timeouts};
use crate::tasks::retry;
use crate::workflow::replay::ReplayState;
use crate::{ApplyResult, Error};

/// A pending activity of a copied run, before it is stored.
pub(super) struct CopiedActivity {
    record: ActivityRecord,
    /// Whether it is neither running nor backing off, so that it must be dispatched.
    awaits_worker: bool,
}

/// Combines each pending activity of the history with its description. Fails unless both have the same activities, and all are valid.
pub(super) fn read(
    tx: &Transaction<'_>,
    state: &ReplayState,
    described: &[PendingActivityInfo],
) -> Result<Vec<CopiedActivity>, Error> {
    let expected = state.activities.len();
    let got = described.len();
    require(
        expected == got,
        &format!("expected {expected} pending_activities as in the history, got {got}"),
    )?;

    let by_id: BTreeMap<&str, _> = described
        .iter()
        .map(|info| (info.activity_id.as_str(), info))
        .collect();
    let mut copied = Vec::new();
    for scheduled in state.activities.values() {
        let invalid = |problem: String| {
            Error::invalid(format!("activity {:?}: {problem}", scheduled.activity_id))
        };
        let Some(info) = by_id.get(scheduled.activity_id.as_str()) else {
            return Err(invalid("it must be in pending_activities".into()));
        };

        let mut record = scheduled.clone();
        copy_options(tx, &mut record, info).map_err(invalid)?;
        copy_attempt(&mut record, info).map_err(invalid)?;
        if tx.has(features::COMPLETE_COPIES) {
            // Temporal 1.27 has only the deprecated field.
            #[allow(deprecated)]
            let deprecated = &info.last_worker_deployment_version;
            record.last_version =
                versioning::in_either_form(record.last_version.as_ref(), deprecated);
        }

        let awaits_worker =
            record.started_ns == 0 && time_or_zero(info.next_attempt_schedule_time) == 0;
        copied.push(CopiedActivity {
            record,
            awaits_worker,
        });
    }
    Ok(copied)
}

/// The pending activities as their Scheduled events describe them, for a closed run whose description of them is invalid.
pub(super) fn as_scheduled(state: &ReplayState) -> Vec<CopiedActivity> {
    state
        .activities
        .values()
        .map(|record| CopiedActivity {
            record: record.clone(),
            awaits_worker: false,
        })
        .collect()
}

/// Copies an activity's current options, which an operator may have changed since it was scheduled, and validates them.
fn copy_options(
    tx: &Transaction<'_>,
    activity: &mut ActivityRecord,
    info: &PendingActivityInfo,
) -> Result<(), String> {
    if let Some(mut described) = info.activity_options.clone() {
        if described.priority.is_none() {
            described.priority = activity.priority.clone();
        }

        // The scheduled options are kept if they differ, so that an operator can restore them.
        let original = options(activity);
        set_options(activity, &described);
        let has_changed = options(activity) != original;
        activity.original_options = if has_changed { Some(original) } else { None };
    }

    let spec = ActivitySpec {
        id: &activity.activity_id,
        kind: &activity.activity_type,
        task_queue: &activity.task_queue,
        retry_policy: activity.retry_policy.as_ref(),
        priority: activity.priority.as_ref(),
        timeouts: Timeouts {
            schedule_to_close: activity.schedule_to_close_ns,
            schedule_to_start: activity.schedule_to_start_ns,
            start_to_close: activity.start_to_close_ns,
            heartbeat: activity.heartbeat_ns,
        },
    };
    spec.check(tx)
}

/// Copies the state of an activity's current attempt, and what its earlier attempts have left.
fn copy_attempt(activity: &mut ActivityRecord, info: &PendingActivityInfo) -> Result<(), String> {
    if info.attempt < 1 {
        return Err(format!("attempt must be at least 1, got {}", info.attempt));
    }
    activity.attempt = info.attempt;

    activity.started_ns = match (info.state(), time_or_zero(info.last_started_time)) {
        // The attempt is not running, so a start time would be that of an earlier one.
        (State::Scheduled | State::Paused, _) => 0,
        (State::Unspecified, _) => {
            return Err(format!("state must be a known one, got {}", info.state));
        }
        (State::Started | State::PauseRequested, 0) => {
            return Err("last_started_time must be set".into());
        }
        (_, started_ns) => started_ns,
    };

    // A running attempt was started by the other server.
    activity.is_imported = activity.started_ns != 0;
    if activity.is_imported {
        activity.identity.clone_from(&info.last_worker_identity);
    }

    activity
        .last_worker_identity
        .clone_from(&info.last_worker_identity);
    activity
        .heartbeat_details
        .clone_from(&info.heartbeat_details);
    activity.last_heartbeat_ns = time_or_zero(info.last_heartbeat_time);
    activity.last_failure.clone_from(&info.last_failure);
    activity.last_attempt_complete_ns = time_or_zero(info.last_attempt_complete_time);
    activity
        .last_version
        .clone_from(&info.last_deployment_version);
    activity.pause = info.paused.then(|| pause_of(info));

    derive_schedule_times(activity, info)
}

/// Derives when the activity and its current attempt were scheduled, from which its timeouts count.
///
/// The described `scheduled_time` is that of the first attempt or of the current one, depending on the server and the state.
fn derive_schedule_times(
    activity: &mut ActivityRecord,
    info: &PendingActivityInfo,
) -> Result<(), String> {
    let described_ns = time_or_zero(info.scheduled_time);
    if described_ns == 0 {
        return Err("scheduled_time must be set".into());
    }
    let next_attempt_ns = time_or_zero(info.next_attempt_schedule_time);
    let expiration_ns = time_or_zero(info.expiration_time);
    let is_of_earlier_attempt = described_ns <= activity.last_attempt_complete_ns;

    // A reset may have moved the activity's time away from that of its event. So the event's time stays only if the description has no other.
    if expiration_ns > 0 && activity.schedule_to_close_ns > 0 {
        activity.scheduled_ns = expiration_ns - activity.schedule_to_close_ns;
    } else if is_of_earlier_attempt || (activity.attempt == 1 && next_attempt_ns == 0) {
        activity.scheduled_ns = described_ns;
    }

    activity.attempt_scheduled_ns = if next_attempt_ns != 0 {
        next_attempt_ns
    } else if is_of_earlier_attempt && activity.attempt > 1 {
        activity
            .last_attempt_complete_ns
            .saturating_add(last_backoff(activity))
    } else {
        described_ns.max(activity.last_attempt_complete_ns)
    };
    Ok(())
}

/// The nanoseconds that an activity waited before its current attempt: what its last failure requested, or else what its retry policy says.
fn last_backoff(activity: &ActivityRecord) -> i64 {
    if let Some(failure) = &activity.last_failure
        && let Some(FailureInfo::ApplicationFailureInfo(application)) = &failure.failure_info
    {
        let requested_ns = nanos(application.next_retry_delay.as_ref());
        if requested_ns > 0 {
            return requested_ns;
        }
    }

    retry::interval(&or_default(&activity.retry_policy), activity.attempt - 1).max(0)
}

/// The pause record of an activity that is described as paused.
fn pause_of(info: &PendingActivityInfo) -> ActivityPause {
    let described = info.pause_info.clone().unwrap_or_default();
    let mut pause = ActivityPause {
        time_ns: time_or_zero(described.pause_time),
        ..ActivityPause::default()
    };

    match described.paused_by {
        Some(PausedBy::Manual(manual)) => {
            pause.identity = manual.identity;
            pause.reason = manual.reason;
        }
        Some(PausedBy::Rule(rule)) => {
            pause.rule_id = rule.rule_id;
            pause.identity = rule.identity;
            pause.reason = rule.reason;
        }
        None => {}
    }
    pause
}

/// Adds the copied activities to their run, with their tasks and timers.
pub(super) fn store(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    copied: Vec<CopiedActivity>,
) -> ApplyResult<()> {
    let is_any_paused = copied
        .iter()
        .any(|activity| activity.record.pause.is_some());

    for CopiedActivity {
        mut record,
        awaits_worker,
    } in copied
    {
        sometimes!(record.is_imported, "migration: started attempt copied");
        if awaits_worker {
            activities::dispatch(tx, run, &mut record);
        }
        activities::arm(tx, run, &mut record);
        activities::add(tx, run, &record);
        failure_count::changed(tx, run, 0, failure_count::of(&record));
    }

    if is_any_paused {
        show_paused(tx, run)?;
    }
    Ok(())
}
