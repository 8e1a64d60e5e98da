//! The completion of a workflow task: all its commands are applied, or none.
//!
//! If a command is bad, all changes are discarded and the task fails with that command's cause.
//! Otherwise the next workflow task is scheduled, if one is needed.
//!
//! Each submodule handles one family of commands. Error texts are Temporal's, to the letter.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Workflow tasks".)

mod activity;
mod child;
mod close;
mod external;
pub(crate) mod failed;
mod marker;
mod nexus;
mod properties;
mod sequence;
mod sizes;
mod timer;
mod update;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mainstay_api::camel;
use mainstay_api::log::{self, Reply, TaskToken, WorkflowTaskCompleted, reply};
use mainstay_api::record::WorkflowTaskRecord;
use mainstay_api::temporal::command::v1::{Command, command::Attributes as A};
use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_api::temporal::enums::v1::{
    CommandType, TimeoutType, WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::failure::v1::{Failure, ServerFailureInfo, failure::FailureInfo};
use mainstay_api::temporal::history::v1::WorkflowTaskCompletedEventAttributes;
use mainstay_api::temporal::protocol::v1::Message;
use mainstay_api::temporal::workflowservice::v1::{
    RespondWorkflowTaskCompletedRequest, RespondWorkflowTaskCompletedResponse,
};
use mainstay_base::features;
use mainstay_base::time::NANOS_PER_SECOND;

use crate::note::WorkflowTaskEnd;
use crate::state::convert::{nanos, or_default};
use crate::state::event::{Attributes, NewEvent};
use crate::state::run::Run;
use crate::state::run_limits::{self, HistoryLimits};
use crate::state::run_version::{self, WorkerVersioning};
use crate::state::store::Fault;
use crate::state::transaction::Transaction;
use crate::state::{search_attributes, updates};
use crate::tasks::worker_build::{self, Worker};
use crate::tasks::workflow_task::{self, Starter, TaskFailure};
use crate::tasks::{activities, measured, speculative};
use crate::workflow::lifecycle::{self, Termination};
use crate::{ApplyResult, Error, Stop, reply_of};

/// How long a worker may keep a workflow task alive with *heartbeats*: completions without commands
/// that force another task.
const HEARTBEAT_STREAK_TIMEOUT_NS: i64 = 30 * 60 * NANOS_PER_SECOND;
/// The poll request id of a workflow task that is started in the reply to a completion.
const INLINE_REQUEST_ID: &str = "request-from-RespondWorkflowTaskCompleted";

/// Why a completion as a whole is not accepted.
pub(crate) enum Rejection {
    /// The command is bad: the task fails with this cause.
    Bad(Cause, String),
    /// The command exceeds a size limit, so a retry would not help: the task fails and the run is
    /// terminated.
    Fatal(Cause, String),
    /// The request is refused and nothing changes.
    Refused(Error),
    /// The store failed.
    Broken(Fault),
}

impl From<Fault> for Rejection {
    fn from(fault: Fault) -> Self {
        Self::Broken(fault)
    }
}

impl From<Stop> for Rejection {
    fn from(stop: Stop) -> Self {
        match stop {
            Stop::Refused(error) => Self::Refused(error),
            Stop::Broken(fault) => Self::Broken(fault),
        }
    }
}

/// The result of handling one command.
pub(crate) type CommandResult<T> = Result<T, Rejection>;

/// The state that the commands of one completion share while they are applied.
pub(crate) struct Completion<'c, 'a> {
    pub(crate) tx: &'c mut Transaction<'a>,
    pub(crate) run: &'c mut Run,
    /// The WorkflowTaskCompleted event, to which the events of all commands refer.
    pub(crate) completed_event_id: i64,
    /// The identity of the worker.
    pub(crate) identity: String,
    /// Whether events were buffered while the worker had the task.
    pub(crate) has_unseen_events: bool,
    /// Whether a command had an immediate result, for which the workflow needs another task.
    pub(crate) needs_next_task: bool,
    /// The Scheduled event ids of the activities that the worker gets in the reply.
    pub(crate) eager_activities: Vec<i64>,
    /// The workflow ids of the children that earlier commands started.
    pub(crate) started_children: BTreeSet<String>,
    /// The worker's protocol messages about updates that no command has referred to yet.
    pub(crate) messages: VecDeque<Message>,
    /// The updates that the worker was sent with this task, by id.
    pub(crate) sent_updates: BTreeMap<&'c str, &'c update::Request>,
    /// The bytes of update requests that Accepted events quote. They come from clients, so they do
    /// not count against the limit of the worker's transaction.
    pub(crate) quoted_bytes: usize,
    /// The ids of the updates that earlier messages rejected.
    pub(crate) rejected_updates: BTreeSet<String>,
    /// What the leader looked up for the commands that schedule Nexus operations.
    pub(crate) nexus: &'c log::NexusFacts,
    /// The index of the command that is being applied.
    pub(crate) command_index: usize,
}

impl Completion<'_, '_> {
    /// Writes the event of a command, with the command's metadata, and returns its id.
    pub(crate) fn write(&mut self, command: &Command, attributes: Attributes) -> i64 {
        let mut event = NewEvent::from(attributes).with_metadata(command.user_metadata.clone());
        event.group_markers = command.event_group_markers.clone();

        let event_id = self.run.write(self.tx, event);
        debug_assert!(
            event_id > self.completed_event_id,
            "the event would come before the completion that causes it"
        );
        event_id
    }

    /// See [`check_size`].
    pub(crate) fn check_size(&self, cause: Cause, size: usize, what: &str) -> CommandResult<()> {
        check_size(self.tx, cause, size, what)
    }

    /// Checks the task queue of a child or of the next run, and returns Temporal's text if it is invalid.
    fn check_workflow_queue(&self, name: &str) -> Result<(), &'static str> {
        let own_queue = self.run.record.task_queue.as_str();
        if self.tx.has(features::LIMITS_ON_EVERY_WAY_IN)
            && run_limits::check_queue_name(self.tx, name, &[own_queue]).is_err()
        {
            return Err("taskQueue length exceeds limit");
        }
        activities::check_queue(self.tx, name)
    }

    /// Rejects a command that closes the run, if there are events that the worker has not seen.
    pub(crate) fn check_all_seen(&self) -> CommandResult<()> {
        if self.has_unseen_events {
            return Err(Rejection::Bad(Cause::UnhandledCommand, String::new()));
        }
        Ok(())
    }

    /// Validates the search attributes in a command, and returns a copy with their types added.
    fn typed_search_attributes(&self, given: &SearchAttributes) -> CommandResult<SearchAttributes> {
        let namespace = self.tx.namespace()?;
        search_attributes::typed(given, &namespace, self.tx.context.version)
            .map_err(|text| Rejection::Bad(Cause::BadSearchAttributes, text))
    }
}

