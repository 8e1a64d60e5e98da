//! The activities of a workflow: their rows below its run, and the events that close them.
//!
//! The Started event is written only when the activity closes for good, beside the close event: attempts that are retried leave no
//! trace in history.

use mainstay_api::log::{
    self, ActivityTarget, ActivityTaskStarted, Reply, activity_target::Target, reply,
};
use mainstay_api::record::{ActivityRecord, QueueTarget, TaskVersioning, TimerRow};
use mainstay_api::temporal::common::v1::{
    Payloads, Priority, WorkerVersionStamp, WorkflowExecution, WorkflowType,
};
use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion;
use mainstay_api::temporal::enums::v1::VersioningBehavior;
use mainstay_api::temporal::history::v1::{
    ActivityTaskCanceledEventAttributes, ActivityTaskCompletedEventAttributes,
    ActivityTaskFailedEventAttributes, ActivityTaskScheduledEventAttributes,
    ActivityTaskStartedEventAttributes, ActivityTaskTimedOutEventAttributes,
};
use mainstay_api::temporal::workflowservice::v1::RecordActivityTaskHeartbeatResponse;
use mainstay_base::{features, sometimes};

use crate::rules;
use crate::state::convert::{encoded, nanos, or_default};
use crate::state::early_limits;
use crate::state::event::Attributes;
use crate::state::invariants::row_stays;
use crate::state::run::Run;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, named, numbered};
use crate::state::{run_clock, run_version};
use crate::tasks::activities::attempts::{
    self, Home, TaskLookup, arm, dispatch, remove_rows, withdraw,
};
use crate::tasks::activities::claims::{self, Taker};
use crate::tasks::activities::endings::{self, FinalFailure, Lapse};
use crate::tasks::activities::{failure_count, inputs, workflow_rules};
use crate::tasks::activity_operations::show_paused;
use crate::tasks::workflow_task;
use crate::{ApplyResult, Error, empty, reply_of};

impl Home for Run {
    fn run_id(&self) -> &str {
        &self.record.run_id
    }

    fn pauses_dispatch(&self) -> bool {
        self.is_paused()
    }

    fn priority(&self) -> Option<&Priority> {
        self.record.priority.as_ref()
    }

    fn versioning(&self) -> Option<TaskVersioning> {
        run_version::of_tasks(&self.record)
    }
}

fn gone() -> Error {
    Error::not_found(
        "invalid activityID or activity already timed out or invoking workflow is completed",
    )
}

/// Stores an activity.
pub(crate) fn put(tx: &mut Transaction<'_>, run: &Run, activity: &ActivityRecord) {
    let row = numbered(Table::Activity, run.id, activity.scheduled_event_id);
    let stays = |holds: fn(&ActivityRecord) -> bool| row_stays(tx, &row, activity, holds);
    debug_assert!(stays(|a| a.attempt > 0), "the first attempt is 1");
    debug_assert!(
        stays(|a| a.started_ns == 0 || a.task_sequence == 0),
        "a second worker would get the attempt"
    );
    debug_assert!(
        stays(|a| a.pause.is_none() || a.task_sequence == 0),
        "a worker would get a paused activity"
    );
    let detached = inputs::detach(tx, run.id, activity);
    tx.put(row, detached.as_ref().unwrap_or(activity));
}

/// The activity that a Scheduled event describes; its event id is yet to be set.
pub(crate) fn scheduled(now: i64, a: &ActivityTaskScheduledEventAttributes) -> ActivityRecord {
    ActivityRecord {
        activity_id: a.activity_id.clone(),
        activity_type: or_default(&a.activity_type).name.clone(),
        task_queue: or_default(&a.task_queue).name.clone(),
        scheduled_ns: now,
        attempt_scheduled_ns: now,
        attempt: 1,
        schedule_to_close_ns: nanos(a.schedule_to_close_timeout.as_ref()),
        schedule_to_start_ns: nanos(a.schedule_to_start_timeout.as_ref()),
        start_to_close_ns: nanos(a.start_to_close_timeout.as_ref()),
        heartbeat_ns: nanos(a.heartbeat_timeout.as_ref()),
        retry_policy: a.retry_policy.clone(),
        input: encoded(a.input.as_ref()),
        header: encoded(a.header.as_ref()),
        priority: a.priority.clone(),
        ..ActivityRecord::default()
    }
}

/// Checks a priority in a command, from the level on at which it is checked.
pub(crate) fn check_priority(
    tx: &Transaction<'_>,
    priority: Option<&Priority>,
) -> Result<(), &'static str> {
    if tx.has(features::CHECKED_COMMANDS) {
        rules::check_priority(priority)
    } else {
        Ok(())
    }
}

