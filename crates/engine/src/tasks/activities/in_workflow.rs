//! The activities of a workflow: their rows in its run, the requests of their workers, and the
//! events that close them.
//!
//! The Started event is written only when the activity closes, right before the close event. So
//! attempts that are retried leave no trace in history.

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

use crate::note::ActivityEnd;
use crate::rules;
use crate::state::convert::{encoded, nanos, or_default};
use crate::state::early_limits;
use crate::state::event::Attributes;
use crate::state::invariants::is_preserved_by_write;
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
use crate::tasks::{measured, workflow_task};
use crate::{ApplyResult, Error, empty, reply_of};

impl Home for Run {
    fn run_id(&self) -> &str {
        &self.record.run_id
    }

    fn workflow_type(&self) -> &str {
        &self.record.workflow_type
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

/// The error for an activity or attempt that has ended, or never existed.
fn gone() -> Error {
    Error::not_found(
        "invalid activityID or activity already timed out or invoking workflow is completed",
    )
}

/// Writes the record of a pending activity. A large input goes to a row of its own.
pub(crate) fn put(tx: &mut Transaction<'_>, run: &Run, activity: &ActivityRecord) {
    let row = numbered(Table::Activity, run.id, activity.scheduled_event_id);

    // An invariant that the stored record had broken already passes, since that is no bug of this write.
    let holds = |invariant: fn(&ActivityRecord) -> bool| {
        is_preserved_by_write(tx, &row, activity, invariant)
    };
    debug_assert!(
        holds(|activity| activity.attempt > 0),
        "the first attempt is 1"
    );
    debug_assert!(
        // A `task_sequence` other than 0 means that the activity has a task row, which offers it to workers.
        holds(|activity| activity.started_ns == 0 || activity.task_sequence == 0),
        "a second worker would get the attempt"
    );
    debug_assert!(
        holds(|activity| activity.pause.is_none() || activity.task_sequence == 0),
        "a worker would get a paused activity"
    );

    let without_input = inputs::detach(tx, run.id, activity);
    tx.put(row, without_input.as_ref().unwrap_or(activity));
}

/// The record of an activity that `event` schedules at `now`. The caller sets its Scheduled event id.
pub(crate) fn scheduled(now: i64, event: &ActivityTaskScheduledEventAttributes) -> ActivityRecord {
    ActivityRecord {
        activity_id: event.activity_id.clone(),
        activity_type: or_default(&event.activity_type).name.clone(),
        task_queue: or_default(&event.task_queue).name.clone(),
        scheduled_ns: now,
        attempt_scheduled_ns: now,
        attempt: 1,
        schedule_to_close_ns: nanos(event.schedule_to_close_timeout.as_ref()),
        schedule_to_start_ns: nanos(event.schedule_to_start_timeout.as_ref()),
        start_to_close_ns: nanos(event.start_to_close_timeout.as_ref()),
        heartbeat_ns: nanos(event.heartbeat_timeout.as_ref()),
        retry_policy: event.retry_policy.clone(),
        input: encoded(event.input.as_ref()),
        header: encoded(event.header.as_ref()),
        priority: event.priority.clone(),
        ..ActivityRecord::default()
    }
}

/// Validates a priority in a command. Feature level 1 accepts any.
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

/// Validates the name of a task queue in a command, as far as the entry's feature level does.
pub(crate) fn check_queue(tx: &Transaction<'_>, name: &str) -> Result<(), &'static str> {
    // No worker could poll a queue whose name has too many bytes.
    if name.len() > mainstay_base::limits::ID_LENGTH_MAX && tx.has(features::POLLABLE_QUEUES) {
        return Err("taskQueue length exceeds limit");
    }

    if tx.has(features::CHECKED_COMMANDS) {
        rules::check_queue(name)
    } else {
        Ok(())
    }
}

/// Stores a new activity, indexes it by its activity id, and counts it in the run's record. It does
/// not dispatch the activity.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, activity: &ActivityRecord) {
    debug_assert!(
        activity.scheduled_event_id > 0 && activity.attempt > 0,
        "an activity has an event and an attempt"
    );

    let id_row = named(Table::ActivityId, run.id, &activity.activity_id);
    let event_id_bytes = activity.scheduled_event_id.to_be_bytes();
    tx.put_bytes(id_row, event_id_bytes.to_vec().into());
    put(tx, run, activity);
    run.record.activity_count += 1;
}

/// The pending activity with this activity id.
pub(crate) fn by_id(
    tx: &Transaction<'_>,
    run: &Run,
    activity_id: &str,
) -> ApplyResult<Option<ActivityRecord>> {
    // Looking up a row that does not exist costs a read of the store too, so avoid it if possible.
    if run.record.activity_count == 0 {
        return Ok(None);
    }
    let Some(value) = tx.get_bytes(&named(Table::ActivityId, run.id, activity_id))? else {
        return Ok(None);
    };

    let scheduled_event_id = <[u8; 8]>::try_from(value.as_ref())
        .map(i64::from_be_bytes)
        .unwrap_or_default();
    by_event(tx, run, scheduled_event_id)
}

/// The pending activity scheduled by this event.
pub(crate) fn by_event(
    tx: &Transaction<'_>,
    run: &Run,
    scheduled_event_id: i64,
) -> ApplyResult<Option<ActivityRecord>> {
    Ok(tx.get(&numbered(Table::Activity, run.id, scheduled_event_id))?)
}

/// Starts an attempt for the poll that matching has paired with the activity's task row.
///
/// A repetition with the same poll request id gets the same attempt. Two refusals persist changes:
/// a workflow rule pauses the activity, or the workflow must move to the worker's version first.
pub(crate) fn start_polled(
    tx: &mut Transaction<'_>,
    command: &log::StartActivityTask,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &command.run_id)?;
    let mut activity = by_event(tx, &run, command.scheduled_event_id)?.ok_or_else(gone)?;
    match attempts::found_by(&activity, command) {
        // The task is dispatched, and may be started.
        TaskLookup::Offered => {}
        // This very poll has started it before.
        TaskLookup::Started => {
            let started = describe_started(tx, &run, &activity)?;
            return Ok(reply_of(reply::Reply::ActivityTaskStarted(started)));
        }
        TaskLookup::Gone => return Err(gone().into()),
    }

    // The queue must not be paused, and if it has a concurrency limit, the poll needs a permit.
    claims::check(tx, &activity, command.permit)?;
    // A rule of the namespace may pause the activity. `keep` persists the pause although the poll is refused.
    if pause_by_rule(tx, &mut run, &mut activity)? {
        run.save(tx);
        tx.keep();
        return Err(gone().into());
    }

    let poll = or_default(&command.poll);
    if tx.has(features::WORKFLOW_VERSIONS) {
        // No activity starts while the run moves to another version. They are dispatched again when it has moved.
        if run_version::is_in_transition(&run) {
            return Err(gone().into());
        }

        let worker_version = run_version::of_worker(poll.deployment_options.as_ref());
        let target = command.workflow_target.as_ref();
        if must_move_workflow_first(&run, worker_version.as_ref(), target) {
            sometimes!("activity: start moves the workflow to another version");
            move_workflow(tx, &mut run, worker_version, target)?;
            run.save(tx);
            tx.keep();
            return Err(gone().into());
        }
        activity.last_version = worker_version;
    }

    let taker = Taker {
        permit: command.permit,
        instance_key: &poll.worker_instance_key,
        control_queue: &poll.worker_control_task_queue,
    };
    measured::activity_started(tx, &activity);
    let request_id = &command.poll_request_id;
    let started = start(tx, &run, &mut activity, &poll.identity, request_id, taker)?;
    run.save(tx);
    Ok(reply_of(reply::Reply::ActivityTaskStarted(started)))
}

/// Pauses and stores an activity that waits for an attempt, if a workflow rule matches it. Returns
/// whether it did.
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

/// Whether the workflow must move to a worker's version before that worker may start its activity.
///
/// That is so if the run is not pinned, is on another version, and `target`, where its own task
/// queue routes it, is the worker's version.
fn must_move_workflow_first(
    run: &Run,
    worker_version: Option<&WorkerDeploymentVersion>,
    target: Option<&QueueTarget>,
) -> bool {
    let (behavior, current_version) = run_version::of(&run.record);
    behavior != VersioningBehavior::Pinned
        && current_version != worker_version
        && target.is_some_and(|target| target.version.as_ref() == worker_version)
}

/// Begins the run's transition to `version`, and makes sure that a workflow task goes there. The
/// run's activities wait until a task has completed on that version.
fn move_workflow(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    version: Option<WorkerDeploymentVersion>,
    target: Option<&QueueTarget>,
) -> ApplyResult<()> {
    run_version::begin_transition(run, version, target);
    workflow_task::reroute(tx, run);
    workflow_task::wake(tx, run)
}

/// Replaces the task rows of all activities that wait for a worker, so that they carry the run's
/// current version and priority, and are offered again.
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

/// Starts an attempt for the worker `identity` and its poll `request_id`, stores the activity, and
/// returns what the worker is sent.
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

/// What the worker of a started attempt is sent.
fn describe_started(
    tx: &Transaction<'_>,
    run: &Run,
    activity: &ActivityRecord,
) -> ApplyResult<ActivityTaskStarted> {
    let (mut token, mut response) = attempts::describe_started(tx, run, activity)?;

    // With these the node can reserve a poll for the workflow task that the result will cause.
    token.workflow_task_queue = workflow_task::queue_of_next(&run.record).to_string();
    token.workflow_task_sticky = !run.record.sticky_queue.is_empty();

    response.workflow_type = Some(WorkflowType {
        name: run.record.workflow_type.clone(),
    });
    response.workflow_execution = Some(WorkflowExecution {
        workflow_id: token.workflow_id.clone(),
        run_id: token.run_id.clone(),
    });

    // The server enforces timeouts that an operator has changed, but a worker is told those of the
    // Scheduled event.
    if let Some(original) = &activity.original_options {
        response.schedule_to_close_timeout = original.schedule_to_close_timeout;
        response.start_to_close_timeout = original.start_to_close_timeout;
        response.heartbeat_timeout = original.heartbeat_timeout;
    }

    Ok(ActivityTaskStarted {
        token: Some(token),
        response: Some(Box::new(response)),
        skipped_ns: run_clock::skipped_ns(&run.record),
    })
}

/// Loads the open run and the pending activity that a request refers to.
///
/// A token must be that of the running attempt. An activity id also finds an activity that no
/// worker has started.
fn load_target(
    tx: &Transaction<'_>,
    target: Option<&ActivityTarget>,
) -> ApplyResult<(Run, ActivityRecord)> {
    match target.and_then(|target| target.target.as_ref()) {
        Some(Target::Token(token)) => {
            let run = Run::load_open(tx, &token.run_id)?;
            let activity = by_event(tx, &run, token.scheduled_event_id)?.ok_or_else(gone)?;
            if !attempts::is_current(&activity, token) {
                return Err(gone().into());
            }
            Ok((run, activity))
        }
        Some(Target::ById(ids)) => {
            let run = Run::load_open(tx, &ids.run_id)?;
            let Some(activity) = by_id(tx, &run, &ids.activity_id)? else {
                let text = format!(
                    "cannot find pending activity with ActivityID {}, check workflow execution history for more details",
                    ids.activity_id
                );
                return Err(Error::not_found(text).into());
            };
            Ok((run, activity))
        }
        None => Err(Error::invalid("Task token not set on request.").into()),
    }
}

/// The worker or client that closes an activity. For a timeout it is the default.
#[derive(Clone, Copy, Default)]
struct Closer<'a> {
    identity: &'a str,
    /// The worker's build, if it reports one.
    worker: Option<&'a WorkerVersionStamp>,
}