/// Handles a worker's completion of its workflow task.
///
/// Some refusals persist changes too: they record that the task has failed or timed out, or that
/// the run was terminated.
pub(crate) fn complete(
    tx: &mut Transaction<'_>,
    command: &log::CompleteWorkflowTask,
) -> ApplyResult<Reply> {
    let token = or_default(&command.token);
    let request = or_default(&command.request);

    let mut run = Run::load(tx, &token.run_id)?;
    workflow_task::check_token(&run, &token)?;
    sequence::check(&request.commands)?;
    if run.is_paused() && request.force_create_new_workflow_task {
        let text = "Workflow is paused and force create new workflow task is not allowed.";
        return Err(Error::FailedPrecondition(text.into()).into());
    }

    // A worker keeps a task alive by forcing a new one with each completion. Such a streak has a time limit.
    if time_out_heartbeat_streak(tx, &mut run, &request) {
        // Schedule a new task in place of the one that has timed out.
        workflow_task::wake(tx, &mut run)?;
        run.save(tx);
        // The timeout is persisted although the request is refused.
        tx.keep();
        return Err(Error::not_found("workflow task heartbeat timeout").into());
    }

    // The limits of the history depend on how large it was before this completion.
    let history_limits = HistoryLimits::of(tx, &run.record);
    history_limits.store(tx, &mut run.record);

    match apply(tx, &mut run, &request, command) {
        // `size` is the bytes of events that the completion has written.
        Ok(summary) if summary.size > tx.context.limits.transaction_size_max() => {
            refuse_oversized_completion(tx, &token, summary.size)
        }
        Ok(summary) => {
            measured::workflow_task_completed(tx, &token, &request);
            save_completion(tx, run, &token, summary, history_limits)
        }
        Err(rejection) => reject(tx, &token, &request, rejection),
    }
}