/// Checks the name of a task queue in a command, from the level on at which it is checked.
pub(crate) fn check_queue(tx: &Transaction<'_>, name: &str) -> Result<(), &'static str> {
    if name.len() > mainstay_base::limits::ID_LENGTH_MAX && tx.has(features::POLLABLE_QUEUES) {
        return Err("taskQueue length exceeds limit");
    }
    if tx.has(features::CHECKED_COMMANDS) {
        rules::check_queue(name)
    } else {
        Ok(())
    }
}

/// Adds a pending activity.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, activity: &ActivityRecord) {
    debug_assert!(
        activity.scheduled_event_id > 0 && activity.attempt > 0,
        "an activity has an event and an attempt"
    );
    let id_row = named(Table::ActivityId, run.id, &activity.activity_id);
    tx.put_bytes(
        id_row,
        activity.scheduled_event_id.to_be_bytes().to_vec().into(),
    );
    put(tx, run, activity);
    run.record.activity_count += 1;
}

/// The pending activity with this id.
pub(crate) fn by_id(
    tx: &Transaction<'_>,
    run: &Run,
    activity_id: &str,
) -> ApplyResult<Option<ActivityRecord>> {
    // Of what nobody has asked for lately, nothing is in memory: also a look-up of what is not there costs.
    if run.record.activity_count == 0 {
        return Ok(None);
    }
    let Some(id) = tx.get_bytes(&named(Table::ActivityId, run.id, activity_id))? else {
        return Ok(None);
    };
    let id = <[u8; 8]>::try_from(id.as_ref())
        .map(i64::from_be_bytes)
        .unwrap_or_default();
    by_event(tx, run, id)
}

/// The pending activity scheduled by this event.
pub(crate) fn by_event(
    tx: &Transaction<'_>,
    run: &Run,
    scheduled_event_id: i64,
) -> ApplyResult<Option<ActivityRecord>> {
    Ok(tx.get(&numbered(Table::Activity, run.id, scheduled_event_id))?)
}

/// A poller takes the activity that its row offered.
pub(crate) fn start_polled(
    tx: &mut Transaction<'_>,
    command: &log::StartActivityTask,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &command.run_id)?;
    let mut activity = by_event(tx, &run, command.scheduled_event_id)?.ok_or_else(gone)?;
    match attempts::found_by(&activity, command) {
        TaskLookup::Offered => {}
        TaskLookup::Started => {
            return Ok(reply_of(reply::Reply::ActivityTaskStarted(
                describe_started(tx, &run, &activity)?,
            )));
        }
        TaskLookup::Gone => return Err(gone().into()),
    }
    claims::check(tx, &activity, command.permit)?;
    if pause_by_rule(tx, &mut run, &mut activity)? {
        run.save(tx);
        tx.keep();
        return Err(gone().into());
    }
    let poll = or_default(&command.poll);
    if tx.has(features::WORKFLOW_VERSIONS) {
        let version = run_version::of_worker(poll.deployment_options.as_ref());
        if run_version::is_in_transition(&run) {
            return Err(gone().into());
        }
        if goes_first(&run, version.as_ref(), command.workflow_target.as_ref()) {
            sometimes!("activity: start moves the workflow to another version");
            return go_first(tx, run, version, command.workflow_target.as_ref());
        }
        activity.last_version = version;
    }
    let (instance_key, control_queue) =
        (&poll.worker_instance_key, &poll.worker_control_task_queue);
    let taker = Taker {
        permit: command.permit,
        instance_key,
        control_queue,
    };
    let started = start(
        tx,
        &run,
        &mut activity,
        &poll.identity,
        &command.poll_request_id,
        taker,
    )?;
    run.save(tx);
    Ok(reply_of(reply::Reply::ActivityTaskStarted(started)))
}

/// Pauses and stores an activity that waits for an attempt, if a workflow rule says so. Answers whether one did.
fn pause_by_rule(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    activity: &mut ActivityRecord,
) -> ApplyResult<bool> {
    if !tx.has(features::ACTIVITY_CONTROLS) || activity.pause.is_some() {
        return Ok(false);
    }
    let Some(pause) = workflow_rules::pause_of(tx, run, activity)? else {
        return Ok(false);
    };
    sometimes!("activity: paused by a workflow rule");
    activity.pause = Some(pause);
    withdraw(tx, run, activity);
    arm(tx, run, activity);
    put(tx, run, activity);
    show_paused(tx, run)?;
    Ok(true)
}

