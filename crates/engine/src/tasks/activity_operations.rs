//! What operators do to the pending activities of a workflow: pause, unpause, reset, and update
//! their options.
//!
//! None of it writes an event, because history shows what workflow code decided. A running attempt
//! stays with its worker, which learns of the operation from its next heartbeat, unless a reset
//! invalidates its token. An attempt that has not started loses its task row, or gets a new one.
//!
//! A command selects one activity, all of a type, or all. It applies to each of them or to none.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Activities".)

use std::collections::BTreeSet;

use mainstay_api::log::{
    OperateActivities, Reply, operate_activities as log, operate_activities::Operation,
    operate_activities::Which, reply,
};
use mainstay_api::record::{ActivityPause, ActivityRecord};
use mainstay_api::temporal::activity::v1::ActivityOptions;
use mainstay_api::temporal::common::v1::{Priority, RetryPolicy};
use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_base::features;

use crate::state::convert::{duration, nanos, or_default};
use crate::state::field_mask::Mask;
use crate::state::run::Run;
use crate::state::search_attributes;
use crate::state::store::Table;
use crate::state::transaction::Transaction;
use crate::tasks::activities::endings::{end_attempt, forget_heartbeat};
use crate::tasks::activities::{self, failure_count};
use crate::tasks::activity_options::{ActivitySpec, Timeouts};
use crate::tasks::retry;
use crate::{ApplyResult, Error, empty, reply_of};

const NO_SUCH_ACTIVITY: &str =
    "Can't find pending activity with such ID. Invalid activityID or activity already completed";

/// Applies an operator's operation to each activity that the command selects.
pub(crate) fn operate(tx: &mut Transaction<'_>, command: &OperateActivities) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &command.run_id)?;
    let mut reply = empty();
    let mut has_pause_changed = false;

    for mut activity in select_activities(tx, &run, command.which.as_ref())? {
        let was_paused = activity.pause.is_some();
        let failures_before = failure_count::of(&activity);

        match &command.operation {
            Some(Operation::Pause(request)) => {
                pause(tx, &run, &mut activity, request, &command.identity)?;
            }
            Some(Operation::Unpause(request)) => unpause(tx, &run, &mut activity, request),
            Some(Operation::Reset(request)) => reset(tx, &run, &mut activity, request),
            Some(Operation::UpdateOptions(request)) => {
                let options = update_options(tx, &run, &mut activity, request)?;
                reply = reply_of(reply::Reply::ActivityOptions(options));
            }
            None => {
                let text = "this operation is of a newer version";
                return Err(Error::Unimplemented(text.into()).into());
            }
        }

        has_pause_changed |= activity.pause.is_some() != was_paused;
        activities::put(tx, &run, &activity);
        failure_count::changed(tx, &mut run, failures_before, failure_count::of(&activity));
    }

    // The list of what is paused changes only with a pause or an unpause. So a paused activity that
    // closes stays listed until then, as was recorded from Temporal.
    if has_pause_changed {
        show_paused(tx, &mut run)?;
    }
    run.save(tx);
    Ok(reply)
}

/// The pending activities that a command selects. Refuses the command if there is none.
fn select_activities(
    tx: &Transaction<'_>,
    run: &Run,
    which: Option<&Which>,
) -> ApplyResult<Vec<ActivityRecord>> {
    let selected = match which {
        Some(Which::Id(id)) => activities::by_id(tx, run, id)?.into_iter().collect(),
        Some(Which::Type(activity_type)) => {
            let mut pending: Vec<ActivityRecord> = tx.scan_records(Table::Activity, run.id)?;
            pending.retain(|activity| activity.activity_type == *activity_type);
            pending
        }
        Some(Which::All(true)) => tx.scan_records(Table::Activity, run.id)?,
        Some(Which::All(false)) | None => Vec::new(),
    };

    if selected.is_empty() {
        return Err(Error::not_found(NO_SUCH_ACTIVITY).into());
    }
    Ok(selected)
}

/// Updates the search attribute `TemporalPauseInfo`. It lists the types of the run's paused
/// activities, and the run itself if that is paused.
pub(crate) fn show_paused(tx: &Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    let pending: Vec<ActivityRecord> = tx.scan_records(Table::Activity, run.id)?;
    let paused_types: BTreeSet<&str> = pending
        .iter()
        .filter(|activity| activity.pause.is_some())
        .map(|activity| activity.activity_type.as_str())
        .collect();

    let mut entries: Vec<String> = paused_types
        .into_iter()
        .map(|activity_type| format!("property:activityType={activity_type}"))
        .collect();
    if let Some(pause) = &run.record.pause {
        entries.push(format!("Workflow:{}", tx.entity.workflow_id));
        entries.push(format!("Reason:{}", pause.reason));
    }

    search_attributes::set_paused(tx, run, &entries);
    Ok(())
}