/// Saves a run to which a completion was applied, and builds the reply.
fn save_completion(
    tx: &mut Transaction<'_>,
    run: Run,
    token: &TaskToken,
    summary: CompletionSummary,
    history_limits: HistoryLimits,
) -> ApplyResult<Reply> {
    // The limits of history are enforced here, after the worker's commands. What clients and other
    // workflows send is not the workflow's fault, and it must have a chance to continue as new.
    let exceeded_limit = if run.is_open() && tx.has(features::LIMITS_SPARE_RECEIVERS) {
        run.over_limit(history_limits)
    } else {
        None
    };

    // A speculative task, which only carries updates, is dropped without an event if the worker rejects them all. The
    // reply then names the event to rewind to, and the save does not count as a state transition.
    let response = summary.completed.response.as_ref();
    let was_task_dropped = response.is_some_and(|response| response.reset_history_event_id != 0);
    if was_task_dropped {
        run.save_uncounted(tx);
    } else {
        run.save(tx);
    }

    if let Some(reason) = exceeded_limit {
        terminate(tx, token, reason)?;
    }

    // Only updates that a reset has reapplied call for the next task, and those are never sent as messages. As in
    // Temporal, the worker gets an error then, but its completion is persisted.
    if summary.is_next_task_empty {
        tx.keep();
        return Err(Error::not_found("No messages for speculative workflow task.").into());
    }
    Ok(reply_of(reply::Reply::WorkflowTaskCompleted(
        summary.completed,
    )))
}

/// Loads the run of a task token again, terminates it in the server's name, and saves it.
fn terminate(tx: &mut Transaction<'_>, token: &TaskToken, reason: &str) -> ApplyResult<()> {
    let mut run = Run::load(tx, &token.run_id)?;
    lifecycle::terminate(tx, &mut run, Termination::by_history(reason))?;
    run.save(tx);
    Ok(())
}

/// Discards a completion whose events exceed the limit of a transaction, and terminates its run.
fn refuse_oversized_completion(
    tx: &mut Transaction<'_>,
    token: &TaskToken,
    size: usize,
) -> ApplyResult<Reply> {
    tx.start_over();
    terminate(tx, token, "Transaction size exceeds limit.")?;
    tx.keep();

    let max = tx.context.limits.transaction_size_max();
    let text = format!("transaction size of {size} bytes exceeds limit of {max} bytes");
    Err(Error::InvalidArgument(text).into())
}

/// Discards the changes of a rejected completion. For a bad command it fails the workflow task
/// instead, and for a fatal one it also terminates the run. The worker always gets an error.
fn reject(
    tx: &mut Transaction<'_>,
    token: &TaskToken,
    request: &RespondWorkflowTaskCompletedRequest,
    rejection: Rejection,
) -> ApplyResult<Reply> {
    tx.start_over();
    let mut run = Run::load(tx, &token.run_id)?;

    let is_fatal = matches!(rejection, Rejection::Fatal(..));
    let (cause, text) = match rejection {
        Rejection::Bad(cause, text) | Rejection::Fatal(cause, text) => (cause, text),
        // A refusal of the request and a fault of the store leave the task as it is.
        Rejection::Refused(error) => return Err(error.into()),
        Rejection::Broken(fault) => return Err(fault.into()),
    };
    let message = failure_message(cause, &text);
    measured::workflow_task_ended(tx, token, WorkflowTaskEnd::BadCommand(cause));

    // From the second attempt on, a bad command that is not fatal changes nothing, and the task is left to time out.
    // The exception is an attempt to close the run while unseen events are buffered: the worker needs a new task at
    // once, to see them.
    let pending_task = run.record.workflow_task.as_ref();
    let is_retry = pending_task.is_some_and(|task| task.attempt > 1);
    let has_unseen_events = cause == Cause::UnhandledCommand;
    if is_retry && !has_unseen_events && !is_fatal {
        return Err(Error::InvalidArgument(message).into());
    }

    let failure = TaskFailure {
        cause,
        failure: Some(Failure {
            message: message.clone(),
            failure_info: Some(FailureInfo::ServerFailureInfo(ServerFailureInfo::default())),
            ..Failure::default()
        }),
        identity: request.identity.clone(),
    };
    workflow_task::fail(tx, &mut run, failure);
    // Signals are refused during the next attempt to close; see `close_attempt`.
    run.record.close_attempted = has_unseen_events;

    if is_fatal {
        lifecycle::terminate(tx, &mut run, Termination::by_history(message.clone()))?;
    } else {
        // Schedule the task's next attempt.
        workflow_task::wake(tx, &mut run)?;
    }

    run.save(tx);
    // The failed task is persisted although the request is refused.
    tx.keep();
    Err(Error::InvalidArgument(message).into())
}

