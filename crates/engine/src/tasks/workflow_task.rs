//! The workflow task of a run: how it is scheduled, started, failed and timed out. A run has at
//! most one pending task. Its completion is in `commands`.
//!
//! Attempt 1 is *normal*: its Scheduled and Started events are in history before a worker sees it.
//! Later attempts are *transient*: their event ids are only *foreseen*, and the events are written
//! when the task completes. If another event arrives before a transient task starts, the task
//! becomes a normal one. For the third kind, see [`speculative`].
//!
//! (Rules: docs/internals/temporal-semantics.md, "Workflow tasks".)

use mainstay_api::camel;
use mainstay_api::log::{self, Reply, TaskToken, WorkflowTaskStarted, reply, task_token};
use mainstay_api::record::{
    QueueTarget, RunRecord, TaskRow, TimerRow, WorkflowTaskRecord, task_row, timer_row,
};
use mainstay_api::temporal::common::v1::{WorkerVersionStamp, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    TaskQueueKind, TimeoutType, VersioningBehavior, WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::history::v1::{
    WorkflowTaskFailedEventAttributes, WorkflowTaskScheduledEventAttributes,
    WorkflowTaskStartedEventAttributes, WorkflowTaskTimedOutEventAttributes,
};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::PollWorkflowTaskQueueResponse;
use mainstay_base::limits;
use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use mainstay_base::{Limits, features, sometimes};
use prost::Message;

use crate::state::convert::{duration, or_default, time};
use crate::state::event::HISTORY_SERVICE;
use crate::state::event::{Attributes, NewEvent};
use crate::state::run::Run;
use crate::state::run_timers::end_backoff;
use crate::state::run_version;
use crate::state::search_attributes::Problem;
use crate::state::store::EntityKey;
use crate::state::suggest;
use crate::state::transaction::Transaction;
use crate::state::{search_attributes, updates};
use crate::tasks::{measured, speculative, worker_build};
use crate::{ApplyResult, Error, Note, empty, reply_of};

/// Above this size of history, a task row says about how many bytes its worker will get. It must
/// never change, since rows depend on it.
const LARGE_HISTORY_BYTES: u64 = 64 << 10;

/// After this many consecutive failures, a run's search attributes report the problem.
const FAILURES_TO_REPORT: i32 = 5;

/// From this attempt on, a task's timeout grows. Failing tasks have no other backoff.
const GROWING_FROM_ATTEMPT: i32 = 4;
/// The first and the largest addition to the timeout, in nanoseconds.
const GROWTH_FIRST: i64 = 5 * SECOND;
const GROWTH_MAX: i64 = 600 * SECOND;
/// This many doublings reach [`GROWTH_MAX`]. More could overflow.
const DOUBLINGS_MAX: u32 = 10;

const _: () = assert!(
    GROWTH_FIRST << DOUBLINGS_MAX >= GROWTH_MAX,
    "the time-out stops growing below its maximum"
);

/// A normal task queue as events show it.
pub(crate) fn normal_queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue {
        name: name.to_string(),
        kind: TaskQueueKind::Normal as i32,
        normal_name: String::new(),
    })
}

/// Schedules a workflow task, because the run has a new event for its worker.
///
/// Does nothing if a task is pending, the run has closed, or its first task is still delayed.
pub(crate) fn wake(tx: &mut Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    let is_first_task_delayed = run.record.first_task_backoff || run.record.awaits_parent;
    if run.record.workflow_task.is_some() || is_first_task_delayed || !run.is_open() {
        return Ok(());
    }

    if run.is_paused() {
        // No worker has a task, so the buffered events can be written. The next task is scheduled
        // when the run is unpaused.
        run.flush_buffer(tx)?;
        return Ok(());
    }
    schedule(tx, run, 0)
}

