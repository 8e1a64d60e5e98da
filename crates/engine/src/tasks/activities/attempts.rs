//! An attempt of an activity until it ends: it is dispatched, started, and watched by one timer.
//!
//! Each activity has at most one row in the timer index, at its earliest deadline. A heartbeat does
//! not move that row. If it then fires too early, it is armed again.
//!
//! A started attempt gets at least [`ATTEMPT_TIME_MIN_NS`] before its start-to-close or heartbeat
//! timeout is enforced. Temporal's timers below a second fire up to a second late too, so a worker
//! has had time to do something before it is timed out.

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

    /// The workflow's type, for metrics. The default is Temporal's label for an activity without a workflow.
    #[allow(clippy::unnecessary_literal_bound)]
    fn workflow_type(&self) -> &str {
        "__temporal_standalone_activity__"
    }

    /// Whether none of its activities may be dispatched.
    fn pauses_dispatch(&self) -> bool {
        false
    }

    /// The priority from which its activities take the fields that they leave out.
    fn priority(&self) -> Option<&Priority> {
        None
    }

    /// Which version's workers may get its tasks.
    fn versioning(&self) -> Option<TaskVersioning> {
        None
    }
}

/// Whether an activity runs without a workflow, and so has no Scheduled event.
pub(crate) fn is_standalone(activity: &ActivityRecord) -> bool {
    activity.scheduled_event_id == 0
}

/// The priority of an activity or child: its `given` one, with unset fields taken from the
/// workflow's.
pub(crate) fn merged_priority(
    workflow: Option<&Priority>,
    given: Option<&Priority>,
) -> Option<Priority> {
    let Some(given) = given else {
        return workflow.cloned();
    };

    let mut priority = given.clone();
    if let Some(workflow) = workflow {
        if priority.priority_key == 0 {
            priority.priority_key = workflow.priority_key;
        }
        if priority.fairness_key.is_empty() {
            priority.fairness_key = workflow.fairness_key.clone();
        }
        if priority.fairness_weight == 0.0 {
            priority.fairness_weight = workflow.fairness_weight;
        }
    }
    Some(priority)
}

/// Adds the task row through which matching offers the activity to workers.
///
/// Does nothing while the activity or its workflow is paused. Unpausing dispatches it.
pub(crate) fn dispatch(tx: &mut Transaction<'_>, home: &dyn Home, activity: &mut ActivityRecord) {
    if is_dispatch_paused(home, activity) {
        return;
    }
    debug_assert!(
        activity.started_ns == 0 && activity.task_sequence == 0,
        "an attempt is offered once"
    );

    activity.task_sequence = tx.next_task_sequence();
    tx.add_task(task_row(tx, home, activity));
}

/// Removes the activity's task row, if it has one, so that it is no longer offered to workers.
pub(crate) fn withdraw(tx: &mut Transaction<'_>, home: &dyn Home, activity: &mut ActivityRecord) {
    if activity.task_sequence != 0 {
        tx.remove_task(task_row(tx, home, activity));
        activity.task_sequence = 0;
    }
}

/// Removes the activity's rows from the shard's indexes: its task, its claims and its timer.
pub(crate) fn remove_rows(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
) {
    withdraw(tx, home, activity);
    claims::release(tx, activity);
    if activity.timer_ns != 0 {
        tx.remove_timer(timer_row(tx, home, activity));
        activity.timer_ns = 0;
    }
}

/// The row of an activity's timer in the shard's timer index.
fn timer_row(tx: &Transaction<'_>, home: &dyn Home, activity: &ActivityRecord) -> TimerRow {
    tx.timer(
        home.run_id(),
        timer_row::Kind::Activity,
        activity.scheduled_event_id,
        activity.timer_ns,
    )
}