/// The message of a failed workflow task: its cause in camel case, and then `text` if there is any.
fn failure_message(cause: Cause, text: &str) -> String {
    let name = camel(
        cause
            .as_str_name()
            .trim_start_matches("WORKFLOW_TASK_FAILED_CAUSE_"),
    );
    if text.is_empty() {
        name
    } else {
        format!("{name}: {text}")
    }
}

/// Times the workflow task out if the request is only a heartbeat, and the worker has already kept
/// the task alive with heartbeats for too long. Returns whether it did.
fn time_out_heartbeat_streak(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    request: &RespondWorkflowTaskCompletedRequest,
) -> bool {
    let Some(task) = run.record.workflow_task.clone() else {
        return false;
    };

    // A timeout would drop the commands, such as the result of a local activity, which then runs again.
    let has_progress = tx.has(features::PROGRESS_ENDS_HEARTBEATS)
        && !(request.commands.is_empty() && request.messages.is_empty());
    let is_heartbeat = request.force_create_new_workflow_task && !has_progress;

    // `original_scheduled_ns` is when the first task of this series of heartbeats was scheduled.
    let streak_ns = tx.now().saturating_sub(task.original_scheduled_ns);
    if !is_heartbeat || streak_ns <= HEARTBEAT_STREAK_TIMEOUT_NS {
        return false;
    }

    workflow_task::take(tx, run);
    workflow_task::write_time_out(tx, run, &task, TimeoutType::StartToClose);
    workflow_task::clear_sticky(run);
    run.record.next_task_attempt = 1;
    true
}

/// The result of applying a completion.
struct CompletionSummary {
    /// The reply to the worker.
    completed: WorkflowTaskCompleted,
    /// The bytes of events that count against the limit of a transaction.
    size: usize,
    /// The worker asked for the next task, but the only reason for one is an update that a reset
    /// brought back, which is never sent as a message. The worker then gets Temporal's error "No
    /// messages for speculative workflow task."
    is_next_task_empty: bool,
}

