//! The attempts of a standalone activity: their start, what a worker reports by token or by id, and their timeouts.

use mainstay_api::log::{
    self, ActivityTarget, ActivityTaskStarted, Reply, activity_target::Target, reply,
};
use mainstay_api::temporal::activity::v1::activity_execution_outcome::Value;
use mainstay_api::temporal::enums::v1::{
    ActivityExecutionStatus as Status, RetryState, TimeoutType,
};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::workflowservice::v1::RecordActivityTaskHeartbeatResponse;
use mainstay_base::sometimes;

use crate::note::ActivityEnd;
use crate::standalone_activity::operations::restore_options;
use crate::standalone_activity::run::{ActivityRun, State};
use crate::standalone_activity::stops;
use crate::state::convert::{or_default, time};
use crate::state::run_version;
use crate::state::standalone_runs::ACTIVITIES;
use crate::state::transaction::Transaction;
use crate::tasks::activities::attempts::{self, TaskLookup};
use crate::tasks::activities::claims::{self, Taker};
use crate::tasks::activities::endings::{self, FinalFailure, Lapse};
use crate::tasks::measured;
use crate::{ApplyResult, Error, empty, reply_of};

/// Starts the attempt whose task was matched with a poll. A retry of the same command gets the started task again.
pub(crate) fn start_polled(
    tx: &mut Transaction<'_>,
    command: &log::StartActivityTask,
) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &command.run_id)?;
    match attempts::found_by(&run.activity, command) {
        // The task is dispatched, and may be started.
        TaskLookup::Offered if run.is_open() => {}
        // This very poll has started it before.
        TaskLookup::Started => return describe_started(tx, &run),
        TaskLookup::Offered | TaskLookup::Gone => return Err(ACTIVITIES.not_found(tx).into()),
    }

    let record = &mut run.record;
    let activity = &mut run.activity;
    let poll = or_default(&command.poll);
    // The queue must not be paused, and if it has a concurrency limit, the poll needs a permit.
    claims::check(tx, activity, command.permit)?;
    measured::activity_started(tx, activity);
    attempts::start(
        tx,
        record,
        activity,
        &poll.identity,
        &command.poll_request_id,
    );

    // There is no control queue because, as in Temporal, only the cancellations of workflows are pushed to workers.
    let taker = Taker {
        permit: command.permit,
        instance_key: &poll.worker_instance_key,
        control_queue: "",
    };
    // Record the permit and the worker that the attempt has. The task token is needed only with a control queue.
    claims::take(tx, record, activity, taker, None)?;

    // The token must identify this attempt. After a reset its number is no longer unique, and the shard's time may not have moved. So the
    // count of transitions takes the place of the event id.
    activity.started_event_id = record.transitions;

    activity.last_version = run_version::of_worker(poll.deployment_options.as_ref());
    record.last_started_ns = tx.now();
    record.sdk_name = command.sdk_name.clone();
    record.sdk_version = command.sdk_version.clone();

    let started = describe_started(tx, &run)?;
    run.save(tx);
    Ok(started)
}

/// The reply that hands the running attempt to its worker, with its task token.
fn describe_started(tx: &Transaction<'_>, run: &ActivityRun) -> ApplyResult<Reply> {
    let (mut token, mut response) = attempts::describe_started(tx, &run.record, &run.activity)?;
    token.started_event_id = run.activity.started_event_id;
    response.scheduled_time = time(run.record.created_ns);
    response.activity_run_id.clone_from(&run.record.run_id);
    response.propagated_nexus_serialization_context = run.record.nexus_context.clone();

    let started = ActivityTaskStarted {
        token: Some(token),
        response: Some(Box::new(response)),
        skipped_ns: 0,
    };
    Ok(reply_of(reply::Reply::ActivityTaskStarted(started)))
}

/// Loads the run that a task token or an id addresses. A token must be that of the running attempt.
fn load_target(tx: &Transaction<'_>, target: Option<&ActivityTarget>) -> ApplyResult<ActivityRun> {
    match target.and_then(|target| target.target.as_ref()) {
        Some(Target::Token(token)) => {
            let run = ActivityRun::load(tx, &token.run_id)?;
            let is_current = attempts::is_current(&run.activity, token)
                && run.activity.started_event_id == token.started_event_id;
            if !is_current {
                return Err(ACTIVITIES.not_found(tx).into());
            }
            Ok(run)
        }
        Some(Target::ById(by_id)) => ActivityRun::load(tx, &by_id.run_id),
        None => Err(ACTIVITIES.not_found(tx).into()),
    }
}

/// Like [`load_target`], but fails with NotFound unless an attempt is running.
fn load_running(tx: &Transaction<'_>, target: Option<&ActivityTarget>) -> ApplyResult<ActivityRun> {
    let run = load_target(tx, target)?;
    if run.activity.started_ns == 0 {
        return Err(ACTIVITIES.not_found(tx).into());
    }
    Ok(run)
}