/// Ends the pending task of a run that is being paused, unless a worker has started it. Unpausing
/// schedules a new one. Temporal was recorded to do the same.
pub(crate) fn end_unstarted(tx: &mut Transaction<'_>, run: &mut Run) {
    if run.task_started() {
        return;
    }
    let Some(task) = take(tx, run) else {
        return;
    };
    sometimes!("workflow task: withdrawn by a pause");

    // A transient or speculative task has no Scheduled event to which a Failed event could refer.
    if task.attempt == 1 && task.speculative_id == 0 {
        let attributes = WorkflowTaskFailedEventAttributes {
            scheduled_event_id: task.scheduled_event_id,
            cause: Cause::WorkflowPauseRequestedBeforeTaskStarted as i32,
            identity: HISTORY_SERVICE.into(),
            ..WorkflowTaskFailedEventAttributes::default()
        };
        run.write(
            tx,
            Attributes::WorkflowTaskFailedEventAttributes(attributes),
        );
    }

    clear_sticky(run);
    run.record.next_task_attempt = 1;
}

/// Schedules a workflow task and dispatches it. No task may be pending.
///
/// If the task continues a streak of heartbeats, `streak_start_ns` is when the streak's first task
/// was scheduled. Otherwise it is 0.
pub(crate) fn schedule(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    streak_start_ns: i64,
) -> ApplyResult<()> {
    schedule_undispatched(tx, run, streak_start_ns)?;
    dispatch(tx, run);
    Ok(())
}

/// Like [`schedule`], but adds no task row. The caller must start or dispatch the task in the same
/// transition.
///
/// If the task continues a streak of heartbeats, `streak_start_ns` is when that began. Otherwise it is 0.
pub(crate) fn schedule_undispatched(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    streak_start_ns: i64,
) -> ApplyResult<()> {
    debug_assert!(
        run.record.workflow_task.is_none(),
        "a run has at most one workflow task"
    );

    // A task with new events is no retry of the failed one, so its attempts count from 1 again.
    let has_new_events = run.flush_buffer(tx)?;
    if has_new_events && run.record.next_task_attempt > 1 {
        run.record.next_task_attempt = 1;
    }

    let attempt = run.record.next_task_attempt.max(1);
    let mut task = new_task(&run.record, tx.now(), attempt);
    if streak_start_ns != 0 {
        task.original_scheduled_ns = streak_start_ns;
    }

    task.scheduled_event_id = if attempt == 1 {
        let event = scheduled_event(&run.record, &task);
        run.write(tx, event)
    } else {
        // A retry is transient: its Scheduled event is written only when it completes, and is expected to get this id.
        run.record.next_event_id
    };
    run.record.workflow_task = Some(task);
    Ok(())
}

/// The record of a task that is scheduled at `now`. The caller sets its Scheduled event id.
pub(crate) fn new_task(record: &RunRecord, now: i64, attempt: i32) -> WorkflowTaskRecord {
    debug_assert!(
        attempt > 0,
        "the first attempt is 1: its events are written, those of later ones foreseen"
    );

    WorkflowTaskRecord {
        attempt,
        scheduled_ns: now,
        original_scheduled_ns: now,
        timeout_ns: task_timeout(record, attempt),
        task_queue: queue_of_next(record).to_string(),
        sticky: !record.sticky_queue.is_empty(),
        ..WorkflowTaskRecord::default()
    }
}

/// The queue that a workflow task goes to if it is scheduled now.
pub(crate) fn queue_of_next(record: &RunRecord) -> &str {
    if record.sticky_queue.is_empty() {
        &record.task_queue
    } else {
        &record.sticky_queue
    }
}

/// The start-to-close timeout of an attempt: the run's setting, plus an exponentially growing
/// addition after repeated failures.
fn task_timeout(record: &RunRecord, attempt: i32) -> i64 {
    if attempt < GROWING_FROM_ATTEMPT {
        return record.task_timeout_ns;
    }
    sometimes!("workflow task: time-out grows after repeated failures");

    let doublings = u32::try_from(attempt - GROWING_FROM_ATTEMPT)
        .unwrap_or(0)
        .min(DOUBLINGS_MAX);
    let growth_ns = (GROWTH_FIRST << doublings).min(GROWTH_MAX);
    record.task_timeout_ns.saturating_add(growth_ns)
}

/// The Scheduled event of a task. It shows the run's task timeout without the growth of retries.
pub(crate) fn scheduled_event(record: &RunRecord, task: &WorkflowTaskRecord) -> NewEvent {
    let queue = if task.sticky {
        Some(TaskQueue {
            name: task.task_queue.clone(),
            kind: TaskQueueKind::Sticky as i32,
            normal_name: record.task_queue.clone(),
        })
    } else {
        normal_queue(&record.task_queue)
    };

    NewEvent::from(Attributes::WorkflowTaskScheduledEventAttributes(
        WorkflowTaskScheduledEventAttributes {
            task_queue: queue,
            start_to_close_timeout: duration(record.task_timeout_ns),
            attempt: task.attempt,
        },
    ))
}