/// Applies a completion to `run`: ends the task, applies commands and messages, and schedules the
/// next task. The caller saves the run, or discards the transaction after a rejection.
#[allow(deprecated)]
fn apply(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    request: &RespondWorkflowTaskCompletedRequest,
    command: &log::CompleteWorkflowTask,
) -> CommandResult<CompletionSummary> {
    // Reject a worker whose binary is on the namespace's list of bad binaries.
    check_binary(tx, &request.binary_checksum)?;

    let mut task = workflow_task::take(tx, run).unwrap_or_default();
    if update::leaves_no_trace(tx, run, &task, request)? {
        // The task was speculative, and its worker has done nothing but reject updates.
        return Ok(drop_speculative_task(run, task, request));
    }

    // Updates that a reset has reapplied may still wait for a task. New ones wait in the leader's memory.
    let has_reapplied_updates = updates::need_another_task(tx, run, &task)?;
    let has_new_updates = command.updates_wait;

    let completed_event_id = complete_task(tx, run, &mut task, request)?;
    if !has_reapplied_updates && !request.force_create_new_workflow_task {
        // No task follows for the sake of reapplied updates, so they stop waiting for a worker.
        updates::mark_seen(run);
    }

    let nexus = or_default(&command.nexus);
    let mut completion = Completion {
        has_unseen_events: run.record.buffered_count > 0,
        tx,
        run,
        completed_event_id,
        identity: request.identity.clone(),
        needs_next_task: false,
        eager_activities: Vec::new(),
        started_children: BTreeSet::new(),
        messages: request.messages.clone().into(),
        sent_updates: update::by_id(&command.sent_updates),
        quoted_bytes: 0,
        rejected_updates: BTreeSet::new(),
        nexus: &nexus,
        command_index: 0,
    };
    for command in &request.commands {
        handle(&mut completion, command)?;
        completion.command_index += 1;
    }
    update::apply_remaining_messages(&mut completion)?;

    let Completion {
        tx,
        run,
        needs_next_task,
        mut eager_activities,
        quoted_bytes,
        ..
    } = completion;
    // Measure before the next task flushes the buffer, whose events are not the worker's. Nor are the requests of
    // updates, which the worker's messages only quote.
    let worker_bytes = run.written_bytes().saturating_sub(quoted_bytes);

    // If the worker wants its next task in the reply, updates alone get a speculative task from the
    // leader. Otherwise they need a normal task.
    let returns_task = request.return_new_workflow_task;
    let updates_need_task = (has_new_updates || has_reapplied_updates) && !returns_task;
    // A transition is the run's move to another worker version. A task that had started before it does not end it, so
    // that takes another task.
    let is_task_needed = needs_next_task || updates_need_task || run_version::is_in_transition(run);
    let workflow_task = schedule_next_task(tx, run, &task, request, is_task_needed)?;

    // A speculative task for reapplied updates alone would carry no message. Temporal was recorded
    // to start none, and to tell the worker so.
    let is_next_task_empty = returns_task
        && has_reapplied_updates
        && !has_new_updates
        && workflow_task.is_none()
        && run.is_open()
        && !run.is_paused();

    // A worker that has closed its run gets no activities.
    if !run.is_open() {
        eager_activities.clear();
    }
    let activity_tasks = activity::start_eager(tx, run, eager_activities, request)?;

    let size = if tx.has(features::LIMITS_SPARE_RECEIVERS) {
        worker_bytes
    } else {
        run.written_bytes()
    };
    Ok(CompletionSummary {
        completed: WorkflowTaskCompleted {
            response: Some(RespondWorkflowTaskCompletedResponse::default()),
            workflow_task,
            activity_tasks,
        },
        size,
        is_next_task_empty,
    })
}

/// Completes a speculative task without writing any event. The reply tells the worker to which
/// event it must rewind its history.
fn drop_speculative_task(
    run: &mut Run,
    task: WorkflowTaskRecord,
    request: &RespondWorkflowTaskCompletedRequest,
) -> CompletionSummary {
    let reset_history_event_id = speculative::drop_completed(run, task);
    set_sticky(run, request);
    updates::mark_seen(run);

    let response = RespondWorkflowTaskCompletedResponse {
        reset_history_event_id,
        ..Default::default()
    };
    CompletionSummary {
        completed: WorkflowTaskCompleted {
            response: Some(response),
            ..WorkflowTaskCompleted::default()
        },
        size: 0,
        is_next_task_empty: false,
    }
}

