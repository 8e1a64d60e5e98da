//! The commands ScheduleActivityTask and RequestCancelActivityTask.

use mainstay_api::log::ActivityTaskStarted;
use mainstay_api::record::ActivityRecord;
use mainstay_api::temporal::command::v1::{Command, ScheduleActivityTaskCommandAttributes};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::{
    ActivityTaskCancelRequestedEventAttributes, ActivityTaskScheduledEventAttributes,
};
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;
use mainstay_base::features;

use super::{CommandResult, Completion, Rejection, check_pending, size_of};
use crate::state::convert::{duration, json_payloads, nanos, or_default};
use crate::state::event::Attributes;
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::tasks::activities;
use crate::tasks::activities::claims::{self, Taker};
use crate::tasks::activity_options::{ActivitySpec, Timeouts};
use crate::tasks::retry;
use crate::tasks::workflow_task::normal_queue;

/// The details, in JSON, of an activity that is cancelled while no worker has it.
const NOT_STARTED: &str = "\"ACTIVITY_ID_NOT_STARTED\"";

fn bad(text: impl Into<String>) -> Rejection {
    Rejection::Bad(Cause::BadScheduleActivityAttributes, text.into())
}

/// Writes the Scheduled event of an activity, and dispatches it to its task queue.
///
/// An *eager* activity is not dispatched. [`start_eager`] gives it to this worker afterwards.
pub(super) fn schedule(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &ScheduleActivityTaskCommandAttributes,
) -> CommandResult<()> {
    validate(completion, attributes)?;
    completion.check_size(
        Cause::BadScheduleActivityAttributes,
        size_of(attributes.input.as_ref()),
        "ScheduleActivityTaskCommandAttributes.Input",
    )?;
    completion.check_header(
        Cause::BadScheduleActivityAttributes,
        attributes.header.as_ref(),
        "ScheduleActivityTaskCommandAttributes.Header",
    )?;
    check_pending(
        completion.run.record.activity_count,
        completion.tx.context.limits.run.pending_activities,
        "activities",
        Cause::PendingActivitiesLimitExceeded,
    )?;
    if activities::by_id(completion.tx, completion.run, &attributes.activity_id)?.is_some() {
        let text = format!(
            "invalid history builder state for action: add-activitytask-scheduled-event, ActivityID: {}",
            attributes.activity_id
        );
        return Err(Rejection::Bad(Cause::ScheduleActivityDuplicateId, text));
    }

    let event = scheduled_attributes(completion, attributes);
    let mut activity = activities::scheduled(completion.tx.now(), &event);
    activity.scheduled_event_id = completion.write(
        command,
        Attributes::ActivityTaskScheduledEventAttributes(event),
    );

    let tx = &mut *completion.tx;
    let run = &mut *completion.run;
    // An eager start must not bypass a pause of the workflow, the queue's limits, or the namespace's workflow rules,
    // which can pause an activity before an attempt.
    let is_dispatch_paused = run.is_paused() && tx.has(features::TASKS_OBEY_OPERATORS);
    let is_eager = attributes.request_eager_execution
        && !is_dispatch_paused
        && !claims::needs_queue(tx, &activity.task_queue)?;
    if is_eager {
        completion
            .eager_activities
            .push(activity.scheduled_event_id);
    } else {
        activities::dispatch(tx, run, &mut activity);
        // Set the timer for the activity's next timeout.
        activities::arm(tx, run, &mut activity);
    }

    activities::add(tx, run, &activity);
    Ok(())
}

/// The attributes of the Scheduled event, with timeouts and retry policy filled in.
#[allow(deprecated)]
fn scheduled_attributes(
    completion: &Completion<'_, '_>,
    attributes: &ScheduleActivityTaskCommandAttributes,
) -> ActivityTaskScheduledEventAttributes {
    let timeouts = timeouts(attributes).normalised(completion.run.record.run_timeout_ns);

    ActivityTaskScheduledEventAttributes {
        activity_id: attributes.activity_id.clone(),
        activity_type: attributes.activity_type.clone(),
        task_queue: normal_queue(&or_default(&attributes.task_queue).name),
        header: attributes.header.clone(),
        input: attributes.input.clone(),
        schedule_to_close_timeout: duration(timeouts.schedule_to_close),
        schedule_to_start_timeout: duration(timeouts.schedule_to_start),
        start_to_close_timeout: duration(timeouts.start_to_close),
        heartbeat_timeout: duration(timeouts.heartbeat),
        workflow_task_completed_event_id: completion.completed_event_id,
        retry_policy: Some(retry::with_defaults(attributes.retry_policy.as_ref())),
        priority: attributes.priority.clone(),
        use_workflow_build_id: attributes.use_workflow_build_id
            && completion.tx.has(features::FAITHFUL_DETAILS),
        session_options: None,
    }
}