/// The Started event of a task. `worker` is the build of its worker, if that is known.
pub(crate) fn started_event(
    task: &WorkflowTaskRecord,
    worker: Option<WorkerVersionStamp>,
) -> NewEvent {
    #[allow(deprecated)]
    let attributes = WorkflowTaskStartedEventAttributes {
        scheduled_event_id: task.scheduled_event_id,
        identity: task.identity.clone(),
        request_id: task.poll_request_id.clone(),
        suggest_continue_as_new: !task.suggest_reasons.is_empty(),
        suggest_continue_as_new_reasons: task.suggest_reasons.clone(),
        history_size_bytes: task.history_size_bytes,
        worker_version: worker,
        target_worker_deployment_version_changed: task.target_changed,
        ..WorkflowTaskStartedEventAttributes::default()
    };
    NewEvent::from(Attributes::WorkflowTaskStartedEventAttributes(attributes))
}

/// Adds the task row through which matching offers the pending task to workers. A sticky task also
/// gets its schedule-to-start timer.
pub(crate) fn dispatch(tx: &mut Transaction<'_>, run: &mut Run) {
    let sequence = tx.next_task_sequence();
    let sticky_timeout_ns = run.record.sticky_timeout_ns;
    let Some(task) = run.record.workflow_task.as_mut() else {
        return;
    };
    debug_assert!(
        task.started_event_id == 0,
        "a second worker would get the task"
    );

    task.task_sequence = sequence;
    let needs_timer = task.sticky && sticky_timeout_ns > 0;
    if needs_timer {
        task.timer_ns = tx.now().saturating_add(sticky_timeout_ns);
    }

    let task = task.clone();
    tx.add_task(task_row(tx, run, &task));
    if needs_timer {
        tx.add_timer(timer_row(tx, run, &task));
    }
}

/// The row of a workflow task in the shard's task index.
fn task_row(tx: &Transaction<'_>, run: &Run, task: &WorkflowTaskRecord) -> TaskRow {
    // The worker gets the first page of history, which is little more than one payload. With a
    // sticky task it gets only the newest events.
    let history_bytes = run.record.history_size_bytes.unsigned_abs();
    let page_bytes = history_bytes.min(tx.context.limits.blob_size);
    let is_large = page_bytes > LARGE_HISTORY_BYTES && !task.sticky && tx.has(features::PACED_WORK);

    let priority = or_default(&run.record.priority);
    TaskRow {
        payload_bytes: if is_large { page_bytes as u32 } else { 0 },
        permit: None,
        kind: task_row::Kind::Workflow as i32,
        namespace_id: tx.entity.namespace_id.clone(),
        task_queue: task.task_queue.clone(),
        sequence: task.task_sequence,
        workflow_id: tx.entity.workflow_id.clone(),
        run_id: run.record.run_id.clone(),
        scheduled_event_id: task.scheduled_event_id,
        attempt: task.attempt,
        created_ns: tx.context.now.as_nanos(),
        sticky: task.sticky,
        normal_queue: if task.sticky {
            run.record.task_queue.clone()
        } else {
            String::new()
        },
        priority: priority.priority_key,
        fairness_key: priority.fairness_key.clone(),
        fairness_weight: priority.fairness_weight,
        versioning: run_version::of_tasks(&run.record),
    }
}

/// The row of a workflow task's timeout in the shard's timer index.
fn timer_row(tx: &Transaction<'_>, run: &Run, task: &WorkflowTaskRecord) -> TimerRow {
    TimerRow {
        due_ns: task.timer_ns,
        namespace_id: tx.entity.namespace_id.clone(),
        workflow_id: tx.entity.workflow_id.clone(),
        run_id: run.record.run_id.clone(),
        kind: timer_row::Kind::WorkflowTask as i32,
        id: task.scheduled_event_id,
    }
}