/// Writes the events that complete `task`, and records what the completion says about the worker:
/// its sticky queue, build and version. Returns the id of the Completed event.
#[allow(deprecated)]
fn complete_task(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    task: &mut WorkflowTaskRecord,
    request: &RespondWorkflowTaskCompletedRequest,
) -> Result<i64, Fault> {
    // `target` is where the task queue routed new workflows when a speculative task started. `write_start` takes it.
    let speculative_target = task.target.clone();
    let stamp = worker_build::of_completion(request);
    workflow_task::write_start(tx, run, task, &request.identity, stamp);

    let versioning = if tx.has(features::WORKFLOW_VERSIONS) {
        WorkerVersioning::of(request, &run.record)
    } else {
        WorkerVersioning::default()
    };
    let completed_event_id = write_completed(tx, run, task, request, &versioning);
    run.record.next_task_attempt = 1;
    run.record.failed_tasks = 0;
    set_sticky(run, request);

    let worker = Worker {
        said: versioning,
        stamp: request.worker_version_stamp.as_ref(),
        checksum: &request.binary_checksum,
    };
    let must_redispatch = worker_build::record(tx, run, worker, tx.now(), completed_event_id);
    // If the run is now on the version of `speculative_target`, an older routing must not send it back.
    run_version::record_speculative_revision(run, speculative_target.as_ref());
    run.record.last_completed_started_event_id = task.started_event_id;

    if run_version::is_in_transition(run) {
        // The next task is for the workers of another version.
        workflow_task::clear_sticky(run);
    }
    if must_redispatch {
        activities::hand_out_again(tx, run)?;
    }

    // The task has succeeded, so `TemporalReportedProblems` is removed.
    search_attributes::set_problems(tx, run, None);
    Ok(completed_event_id)
}

/// Rejects the completion of a worker whose binary is on the namespace's list of bad binaries.
fn check_binary(tx: &Transaction<'_>, checksum: &str) -> CommandResult<()> {
    if let Some(bad_binaries) = &tx.namespace()?.bad_binaries
        && bad_binaries.binaries.contains_key(checksum)
    {
        let text = format!("binary {checksum} is marked as bad deployment");
        return Err(Rejection::Bad(Cause::BadBinary, text));
    }
    Ok(())
}

/// Writes the WorkflowTaskCompleted event, and returns its id.
fn write_completed(
    tx: &Transaction<'_>,
    run: &mut Run,
    task: &WorkflowTaskRecord,
    request: &RespondWorkflowTaskCompletedRequest,
    versioning: &WorkerVersioning,
) -> i64 {
    debug_assert!(
        task.started_event_id > 0,
        "only a task that a worker has can be completed"
    );

    #[allow(deprecated)]
    let attributes = WorkflowTaskCompletedEventAttributes {
        scheduled_event_id: task.scheduled_event_id,
        started_event_id: task.started_event_id,
        identity: request.identity.clone(),
        binary_checksum: request.binary_checksum.clone(),
        worker_version: request.worker_version_stamp.clone(),
        sdk_metadata: request.sdk_metadata.clone(),
        metering_metadata: request.metering_metadata,
        versioning_behavior: versioning.behavior as i32,
        deployment_version: versioning.version.clone(),
        worker_deployment_name: versioning.deployment_name.clone(),
        ..WorkflowTaskCompletedEventAttributes::default()
    };
    run.write(
        tx,
        Attributes::WorkflowTaskCompletedEventAttributes(attributes),
    )
}

/// Stores the sticky queue that a completion names for the next task, or clears it if there is none.
fn set_sticky(run: &mut Run, request: &RespondWorkflowTaskCompletedRequest) {
    let sticky = or_default(&request.sticky_attributes);
    run.record.sticky_queue = or_default(&sticky.worker_task_queue).name.clone();
    run.record.sticky_timeout_ns = nanos(sticky.schedule_to_start_timeout.as_ref());
}

