//! An operator's calls on a standalone activity: pause, unpause, reset, and update of options.
//!
//! A running attempt always stays with its worker, so a pause or a reset takes effect when it ends. The last request id of each kind is
//! remembered, so that a retry has no second effect.

use mainstay_api::log::operate_activities::{Operation, Reset, UpdateOptions};
use mainstay_api::log::{OperateActivities, Reply, reply};
use mainstay_api::record::{ActivityPause, ActivityRecord, StandaloneActivityRecord};
use mainstay_api::temporal::activity::v1::ActivityOptions;
use mainstay_base::features;

use crate::standalone_activity::run::{ActivityRun, State};
use crate::state::convert::{duration, nanos, or_default};
use crate::state::field_mask::Mask;
use crate::state::transaction::Transaction;
use crate::tasks::activities::endings::forget_heartbeat;
use crate::tasks::activities::{arm, dispatch, is_backing_off, withdraw};
use crate::tasks::activity_operations::{self, adjusted, merge};
use crate::tasks::retry;
use crate::{ApplyResult, Error, empty, reply_of};

fn refuse<T>(text: impl Into<String>) -> ApplyResult<T> {
    Err(Error::FailedPrecondition(text.into()).into())
}

/// Applies one operation to a run. An update of options is answered with all current options.
pub(crate) fn operate(tx: &mut Transaction<'_>, command: &OperateActivities) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &command.run_id)?;
    let Some(operation) = &command.operation else {
        return Err(Error::Unimplemented("this operation is of a newer version".into()).into());
    };

    let last_id = last_request_id(&mut run.record, operation);
    let is_repeated = !command.request_id.is_empty() && *last_id == command.request_id;
    if is_repeated {
        return Ok(reply_to(operation, &run));
    }
    last_id.clone_from(&command.request_id);

    match operation {
        Operation::Pause(_) => pause(tx, &mut run)?,
        Operation::Unpause(how) => unpause(tx, &mut run, how.jitter_ns)?,
        Operation::Reset(how) => reset(tx, &mut run, how)?,
        Operation::UpdateOptions(update) => update_options(tx, &mut run, update)?,
    }

    let reply = reply_to(operation, &run);
    run.save(tx);
    Ok(reply)
}

fn reply_to(operation: &Operation, run: &ActivityRun) -> Reply {
    match operation {
        Operation::UpdateOptions(_) => {
            reply_of(reply::Reply::ActivityOptions(current_options(run)))
        }
        _ => empty(),
    }
}

/// The field of the record that holds the last request id of this kind of operation.
fn last_request_id<'a>(
    record: &'a mut StandaloneActivityRecord,
    operation: &Operation,
) -> &'a mut String {
    match operation {
        Operation::Pause(_) => &mut record.pause_request_id,
        Operation::Unpause(_) => &mut record.unpause_request_id,
        Operation::Reset(_) => &mut record.reset_request_id,
        Operation::UpdateOptions(_) => &mut record.options_request_id,
    }
}

/// Makes the next attempt due at `due_ns`: dispatches it if that time has come, and arms the timer. The activity must have no task row.
pub(super) fn schedule(tx: &mut Transaction<'_>, run: &mut ActivityRun, due_ns: i64) {
    run.activity.attempt_scheduled_ns = due_ns;
    if due_ns <= tx.now() {
        dispatch(tx, &run.record, &mut run.activity);
    }
    arm(tx, &run.record, &mut run.activity);
}

/// A random time from now on, less than `jitter_ns` away.
fn jittered_now(tx: &mut Transaction<'_>, jitter_ns: i64) -> i64 {
    let wait = tx.prng.below(u64::try_from(jitter_ns).unwrap_or(0)) as i64;
    tx.now().saturating_add(wait)
}