/// Removes the task and timer rows of the pending task, when its run closes. The task stays in the
/// run's record.
pub(crate) fn withdraw(tx: &mut Transaction<'_>, run: &mut Run) {
    if let Some(task) = run.record.workflow_task.take() {
        remove_rows(tx, run, &task);
        run.record.workflow_task = Some(task);
    }
}

/// Takes the pending task out of the run, and removes its task and timer rows. That also ends the
/// run's second attempt to close, if this was one.
pub(crate) fn take(tx: &mut Transaction<'_>, run: &mut Run) -> Option<WorkflowTaskRecord> {
    let task = run.record.workflow_task.take()?;
    remove_rows(tx, run, &task);
    run.record.close_attempted = false;
    Some(task)
}

/// Removes those of a task's index rows that exist.
fn remove_rows(tx: &mut Transaction<'_>, run: &Run, task: &WorkflowTaskRecord) {
    if task.task_sequence != 0 && task.started_event_id == 0 {
        tx.remove_task(task_row(tx, run, task));
    }
    if task.timer_ns != 0 {
        tx.remove_timer(timer_row(tx, run, task));
    }
}

/// The worker that starts a workflow task.
pub(crate) struct Starter<'a> {
    pub(crate) identity: &'a str,
    /// The id of the poll, by which a retry of the start is recognised.
    pub(crate) request_id: &'a str,
    /// Whether the worker has the workflow cached, so that it is sent only new events.
    pub(crate) sticky: bool,
    /// The worker's build.
    pub(crate) worker: Option<WorkerVersionStamp>,
    /// Where the run's task queue sends new workflows of its id, if that is known.
    pub(crate) target: Option<&'a QueueTarget>,
}

/// The error for a workflow task that has ended, or never existed.
fn gone() -> Error {
    Error::not_found("Workflow task not found.")
}

/// Whether a request was refused because its workflow task is no longer current. The run may still
/// be open.
#[must_use]
pub fn is_gone(refusal: &Error) -> bool {
    *refusal == gone()
}

/// Starts the pending task for the poll that matching has paired with the task's row.
///
/// A repetition with the same poll request id gets the same started task.
pub(crate) fn start_polled(
    tx: &mut Transaction<'_>,
    command: &log::StartWorkflowTask,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &command.run_id)?;
    let task = run.record.workflow_task.as_ref().ok_or_else(gone)?;
    let poll = or_default(&command.poll);
    let queue = or_default(&poll.task_queue);
    let polls_sticky_queue = queue.kind() == TaskQueueKind::Sticky;

    if task.started_event_id != 0 {
        let is_same_poll =
            !command.poll_request_id.is_empty() && task.poll_request_id == command.poll_request_id;
        if !is_same_poll {
            return Err(gone().into());
        }
        sometimes!("workflow task: repeated start answered again");
        let started = describe_started(tx, &run, polls_sticky_queue);
        return Ok(reply_of(reply::Reply::WorkflowTaskStarted(started)));
    }
    // The row that was matched is stale if the task has been dispatched again or replaced since.
    if task.task_sequence != command.task_sequence {
        return Err(gone().into());
    }

    // A poll on a sticky queue that the run no longer names is refused. But a refused task is
    // dropped from its queue, and only its timer schedules another. So a task without a timer is
    // started all the same, with the whole history.
    let is_stale_poll = polls_sticky_queue && run.record.sticky_queue != queue.name;
    let must_start = task.timer_ns == 0 && tx.has(features::STALE_STICKY_POLLS);
    if is_stale_poll && !must_start {
        return Err(gone().into());
    }
    let is_sticky = polls_sticky_queue && !is_stale_poll;

    // A worker of another version moves the run there, unless the run is pinned.
    let worker_version = run_version::of_worker(poll.deployment_options.as_ref());
    let (behavior, current_version) = run_version::of(&run.record);
    let changes_version =
        tx.has(features::WORKFLOW_VERSIONS) && current_version != worker_version.as_ref();
    if changes_version && behavior == VersioningBehavior::Pinned {
        return Err(gone().into());
    }

    if !is_sticky {
        clear_sticky(&mut run);
    }
    let starter = Starter {
        identity: &poll.identity,
        request_id: &command.poll_request_id,
        sticky: is_sticky,
        worker: worker_build::of_poll(&poll),
        target: command.target.as_ref(),
    };
    let started = start(tx, &mut run, &starter)?;
    measured::workflow_task_started(tx, &run.record, is_sticky);

    if changes_version {
        run_version::begin_transition(&mut run, worker_version, command.target.as_ref());
        clear_sticky(&mut run);
    }
    run.save(tx);
    Ok(reply_of(reply::Reply::WorkflowTaskStarted(started)))
}