/// Applies one command, by passing it to the handler for its type.
fn handle(completion: &mut Completion<'_, '_>, command: &Command) -> CommandResult<()> {
    match (command.command_type(), &command.attributes) {
        (CommandType::ScheduleActivityTask, Some(A::ScheduleActivityTaskCommandAttributes(a))) => {
            activity::schedule(completion, command, a)
        }
        (
            CommandType::RequestCancelActivityTask,
            Some(A::RequestCancelActivityTaskCommandAttributes(a)),
        ) => activity::request_cancel(completion, command, a.scheduled_event_id),
        (CommandType::StartTimer, Some(A::StartTimerCommandAttributes(a))) => {
            timer::start(completion, command, a)
        }
        (CommandType::CancelTimer, Some(A::CancelTimerCommandAttributes(a))) => {
            timer::cancel(completion, command, a)
        }
        (CommandType::RecordMarker, Some(A::RecordMarkerCommandAttributes(a))) => {
            marker::record(completion, command, a)
        }
        (
            CommandType::UpsertWorkflowSearchAttributes,
            Some(A::UpsertWorkflowSearchAttributesCommandAttributes(a)),
        ) => properties::upsert_search_attributes(completion, command, a),
        (
            CommandType::ModifyWorkflowProperties,
            Some(A::ModifyWorkflowPropertiesCommandAttributes(a)),
        ) => properties::modify(completion, command, a),
        (
            CommandType::CompleteWorkflowExecution,
            Some(A::CompleteWorkflowExecutionCommandAttributes(a)),
        ) => close::complete(completion, command, a),
        (
            CommandType::FailWorkflowExecution,
            Some(A::FailWorkflowExecutionCommandAttributes(a)),
        ) => close::fail(completion, command, a),
        (
            CommandType::CancelWorkflowExecution,
            Some(A::CancelWorkflowExecutionCommandAttributes(a)),
        ) => close::cancel(completion, command, a),
        (
            CommandType::ContinueAsNewWorkflowExecution,
            Some(A::ContinueAsNewWorkflowExecutionCommandAttributes(a)),
        ) => close::continue_as_new(completion, command, a),
        (
            CommandType::StartChildWorkflowExecution,
            Some(A::StartChildWorkflowExecutionCommandAttributes(a)),
        ) => child::start(completion, command, a),
        (
            CommandType::SignalExternalWorkflowExecution,
            Some(A::SignalExternalWorkflowExecutionCommandAttributes(a)),
        ) => external::signal(completion, command, a),
        (
            CommandType::RequestCancelExternalWorkflowExecution,
            Some(A::RequestCancelExternalWorkflowExecutionCommandAttributes(a)),
        ) => external::request_cancel(completion, command, a),
        (CommandType::ProtocolMessage, Some(A::ProtocolMessageCommandAttributes(a))) => {
            update::apply_referenced_message(completion, &a.message_id)
        }
        (
            CommandType::ScheduleNexusOperation,
            Some(A::ScheduleNexusOperationCommandAttributes(_)),
        )
        | (
            CommandType::RequestCancelNexusOperation,
            Some(A::RequestCancelNexusOperationCommandAttributes(_)),
        ) if !completion.tx.has(features::NEXUS) => {
            let name = command
                .command_type()
                .as_str_name()
                .trim_start_matches("COMMAND_TYPE_");
            let text = format!("the command {name} is not supported by this server");
            Err(Rejection::Refused(Error::Unimplemented(text)))
        }
        (
            CommandType::ScheduleNexusOperation,
            Some(A::ScheduleNexusOperationCommandAttributes(a)),
        ) => nexus::schedule(completion, command, a),
        (
            CommandType::RequestCancelNexusOperation,
            Some(A::RequestCancelNexusOperationCommandAttributes(a)),
        ) => nexus::request_cancel(completion, command, a.scheduled_event_id),
        (kind, _) => Err(without_attributes(kind)),
    }
}

/// The rejection of a command whose attributes are missing, or belong to another type of command.
///
/// Causes and texts were recorded from Temporal server 1.32, except for the start of a child, at
/// which that server crashes.
fn without_attributes(kind: CommandType) -> Rejection {
    let cause = match kind {
        CommandType::ScheduleActivityTask => Cause::BadScheduleActivityAttributes,
        CommandType::RequestCancelActivityTask => Cause::BadRequestCancelActivityAttributes,
        CommandType::StartTimer => Cause::BadStartTimerAttributes,
        CommandType::CompleteWorkflowExecution => Cause::BadCompleteWorkflowExecutionAttributes,
        CommandType::FailWorkflowExecution => Cause::BadFailWorkflowExecutionAttributes,
        CommandType::CancelTimer => Cause::BadCancelTimerAttributes,
        CommandType::CancelWorkflowExecution => Cause::BadCancelWorkflowExecutionAttributes,
        CommandType::RequestCancelExternalWorkflowExecution => {
            Cause::BadRequestCancelExternalWorkflowExecutionAttributes
        }
        CommandType::RecordMarker => Cause::BadRecordMarkerAttributes,
        CommandType::ContinueAsNewWorkflowExecution => Cause::BadContinueAsNewAttributes,
        CommandType::StartChildWorkflowExecution => Cause::BadStartChildExecutionAttributes,
        CommandType::SignalExternalWorkflowExecution => Cause::BadSignalWorkflowExecutionAttributes,
        CommandType::UpsertWorkflowSearchAttributes => Cause::BadSearchAttributes,
        CommandType::ProtocolMessage => Cause::BadUpdateWorkflowExecutionMessage,
        CommandType::ModifyWorkflowProperties => Cause::BadModifyWorkflowPropertiesAttributes,
        CommandType::ScheduleNexusOperation => Cause::BadScheduleNexusOperationAttributes,
        CommandType::RequestCancelNexusOperation => Cause::BadRequestCancelNexusOperationAttributes,
        CommandType::Unspecified => Cause::UnhandledCommand,
    };

    let text = match kind {
        CommandType::ScheduleNexusOperation => {
            "empty ScheduleNexusOperationCommandAttributes".to_string()
        }
        CommandType::RequestCancelNexusOperation => {
            "empty CancelNexusOperationCommandAttributes".to_string()
        }
        kind => {
            let name = sequence::name_of(kind);
            format!("{name}CommandAttributes is not set on {name}Command.")
        }
    };
    Rejection::Bad(cause, text)
}