/// Pauses the activity. A task that waits in its queue is withdrawn, while a running attempt goes on.
fn pause(tx: &mut Transaction<'_>, run: &mut ActivityRun) -> ApplyResult<()> {
    if !matches!(run.state(), State::Scheduled | State::Started) {
        return refuse(format!("activity is in non-pausable state {}", run.state()));
    }

    run.activity.pause = Some(ActivityPause {
        time_ns: tx.now(),
        ..ActivityPause::default()
    });
    withdraw(tx, &run.record, &mut run.activity);
    arm(tx, &run.record, &mut run.activity);
    Ok(())
}

/// Unpauses the activity. Its next attempt is due after a random jitter, but not before the end of its backoff or start delay.
fn unpause(tx: &mut Transaction<'_>, run: &mut ActivityRun, jitter_ns: i64) -> ApplyResult<()> {
    match run.state() {
        State::PauseRequested => run.activity.pause = None,
        State::Paused => {
            run.activity.pause = None;
            let due_ns = jittered_now(tx, jitter_ns).max(run.activity.attempt_scheduled_ns);
            schedule(tx, run, due_ns);
        }
        state @ State::Closed(_) => {
            return refuse(format!("activity is in terminal state {state}"));
        }
        state => return refuse(format!("activity is in non-unpausable state {state}")),
    }
    Ok(())
}

/// Resets the activity to its first attempt. If an attempt is running, the reset is recorded and takes effect when that ends.
fn reset(tx: &mut Transaction<'_>, run: &mut ActivityRun, how: &Reset) -> ApplyResult<()> {
    match run.state() {
        State::CancelRequested => {
            return refuse("cannot reset an activity with a pending cancellation");
        }
        State::ResetRequested => return refuse("cannot reset an activity with a pending reset"),
        State::Closed(_) => return refuse("activity execution is not running"),
        State::Scheduled | State::Paused | State::Started | State::PauseRequested => {}
    }

    if !how.keep_paused {
        run.activity.pause = None;
    }
    if run.activity.started_ns != 0 {
        run.activity.was_reset = true;
        run.activity.reset_heartbeat = how.reset_heartbeat;
        run.record.reset_restores_options = how.restore_options;
        return Ok(());
    }

    // No attempt is running. A task that waits for a worker is taken out of its queue.
    withdraw(tx, &run.record, &mut run.activity);
    if how.restore_options {
        restore_delay(tx, run);
        restore_options(run);
    }
    if how.reset_heartbeat {
        forget_heartbeat(&mut run.activity);
    }

    // A reset ends a backoff, but not the start delay, which lasts until `scheduled_ns`.
    run.activity.attempt = 1;
    let due_ns = jittered_now(tx, how.jitter_ns).max(run.activity.scheduled_ns);
    schedule(tx, run, due_ns);
    Ok(())
}

/// The activity's current options. Unlike those of a workflow's activity, they include the non-retryable error types and the start delay.
fn current_options(run: &ActivityRun) -> ActivityOptions {
    ActivityOptions {
        retry_policy: run.activity.retry_policy.clone(),
        start_delay: run.record.start_delay_ns.and_then(duration),
        ..activity_operations::options(&run.activity)
    }
}

/// Sets all options but the start delay.
fn set_options(run: &mut ActivityRun, options: &ActivityOptions) {
    activity_operations::set_options(&mut run.activity, options);
    run.activity.retry_policy.clone_from(&options.retry_policy);

    // The visibility record has the task queue and the end of the start delay, so it is written again.
    run.listed = None;
}

/// Restores the options that the activity was started with, except for its start delay.
pub(super) fn restore_options(run: &mut ActivityRun) {
    if let Some(original) = run.activity.original_options.clone() {
        set_options(run, &original);
    }
}

/// Whether the start delay can still be changed: no attempt has started, and the delay is not over or the activity is paused.
fn may_change_delay(tx: &Transaction<'_>, run: &ActivityRun) -> bool {
    run.record.last_started_ns == 0
        && (tx.now() < run.activity.scheduled_ns || run.activity.pause.is_some())
}