/// Whether the activity waits for the time of its next attempt: it is neither started, nor
/// dispatched, nor paused.
pub(crate) fn is_backing_off(home: &dyn Home, activity: &ActivityRecord) -> bool {
    activity.started_ns == 0 && activity.task_sequence == 0 && !is_dispatch_paused(home, activity)
}

/// Whether the activity may not be dispatched: it is paused, or its workflow is.
pub(crate) fn is_dispatch_paused(home: &dyn Home, activity: &ActivityRecord) -> bool {
    activity.pause.is_some() || home.pauses_dispatch()
}

/// A timeout of an activity, and when it expires.
#[derive(Clone, Copy)]
struct Deadline {
    /// 0 if the timeout is not set.
    due_ns: i64,
    kind: TimeoutType,
}

impl Deadline {
    fn after(start_ns: i64, timeout_ns: i64, kind: TimeoutType) -> Self {
        Self {
            due_ns: deadline(start_ns, timeout_ns),
            kind,
        }
    }
}

/// The earliest of the deadlines that are set. Of equal ones, the first wins.
fn earliest(deadlines: &[Deadline]) -> Option<Deadline> {
    deadlines
        .iter()
        .filter(|deadline| deadline.due_ns != 0)
        .min_by_key(|deadline| deadline.due_ns)
        .copied()
}

/// When the activity's schedule-to-close timeout expires, or 0 if it has none.
pub(super) fn close_deadline_ns(activity: &ActivityRecord) -> i64 {
    deadline(activity.scheduled_ns, activity.schedule_to_close_ns)
}

/// The activity's next timeout, and when it is enforced. `None` if none applies. `home` is the workflow's run or the
/// standalone run that has the activity.
fn next_deadline(
    tx: &Transaction<'_>,
    home: &dyn Home,
    activity: &ActivityRecord,
) -> Option<Deadline> {
    let schedule_to_close = Deadline {
        due_ns: close_deadline_ns(activity),
        kind: TimeoutType::ScheduleToClose,
    };

    if activity.started_ns == 0 {
        // A paused activity does not wait for a worker.
        if is_dispatch_paused(home, activity) {
            return earliest(&[schedule_to_close]);
        }
        let schedule_to_start = Deadline::after(
            activity.attempt_scheduled_ns,
            activity.schedule_to_start_ns,
            TimeoutType::ScheduleToStart,
        );
        return earliest(&[schedule_to_start, schedule_to_close]);
    }

    let start_to_close = Deadline::after(
        activity.started_ns,
        activity.start_to_close_ns,
        TimeoutType::StartToClose,
    );
    let last_alive_ns = activity.started_ns.max(activity.last_heartbeat_ns);
    let heartbeat = Deadline::after(last_alive_ns, activity.heartbeat_ns, TimeoutType::Heartbeat);

    // Schedule-to-close wins a tie, because an activity whose time is up gets no further attempt.
    let mut next = if tx.has(features::LAST_DEADLINE_FIRST) {
        earliest(&[schedule_to_close, start_to_close, heartbeat])?
    } else {
        earliest(&[start_to_close, heartbeat, schedule_to_close])?
    };

    // The attempt gets its minimum time, but never beyond the deadline of the whole activity.
    let earliest_timeout_ns = activity.started_ns.saturating_add(ATTEMPT_TIME_MIN_NS);
    next.due_ns = next.due_ns.max(earliest_timeout_ns);
    if schedule_to_close.due_ns != 0 {
        next.due_ns = next.due_ns.min(schedule_to_close.due_ns);
    }
    Some(next)
}

