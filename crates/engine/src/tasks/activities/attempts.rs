//! An attempt until it ends: it is offered, started, and watched by one timer.
//!
//! Each activity has at most one row in the timer index, at its earliest deadline; a heartbeat moves nothing, the row is armed again when it
//! fires early.
//!
//! An attempt has at least [`ATTEMPT_TIME_MIN_NS`] before its start-to-close or heartbeat time-out is looked at, as with Temporal,
//! whose timers below a second come up to a second late: a worker that is told of a time-out has then had the time to do
//! something.

use mainstay_api::log::{StartActivityTask, TaskToken, task_token};
use mainstay_api::record::{
    ActivityRecord, TaskRow, TaskVersioning, TimerRow, task_row, timer_row,
};
use mainstay_api::temporal::common::v1::{ActivityType, Priority};
use mainstay_api::temporal::enums::v1::TimeoutType;
use mainstay_api::temporal::workflowservice::v1::PollActivityTaskQueueResponse;
use mainstay_base::limits::ATTEMPT_TIME_MIN_NS;

use mainstay_base::{features, sometimes};

use crate::ApplyResult;
use crate::state::convert::{deadline, decoded, duration, least, time};
use crate::state::transaction::Transaction;
use crate::tasks::activities::{claims, inputs};

/// What an activity belongs to: a workflow's run, or a standalone run of its own.
pub(crate) trait Home {
    fn run_id(&self) -> &str;

    /// Whether none of its activities may be dispatched.
    fn pauses_dispatch(&self) -> bool {
        false
    }

    /// Fills in what an activity's own priority leaves out.
    fn priority(&self) -> Option<&Priority> {
        None
    }

    fn versioning(&self) -> Option<TaskVersioning> {
        None
    }
}

/// Only an activity of a workflow has a Scheduled event.
pub(crate) fn is_standalone(activity: &ActivityRecord) -> bool {
    activity.scheduled_event_id == 0
}

/// An activity's or child's own priority, filled field by field from the workflow's.
pub(crate) fn merged_priority(
    workflow: Option<&Priority>,
    own: Option<&Priority>,
) -> Option<Priority> {
    let (Some(base), Some(own)) = (workflow, own) else {
        return own.or(workflow).cloned();
    };
    let mut priority = own.clone();
    if priority.priority_key == 0 {
        priority.priority_key = base.priority_key;
    }
    if priority.fairness_key.is_empty() {
        priority.fairness_key = base.fairness_key.clone();
    }
    if priority.fairness_weight == 0.0 {
        priority.fairness_weight = base.fairness_weight;
    }
    Some(priority)
}

/// Makes the activity dispatchable now, or as soon as its workflow is no longer paused.
pub(crate) fn dispatch(tx: &mut Transaction<'_>, home: &dyn Home, activity: &mut ActivityRecord) {
    if is_dispatch_paused(home, activity) {
        return;
    }
    debug_assert!(
        activity.started_ns == 0 && activity.task_sequence == 0,
        "an attempt is offered once"
    );
    activity.task_sequence = tx.next_task_sequence();
    let row = task(tx, home, activity);
    tx.add_task(row);
}

/// Makes the activity no longer dispatchable.
pub(crate) fn withdraw(tx: &mut Transaction<'_>, home: &dyn Home, activity: &mut ActivityRecord) {
    if activity.task_sequence != 0 {
        let row = task(tx, home, activity);
        tx.remove_task(row);
        activity.task_sequence = 0;
    }
}

/// Removes the rows that other parts of the shard see: its task, its timer, and what its attempt holds.
pub(crate) fn remove_rows(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
) {
    withdraw(tx, home, activity);
    claims::release(tx, activity);
    if activity.timer_ns != 0 {
        tx.remove_timer(timer(tx, home, activity));
        activity.timer_ns = 0;
    }
}

fn timer(tx: &Transaction<'_>, home: &dyn Home, activity: &ActivityRecord) -> TimerRow {
    tx.timer(
        home.run_id(),
        timer_row::Kind::Activity,
        activity.scheduled_event_id,
        activity.timer_ns,
    )
}