/// Starts the pending task, arms its start-to-close timeout, and returns what its worker is sent.
///
/// A first attempt is *normal*, and its Started event is written. A retry is *transient*: the ids of its events are
/// only foreseen, and the events are written when it completes.
pub(crate) fn start(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    starter: &Starter<'_>,
) -> ApplyResult<WorkflowTaskStarted> {
    let Some(mut task) = run.record.workflow_task.take() else {
        return Err(gone().into());
    };
    debug_assert!(
        task.started_event_id == 0,
        "two workers would have the task"
    );
    remove_rows(tx, run, &task);

    // If another event has taken the id that a transient task foresaw, the task becomes normal.
    if task.attempt > 1 && task.scheduled_event_id != run.record.next_event_id {
        sometimes!("workflow task: transient task made normal by new events");
        task.attempt = 1;
        task.scheduled_event_id = run.write(tx, scheduled_event(&run.record, &task));
        run.record.next_task_attempt = 1;
    }

    // A pinned run is notified if its task queue now routes new workflows to another version.
    if let Some(versioning) = run.record.versioning.as_mut() {
        run_version::observe_target(versioning, starter.target);
        task.target_changed = run_version::is_target_changed(versioning);
    }
    let limits = &tx.context.limits;
    record_start(&run.record, &mut task, starter, tx.now(), limits);
    // The worker now sees any updates that a reset has reapplied.
    updates::mark_seen(run);

    if task.attempt == 1 {
        task.started_event_id = run.write(tx, started_event(&task, starter.worker.clone()));
        // A row of history ends with a Started event, so that a reset can cut the history there.
        run.end_batch();
    } else {
        task.started_event_id = task.scheduled_event_id + 1;
    }

    run.record.workflow_task = Some(task);
    arm_started(tx, run);
    Ok(describe_started(tx, run, starter.sticky))
}

/// Stores in a task what its Started event shows: the worker, the time, the size of history, and
/// any suggestion to continue as new. The task no longer has a task row.
pub(crate) fn record_start(
    record: &RunRecord,
    task: &mut WorkflowTaskRecord,
    starter: &Starter<'_>,
    now: i64,
    limits: &Limits,
) {
    task.task_sequence = 0;
    task.started_ns = now;
    task.identity = starter.identity.to_string();
    task.poll_request_id = starter.request_id.to_string();
    task.history_size_bytes = record.history_size_bytes;
    task.suggest_reasons = suggest::reasons(limits, record);
}

/// Arms the start-to-close timeout of the run's started task.
pub(crate) fn arm_started(tx: &mut Transaction<'_>, run: &mut Run) {
    let Some(task) = run.record.workflow_task.as_mut() else {
        return;
    };
    debug_assert!(
        task.started_event_id != 0,
        "a task that nobody has would count as not answered in time"
    );

    // As in Temporal, a worker gets a second however short the timeout is.
    let timeout_min_ns = if tx.has(features::FAITHFUL_TIMEOUTS) {
        limits::ATTEMPT_TIME_MIN_NS
    } else {
        0
    };
    let timeout_ns = task.timeout_ns.max(timeout_min_ns);
    task.timer_ns = task.started_ns.saturating_add(timeout_ns);

    let task = task.clone();
    tx.add_timer(timer_row(tx, run, &task));
}

/// [`describe_task`] for the run's pending task, which must be started.
pub(crate) fn describe_started(
    tx: &Transaction<'_>,
    run: &Run,
    sticky: bool,
) -> WorkflowTaskStarted {
    debug_assert!(run.task_started(), "the worker's answer would be refused");
    describe_task(
        &tx.entity,
        &run.record,
        &or_default(&run.record.workflow_task),
        sticky,
    )
}

