//! The tasks that a worker gets for one recorded run. A query alone would miss a command that new code adds at the end of an open run.

use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{ContinueAsNewInitiator, EventType as E};
use mainstay_api::temporal::history::v1::{
    HistoryEvent, WorkflowTaskScheduledEventAttributes, WorkflowTaskStartedEventAttributes,
    history_event::Attributes as A,
};
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::workflowservice::v1::PollWorkflowTaskQueueResponse as Task;
use mainstay_histories::{CompletedTask, History};
use prost::Message;

use super::Run;

/// The request id of a task that a worker got in the response to its completion of the previous one.
const INLINE: &str = "request-from-RespondWorkflowTaskCompleted";

/// How Go's SDK fails a workflow under its policy `FailWorkflow`.
const FAILED_BY_PANIC: &str = "Workflow failed on panic";

/// A task with the first `events` events of a run. `replayed` is the id of the Started event of the last task that the
/// worker is to replay.
fn task(run: &Run, events: usize, replayed: usize) -> Task {
    let time = run
        .history
        .events()
        .get(events - 1)
        .and_then(|event| event.event_time);

    Task {
        workflow_execution: Some(WorkflowExecution::clone(&run.execution)),
        workflow_type: run.history.started().workflow_type.clone(),
        workflow_execution_task_queue: run.history.started().task_queue.clone(),
        previous_started_event_id: replayed as i64,
        attempt: 1,
        history: Some(RawHistory {
            events: run.history.encoded()[..events].to_vec(),
        }),
        scheduled_time: time,
        started_time: time,
        ..Task::default()
    }
}

/// A query with the history up to the commands of a task. Later events would make the worker run code that is no replay.
pub(super) fn query(run: &Run, after: CompletedTask, query: WorkflowQuery) -> Task {
    Task {
        query: Some(query),
        ..task(run, after.last, after.started)
    }
}

/// Whether a local activity may still have been running when a task completed. Unchanged code would run it in the next one.
fn may_have_local_activity(history: &History, task: CompletedTask) -> bool {
    let later = &history.events()[task.last..];
    let next_started = later.iter().find_map(|event| match &event.attributes {
        Some(A::WorkflowTaskStartedEventAttributes(a)) => Some(a),
        _ => None,
    });

    // A worker whose local activity outlasts a task forces the next task at once.
    let is_forced = history.kind(task.last + 1) == E::WorkflowTaskScheduled
        || next_started.is_some_and(|started| started.request_id == INLINE);

    let has_ended_without_marker = later
        .iter()
        .all(|event| event.event_type() != E::MarkerRecorded)
        && has_closed_itself(history);
    is_forced && !has_ended_without_marker
}

/// Whether the run was closed by a command of its own code, and not by a timeout or a termination.
fn has_closed_itself(history: &History) -> bool {
    let last = history.events().len();
    history.ends_run(last) && History::is_of_command(history.kind(last))
}

/// The last task after which the code had nothing to do but wait.
pub(super) fn last_waiting(history: &History, tasks: &[CompletedTask]) -> Option<CompletedTask> {
    tasks
        .iter()
        .rev()
        .copied()
        .find(|task| !history.ends_run(task.last) && !may_have_local_activity(history, *task))
}