/// Starts the eager activities of a completion for its worker, and returns their tasks.
///
/// This comes after all commands, and skips activities that a later command has cancelled. Temporal
/// was recorded to do the same.
pub(super) fn start_eager(
    tx: &mut Transaction<'_>,
    run: &Run,
    scheduled_event_ids: Vec<i64>,
    request: &RespondWorkflowTaskCompletedRequest,
) -> CommandResult<Vec<ActivityTaskStarted>> {
    // Only a queue with a concurrency limit grants permits, and its activities never start eagerly.
    let taker = Taker {
        permit: None,
        instance_key: &request.worker_instance_key,
        control_queue: &request.worker_control_task_queue,
    };

    let mut tasks = Vec::with_capacity(scheduled_event_ids.len());
    for scheduled_event_id in scheduled_event_ids {
        let Some(mut activity) = activities::by_event(tx, run, scheduled_event_id)? else {
            continue;
        };

        let request_id = tx.prng.request_id().to_string();
        let identity = &request.identity;
        let mut task = activities::start(tx, run, &mut activity, identity, &request_id, taker)?;

        // An eager task passes no queue, and Temporal does not fill in its priority from the
        // workflow's.
        let response = task.response.get_or_insert_default();
        response.priority.clone_from(&activity.priority);
        tasks.push(task);
    }
    Ok(tasks)
}

/// The timeouts as the command gives them.
fn timeouts(attributes: &ScheduleActivityTaskCommandAttributes) -> Timeouts {
    Timeouts {
        schedule_to_close: nanos(attributes.schedule_to_close_timeout.as_ref()),
        schedule_to_start: nanos(attributes.schedule_to_start_timeout.as_ref()),
        start_to_close: nanos(attributes.start_to_close_timeout.as_ref()),
        heartbeat: nanos(attributes.heartbeat_timeout.as_ref()),
    }
}

fn validate(
    completion: &Completion<'_, '_>,
    attributes: &ScheduleActivityTaskCommandAttributes,
) -> CommandResult<()> {
    let spec = ActivitySpec {
        id: &attributes.activity_id,
        kind: &or_default(&attributes.activity_type).name,
        task_queue: &or_default(&attributes.task_queue).name,
        retry_policy: attributes.retry_policy.as_ref(),
        priority: attributes.priority.as_ref(),
        timeouts: timeouts(attributes),
    };
    let own_queue = completion.run.record.task_queue.as_str();
    spec.check_with(completion.tx, &[own_queue]).map_err(bad)
}

/// Writes the CancelRequested event of an activity.
///
/// If no worker has the activity, it is cancelled at once. A running attempt learns of the request
/// from its next heartbeat, or through its worker's control queue.
pub(super) fn request_cancel(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    scheduled_event_id: i64,
) -> CommandResult<()> {
    let bad = |text: String| Rejection::Bad(Cause::BadRequestCancelActivityAttributes, text);
    if scheduled_event_id == 0 {
        return Err(bad(
            "ScheduledEventId is not set on RequestCancelActivityTaskCommand.".into(),
        ));
    }

    // The request is also valid for an activity whose close the worker has not seen yet.
    let pending = activities::by_event(completion.tx, completion.run, scheduled_event_id)?;
    let is_valid = match &pending {
        Some(activity) => !activity.cancel_requested,
        None => completion
            .run
            .has_buffered_close(completion.tx, scheduled_event_id)?,
    };
    if !is_valid {
        return Err(bad(format!(
            "invalid history builder state for action: add-activitytask-cancel-requested-event, ScheduledEventID: {scheduled_event_id}"
        )));
    }

    let event = ActivityTaskCancelRequestedEventAttributes {
        scheduled_event_id,
        workflow_task_completed_event_id: completion.completed_event_id,
    };
    let event_id = completion.write(
        command,
        Attributes::ActivityTaskCancelRequestedEventAttributes(event),
    );

    let Some(mut activity) = pending else {
        return Ok(());
    };
    activity.cancel_requested = true;
    activity.cancel_requested_event_id = event_id;

    if activity.started_ns == 0 {
        cancel_unstarted(completion, activity);
    } else {
        claims::push_cancellation(completion.tx, &activity);
        activities::put(completion.tx, completion.run, &activity);
    }
    Ok(())
}

/// Closes an activity that no worker has as cancelled.
fn cancel_unstarted(completion: &mut Completion<'_, '_>, activity: ActivityRecord) {
    let details = json_payloads(NOT_STARTED);
    let event = activities::canceled_attributes(&activity, 0, Some(details), &completion.identity);
    // The event is buffered, so that it follows the events of all commands.
    completion.run.buffer(
        completion.tx,
        Attributes::ActivityTaskCanceledEventAttributes(event),
    );

    activities::forget(completion.tx, completion.run, activity);
    completion.needs_next_task = true;
}