/// Pauses an activity, so that no further attempt is dispatched. A running attempt goes on.
///
/// If the activity is paused already, only a retry of the same request succeeds.
fn pause(
    tx: &mut Transaction<'_>,
    run: &Run,
    activity: &mut ActivityRecord,
    request: &log::Pause,
    identity: &str,
) -> ApplyResult<()> {
    if let Some(pause) = &activity.pause {
        let is_retry = !request.request_id.is_empty() && pause.request_id == request.request_id;
        if is_retry {
            return Ok(());
        }
        return Err(Error::FailedPrecondition("activity is already paused".into()).into());
    }

    activity.pause = Some(ActivityPause {
        time_ns: tx.now(),
        identity: identity.to_string(),
        reason: request.reason.clone(),
        request_id: request.request_id.clone(),
        rule_id: String::new(),
    });

    if activity.started_ns == 0 {
        activities::withdraw(tx, run, activity);
    }
    activities::arm(tx, run, activity);
    Ok(())
}

/// Unpauses an activity, if it is paused. Unless an attempt is running, the next one is dispatched
/// without waiting for its backoff.
fn unpause(
    tx: &mut Transaction<'_>,
    run: &Run,
    activity: &mut ActivityRecord,
    request: &log::Unpause,
) {
    if activity.pause.is_none() {
        return;
    }
    activity.pause = None;

    if request.reset_attempts {
        reset_attempts(tx, activity);
    }
    if request.reset_heartbeat {
        forget_heartbeat(activity);
    }

    if activity.started_ns == 0 {
        dispatch_with_jitter(tx, run, activity, request.jitter_ns);
    }
}

/// Sets an activity's attempt back to 1.
///
/// A running first attempt goes on. The token of a later one no longer matches, so its worker can
/// report nothing, and the attempt is ended here. The exception is an activity whose cancellation
/// was requested: it must get no new attempt, and is left to time out.
fn reset_attempts(tx: &mut Transaction<'_>, activity: &mut ActivityRecord) {
    let invalidates_token = activity.started_ns != 0 && activity.attempt > 1;
    if invalidates_token && !activity.cancel_requested && tx.has(features::TASKS_OBEY_OPERATORS) {
        end_attempt(tx, activity);
    }
    activity.attempt = 1;
}

/// Resets an activity to its first attempt. As requested, it also unpauses the activity, restores
/// its original options and clears its heartbeat details.
fn reset(tx: &mut Transaction<'_>, run: &Run, activity: &mut ActivityRecord, request: &log::Reset) {
    reset_attempts(tx, activity);
    // Withdraw first: the task row is in the queue of the current options.
    activities::withdraw(tx, run, activity);

    if !request.keep_paused {
        activity.pause = None;
    }
    if request.restore_options
        && let Some(original) = activity.original_options.clone()
    {
        set_options(activity, &original);
    }

    // The worker of a running attempt learns of the reset from its next heartbeat. The heartbeat
    // details are cleared only when that attempt ends.
    if activity.started_ns != 0 {
        activity.was_reset = true;
        activity.reset_heartbeat |= request.reset_heartbeat;
        activities::arm(tx, run, activity);
        return;
    }

    if request.reset_heartbeat {
        forget_heartbeat(activity);
    }
    if activity.pause.is_none() {
        dispatch_with_jitter(tx, run, activity, request.jitter_ns);
    } else if tx.has(features::TASKS_OBEY_OPERATORS) {
        activities::arm(tx, run, activity);
    }
}

/// Like [`dispatch_at`], at a random time within the next `jitter_ns`.
fn dispatch_with_jitter(
    tx: &mut Transaction<'_>,
    run: &Run,
    activity: &mut ActivityRecord,
    jitter_ns: i64,
) {
    let delay_ns = tx.prng.below(u64::try_from(jitter_ns).unwrap_or(0)) as i64;
    dispatch_at(tx, run, activity, tx.now().saturating_add(delay_ns));
}

/// Reschedules an attempt that has not started for the time `at_ns`. It is dispatched at once if
/// that time has come, and otherwise by its timer.
pub(crate) fn dispatch_at(
    tx: &mut Transaction<'_>,
    run: &Run,
    activity: &mut ActivityRecord,
    at_ns: i64,
) {
    debug_assert!(
        activity.started_ns == 0,
        "an attempt that a worker has is never taken from it"
    );
    activities::withdraw(tx, run, activity);

    // The activity counts as scheduled anew, so the failure of its last attempt is dropped.
    activity.last_failure = None;
    activity.attempt_scheduled_ns = at_ns.max(tx.now());

    if at_ns <= tx.now() {
        activities::dispatch(tx, run, activity);
    }
    activities::arm(tx, run, activity);
}