/// Whether the run itself goes to the version of the worker that would have an activity of it.
fn goes_first(
    run: &Run,
    version: Option<&WorkerDeploymentVersion>,
    target: Option<&QueueTarget>,
) -> bool {
    let (behavior, own) = run_version::of(&run.record);
    behavior != VersioningBehavior::Pinned
        && own != version
        && target.is_some_and(|to| to.version.as_ref() == version)
}

/// The run goes there first: its activities wait for a workflow task that completes there.
fn go_first(
    tx: &mut Transaction<'_>,
    mut run: Run,
    version: Option<WorkerDeploymentVersion>,
    target: Option<&QueueTarget>,
) -> ApplyResult<Reply> {
    run_version::begin_transition(&mut run, version, target);
    workflow_task::reroute(tx, &mut run);
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    tx.keep();
    Err(gone().into())
}

/// Hands out anew what waits for a worker: it may be for others now.
pub(crate) fn hand_out_again(tx: &mut Transaction<'_>, run: &Run) -> Result<(), Fault> {
    for mut activity in tx.scan_records::<ActivityRecord>(Table::Activity, run.id)? {
        if activity.task_sequence != 0 && activity.started_ns == 0 {
            withdraw(tx, run, &mut activity);
            dispatch(tx, run, &mut activity);
            put(tx, run, &activity);
        }
    }
    Ok(())
}

/// Starts and stores an attempt for a worker's identity and request id.
pub(crate) fn start(
    tx: &mut Transaction<'_>,
    run: &Run,
    activity: &mut ActivityRecord,
    identity: &str,
    request_id: &str,
    taker: Taker<'_>,
) -> ApplyResult<ActivityTaskStarted> {
    attempts::start(tx, run, activity, identity, request_id);
    let started = describe_started(tx, run, activity)?;
    claims::take(tx, run, activity, taker, started.token.as_ref())?;
    put(tx, run, activity);
    Ok(started)
}

/// What a worker is told of the started attempt.
fn describe_started(
    tx: &Transaction<'_>,
    run: &Run,
    activity: &ActivityRecord,
) -> ApplyResult<ActivityTaskStarted> {
    let (mut token, mut response) = attempts::describe_started(tx, run, activity)?;
    token.workflow_task_queue = workflow_task::queue_of_next(&run.record).to_string();
    token.workflow_task_sticky = !run.record.sticky_queue.is_empty();
    response.workflow_type = Some(WorkflowType {
        name: run.record.workflow_type.clone(),
    });
    response.workflow_execution = Some(WorkflowExecution {
        workflow_id: token.workflow_id.clone(),
        run_id: token.run_id.clone(),
    });
    // Changed time-outs hold inside the server; a worker is told those of the Scheduled event.
    if let Some(original) = &activity.original_options {
        response.schedule_to_close_timeout = original.schedule_to_close_timeout;
        response.start_to_close_timeout = original.start_to_close_timeout;
        response.heartbeat_timeout = original.heartbeat_timeout;
    }
    let skipped_ns = run_clock::skipped_ns(&run.record);
    Ok(ActivityTaskStarted {
        token: Some(token),
        response: Some(Box::new(response)),
        skipped_ns,
    })
}

/// Finds the attempt that a worker or client means.
fn find(
    tx: &Transaction<'_>,
    target: Option<&ActivityTarget>,
) -> ApplyResult<(Run, ActivityRecord)> {
    match target.and_then(|t| t.target.as_ref()) {
        Some(Target::Token(token)) => {
            let run = Run::load_open(tx, &token.run_id)?;
            let activity = by_event(tx, &run, token.scheduled_event_id)?.ok_or_else(gone)?;
            if attempts::is_current(&activity, token) {
                Ok((run, activity))
            } else {
                Err(gone().into())
            }
        }
        Some(Target::ById(by)) => {
            let run = Run::load_open(tx, &by.run_id)?;
            let missing = || {
                Error::not_found(format!(
                    "cannot find pending activity with ActivityID {}, check workflow execution history for more details",
                    by.activity_id
                ))
            };
            let activity = by_id(tx, &run, &by.activity_id)?.ok_or_else(missing)?;
            Ok((run, activity))
        }
        None => Err(Error::invalid("Task token not set on request.").into()),
    }
}

/// Who closes an activity: nobody if its time is up.
#[derive(Clone, Copy, Default)]
struct Closer<'a> {
    identity: &'a str,
    /// The worker's code, if it says so.
    worker: Option<&'a WorkerVersionStamp>,
}