/// Sets the start delay to that of `options`. It counts from the run's creation.
fn set_delay(run: &mut ActivityRun, options: &ActivityOptions) {
    let delay_ns = options.start_delay.as_ref().map(|delay| nanos(Some(delay)));
    run.record.start_delay_ns = delay_ns;

    let due_ns = run
        .record
        .created_ns
        .saturating_add(delay_ns.unwrap_or(0).max(0));
    run.activity.scheduled_ns = due_ns;
    run.activity.attempt_scheduled_ns = due_ns;
}

/// Restores the original start delay, unless an attempt has started. Older feature levels also require [`may_change_delay`].
fn restore_delay(tx: &Transaction<'_>, run: &mut ActivityRun) {
    let has_never_started = run.record.last_started_ns == 0;
    let may_restore =
        may_change_delay(tx, run) || (has_never_started && tx.has(features::FAITHFUL_TIMEOUTS));
    if may_restore && let Some(original) = run.activity.original_options.clone() {
        set_delay(run, &original);
    }
}

/// Updates or restores the options. The change applies at once: to the deadlines of a running attempt, to a backoff, and to a waiting task.
fn update_options(
    tx: &mut Transaction<'_>,
    run: &mut ActivityRun,
    update: &UpdateOptions,
) -> ApplyResult<()> {
    let state = run.state();
    if !matches!(
        state,
        State::Scheduled | State::Paused | State::Started | State::PauseRequested
    ) {
        return refuse(format!(
            "Cannot update options for activity in state {state}"
        ));
    }

    // A waiting task is in the queue of the old options. Once it is withdrawn, the activity looks as if it were backing off.
    let was_backing_off = is_backing_off(&run.record, &run.activity);
    withdraw(tx, &run.record, &mut run.activity);

    if update.restore_original {
        restore_delay(tx, run);
        restore_options(run);
    } else {
        merge_options(tx, run, update)?;
    }

    if run.activity.started_ns != 0 {
        arm(tx, &run.record, &mut run.activity);
        return Ok(());
    }

    let mut due_ns = next_attempt_ns(&run.activity, was_backing_off);
    if was_backing_off {
        // Schedule-to-start must not count from a time at which no worker could have had the task.
        due_ns = due_ns.max(tx.now());
    }
    schedule(tx, run, due_ns);
    Ok(())
}

/// Sets the options that the update's mask names, after validating the result. The first change keeps the original options for a restore.
fn merge_options(
    tx: &Transaction<'_>,
    run: &mut ActivityRun,
    update: &UpdateOptions,
) -> ApplyResult<()> {
    let mask = Mask::of(update.mask.as_ref());
    let mut requested = or_default(&update.options).into_owned();
    requested.retry_policy.get_or_insert_default();

    let previous = current_options(run);
    let mut merged = previous.clone();
    merge(&mut merged, &requested, &mask)?;
    merged.retry_policy = Some(retry::with_defaults(merged.retry_policy.as_ref()));
    let merged = adjusted(tx, &run.activity, merged)?;

    if mask.has("start_delay") {
        if !may_change_delay(tx, run) {
            return refuse(
                "cannot update start_delay: the first activity attempt has already been dispatched",
            );
        }
        set_delay(run, &requested);
    }

    set_options(run, &merged);
    run.activity.original_options.get_or_insert(previous);
    Ok(())
}

/// When the next attempt is due after a change of options.
///
/// A pending retry gets its backoff from the new retry policy, unless the worker has requested the delay. Any other time stays.
fn next_attempt_ns(activity: &ActivityRecord, was_backing_off: bool) -> i64 {
    let is_retry_pending = activity.attempt > 1 && (was_backing_off || activity.pause.is_some());
    let requested_delay = activity
        .last_failure
        .as_ref()
        .and_then(retry::requested_delay);
    if !is_retry_pending || requested_delay.is_some() {
        return activity.attempt_scheduled_ns;
    }

    let backoff_ns = retry::interval(&or_default(&activity.retry_policy), activity.attempt - 1);
    activity.last_attempt_complete_ns.saturating_add(backoff_ns)
}