/// Updates or restores the options of an activity, and returns the new ones. An attempt that waits
/// for a worker or for its backoff is rescheduled by them.
fn update_options(
    tx: &mut Transaction<'_>,
    run: &Run,
    activity: &mut ActivityRecord,
    request: &log::UpdateOptions,
) -> ApplyResult<ActivityOptions> {
    let new_options = requested_options(tx, activity, request)?;
    // The first update saves the options with which the activity was scheduled.
    activity.original_options.get_or_insert(options(activity));

    // Both steps need the old state: withdrawing makes the activity look as if it were backing off,
    // and its task row is in the queue of the old options.
    let first_attempt_due_ns = if activities::is_backing_off(run, activity) {
        activity.attempt_scheduled_ns
    } else {
        tx.now()
    };
    activities::withdraw(tx, run, activity);
    set_options(activity, &new_options);

    if activity.started_ns != 0 || activities::is_dispatch_paused(run, activity) {
        activities::arm(tx, run, activity);
    } else if activity.attempt > 1 {
        // As in Temporal, the backoff is computed from the number of the coming attempt, so it is
        // one step longer than before. It also applies to an attempt that was dispatched already.
        let backoff_ns = retry::interval(&or_default(&activity.retry_policy), activity.attempt);
        let due_ns = activity.last_attempt_complete_ns.saturating_add(backoff_ns);
        dispatch_at(tx, run, activity, due_ns);
    } else {
        dispatch_at(tx, run, activity, first_attempt_due_ns);
    }
    Ok(new_options)
}

/// The options that an update asks for: either the activity's original ones, or its current ones
/// merged with the request and validated.
fn requested_options(
    tx: &Transaction<'_>,
    activity: &ActivityRecord,
    request: &log::UpdateOptions,
) -> ApplyResult<ActivityOptions> {
    if request.restore_original {
        let mut original = activity
            .original_options
            .clone()
            .unwrap_or_else(|| options(activity));
        if let Some(queue) = &mut original.task_queue {
            queue.set_kind(TaskQueueKind::Unspecified);
        }
        return Ok(original);
    }

    let mut merged = options(activity);
    let mask = Mask::of(request.mask.as_ref());
    merge(&mut merged, &or_default(&request.options), &mask)?;
    adjusted(tx, activity, merged)
}

/// The current options of an activity, as the API shows them.
pub(crate) fn options(activity: &ActivityRecord) -> ActivityOptions {
    ActivityOptions {
        task_queue: Some(TaskQueue {
            name: activity.task_queue.clone(),
            kind: TaskQueueKind::Normal as i32,
            ..TaskQueue::default()
        }),
        schedule_to_close_timeout: duration(activity.schedule_to_close_ns),
        schedule_to_start_timeout: duration(activity.schedule_to_start_ns),
        start_to_close_timeout: duration(activity.start_to_close_ns),
        heartbeat_timeout: duration(activity.heartbeat_ns),
        retry_policy: activity.retry_policy.clone().map(without_error_types),
        priority: activity.priority.clone(),
        ..ActivityOptions::default()
    }
}

/// A retry policy without its non-retryable error types, which operators can neither see nor change.
pub(crate) fn without_error_types(policy: RetryPolicy) -> RetryPolicy {
    RetryPolicy {
        non_retryable_error_types: Vec::new(),
        ..policy
    }
}

/// Stores options in an activity's record. The activity keeps its non-retryable error types.
///
/// It does not touch the activity's task row or timer, which depend on the options.
pub(crate) fn set_options(activity: &mut ActivityRecord, options: &ActivityOptions) {
    let task_queue = or_default(&options.task_queue);
    activity.task_queue.clone_from(&task_queue.name);
    activity.priority.clone_from(&options.priority);

    activity.schedule_to_close_ns = nanos(options.schedule_to_close_timeout.as_ref());
    activity.schedule_to_start_ns = nanos(options.schedule_to_start_timeout.as_ref());
    activity.start_to_close_ns = nanos(options.start_to_close_timeout.as_ref());
    activity.heartbeat_ns = nanos(options.heartbeat_timeout.as_ref());

    let old_policy = activity.retry_policy.take().unwrap_or_default();
    activity.retry_policy = options.retry_policy.clone().map(|policy| RetryPolicy {
        non_retryable_error_types: old_policy.non_retryable_error_types,
        ..policy
    });
}

