//! What operators do to a standalone activity: pause, unpause, reset, and change of options.
//!
//! A running attempt always stays with its worker, and what was asked takes effect when it ends. Each kind of request is applied once for
//! its id.

use mainstay_api::log::operate_activities::{Operation, Reset, UpdateOptions};
use mainstay_api::log::{OperateActivities, Reply, reply};
use mainstay_api::record::{ActivityPause, StandaloneActivityRecord};
use mainstay_api::temporal::activity::v1::ActivityOptions;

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

pub(crate) fn operate(tx: &mut Transaction<'_>, command: &OperateActivities) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &command.run_id)?;
    let operation = command
        .operation
        .as_ref()
        .ok_or_else(|| Error::Unimplemented("this operation is of a newer version".into()))?;
    let answer = |run: &ActivityRun| match operation {
        Operation::UpdateOptions(_) => reply_of(reply::Reply::ActivityOptions(options(run))),
        _ => empty(),
    };
    let last = last_request(&mut run.record, operation);
    if !command.request_id.is_empty() && *last == command.request_id {
        return Ok(answer(&run));
    }
    last.clone_from(&command.request_id);
    match operation {
        Operation::Pause(_) => pause(tx, &mut run)?,
        Operation::Unpause(how) => unpause(tx, &mut run, how.jitter_ns)?,
        Operation::Reset(how) => reset(tx, &mut run, how)?,
        Operation::UpdateOptions(how) => update_options(tx, &mut run, how)?,
    }
    let reply = answer(&run);
    run.save(tx);
    Ok(reply)
}

fn last_request<'a>(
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

/// The attempt to come is due at this time. It has no task row yet.
pub(super) fn schedule(tx: &mut Transaction<'_>, run: &mut ActivityRun, due_ns: i64) {
    run.activity.attempt_scheduled_ns = due_ns;
    if due_ns <= tx.now() {
        dispatch(tx, &run.record, &mut run.activity);
    }
    arm(tx, &run.record, &mut run.activity);
}

fn jittered_now(tx: &mut Transaction<'_>, jitter_ns: i64) -> i64 {
    let wait = tx.prng.below(u64::try_from(jitter_ns).unwrap_or(0)) as i64;
    tx.now().saturating_add(wait)
}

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

/// It cuts neither a backoff nor the start delay short.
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

fn reset(tx: &mut Transaction<'_>, run: &mut ActivityRun, how: &Reset) -> ApplyResult<()> {
    match run.state() {
        State::CancelRequested => {
            return refuse("cannot reset an activity with a pending cancellation");
        }
        State::ResetRequested => return refuse("cannot reset an activity with a pending reset"),
        State::Closed(_) => return refuse("activity execution is not running"),
        State::Scheduled | State::Paused | State::Started | State::PauseRequested => {}
    }
    run.activity.pause.take_if(|_| !how.keep_paused);
    if run.activity.started_ns != 0 {
        (run.activity.was_reset, run.activity.reset_heartbeat) = (true, how.reset_heartbeat);
        run.record.reset_restores_options = how.restore_options;
        return Ok(());
    }
    withdraw(tx, &run.record, &mut run.activity);
    if how.restore_options {
        restore_delay(tx, run);
        restore_options(run);
    }
    if how.reset_heartbeat {
        forget_heartbeat(&mut run.activity);
    }
    run.activity.attempt = 1;
    let due_ns = jittered_now(tx, how.jitter_ns).max(run.activity.scheduled_ns);
    schedule(tx, run, due_ns);
    Ok(())
}

/// The options as they are now. Unlike those of a workflow's activity they include the final errors.
fn options(run: &ActivityRun) -> ActivityOptions {
    let (retry_policy, start_delay) = (
        run.activity.retry_policy.clone(),
        run.record.start_delay_ns.and_then(duration),
    );
    ActivityOptions {
        retry_policy,
        start_delay,
        ..activity_operations::options(&run.activity)
    }
}