/// What the worker of a started task is sent: the token, the poll response without its history, and
/// the range of events that the node must read for it.
///
/// A `sticky` worker has the workflow cached, and gets only the events since its last task.
pub(crate) fn describe_task(
    entity: &EntityKey,
    record: &RunRecord,
    task: &WorkflowTaskRecord,
    sticky: bool,
) -> WorkflowTaskStarted {
    let previous_started_event_id = record.last_completed_started_event_id;
    let response = PollWorkflowTaskQueueResponse {
        workflow_execution: Some(WorkflowExecution {
            workflow_id: entity.workflow_id.clone(),
            run_id: record.run_id.clone(),
        }),
        workflow_type: Some(WorkflowType {
            name: record.workflow_type.clone(),
        }),
        previous_started_event_id,
        started_event_id: task.started_event_id,
        attempt: task.attempt,
        workflow_execution_task_queue: normal_queue(&record.task_queue),
        scheduled_time: time(task.scheduled_ns),
        started_time: time(task.started_ns),
        ..PollWorkflowTaskQueueResponse::default()
    };

    let first_event_id = if sticky {
        previous_started_event_id + 1
    } else {
        1
    };
    // The events of a transient or speculative task are not in history yet, and come in `unwritten_events`.
    let next_event_id = if is_written(task) {
        task.started_event_id + 1
    } else {
        record.next_event_id
    };

    WorkflowTaskStarted {
        token: Some(token(entity, record, task)),
        response: Some(Box::new(response)),
        first_event_id,
        next_event_id,
        unwritten_events: unwritten_events(record, task),
    }
}

/// Whether a task's events are in history: those of a transient or speculative one are not.
fn is_written(task: &WorkflowTaskRecord) -> bool {
    task.attempt <= 1 && task.speculative_id == 0
}

/// The encoded events of a pending transient or speculative task, for a client that reads the
/// history: the Scheduled event, and the Started event if it has started. They lack the worker's
/// identity. Empty for a normal task and for a closed run.
pub fn unwritten(record: &RunRecord) -> Vec<bytes::Bytes> {
    if record.close_ns != 0 {
        return Vec::new();
    }
    let Some(task) = &record.workflow_task else {
        return Vec::new();
    };
    // If another event has taken the foreseen id, the task becomes normal when it starts. Until then
    // there is nothing to show.
    if task.scheduled_event_id != record.next_event_id {
        return Vec::new();
    }

    let anonymous_task = WorkflowTaskRecord {
        identity: String::new(),
        ..task.clone()
    };
    unwritten_events(record, &anonymous_task)
}

/// Encodes the foreseen events of a transient or speculative task. Empty for a normal one.
fn unwritten_events(record: &RunRecord, task: &WorkflowTaskRecord) -> Vec<bytes::Bytes> {
    if is_written(task) {
        return Vec::new();
    }

    let scheduled =
        scheduled_event(record, task).into_event(task.scheduled_event_id, task.scheduled_ns, 0);
    let mut events = vec![scheduled.encode_to_vec().into()];
    if task.started_event_id != 0 {
        let started =
            started_event(task, None).into_event(task.started_event_id, task.started_ns, 0);
        events.push(started.encode_to_vec().into());
    }
    events
}

/// The token with which the worker completes or fails a started task; see [`check_token`].
fn token(entity: &EntityKey, record: &RunRecord, task: &WorkflowTaskRecord) -> TaskToken {
    TaskToken {
        kind: task_token::Kind::WorkflowTask as i32,
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: record.run_id.clone(),
        scheduled_event_id: task.scheduled_event_id,
        started_event_id: task.started_event_id,
        attempt: task.attempt,
        started_ns: task.started_ns,
        ..TaskToken::default()
    }
}

/// Refuses a token unless it is that of the task which is started now, in an open run.
pub(crate) fn check_token(run: &Run, token: &TaskToken) -> ApplyResult<()> {
    let Some(task) = &run.record.workflow_task else {
        return Err(gone().into());
    };

    // Event ids alone do not identify a task, because unwritten tasks foresee the same ones.
    let is_same_task = task.scheduled_event_id == token.scheduled_event_id
        && task.started_event_id == token.started_event_id
        && task.attempt == token.attempt
        && task.started_ns == token.started_ns;
    if !run.is_open() || task.started_event_id == 0 || !is_same_task {
        return Err(gone().into());
    }
    Ok(())
}

