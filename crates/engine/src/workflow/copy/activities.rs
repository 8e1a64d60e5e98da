//! The pending activities of a copied run. A history has only their Scheduled events; all that happened since is in the description.

use std::collections::BTreeMap;

use mainstay_api::record::{ActivityPause, ActivityRecord};
use mainstay_api::temporal::activity::v1::ActivityOptions;
use mainstay_api::temporal::enums::v1::PendingActivityState as State;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::temporal::workflow::v1::pending_activity_info::pause_info::PausedBy;
use mainstay_base::sometimes;

use super::read::{require, time_or_zero};
use crate::state::convert::{nanos, or_default};
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::tasks::activities::{self, failure_count};
use crate::tasks::activity_operations::{options, set_options, show_paused};
use crate::tasks::activity_options::{ActivitySpec, Timeouts};
use crate::tasks::retry;
use crate::workflow::replay::ReplayState;
use crate::{ApplyResult, Error};

pub(super) struct CopiedActivity {
    record: ActivityRecord,
    awaits_worker: bool,
}

pub(super) fn read(
    tx: &Transaction<'_>,
    state: &ReplayState,
    shown: &[PendingActivityInfo],
) -> Result<Vec<CopiedActivity>, Error> {
    let (expected, got) = (state.activities.len(), shown.len());
    require(
        expected == got,
        &format!("expected {expected} pending_activities as in the history, got {got}"),
    )?;
    let by_id: BTreeMap<&str, _> = shown
        .iter()
        .map(|info| (info.activity_id.as_str(), info))
        .collect();
    let copy = |scheduled: &ActivityRecord| {
        let invalid = |problem: String| {
            Error::invalid(format!("activity {:?}: {problem}", scheduled.activity_id))
        };
        let info = by_id.get(scheduled.activity_id.as_str());
        let info = info.ok_or_else(|| invalid("it must be in pending_activities".into()))?;
        let mut record = scheduled.clone();
        take_options(tx, &mut record, info)
            .and_then(|()| take_attempt(&mut record, info))
            .map_err(invalid)?;
        let awaits_worker =
            record.started_ns == 0 && time_or_zero(info.next_attempt_schedule_time) == 0;
        Ok(CopiedActivity {
            record,
            awaits_worker,
        })
    };
    state.activities.values().map(copy).collect()
}

/// What a closed run has left is only shown, so the run is copied also if its description does not fit.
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

fn take_options(
    tx: &Transaction<'_>,
    a: &mut ActivityRecord,
    info: &PendingActivityInfo,
) -> Result<(), String> {
    if let Some(shown) = info.activity_options.clone() {
        let original = options(a);
        set_options(
            a,
            &ActivityOptions {
                priority: shown.priority.or(a.priority.clone()),
                ..shown
            },
        );
        a.original_options = (options(a) != original).then_some(original);
    }
    let timeouts = Timeouts {
        schedule_to_close: a.schedule_to_close_ns,
        schedule_to_start: a.schedule_to_start_ns,
        start_to_close: a.start_to_close_ns,
        heartbeat: a.heartbeat_ns,
    };
    let (retry_policy, priority) = (a.retry_policy.as_ref(), a.priority.as_ref());
    ActivitySpec {
        id: &a.activity_id,
        kind: &a.activity_type,
        task_queue: &a.task_queue,
        retry_policy,
        priority,
        timeouts,
    }
    .check(tx)
}

fn take_attempt(a: &mut ActivityRecord, info: &PendingActivityInfo) -> Result<(), String> {
    if info.attempt < 1 {
        return Err(format!("attempt must be at least 1, got {}", info.attempt));
    }
    a.attempt = info.attempt;
    a.started_ns = match (info.state(), time_or_zero(info.last_started_time)) {
        (State::Scheduled | State::Paused, _) => 0,
        (State::Unspecified, _) => {
            return Err(format!("state must be a known one, got {}", info.state));
        }
        (State::Started | State::PauseRequested, 0) => {
            return Err("last_started_time must be set".into());
        }
        (_, started_ns) => started_ns,
    };
    a.is_imported = a.started_ns != 0;
    if a.is_imported {
        a.identity.clone_from(&info.last_worker_identity);
    }
    a.last_worker_identity
        .clone_from(&info.last_worker_identity);
    a.heartbeat_details.clone_from(&info.heartbeat_details);
    a.last_heartbeat_ns = time_or_zero(info.last_heartbeat_time);
    a.last_failure.clone_from(&info.last_failure);
    a.last_attempt_complete_ns = time_or_zero(info.last_attempt_complete_time);
    a.last_version.clone_from(&info.last_deployment_version);
    a.pause = info.paused.then(|| pause(info));
    take_times(a, info)
}

/// `scheduled_time` is that of the first attempt or of this one, depending on the server and the state.
fn take_times(a: &mut ActivityRecord, info: &PendingActivityInfo) -> Result<(), String> {
    let (shown_ns, next_ns) = (
        time_or_zero(info.scheduled_time),
        time_or_zero(info.next_attempt_schedule_time),
    );
    if shown_ns == 0 {
        return Err("scheduled_time must be set".into());
    }
    let is_of_earlier = shown_ns <= a.last_attempt_complete_ns;
    // A reset has moved it away from the event's time.
    a.scheduled_ns = match time_or_zero(info.expiration_time) {
        expiration_ns @ 1.. if a.schedule_to_close_ns > 0 => expiration_ns - a.schedule_to_close_ns,
        _ if is_of_earlier || (a.attempt == 1 && next_ns == 0) => shown_ns,
        _ => a.scheduled_ns,
    };
    a.attempt_scheduled_ns = match next_ns {
        0 if is_of_earlier && a.attempt > 1 => {
            a.last_attempt_complete_ns.saturating_add(last_backoff(a))
        }
        0 => shown_ns.max(a.last_attempt_complete_ns),
        _ => next_ns,
    };
    Ok(())
}

fn last_backoff(a: &ActivityRecord) -> i64 {
    match a
        .last_failure
        .as_ref()
        .and_then(|failure| failure.failure_info.as_ref())
    {
        Some(FailureInfo::ApplicationFailureInfo(it))
            if nanos(it.next_retry_delay.as_ref()) > 0 =>
        {
            nanos(it.next_retry_delay.as_ref())
        }
        _ => retry::interval(&or_default(&a.retry_policy), a.attempt - 1).max(0),
    }
}

fn pause(info: &PendingActivityInfo) -> ActivityPause {
    let shown = info.pause_info.clone().unwrap_or_default();
    let (rule_id, identity, reason) = match shown.paused_by {
        Some(PausedBy::Manual(by)) => (String::new(), by.identity, by.reason),
        Some(PausedBy::Rule(by)) => (by.rule_id, by.identity, by.reason),
        None => Default::default(),
    };
    ActivityPause {
        time_ns: time_or_zero(shown.pause_time),
        identity,
        reason,
        rule_id,
        request_id: String::new(),
    }
}

pub(super) fn store(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    copied: Vec<CopiedActivity>,
) -> ApplyResult<()> {
    let has_pause = copied.iter().any(|it| it.record.pause.is_some());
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
    if has_pause {
        show_paused(tx, run)
    } else {
        Ok(())
    }
}