/// Writes the Started event of an activity that closes, with the time at which a worker took the attempt. One that nobody took was
/// started by whoever closes it.
fn write_started(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    activity: &ActivityRecord,
    closer: Closer<'_>,
) -> i64 {
    let identity = if activity.started_ns == 0 {
        closer.identity
    } else {
        &activity.identity
    };
    #[allow(deprecated)]
    let attributes = ActivityTaskStartedEventAttributes {
        scheduled_event_id: activity.scheduled_event_id,
        identity: identity.to_string(),
        request_id: if activity.started_ns == 0 {
            String::new()
        } else {
            activity.poll_request_id.clone()
        },
        attempt: activity.attempt,
        last_failure: activity
            .last_failure
            .clone()
            .filter(|_| activity.attempt > 1),
        worker_version: closer.worker.cloned(),
        ..ActivityTaskStartedEventAttributes::default()
    };
    let at_ns = if activity.started_ns == 0 {
        tx.now()
    } else {
        activity.started_ns
    };
    run.add_at(
        tx,
        Attributes::ActivityTaskStartedEventAttributes(attributes),
        at_ns,
    )
    .id()
}

/// Forgets a closed activity.
pub(crate) fn forget(tx: &mut Transaction<'_>, run: &mut Run, mut activity: ActivityRecord) {
    remove_rows(tx, run, &mut activity);
    inputs::remove(tx, run.id, &activity);
    tx.delete(numbered(
        Table::Activity,
        run.id,
        activity.scheduled_event_id,
    ));
    tx.delete(named(Table::ActivityId, run.id, &activity.activity_id));
    run.record.activity_count -= 1;
    run.record.large_details_bytes -= activity.counted_bytes;
    failure_count::changed(tx, run, failure_count::of(&activity), 0);
}

pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &log::CompleteActivity,
) -> ApplyResult<Reply> {
    let (mut run, activity) = find(tx, command.target.as_ref())?;
    let started_event_id = write_started(
        tx,
        &mut run,
        &activity,
        Closer {
            identity: &command.identity,
            worker: command.worker.as_ref(),
        },
    );
    let attributes = ActivityTaskCompletedEventAttributes {
        result: command.result.clone(),
        scheduled_event_id: activity.scheduled_event_id,
        started_event_id,
        identity: command.identity.clone(),
        ..ActivityTaskCompletedEventAttributes::default()
    };
    run.add(
        tx,
        Attributes::ActivityTaskCompletedEventAttributes(attributes),
    );
    closed(tx, run, activity)
}

fn closed(tx: &mut Transaction<'_>, mut run: Run, activity: ActivityRecord) -> ApplyResult<Reply> {
    forget(tx, &mut run, activity);
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(empty())
}

pub(crate) fn cancel(
    tx: &mut Transaction<'_>,
    command: &log::CancelActivity,
) -> ApplyResult<Reply> {
    let (mut run, activity) = find(tx, command.target.as_ref())?;
    if activity.started_ns == 0 {
        return Err(gone().into());
    }
    if !activity.cancel_requested {
        return Err(endings::not_asked_to_cancel().into());
    }
    sometimes!("activity: cancellation confirmed by the worker");
    let started_event_id = write_started(
        tx,
        &mut run,
        &activity,
        Closer {
            identity: &command.identity,
            worker: None,
        },
    );
    write_canceled(
        tx,
        &mut run,
        &activity,
        started_event_id,
        command.details.clone(),
        &command.identity,
    );
    closed(tx, run, activity)
}

/// Writes the Canceled event.
pub(crate) fn write_canceled(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    activity: &ActivityRecord,
    started_event_id: i64,
    details: Option<Payloads>,
    identity: &str,
) {
    let attributes = canceled_attributes(activity, started_event_id, details, identity);
    run.add(
        tx,
        Attributes::ActivityTaskCanceledEventAttributes(attributes),
    );
}

pub(crate) fn canceled_attributes(
    activity: &ActivityRecord,
    started_event_id: i64,
    details: Option<Payloads>,
    identity: &str,
) -> ActivityTaskCanceledEventAttributes {
    ActivityTaskCanceledEventAttributes {
        details,
        latest_cancel_requested_event_id: activity.cancel_requested_event_id,
        scheduled_event_id: activity.scheduled_event_id,
        started_event_id,
        identity: identity.to_string(),
        ..ActivityTaskCanceledEventAttributes::default()
    }
}