/// Completes the activity. A completion by id is accepted even if no attempt is running.
pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &log::CompleteActivity,
) -> ApplyResult<Reply> {
    let mut run = load_target(tx, command.target.as_ref())?;
    if !run.is_open() {
        let text = format!("invalid transition from {}", run.state());
        return Err(Error::FailedPrecondition(text).into());
    }

    measured::activity_ended(tx, &run.record, &run.activity, ActivityEnd::Completed);

    // A completion without a running attempt is shown as an attempt that started and ended now.
    if run.activity.started_ns == 0 {
        run.record.last_started_ns = tx.now();
    }
    run.activity
        .last_worker_identity
        .clone_from(&command.identity);
    run.activity.last_attempt_complete_ns = tx.now();

    let result = Value::Result(command.result.clone().unwrap_or_default());
    run.close(tx, Status::Completed, result, RetryState::Unspecified)?;
    run.save(tx);
    Ok(empty())
}

/// Closes the activity as canceled, on its worker's report. That is refused unless cancellation was requested.
pub(crate) fn cancel(
    tx: &mut Transaction<'_>,
    command: &log::CancelActivity,
) -> ApplyResult<Reply> {
    let mut run = load_running(tx, command.target.as_ref())?;
    if !run.activity.cancel_requested {
        return Err(endings::not_asked_to_cancel().into());
    }

    stops::close_canceled(tx, &mut run, command.details.clone())?;
    run.save(tx);
    Ok(empty())
}

/// Records a heartbeat. The reply tells the worker of a pending cancellation, pause or reset.
pub(crate) fn heartbeat(
    tx: &mut Transaction<'_>,
    command: &log::HeartbeatActivity,
) -> ApplyResult<Reply> {
    let mut run = load_running(tx, command.target.as_ref())?;
    run.activity.heartbeat_details.clone_from(&command.details);
    count_heartbeat(tx, &mut run);

    let state = run.state();
    let response = RecordActivityTaskHeartbeatResponse {
        cancel_requested: state == State::CancelRequested,
        activity_paused: state == State::PauseRequested,
        activity_reset: state == State::ResetRequested,
    };
    run.save(tx);
    Ok(reply_of(reply::Reply::Heartbeat(response)))
}

fn count_heartbeat(tx: &Transaction<'_>, run: &mut ActivityRun) {
    run.activity.last_heartbeat_ns = tx.now();
    run.record.heartbeat_count += 1;
}

/// Fails the running attempt, on its worker's report. The activity is retried if its policy allows that, and closes otherwise.
pub(crate) fn fail(tx: &mut Transaction<'_>, command: &log::FailActivity) -> ApplyResult<Reply> {
    let mut run = load_running(tx, command.target.as_ref())?;

    if command.last_heartbeat_details.is_some() {
        run.activity
            .heartbeat_details
            .clone_from(&command.last_heartbeat_details);
        count_heartbeat(tx, &mut run);
    }
    run.activity
        .last_worker_identity
        .clone_from(&command.identity);
    run.activity.last_attempt_complete_ns = tx.now();
    restore_options_if_reset(&mut run);

    let failure = command.failure.clone().unwrap_or_else(|| Failure {
        message: "activity task failed without failure details".into(),
        ..Failure::default()
    });
    // `None` means that the activity is now set up for a retry.
    let final_failure = endings::fail(tx, &run.record, &mut run.activity, failure);
    if let Some(FinalFailure { failure, state }) = final_failure {
        run.record.outcome_is_last_failure = true;
        run.close(tx, Status::Failed, Value::Failure(failure), state)?;
    } else if command.failure.is_none() {
        // The placeholder is only for a closed run, which needs an outcome. A retried one shows no failure.
        run.activity.last_failure = None;
    }

    run.save(tx);
    Ok(empty())
}

/// Ends an attempt whose worker is lost, like a timeout. Fails with NotFound if that attempt is no longer running.
pub(crate) fn abandon(
    tx: &mut Transaction<'_>,
    command: &log::AbandonAttempt,
) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &command.run_id)?;
    if run.activity.worker_sequence != command.sequence {
        return Err(ACTIVITIES.not_found(tx).into());
    }

    time_out(tx, &mut run, Lapse::LostWorker)?;
    run.save(tx);
    Ok(empty())
}

/// Handles a timeout or a lost worker: the activity is retried, or closes as timed out. The caller saves the run.
pub(super) fn time_out(
    tx: &mut Transaction<'_>,
    run: &mut ActivityRun,
    lapse: Lapse,
) -> ApplyResult<()> {
    let is_attempt_timeout = !matches!(
        lapse,
        Lapse::Deadline(TimeoutType::ScheduleToStart | TimeoutType::ScheduleToClose)
    );
    if is_attempt_timeout {
        restore_options_if_reset(run);
    }

    // `None` means that the activity is now set up for a retry.
    let final_failure = endings::time_out(tx, &run.record, &mut run.activity, lapse);
    let Some(FinalFailure { failure, state }) = final_failure else {
        sometimes!("standalone activity: retried after a time-out");
        return Ok(());
    };

    // If the whole activity ran out of time, its outcome is not the failure of an attempt.
    run.record.outcome_is_last_failure = is_attempt_timeout && state != RetryState::Timeout;
    run.close(tx, Status::TimedOut, Value::Failure(failure), state)
}

/// Restores the original options, if a reset that waited for the end of the running attempt has asked for that.
fn restore_options_if_reset(run: &mut ActivityRun) {
    let restores_options = std::mem::take(&mut run.record.reset_restores_options);
    if restores_options && run.activity.was_reset {
        restore_options(run);
    }
}