/// Whether the activity waits for its next attempt.
pub(crate) fn is_backing_off(home: &dyn Home, activity: &ActivityRecord) -> bool {
    activity.started_ns == 0 && activity.task_sequence == 0 && !is_dispatch_paused(home, activity)
}

/// Whether the activity may not be dispatched: it is paused, or its workflow is.
pub(crate) fn is_dispatch_paused(home: &dyn Home, activity: &ActivityRecord) -> bool {
    activity.pause.is_some() || home.pauses_dispatch()
}

/// When the earliest deadline is acted on, and what it means; 0 if there is none.
fn next_deadline(
    tx: &Transaction<'_>,
    home: &dyn Home,
    activity: &ActivityRecord,
) -> (i64, TimeoutType) {
    let close = deadline(activity.scheduled_ns, activity.schedule_to_close_ns);
    let candidates = if activity.started_ns == 0 {
        // A paused activity does not wait for a worker.
        let waits = if is_dispatch_paused(home, activity) {
            0
        } else {
            activity.schedule_to_start_ns
        };
        let start = deadline(activity.attempt_scheduled_ns, waits);
        [
            (start, TimeoutType::ScheduleToStart),
            (close, TimeoutType::ScheduleToClose),
            (0, TimeoutType::Unspecified),
        ]
    } else {
        // Of deadlines at one moment the first here counts: an activity whose time is up has no further attempt.
        let alive = activity.started_ns.max(activity.last_heartbeat_ns);
        let mut candidates = [
            (close, TimeoutType::ScheduleToClose),
            (
                deadline(activity.started_ns, activity.start_to_close_ns),
                TimeoutType::StartToClose,
            ),
            (
                deadline(alive, activity.heartbeat_ns),
                TimeoutType::Heartbeat,
            ),
        ];
        if !tx.has(features::LAST_DEADLINE_FIRST) {
            candidates.rotate_left(1);
        }
        candidates
    };
    let found = candidates
        .into_iter()
        .filter(|(due, _)| *due != 0)
        .min_by_key(|(due, _)| *due);
    let Some((due, kind)) = found else {
        return (0, TimeoutType::Unspecified);
    };
    if activity.started_ns == 0 {
        return (due, kind);
    }
    let late = due.max(activity.started_ns.saturating_add(ATTEMPT_TIME_MIN_NS));
    (if close == 0 { late } else { late.min(close) }, kind)
}

/// Puts the activity's timer row where it belongs.
pub(crate) fn arm(tx: &mut Transaction<'_>, home: &dyn Home, activity: &mut ActivityRecord) {
    let due = match is_backing_off(home, activity) {
        false => next_deadline(tx, home, activity).0,
        true if tx.has(features::TASKS_OBEY_OPERATORS) => least(
            activity.attempt_scheduled_ns,
            deadline(activity.scheduled_ns, activity.schedule_to_close_ns),
        ),
        true => activity.attempt_scheduled_ns,
    };
    if due == activity.timer_ns {
        return;
    }
    if activity.timer_ns != 0 {
        tx.remove_timer(timer(tx, home, activity));
    }
    activity.timer_ns = due;
    if due != 0 {
        tx.add_timer(timer(tx, home, activity));
    }
}

/// The activity's timer fired: its next attempt is due, or it only needs arming again, or a deadline has passed, which is the answer.
pub(crate) fn timer_fired(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
) -> Option<TimeoutType> {
    activity.timer_ns = 0;
    let close = deadline(activity.scheduled_ns, activity.schedule_to_close_ns);
    let over = close != 0 && close <= tx.now();
    if is_backing_off(home, activity) && !over {
        dispatch(tx, home, activity);
    } else {
        let (due, kind) = next_deadline(tx, home, activity);
        if due != 0 && due <= tx.now() {
            return Some(kind);
        }
        sometimes!(
            kind == TimeoutType::Heartbeat,
            "activity: deadline extended by a heartbeat"
        );
    }
    arm(tx, home, activity);
    None
}

/// What the start of a polled task finds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskLookup {
    Offered,
    /// The same poll has started the attempt before.
    Started,
    Gone,
}