/// An ordinary heartbeat need not write the run.
pub(crate) fn heartbeat(
    tx: &mut Transaction<'_>,
    command: &log::HeartbeatActivity,
) -> ApplyResult<Reply> {
    let (mut run, mut activity) = find(tx, command.target.as_ref())?;
    if activity.started_ns == 0 {
        return Err(gone().into());
    }
    activity.last_heartbeat_ns = tx.now();
    activity.heartbeat_details = command.details.clone();
    if activity.identity.is_empty()
        && !command.identity.is_empty()
        && tx.has(features::FAITHFUL_DETAILS)
    {
        activity.last_worker_identity.clone_from(&command.identity);
    }
    let is_counted = early_limits::count_details(tx, &mut run, &mut activity);
    put(tx, &run, &activity);
    let response = RecordActivityTaskHeartbeatResponse {
        cancel_requested: activity.cancel_requested,
        activity_paused: activity.pause.is_some(),
        activity_reset: activity.was_reset,
    };
    if is_counted {
        run.save(tx);
    }
    Ok(reply_of(reply::Reply::Heartbeat(response)))
}

pub(crate) fn fail(tx: &mut Transaction<'_>, command: &log::FailActivity) -> ApplyResult<Reply> {
    let (mut run, mut activity) = find(tx, command.target.as_ref())?;
    if activity.started_ns == 0 {
        return Err(gone().into());
    }
    if command.last_heartbeat_details.is_some() {
        activity.heartbeat_details = command.last_heartbeat_details.clone();
        activity.last_heartbeat_ns = tx.now();
        early_limits::count_details(tx, &mut run, &mut activity);
    }
    let (failure, failures) = (
        command.failure.clone().unwrap_or_default(),
        failure_count::of(&activity),
    );
    let Some(FinalFailure { failure, state }) = endings::fail(tx, &run, &mut activity, failure)
    else {
        retried(tx, &mut run, activity, failures)?;
        run.save(tx);
        return Ok(empty());
    };
    let started_event_id = write_started(
        tx,
        &mut run,
        &activity,
        Closer {
            identity: &command.identity,
            worker: command.worker.as_ref(),
        },
    );
    let attributes = ActivityTaskFailedEventAttributes {
        failure: Some(failure),
        scheduled_event_id: activity.scheduled_event_id,
        started_event_id,
        identity: command.identity.clone(),
        retry_state: state as i32,
        ..ActivityTaskFailedEventAttributes::default()
    };
    run.add(
        tx,
        Attributes::ActivityTaskFailedEventAttributes(attributes),
    );
    closed(tx, run, activity)
}

/// Stores an activity that waits for its next attempt. `failures`: its count before the attempt that has ended.
fn retried(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut activity: ActivityRecord,
    failures: i32,
) -> ApplyResult<()> {
    if !pause_by_rule(tx, run, &mut activity)? {
        put(tx, run, &activity);
    }
    failure_count::changed(tx, run, failures, failure_count::of(&activity));
    Ok(())
}

/// The activity's timer fired. Answers whether the workflow must be told.
pub(crate) fn timer_fired(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    row: &TimerRow,
) -> ApplyResult<bool> {
    let Some(mut activity) = by_event(tx, run, row.id)?.filter(|a| a.timer_ns == row.due_ns) else {
        return Ok(false);
    };
    let Some(kind) = attempts::timer_fired(tx, run, &mut activity) else {
        put(tx, run, &activity);
        return Ok(false);
    };
    time_out(tx, run, activity, Lapse::Deadline(kind))
}

/// The worker of a running attempt is lost.
pub(crate) fn abandon(
    tx: &mut Transaction<'_>,
    command: &log::AbandonAttempt,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &command.run_id)?;
    let found = by_event(tx, &run, command.scheduled_event_id)?;
    let activity = found
        .filter(|activity| activity.worker_sequence == command.sequence)
        .ok_or_else(gone)?;
    if time_out(tx, &mut run, activity, Lapse::LostWorker)? {
        workflow_task::wake(tx, &mut run)?;
    }
    run.save(tx);
    Ok(empty())
}

/// An attempt timed out: retried, or the activity closes. Answers whether it closed.
fn time_out(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut activity: ActivityRecord,
    lapse: Lapse,
) -> ApplyResult<bool> {
    let failures = failure_count::of(&activity);
    let Some(FinalFailure { failure, state }) = endings::time_out(tx, run, &mut activity, lapse)
    else {
        return retried(tx, run, activity, failures).map(|()| false);
    };
    let started_event_id = if activity.started_ns == 0 {
        0
    } else {
        write_started(tx, run, &activity, Closer::default())
    };
    let attributes = ActivityTaskTimedOutEventAttributes {
        failure: Some(failure),
        scheduled_event_id: activity.scheduled_event_id,
        started_event_id,
        retry_state: state as i32,
    };
    run.add(
        tx,
        Attributes::ActivityTaskTimedOutEventAttributes(attributes),
    );
    forget(tx, run, activity);
    Ok(true)
}