/// Writes the Scheduled and Started events of a started transient or speculative task, which the
/// caller has taken out of the run. Does nothing for a normal task.
///
/// The events get the times that the worker was shown, since a replay must see the same times.
pub(crate) fn write_start(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    task: &mut WorkflowTaskRecord,
    identity: &str,
    worker: Option<WorkerVersionStamp>,
) {
    if is_written(task) {
        return;
    }

    // A speculative task started without changing the run, so the target version that it saw is applied now.
    if task.speculative_id != 0
        && let Some(versioning) = run.record.versioning.as_mut()
    {
        run_version::observe_target(versioning, task.target.take().as_ref());
    }
    sometimes!(
        task.speculative_id == 0,
        "workflow task: transient task written at its end"
    );

    task.identity = identity.to_string();
    task.scheduled_event_id =
        run.write_foreseen(tx, scheduled_event(&run.record, task), task.scheduled_ns);
    task.started_event_id = run.write_foreseen(tx, started_event(task, worker), task.started_ns);
    debug_assert_eq!(
        task.started_event_id,
        task.scheduled_event_id + 1,
        "the worker was shown other ids"
    );
    run.end_batch();

    // The task is no longer speculative, and no later command can bring it back as such.
    speculative::end(run, task);
    // An update does not wait for a delayed start, so its task ends the delay.
    end_backoff(tx, run);
}

/// Clears the sticky queue, and dispatches the pending task again on the normal queue, for workers
/// of the run's current version. A started task stays with its worker.
pub(crate) fn reroute(tx: &mut Transaction<'_>, run: &mut Run) {
    clear_sticky(run);
    let Some(mut task) = take_dispatched(tx, run) else {
        return;
    };

    task.sticky = false;
    task.task_queue.clone_from(&run.record.task_queue);
    run.record.workflow_task = Some(task);
    dispatch(tx, run);
}

/// Dispatches the pending task again on the same queue, with the run's current priority. A started
/// task stays with its worker.
pub(crate) fn requeue(tx: &mut Transaction<'_>, run: &mut Run) {
    let Some(task) = take_dispatched(tx, run) else {
        return;
    };
    run.record.workflow_task = Some(task);
    dispatch(tx, run);
}

/// Takes the pending task out of the run and removes its rows, if it is waiting in a task queue.
fn take_dispatched(tx: &mut Transaction<'_>, run: &mut Run) -> Option<WorkflowTaskRecord> {
    let mut task = run
        .record
        .workflow_task
        .take_if(|task| task.started_event_id == 0 && task.task_sequence != 0)?;

    remove_rows(tx, run, &task);
    task.timer_ns = 0;
    Some(task)
}

/// Sends the run's future tasks to its normal queue. A pending task stays where it is.
pub(crate) fn clear_sticky(run: &mut Run) {
    run.record.sticky_queue.clear();
    run.record.sticky_timeout_ns = 0;
}

/// The failure of a started task, as its Failed event shows it.
pub(crate) struct TaskFailure {
    pub(crate) cause: Cause,
    pub(crate) failure: Option<Failure>,
    pub(crate) identity: String,
}

/// Fails the started task. Only a first attempt writes a Failed event, and later ones are just
/// counted. If the run has a sticky queue, that is cleared and the failure is not counted. The caller schedules the
/// next task.
pub(crate) fn fail(tx: &mut Transaction<'_>, run: &mut Run, failure: TaskFailure) {
    debug_assert!(
        run.task_started(),
        "history would tell of a failure where no worker had the task"
    );
    let Some(mut task) = take(tx, run) else {
        return;
    };

    if task.attempt == 1 {
        // A speculative task has no events yet. `None` says that they name no build of the worker.
        write_start(tx, run, &mut task, &failure.identity, None);

        let attributes = WorkflowTaskFailedEventAttributes {
            scheduled_event_id: task.scheduled_event_id,
            started_event_id: task.started_event_id,
            cause: failure.cause as i32,
            failure: failure.failure,
            identity: failure.identity,
            ..WorkflowTaskFailedEventAttributes::default()
        };
        run.write(
            tx,
            Attributes::WorkflowTaskFailedEventAttributes(attributes),
        );
        run.record.set_last_task_failure(failure.cause);
    }

    count_failure(tx, run, &task);
}