/// Schedules the workflow task after `completed_task`, if `is_needed` is set, events are buffered,
/// or the worker forces one. If the worker wants it in the reply, it is started and returned.
fn schedule_next_task(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    completed_task: &WorkflowTaskRecord,
    request: &RespondWorkflowTaskCompletedRequest,
    is_needed: bool,
) -> CommandResult<Option<log::WorkflowTaskStarted>> {
    if run.is_paused() {
        // For a paused run this only flushes the buffer.
        workflow_task::wake(tx, run)?;
        return Ok(None);
    }

    let is_forced = request.force_create_new_workflow_task;
    let has_reason = is_needed || is_forced || run.record.buffered_count > 0;
    if !run.is_open() || !has_reason {
        return Ok(None);
    }

    // A streak is a series of tasks that end in mere heartbeats, and it times out as a whole. Any command or message
    // counts as progress and ends it, which a start of 0 says.
    let has_messages = tx.has(features::PROGRESS_ENDS_HEARTBEATS) && !request.messages.is_empty();
    let is_heartbeat = is_forced && request.commands.is_empty() && !has_messages;
    let streak_start_ns = if is_heartbeat {
        completed_task.original_scheduled_ns
    } else {
        0
    };

    // While the run moves to another version, the task must go through its queue, to a worker of that version.
    if !request.return_new_workflow_task || run_version::is_in_transition(run) {
        workflow_task::schedule(tx, run, streak_start_ns)?;
        return Ok(None);
    }

    workflow_task::schedule_undispatched(tx, run, streak_start_ns)?;
    let starter = Starter {
        identity: &request.identity,
        request_id: INLINE_REQUEST_ID,
        sticky: true,
        worker: worker_build::of_completion(request),
        target: None,
    };
    Ok(Some(workflow_task::start(tx, run, &starter)?))
}

/// Rejects a command that adds a pending item, if the run has reached `limit` with the `count`
/// that it has of this kind. `what` names the kind in the error text.
pub(crate) fn check_pending(count: i64, limit: u32, what: &str, cause: Cause) -> CommandResult<()> {
    if count >= i64::from(limit) {
        let text = format!(
            "the number of pending {what}, {count}, has reached the per-workflow limit of {limit}"
        );
        return Err(Rejection::Bad(cause, text));
    }
    Ok(())
}

/// Rejects a command whose field `what` exceeds the blob size limit. That terminates the run.
pub(crate) fn check_size(
    tx: &Transaction<'_>,
    cause: Cause,
    size: usize,
    what: &str,
) -> CommandResult<()> {
    if size as u64 > tx.context.limits.blob_size {
        return Err(Rejection::Fatal(
            cause,
            format!("{what} exceeds size limit."),
        ));
    }
    Ok(())
}

/// The encoded size of an optional message, or 0 if it is absent.
pub(crate) fn size_of<M: prost::Message>(message: Option<&M>) -> usize {
    message.map_or(0, prost::Message::encoded_len)
}