/// Sets the activity's timer to the end of its backoff, or else to its next timeout. Call it after any change that can
/// bring these forward. `home` is the workflow's run or the standalone run that has the activity. A due time of 0 means
/// no timer.
pub(crate) fn arm(tx: &mut Transaction<'_>, home: &dyn Home, activity: &mut ActivityRecord) {
    let due_ns = if !is_backing_off(home, activity) {
        next_deadline(tx, home, activity).map_or(0, |deadline| deadline.due_ns)
    } else if tx.has(features::TASKS_OBEY_OPERATORS) {
        // An operator may have shortened schedule-to-close, so that it expires during the backoff.
        least(activity.attempt_scheduled_ns, close_deadline_ns(activity))
    } else {
        activity.attempt_scheduled_ns
    };
    if due_ns == activity.timer_ns {
        return;
    }

    if activity.timer_ns != 0 {
        tx.remove_timer(timer_row(tx, home, activity));
    }
    activity.timer_ns = due_ns;
    if due_ns != 0 {
        tx.add_timer(timer_row(tx, home, activity));
    }
}

/// Handles the activity's timer, whose row the caller has removed.
///
/// Returns the timeout that has expired, which the caller must act on. Otherwise the timer is armed
/// again: it marked the end of a backoff, and the attempt is dispatched, or it fired too early.
pub(crate) fn timer_fired(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
) -> Option<TimeoutType> {
    activity.timer_ns = 0;

    let close_ns = close_deadline_ns(activity);
    let is_out_of_time = close_ns != 0 && close_ns <= tx.now();
    if is_backing_off(home, activity) && !is_out_of_time {
        dispatch(tx, home, activity);
    } else if let Some(deadline) = next_deadline(tx, home, activity) {
        if deadline.due_ns != 0 && deadline.due_ns <= tx.now() {
            return Some(deadline.kind);
        }
        sometimes!(
            deadline.kind == TimeoutType::Heartbeat,
            "activity: deadline extended by a heartbeat"
        );
    }

    arm(tx, home, activity);
    None
}

/// The state of the task that a poll wants to start.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TaskLookup {
    /// The task is dispatched, and may be started.
    Offered,
    /// The same poll has started the attempt before, so this is a retry of the command.
    Started,
    /// The task was withdrawn or replaced, or another poll has started it.
    Gone,
}

/// Compares the task that `command` wants to start with the activity's current state.
pub(crate) fn found_by(activity: &ActivityRecord, command: &StartActivityTask) -> TaskLookup {
    let is_same_poll =
        !command.poll_request_id.is_empty() && activity.poll_request_id == command.poll_request_id;
    if activity.started_ns != 0 && is_same_poll {
        sometimes!("activity: repeated start answered again");
        return TaskLookup::Started;
    }

    if activity.started_ns == 0 && activity.task_sequence == command.task_sequence {
        TaskLookup::Offered
    } else {
        TaskLookup::Gone
    }
}

/// Starts an attempt for the worker `identity` and its poll `request_id`: removes the task row, and
/// arms the timeouts of a running attempt. `home` is the workflow's run or the standalone run that has the activity.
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
    // The flag is only for an attempt that started at the source of a migration.
    activity.is_imported = false;
    activity.identity = identity.to_string();
    activity.last_worker_identity = identity.to_string();
    activity.poll_request_id = request_id.to_string();

    arm(tx, home, activity);
}

/// Whether a token is that of the running attempt.
pub(crate) fn is_current(activity: &ActivityRecord, token: &TaskToken) -> bool {
    // The start time tells attempts with the same number apart, as after a reset. An attempt that
    // was imported from Temporal has Temporal's token, which has no start time.
    let is_of_start =
        activity.started_ns == token.started_ns || (activity.is_imported && token.started_ns == 0);

    let is_current = activity.started_ns != 0 && is_of_start && activity.attempt == token.attempt;
    sometimes!(!is_current, "activity: stale token refused");
    is_current
}

/// The token and the poll response of a started attempt, with the fields that all activities have.
/// The activity's home, which is its workflow's run or its standalone run, adds the rest.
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

/// The row of an activity in the shard's task index.
pub(super) fn task_row(
    tx: &Transaction<'_>,
    home: &dyn Home,
    activity: &ActivityRecord,
) -> TaskRow {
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
        payload_bytes: inputs::large_bytes(tx, activity),
    }
}