/// Adds the Started event of an activity that closes, with the time at which its attempt started.
/// Returns the event's id, or 0 if it is buffered.
///
/// `closer` is the worker or client that has reported the close.
fn write_started(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    activity: &ActivityRecord,
    closer: Closer<'_>,
) -> i64 {
    #[allow(deprecated)]
    let mut attributes = ActivityTaskStartedEventAttributes {
        scheduled_event_id: activity.scheduled_event_id,
        attempt: activity.attempt,
        worker_version: closer.worker.cloned(),
        ..ActivityTaskStartedEventAttributes::default()
    };
    if activity.attempt > 1 {
        attributes.last_failure = activity.last_failure.clone();
    }

    // A client can complete an activity that no worker has started. It then counts as started by
    // that client, now.
    let started_ns = if activity.started_ns == 0 {
        attributes.identity = closer.identity.to_string();
        tx.now()
    } else {
        attributes.identity = activity.identity.clone();
        attributes.request_id = activity.poll_request_id.clone();
        activity.started_ns
    };

    let event = Attributes::ActivityTaskStartedEventAttributes(attributes);
    run.add_at(tx, event, started_ns).id()
}

/// Deletes all rows of an activity that has closed, and takes it out of the run's counters.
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

/// Closes an activity with the result that a worker or client reports.
pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &log::CompleteActivity,
) -> ApplyResult<Reply> {
    let (mut run, activity) = load_target(tx, command.target.as_ref())?;
    measured::activity_ended(tx, &run, &activity, ActivityEnd::Completed);

    let closer = Closer {
        identity: &command.identity,
        worker: command.worker.as_ref(),
    };
    let started_event_id = write_started(tx, &mut run, &activity, closer);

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
    finish_close(tx, run, activity)
}

