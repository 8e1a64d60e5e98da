//! The attempts of a standalone activity: what its worker reports, by token or by id, and what the server decides for it.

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
use crate::{ApplyResult, Error, empty, reply_of};

/// A poller takes the activity that its row offered.
pub(crate) fn start_polled(
    tx: &mut Transaction<'_>,
    command: &log::StartActivityTask,
) -> ApplyResult<Reply> {
    let mut run = ActivityRun::load(tx, &command.run_id)?;
    match attempts::found_by(&run.activity, command) {
        TaskLookup::Offered if run.is_open() => {}
        TaskLookup::Started => return describe_started(tx, &run),
        TaskLookup::Offered | TaskLookup::Gone => return Err(ACTIVITIES.not_found(tx).into()),
    }
    let (
        ActivityRun {
            record, activity, ..
        },
        poll,
    ) = (&mut run, or_default(&command.poll));
    claims::check(tx, activity, command.permit)?;
    attempts::start(
        tx,
        record,
        activity,
        &poll.identity,
        &command.poll_request_id,
    );
    // Workers are told only of cancellations by workflows, as with Temporal.
    let taker = Taker {
        permit: command.permit,
        instance_key: &poll.worker_instance_key,
        control_queue: "",
    };
    claims::take(tx, record, activity, taker, None)?;
    // After a reset the attempt's number is no longer unique, and the shard's time may not have moved.
    activity.started_event_id = record.transitions;
    activity.last_version = run_version::of_worker(poll.deployment_options.as_ref());
    record.last_started_ns = tx.now();
    (record.sdk_name, record.sdk_version) = (command.sdk_name.clone(), command.sdk_version.clone());
    let started = describe_started(tx, &run)?;
    run.save(tx);
    Ok(started)
}

fn describe_started(tx: &Transaction<'_>, run: &ActivityRun) -> ApplyResult<Reply> {
    let (mut token, mut response) = attempts::describe_started(tx, &run.record, &run.activity)?;
    token.started_event_id = run.activity.started_event_id;
    response.scheduled_time = time(run.record.created_ns);
    response.activity_run_id.clone_from(&run.record.run_id);
    let started = ActivityTaskStarted {
        token: Some(token),
        response: Some(Box::new(response)),
        skipped_ns: 0,
    };
    Ok(reply_of(reply::Reply::ActivityTaskStarted(started)))
}

/// The run that a worker or a client means. A token must be that of the running attempt.
fn find(tx: &Transaction<'_>, target: Option<&ActivityTarget>) -> ApplyResult<ActivityRun> {
    match target.and_then(|target| target.target.as_ref()) {
        Some(Target::Token(token)) => {
            let run = ActivityRun::load(tx, &token.run_id)?;
            let is_current = attempts::is_current(&run.activity, token)
                && run.activity.started_event_id == token.started_event_id;
            if is_current {
                Ok(run)
            } else {
                Err(ACTIVITIES.not_found(tx).into())
            }
        }
        Some(Target::ById(by_id)) => ActivityRun::load(tx, &by_id.run_id),
        None => Err(ACTIVITIES.not_found(tx).into()),
    }
}

/// The same, if an attempt runs.
fn running(tx: &Transaction<'_>, target: Option<&ActivityTarget>) -> ApplyResult<ActivityRun> {
    Ok(Some(find(tx, target)?)
        .filter(|run| run.activity.started_ns != 0)
        .ok_or_else(|| ACTIVITIES.not_found(tx))?)
}

/// By id it needs no attempt.
pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &log::CompleteActivity,
) -> ApplyResult<Reply> {
    let mut run = find(tx, command.target.as_ref())?;
    if !run.is_open() {
        return Err(
            Error::FailedPrecondition(format!("invalid transition from {}", run.state())).into(),
        );
    }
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

pub(crate) fn cancel(
    tx: &mut Transaction<'_>,
    command: &log::CancelActivity,
) -> ApplyResult<Reply> {
    let mut run = running(tx, command.target.as_ref())?;
    if !run.activity.cancel_requested {
        return Err(endings::not_asked_to_cancel().into());
    }
    stops::close_canceled(tx, &mut run, command.details.clone())?;
    run.save(tx);
    Ok(empty())
}

pub(crate) fn heartbeat(
    tx: &mut Transaction<'_>,
    command: &log::HeartbeatActivity,
) -> ApplyResult<Reply> {
    let mut run = running(tx, command.target.as_ref())?;
    run.activity.heartbeat_details.clone_from(&command.details);
    count_heartbeat(tx, &mut run);
    let response = RecordActivityTaskHeartbeatResponse {
        cancel_requested: run.state() == State::CancelRequested,
        activity_paused: run.state() == State::PauseRequested,
        activity_reset: run.state() == State::ResetRequested,
    };
    run.save(tx);
    Ok(reply_of(reply::Reply::Heartbeat(response)))
}

fn count_heartbeat(tx: &Transaction<'_>, run: &mut ActivityRun) {
    run.activity.last_heartbeat_ns = tx.now();
    run.record.heartbeat_count += 1;
}

pub(crate) fn fail(tx: &mut Transaction<'_>, command: &log::FailActivity) -> ApplyResult<Reply> {
    let mut run = running(tx, command.target.as_ref())?;
    if command.last_heartbeat_details.is_some() {
        run.activity
            .heartbeat_details
            .clone_from(&command.last_heartbeat_details);
        count_heartbeat(tx, &mut run);
    }
    let unexplained = || Failure {
        message: "activity task failed without failure details".into(),
        ..Failure::default()
    };
    let failure = command.failure.clone().unwrap_or_else(unexplained);
    run.activity
        .last_worker_identity
        .clone_from(&command.identity);
    run.activity.last_attempt_complete_ns = tx.now();
    take_pending_options(&mut run);
    if let Some(FinalFailure { failure, state }) =
        endings::fail(tx, &run.record, &mut run.activity, failure)
    {
        run.record.outcome_is_last_failure = true;
        run.close(tx, Status::Failed, Value::Failure(failure), state)?;
    } else if command.failure.is_none() {
        run.activity.last_failure = None;
    }
    run.save(tx);
    Ok(empty())
}

/// The worker of the running attempt is lost.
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

pub(super) fn time_out(
    tx: &mut Transaction<'_>,
    run: &mut ActivityRun,
    lapse: Lapse,
) -> ApplyResult<()> {
    let is_of_attempt = !matches!(
        lapse,
        Lapse::Deadline(TimeoutType::ScheduleToStart | TimeoutType::ScheduleToClose)
    );
    if is_of_attempt {
        take_pending_options(run);
    }
    let Some(FinalFailure { failure, state }) =
        endings::time_out(tx, &run.record, &mut run.activity, lapse)
    else {
        sometimes!("standalone activity: retried after a time-out");
        return Ok(());
    };
    run.record.outcome_is_last_failure = is_of_attempt && state != RetryState::Timeout;
    run.close(tx, Status::TimedOut, Value::Failure(failure), state)
}

/// The running attempt ends, for which a reset has waited.
fn take_pending_options(run: &mut ActivityRun) {
    if std::mem::take(&mut run.record.reset_restores_options) && run.activity.was_reset {
        restore_options(run);
    }
}