/// Builds a workflow task that follows the task `after`, with no new events and no time passed. Code that fits the
/// history answers it with no command.
pub(super) fn idle_task(run: &Run, after: CompletedTask) -> Task {
    // `started`, `completed` and `last` are event ids: of the task's start, of its completion, and of the last event
    // that it wrote. So `last` equals `completed` if it had no commands.
    let mut idle = task(run, after.last, after.started);

    // SDKs on Temporal's Rust core merge a task without commands with one that follows at once, as after a heartbeat of
    // a local activity. They would then execute `after` instead of replaying it, and take the new branch of a patch. An
    // event that they ignore keeps the two tasks apart.
    let separator = (after.last == after.completed).then(|| {
        (
            E::WorkflowExecutionOptionsUpdated,
            A::WorkflowExecutionOptionsUpdatedEventAttributes(Default::default()),
        )
    });

    let first_id = after.last as i64 + 1;
    let scheduled_event_id = first_id + i64::from(separator.is_some());
    let run_started = run.history.started();
    let event_time = run
        .history
        .events()
        .get(after.started.max(1) - 1)
        .and_then(|event| event.event_time);

    let scheduled = WorkflowTaskScheduledEventAttributes {
        task_queue: run_started.task_queue.clone(),
        start_to_close_timeout: run_started.workflow_task_timeout,
        attempt: 1,
    };
    let started = WorkflowTaskStartedEventAttributes {
        scheduled_event_id,
        ..Default::default()
    };
    let added = [
        (
            E::WorkflowTaskScheduled,
            A::WorkflowTaskScheduledEventAttributes(scheduled),
        ),
        (
            E::WorkflowTaskStarted,
            A::WorkflowTaskStartedEventAttributes(started),
        ),
    ];

    for ((kind, attributes), event_id) in separator.into_iter().chain(added).zip(first_id..) {
        let event = HistoryEvent {
            event_id,
            event_time,
            event_type: kind as i32,
            attributes: Some(attributes),
            worker_may_ignore: kind == E::WorkflowExecutionOptionsUpdated,
            ..Default::default()
        };
        idle.history
            .get_or_insert_default()
            .events
            .push(event.encode_to_vec().into());
    }

    Task {
        started_event_id: scheduled_event_id + 1,
        ..idle
    }
}

/// The task that closed the run, to be executed once more: Go's SDK compares nothing in it when it replays. `None` if
/// no task closed the run, or if that task cannot be repeated.
pub(super) fn closing_task(run: &Run, tasks: &[CompletedTask]) -> Option<Task> {
    let history = &run.history;
    let (last, earlier) = tasks.split_last()?;
    let replayed = earlier.last().map_or(0, |task| task.started);

    let commanded = &history.events()[last.completed..last.last];
    let is_wanted = commanded.iter().all(is_repeatable)
        && history.ends_run(last.last)
        && last.started > replayed;
    is_wanted.then(|| Task {
        started_event_id: last.started as i64,
        ..task(run, last.started, replayed)
    })
}

/// Whether the task that wrote this event can be repeated, without running a local activity and without needing more
/// than the history has.
fn is_repeatable(event: &HistoryEvent) -> bool {
    match &event.attributes {
        Some(
            A::MarkerRecordedEventAttributes(_)
            | A::WorkflowExecutionUpdateAcceptedEventAttributes(_),
        ) => false,
        // The panic may have been about something that left no event, such as an update's validator.
        Some(A::WorkflowExecutionFailedEventAttributes(a)) => !a
            .failure
            .as_ref()
            .is_some_and(|failure| failure.message.starts_with(FAILED_BY_PANIC)),
        // Older servers wrote this for a retry and for cron.
        Some(A::WorkflowExecutionContinuedAsNewEventAttributes(a)) => {
            matches!(
                a.initiator(),
                ContinueAsNewInitiator::Workflow | ContinueAsNewInitiator::Unspecified
            )
        }
        _ => true,
    }
}

/// Rewrites a task's signals and cancel requests to the run's own namespace, so that they name the worker's `namespace`.
/// Go's SDK compares the two. If the run's namespace is not known, it is taken to be the first that they name.
pub(super) fn move_to_namespace(task: &mut Task, run: &Run, namespace: &str) {
    let mut run_namespace = run.namespace.clone();
    let kinds = [
        E::SignalExternalWorkflowExecutionInitiated,
        E::RequestCancelExternalWorkflowExecutionInitiated,
    ];
    let encoded = task
        .history
        .iter_mut()
        .flat_map(|history| &mut history.events);

    for (encoded, _) in encoded
        .zip(run.history.events())
        .filter(|(_, event)| kinds.contains(&event.event_type()))
    {
        let Ok(mut event) = HistoryEvent::decode(encoded.clone()) else {
            continue;
        };
        let target = match &mut event.attributes {
            Some(A::SignalExternalWorkflowExecutionInitiatedEventAttributes(a)) => &mut a.namespace,
            Some(A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(a)) => {
                &mut a.namespace
            }
            _ => continue,
        };

        if target == run_namespace.get_or_insert_with(|| target.clone()) && target != namespace {
            namespace.clone_into(target);
            *encoded = event.encode_to_vec().into();
        }
    }
}