/// Finishes a request that has added an activity's close event: deletes the activity, schedules a
/// workflow task if there is none, and saves the run.
fn finish_close(
    tx: &mut Transaction<'_>,
    mut run: Run,
    activity: ActivityRecord,
) -> ApplyResult<Reply> {
    forget(tx, &mut run, activity);
    workflow_task::wake(tx, &mut run)?;
    run.save(tx);
    Ok(empty())
}

/// Closes an activity as cancelled, when its worker confirms the workflow's cancel request.
pub(crate) fn cancel(
    tx: &mut Transaction<'_>,
    command: &log::CancelActivity,
) -> ApplyResult<Reply> {
    let (mut run, activity) = load_target(tx, command.target.as_ref())?;
    if activity.started_ns == 0 {
        return Err(gone().into());
    }
    if !activity.cancel_requested {
        return Err(endings::not_asked_to_cancel().into());
    }
    sometimes!("activity: cancellation confirmed by the worker");
    measured::activity_ended(tx, &run, &activity, ActivityEnd::Canceled);

    let closer = Closer {
        identity: &command.identity,
        worker: None,
    };
    let started_event_id = write_started(tx, &mut run, &activity, closer);

    let details = command.details.clone();
    let attributes = canceled_attributes(&activity, started_event_id, details, &command.identity);
    run.add(
        tx,
        Attributes::ActivityTaskCanceledEventAttributes(attributes),
    );
    finish_close(tx, run, activity)
}