/// All but the start delay.
fn set_options(run: &mut ActivityRun, options: &ActivityOptions) {
    activity_operations::set_options(&mut run.activity, options);
    run.activity.retry_policy.clone_from(&options.retry_policy);
    run.listed = None;
}

/// Those of the start come back, but for its delay.
pub(super) fn restore_options(run: &mut ActivityRun) {
    if let Some(original) = run.activity.original_options.clone() {
        set_options(run, &original);
    }
}

fn may_change_delay(tx: &Transaction<'_>, run: &ActivityRun) -> bool {
    run.record.last_started_ns == 0
        && (tx.now() < run.activity.scheduled_ns || run.activity.pause.is_some())
}

fn set_delay(run: &mut ActivityRun, options: &ActivityOptions) {
    run.record.start_delay_ns = options.start_delay.as_ref().map(|delay| nanos(Some(delay)));
    run.activity.scheduled_ns = run
        .record
        .created_ns
        .saturating_add(run.record.start_delay_ns.unwrap_or(0).max(0));
    run.activity.attempt_scheduled_ns = run.activity.scheduled_ns;
}

fn restore_delay(tx: &Transaction<'_>, run: &mut ActivityRun) {
    let may_restore = may_change_delay(tx, run)
        || (run.record.last_started_ns == 0 && tx.has(mainstay_base::features::FAITHFUL_TIMEOUTS));
    if let Some(original) = run
        .activity
        .original_options
        .clone()
        .filter(|_| may_restore)
    {
        set_delay(run, &original);
    }
}

/// A change counts at once: for the deadlines of a running attempt, for a backoff, and for a task that waits.
fn update_options(
    tx: &mut Transaction<'_>,
    run: &mut ActivityRun,
    how: &UpdateOptions,
) -> ApplyResult<()> {
    if !matches!(
        run.state(),
        State::Scheduled | State::Paused | State::Started | State::PauseRequested
    ) {
        return refuse(format!(
            "Cannot update options for activity in state {}",
            run.state()
        ));
    }
    let (present, was_backing_off) = (options(run), is_backing_off(&run.record, &run.activity));
    // Its task row is in the queue of the old options.
    withdraw(tx, &run.record, &mut run.activity);
    if how.restore_original {
        restore_delay(tx, run);
        restore_options(run);
    } else {
        let (mask, mut wanted, mut merged) = (
            Mask::of(how.mask.as_ref()),
            or_default(&how.options).into_owned(),
            present.clone(),
        );
        wanted.retry_policy.get_or_insert_default();
        merge(&mut merged, &wanted, &mask)?;
        merged.retry_policy = Some(retry::with_defaults(merged.retry_policy.as_ref()));
        let merged = adjusted(tx, &run.activity, merged)?;
        if mask.has("start_delay") {
            if !may_change_delay(tx, run) {
                return refuse(
                    "cannot update start_delay: the first activity attempt has already been dispatched",
                );
            }
            set_delay(run, &wanted);
        }
        set_options(run, &merged);
        run.activity.original_options.get_or_insert(present);
    }
    let activity = &run.activity;
    if activity.started_ns != 0 {
        arm(tx, &run.record, &mut run.activity);
        return Ok(());
    }
    let is_workers_choice = activity
        .last_failure
        .as_ref()
        .and_then(retry::requested_delay)
        .is_some();
    let follows_policy =
        activity.attempt > 1 && !is_workers_choice && (was_backing_off || activity.pause.is_some());
    let due_ns = if follows_policy {
        activity
            .last_attempt_complete_ns
            .saturating_add(retry::interval(
                &or_default(&activity.retry_policy),
                activity.attempt - 1,
            ))
    } else {
        activity.attempt_scheduled_ns
    };
    // Schedule-to-start must not count from a time at which no worker could have the task.
    schedule(
        tx,
        run,
        if was_backing_off {
            due_ns.max(tx.now())
        } else {
            due_ns
        },
    );
    Ok(())
}