/// Copies the options that the mask names from `from` to `into`. Unknown paths are ignored.
///
/// Refuses the command if the mask names a task queue or retry policy that `from` does not have.
pub(crate) fn merge(
    into: &mut ActivityOptions,
    from: &ActivityOptions,
    mask: &Mask,
) -> ApplyResult<()> {
    let missing = |field: &str| Error::invalid(format!("{field} is not provided"));

    if mask.has("task_queue.name") || mask.has("task_queue") {
        let Some(queue) = &from.task_queue else {
            return Err(missing("TaskQueue").into());
        };
        let name = &mut into.task_queue.get_or_insert_default().name;
        name.clone_from(&queue.name);
    }

    if mask.has("schedule_to_close_timeout") {
        into.schedule_to_close_timeout = from.schedule_to_close_timeout;
    }
    if mask.has("schedule_to_start_timeout") {
        into.schedule_to_start_timeout = from.schedule_to_start_timeout;
    }
    if mask.has("start_to_close_timeout") {
        into.start_to_close_timeout = from.start_to_close_timeout;
    }
    if mask.has("heartbeat_timeout") {
        into.heartbeat_timeout = from.heartbeat_timeout;
    }

    if mask.has_under("retry_policy") {
        let Some(policy) = &from.retry_policy else {
            return Err(missing("RetryPolicy").into());
        };
        merge_retry_policy(into.retry_policy.get_or_insert_default(), policy, mask);
    }
    if mask.has_under("priority") {
        merge_priority(&mut into.priority, from.priority.as_ref(), mask);
    }
    Ok(())
}

/// Copies a whole retry policy, or those of its fields that the mask names.
fn merge_retry_policy(into: &mut RetryPolicy, from: &RetryPolicy, mask: &Mask) {
    if mask.has("retry_policy") {
        into.clone_from(from);
    }
    if mask.has("retry_policy.initial_interval") {
        into.initial_interval = from.initial_interval;
    }
    if mask.has("retry_policy.backoff_coefficient") {
        into.backoff_coefficient = from.backoff_coefficient;
    }
    if mask.has("retry_policy.maximum_interval") {
        into.maximum_interval = from.maximum_interval;
    }
    if mask.has("retry_policy.maximum_attempts") {
        into.maximum_attempts = from.maximum_attempts;
    }
}

/// Copies a whole priority, or those of its fields that the mask names.
pub(crate) fn merge_priority(into: &mut Option<Priority>, from: Option<&Priority>, mask: &Mask) {
    if mask.has("priority") {
        *into = from.cloned();
    }

    let from = from.cloned().unwrap_or_default();
    if mask.has("priority.priority_key") {
        into.get_or_insert_default().priority_key = from.priority_key;
    }
    if mask.has("priority.fairness_key") {
        into.get_or_insert_default().fairness_key = from.fairness_key;
    }
    if mask.has("priority.fairness_weight") {
        into.get_or_insert_default().fairness_weight = from.fairness_weight;
    }
}

/// Validates merged options like those of a new activity, and fills in and caps their timeouts and
/// retry policy. The run's timeout does not cap them here.
pub(crate) fn adjusted(
    tx: &Transaction<'_>,
    activity: &ActivityRecord,
    mut options: ActivityOptions,
) -> ApplyResult<ActivityOptions> {
    let timeouts = Timeouts {
        schedule_to_close: nanos(options.schedule_to_close_timeout.as_ref()),
        schedule_to_start: nanos(options.schedule_to_start_timeout.as_ref()),
        start_to_close: nanos(options.start_to_close_timeout.as_ref()),
        heartbeat: nanos(options.heartbeat_timeout.as_ref()),
    };
    let spec = ActivitySpec {
        id: &activity.activity_id,
        kind: &activity.activity_type,
        task_queue: &or_default(&options.task_queue).name,
        retry_policy: options.retry_policy.as_ref(),
        priority: options.priority.as_ref(),
        timeouts,
    };
    let names_in_use = [spec.id, spec.kind, activity.task_queue.as_str()];
    spec.check_with(tx, &names_in_use)
        .map_err(Error::InvalidArgument)?;

    // The 0 stands for no run timeout.
    let timeouts = timeouts.normalised(0);
    options.schedule_to_close_timeout = duration(timeouts.schedule_to_close);
    options.schedule_to_start_timeout = duration(timeouts.schedule_to_start);
    options.start_to_close_timeout = duration(timeouts.start_to_close);
    options.heartbeat_timeout = duration(timeouts.heartbeat);
    options.retry_policy = Some(retry::with_defaults(options.retry_policy.as_ref()));
    Ok(options)
}