/// The attributes of an activity's Canceled event. `started_event_id` is 0 if there is no Started
/// event, or if that is buffered.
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

/// Records a heartbeat of the running attempt. The reply tells the worker whether the activity was
/// asked to cancel, paused or reset.
///
/// An ordinary heartbeat writes only the activity's record, and neither the run nor the timer.
pub(crate) fn heartbeat(
    tx: &mut Transaction<'_>,
    command: &log::HeartbeatActivity,
) -> ApplyResult<Reply> {
    let (mut run, mut activity) = load_target(tx, command.target.as_ref())?;
    if activity.started_ns == 0 {
        return Err(gone().into());
    }

    activity.last_heartbeat_ns = tx.now();
    activity.heartbeat_details = command.details.clone();
    // If the poll gave no identity, descriptions show that of the heartbeat.
    let supplies_identity = activity.identity.is_empty() && !command.identity.is_empty();
    if supplies_identity && tx.has(features::FAITHFUL_DETAILS) {
        activity.last_worker_identity.clone_from(&command.identity);
    }

    // Only at feature level 1 do large details count towards the size of the run.
    let has_run_changed = early_limits::count_details(tx, &mut run, &mut activity);
    put(tx, &run, &activity);
    if has_run_changed {
        run.save(tx);
    }

    let response = RecordActivityTaskHeartbeatResponse {
        cancel_requested: activity.cancel_requested,
        activity_paused: activity.pause.is_some(),
        activity_reset: activity.was_reset,
    };
    Ok(reply_of(reply::Reply::Heartbeat(response)))
}