/// Counts a started task that has failed or timed out, and sets the attempt of the next one.
///
/// A failure does not count if the run has a sticky queue. The next task is then a first attempt on
/// the normal queue.
fn count_failure(tx: &Transaction<'_>, run: &mut Run, task: &WorkflowTaskRecord) {
    if run.record.sticky_queue.is_empty() {
        run.record.failed_tasks = run.record.failed_tasks.saturating_add(1);
        run.record.next_task_attempt = task.attempt.saturating_add(1);
    } else {
        clear_sticky(run);
        run.record.next_task_attempt = 1;
    }
    report(tx, run);
}

/// Sets the search attribute `TemporalReportedProblems` if the run's tasks keep failing. It names
/// the last failure that has an event in history.
pub(crate) fn report(tx: &Transaction<'_>, run: &mut Run) {
    if run.record.failed_tasks < FAILURES_TO_REPORT {
        return;
    }

    let problem = match run.record.last_task_failure() {
        // A timeout is stored as a failure without a cause.
        Cause::Unspecified => Problem {
            category: "WorkflowTaskTimedOut",
            cause: "WorkflowTaskTimedOutCauseStartToClose".to_string(),
        },
        cause => Problem {
            category: "WorkflowTaskFailed",
            cause: camel(cause.as_str_name()),
        },
    };
    search_attributes::set_problems(tx, run, Some(problem));
}

/// Handles the timer of a workflow task: its sticky worker did not poll, or its worker did not
/// answer in time.
///
/// Returns whether the task timed out, so that the caller must schedule another. A stale timer is
/// ignored.
pub(crate) fn time_out(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    row: &TimerRow,
) -> ApplyResult<bool> {
    let pending = run.record.workflow_task.as_ref();
    let is_current_timer = pending
        .is_some_and(|task| task.timer_ns == row.due_ns && task.scheduled_event_id == row.id);
    if !is_current_timer {
        return Ok(false);
    }
    let Some(task) = take(tx, run) else {
        return Ok(false);
    };

    let was_started = task.started_event_id != 0;
    sometimes!(was_started, "workflow task: start-to-close time-out");
    sometimes!(
        !was_started,
        "workflow task: sticky schedule-to-start time-out"
    );
    end_timed_out(tx, run, &task);
    Ok(true)
}

/// Records the timeout of a task that the caller has taken out of the run.
///
/// If a worker had started the task, that counts as a failure. Otherwise only the sticky queue is
/// cleared.
pub(crate) fn end_timed_out(tx: &mut Transaction<'_>, run: &mut Run, task: &WorkflowTaskRecord) {
    let was_started = task.started_event_id != 0;
    let kind = if was_started {
        TimeoutType::StartToClose
    } else {
        TimeoutType::ScheduleToStart
    };

    tx.notes.push(Note::WorkflowTaskTimedOut {
        namespace_id: tx.entity.namespace_id.clone(),
        kind,
    });
    write_time_out(tx, run, task, kind);

    if was_started {
        count_failure(tx, run, task);
    } else {
        clear_sticky(run);
    }
}

/// Writes the TimedOut event of a task, unless the task is transient: a retry, which has no events in history.
pub(crate) fn write_time_out(
    tx: &Transaction<'_>,
    run: &mut Run,
    task: &WorkflowTaskRecord,
    kind: TimeoutType,
) {
    if task.attempt > 1 {
        return;
    }

    let attributes = WorkflowTaskTimedOutEventAttributes {
        scheduled_event_id: task.scheduled_event_id,
        started_event_id: task.started_event_id,
        timeout_type: kind as i32,
    };
    run.write(
        tx,
        Attributes::WorkflowTaskTimedOutEventAttributes(attributes),
    );

    // A timeout is stored as a failure without a cause.
    if kind == TimeoutType::StartToClose {
        run.record.set_last_task_failure(Cause::Unspecified);
    }
}

/// Handles ResetStickyTaskQueue, which a worker calls when it has evicted the workflow from its
/// cache. The run's next task goes to the normal queue.
pub(crate) fn reset_sticky(
    tx: &mut Transaction<'_>,
    command: &log::ResetStickyTaskQueue,
) -> ApplyResult<Reply> {
    let mut run = Run::load_open(tx, &command.run_id)?;
    clear_sticky(&mut run);
    run.save(tx);
    Ok(empty())
}