pub(crate) fn found_by(activity: &ActivityRecord, command: &StartActivityTask) -> TaskLookup {
    let same_poll =
        !command.poll_request_id.is_empty() && activity.poll_request_id == command.poll_request_id;
    if activity.started_ns != 0 && same_poll {
        sometimes!("activity: repeated start answered again");
        return TaskLookup::Started;
    }
    if activity.started_ns == 0 && activity.task_sequence == command.task_sequence {
        TaskLookup::Offered
    } else {
        TaskLookup::Gone
    }
}

/// Starts an attempt.
pub(crate) fn start(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
    identity: &str,
    request_id: &str,
) {
    debug_assert!(
        activity.started_ns == 0,
        "two workers would have the attempt"
    );
    withdraw(tx, home, activity);
    activity.started_ns = tx.now();
    activity.is_imported = false;
    activity.identity = identity.to_string();
    activity.last_worker_identity = identity.to_string();
    activity.poll_request_id = request_id.to_string();
    arm(tx, home, activity);
}

/// Whether a token is that of the running attempt.
pub(crate) fn is_current(activity: &ActivityRecord, token: &TaskToken) -> bool {
    // Temporal's tokens have no start time.
    let is_of_start =
        activity.started_ns == token.started_ns || (activity.is_imported && token.started_ns == 0);
    let current = activity.started_ns != 0 && is_of_start && activity.attempt == token.attempt;
    sometimes!(!current, "activity: stale token refused");
    current
}

/// What every worker is told of a started attempt. Its home adds the rest.
pub(crate) fn describe_started(
    tx: &Transaction<'_>,
    home: &dyn Home,
    activity: &ActivityRecord,
) -> ApplyResult<(TaskToken, PollActivityTaskQueueResponse)> {
    debug_assert!(
        activity.started_ns != 0,
        "the worker's answer would be refused"
    );
    let token = TaskToken {
        kind: task_token::Kind::ActivityTask as i32,
        namespace_id: tx.entity.namespace_id.clone(),
        workflow_id: tx.entity.workflow_id.clone(),
        run_id: home.run_id().to_owned(),
        scheduled_event_id: activity.scheduled_event_id,
        attempt: activity.attempt,
        started_ns: activity.started_ns,
        activity_id: activity.activity_id.clone(),
        ..TaskToken::default()
    };
    let response = PollActivityTaskQueueResponse {
        workflow_namespace: tx.namespace()?.name.clone(),
        activity_type: Some(ActivityType {
            name: activity.activity_type.clone(),
        }),
        activity_id: activity.activity_id.clone(),
        header: decoded(activity.header.as_ref())?,
        input: decoded(inputs::read(tx, home.run_id(), activity)?.as_ref())?,
        heartbeat_details: activity.heartbeat_details.clone(),
        scheduled_time: time(activity.scheduled_ns),
        current_attempt_scheduled_time: time(activity.attempt_scheduled_ns),
        started_time: time(activity.started_ns),
        attempt: activity.attempt,
        schedule_to_close_timeout: duration(activity.schedule_to_close_ns),
        start_to_close_timeout: duration(activity.start_to_close_ns),
        heartbeat_timeout: duration(activity.heartbeat_ns),
        retry_policy: activity.retry_policy.clone(),
        priority: merged_priority(home.priority(), activity.priority.as_ref()),
        ..PollActivityTaskQueueResponse::default()
    };
    Ok((token, response))
}

/// A dispatchable activity's row.
pub(super) fn task(tx: &Transaction<'_>, home: &dyn Home, activity: &ActivityRecord) -> TaskRow {
    let priority = merged_priority(home.priority(), activity.priority.as_ref()).unwrap_or_default();
    TaskRow {
        kind: task_row::Kind::Activity as i32,
        namespace_id: tx.entity.namespace_id.clone(),
        task_queue: activity.task_queue.clone(),
        sequence: activity.task_sequence,
        workflow_id: tx.entity.workflow_id.clone(),
        run_id: home.run_id().to_owned(),
        scheduled_event_id: activity.scheduled_event_id,
        attempt: activity.attempt,
        created_ns: tx.context.now.as_nanos(),
        sticky: false,
        normal_queue: String::new(),
        priority: priority.priority_key,
        fairness_key: priority.fairness_key,
        fairness_weight: priority.fairness_weight,
        versioning: home.versioning(),
        permit: None,
        payload_bytes: super::inputs::large_bytes(tx, activity),
    }
}