/// Handles the failure of a running attempt: the activity is either retried, or closed as failed.
pub(crate) fn fail(tx: &mut Transaction<'_>, command: &log::FailActivity) -> ApplyResult<Reply> {
    let (mut run, mut activity) = load_target(tx, command.target.as_ref())?;
    if activity.started_ns == 0 {
        return Err(gone().into());
    }

    if command.last_heartbeat_details.is_some() {
        activity.heartbeat_details = command.last_heartbeat_details.clone();
        activity.last_heartbeat_ns = tx.now();
        // The result says whether the run must be saved, which it is in any case.
        early_limits::count_details(tx, &mut run, &mut activity);
    }

    let failure = command.failure.clone().unwrap_or_default();
    let failures_before = failure_count::of(&activity);
    // `None` means that the activity is now set up for a retry.
    let Some(FinalFailure { failure, state }) = endings::fail(tx, &run, &mut activity, failure)
    else {
        store_for_retry(tx, &mut run, activity, failures_before)?;
        run.save(tx);
        return Ok(empty());
    };

    let closer = Closer {
        identity: &command.identity,
        worker: command.worker.as_ref(),
    };
    let started_event_id = write_started(tx, &mut run, &activity, closer);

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
    finish_close(tx, run, activity)
}

/// Stores an activity that waits for its next attempt, paused if a workflow rule matches it.
/// `failures_before` is its failure count before the last attempt ended.
fn store_for_retry(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut activity: ActivityRecord,
    failures_before: i32,
) -> ApplyResult<()> {
    let is_stored = pause_by_rule(tx, run, &mut activity)?;
    if !is_stored {
        put(tx, run, &activity);
    }

    failure_count::changed(tx, run, failures_before, failure_count::of(&activity));
    Ok(())
}

/// Handles the timer of an activity, and ignores a stale one. Returns whether the activity has
/// closed, so that the caller must schedule a workflow task.
pub(crate) fn timer_fired(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    row: &TimerRow,
) -> ApplyResult<bool> {
    let Some(mut activity) = by_event(tx, run, row.id)? else {
        return Ok(false);
    };
    if activity.timer_ns != row.due_ns {
        return Ok(false);
    }

    match attempts::timer_fired(tx, run, &mut activity) {
        Some(expired) => time_out(tx, run, activity, Lapse::Deadline(expired)),
        None => {
            put(tx, run, &activity);
            Ok(false)
        }
    }
}

/// Times out a running attempt because its worker is lost.
pub(crate) fn abandon(
    tx: &mut Transaction<'_>,
    command: &log::AbandonAttempt,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &command.run_id)?;
    let activity = by_event(tx, &run, command.scheduled_event_id)?.ok_or_else(gone)?;
    // The sequence of the worker's claim identifies the attempt, which may have ended meanwhile.
    if activity.worker_sequence != command.sequence {
        return Err(gone().into());
    }

    let has_closed = time_out(tx, &mut run, activity, Lapse::LostWorker)?;
    if has_closed {
        workflow_task::wake(tx, &mut run)?;
    }
    run.save(tx);
    Ok(empty())
}

/// Handles a timeout: the activity is either retried, or closed as timed out. Returns whether it has
/// closed.
fn time_out(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    mut activity: ActivityRecord,
    lapse: Lapse,
) -> ApplyResult<bool> {
    let failures_before = failure_count::of(&activity);
    // `None` means that the activity is now set up for a retry.
    let Some(FinalFailure { failure, state }) = endings::time_out(tx, run, &mut activity, lapse)
    else {
        store_for_retry(tx, run, activity, failures_before)?;
        return Ok(false);
    };

    // An activity that times out while no worker has it gets no Started event.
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
