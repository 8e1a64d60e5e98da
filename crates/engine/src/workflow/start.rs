//! StartWorkflowExecution. A repeated request id is answered first. Otherwise the conflict policy applies if the current run is open, and
//! the reuse policy if it is closed.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Starts, ids and conflicts".)

use mainstay_api::log::{self, Reply, reply};
use mainstay_api::record::{ExecutionRecord, RequestIdRecord, WorkflowTaskRecord};
use mainstay_api::temporal::common::v1::{Link, link};
use mainstay_api::temporal::enums::v1::{ContinueAsNewInitiator as Initiator, TaskQueueKind};
use mainstay_api::temporal::enums::v1::{
    EventType, WorkflowExecutionStatus as Status, WorkflowIdConflictPolicy as Conflict,
    WorkflowIdReusePolicy as Reuse,
};
use mainstay_api::temporal::history::v1::{
    WorkflowExecutionOptionsUpdatedEventAttributes,
    WorkflowExecutionStartedEventAttributes as StartedAttributes,
};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::{
    StartWorkflowExecutionRequest, StartWorkflowExecutionResponse,
};

use mainstay_base::{RunId, features, sometimes};

use crate::nexus::callbacks;
use crate::state::convert::{duration, json_payloads, least, nanos, or_default};
use crate::state::event::{Attributes, NewEvent};
use crate::state::requests::{self, Kind};
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::state::{run_clock, versioning};
use crate::tasks::retry;
use crate::tasks::workflow_task::{self, Starter};
use crate::workflow::lifecycle::{self, NewRun, Termination};
use crate::{ApplyResult, Error, reply_of};

/// The workflow task timeout if neither the request nor the operator sets one, in nanoseconds.
const TASK_TIMEOUT_DEFAULT: i64 = 10_000_000_000;
/// The longest workflow task timeout, in nanoseconds.
const TASK_TIMEOUT_MAX: i64 = 120_000_000_000;
/// The id of the WorkflowTaskStarted event of an eager start.
const EAGER_STARTED_EVENT_ID: i64 = 3;

/// What a start request must do, given the workflow's existing runs.
pub(crate) enum StartDecision {
    /// Create a new run.
    Start,
    /// Answer as before: this run has already seen the request id.
    Repeated(Box<Run>, RequestIdRecord),
    /// Use this open run instead of a new one.
    Use(Box<Run>),
    /// Terminate this open run, then create a new one.
    Terminate(Box<Run>),
}

/// The workflow id policies of a start: `reuse` applies if the current run is closed, `conflict` if it is open.
pub(crate) struct Policies {
    pub(crate) reuse: Reuse,
    pub(crate) conflict: Conflict,
}

impl Policies {
    /// Translates the deprecated reuse policy `TerminateIfRunning` into the two policies that replace it.
    #[allow(deprecated)]
    pub(crate) fn normalized(self) -> Self {
        if self.reuse == Reuse::TerminateIfRunning {
            Self {
                reuse: Reuse::AllowDuplicate,
                conflict: Conflict::TerminateExisting,
            }
        } else {
            self
        }
    }
}

/// Handles StartWorkflowExecution. For an eager start, the reply carries the first workflow task, which is already started.
pub(crate) fn start_workflow(
    tx: &mut Transaction<'_>,
    command: &log::StartWorkflow,
) -> ApplyResult<Reply> {
    let request = or_default(&command.request);
    let request: &StartWorkflowExecutionRequest = &request;
    let policies = Policies {
        reuse: request.workflow_id_reuse_policy(),
        conflict: request.workflow_id_conflict_policy(),
    }
    .normalized();

    let id = tx.new_run_id();
    match resolve(tx, &request.request_id, &policies)? {
        StartDecision::Start => {}
        StartDecision::Repeated(run, seen) => return Ok(repeated_reply(tx, *run, request, seen)),
        StartDecision::Use(run) => return use_existing(tx, *run, request),
        StartDecision::Terminate(mut run) => terminate_existing(tx, &mut run, id)?,
    }

    let is_eager = request.request_eager_execution && first_task_backoff(tx, request) == 0;
    let mut run = new_run(tx, request, id, is_eager);
    run.make_current(tx);

    let mut eager_task = None;
    if is_eager {
        // The caller's own worker gets the first task with the reply, so the task bypasses its queue.
        // The 0 is the time at which a streak of workflow task heartbeats began, and means that there is none.
        workflow_task::schedule_undispatched(tx, &mut run, 0)?;
        let starter = Starter {
            identity: &request.identity,
            request_id: &request.request_id,
            sticky: false,
            worker: None,
            target: None,
        };
        eager_task = Some(workflow_task::start(tx, &mut run, &starter)?);
        debug_assert!(
            run.record.workflow_task.as_ref().is_some_and(is_eager_task),
            "a repeated start would not know the task that began with its run"
        );
    } else {
        // Schedule the first task, unless a start delay or a cron schedule postpones it.
        workflow_task::wake(tx, &mut run)?;
        debug_assert!(
            run.record.workflow_task.is_some() || run.record.first_task_backoff,
            "no worker would ever hear of the workflow"
        );
    }

    let mut reply = start_reply(tx, &run, request, Answer::Started);
    reply.eager_workflow_task = eager_task.map(Box::new);
    run.save(tx);
    Ok(reply)
}

/// Decides what a start must do, without changing anything. Fails with `AlreadyStarted` if the policies forbid the start.
pub(crate) fn resolve(
    tx: &Transaction<'_>,
    request_id: &str,
    policies: &Policies,
) -> ApplyResult<StartDecision> {
    let execution = tx.execution()?;
    let current = match &execution {
        Some(execution) => Some(Run::load(tx, &execution.current_run_id)?),
        None => None,
    };

    // A retried request is answered before any policy applies, even if its run is no longer the current one.
    if let Some(run) = &current
        && let Some(seen) = run.seen(tx, request_id)?
    {
        sometimes!("start: duplicate request answered");
        return Ok(StartDecision::Repeated(Box::new(run.clone()), seen));
    }
    if let Some(earlier) = requests::run_of(tx, Kind::Start, request_id)?
        && let Some(seen) = earlier.seen(tx, request_id)?
    {
        sometimes!("start: duplicate request of an earlier run answered");
        return Ok(StartDecision::Repeated(Box::new(earlier), seen));
    }

    let (Some(execution), Some(run)) = (execution, current) else {
        return Ok(StartDecision::Start);
    };
    if run.is_open() {
        return match policies.conflict {
            Conflict::UseExisting => Ok(StartDecision::Use(Box::new(run))),
            Conflict::TerminateExisting => Ok(StartDecision::Terminate(Box::new(run))),
            _ => {
                let text = format!(
                    "Workflow execution is already running. WorkflowId: {}, RunId: {}.",
                    tx.entity.workflow_id, execution.current_run_id
                );
                Err(already_started(&execution, text).into())
            }
        };
    }

    check_reuse(tx, &execution, run.record.status(), policies.reuse)?;
    Ok(StartDecision::Start)
}

/// Refuses a start if the reuse policy forbids a new run after one that closed with `status`.
fn check_reuse(
    tx: &Transaction<'_>,
    execution: &ExecutionRecord,
    status: Status,
    reuse: Reuse,
) -> ApplyResult<()> {
    let failed = matches!(
        status,
        Status::Failed | Status::Canceled | Status::Terminated | Status::TimedOut
    );
    let (how, rule) = match reuse {
        Reuse::AllowDuplicateFailedOnly if !failed => (
            "finished successfully",
            "allow duplicate workflow Id if last run failed",
        ),
        Reuse::RejectDuplicate => ("finished", "reject duplicate workflow Id"),
        _ => return Ok(()),
    };

    let text = format!(
        "Workflow execution already {how}. WorkflowId: {}, RunId: {}. Workflow Id reuse policy: {rule}.",
        tx.entity.workflow_id, execution.current_run_id
    );
    Err(already_started(execution, text).into())
}

fn already_started(execution: &ExecutionRecord, message: String) -> Error {
    Error::AlreadyStarted {
        message,
        start_request_id: execution.start_request_id.clone(),
        run_id: execution.current_run_id.clone(),
        first_execution_run_id: execution.first_execution_run_id.clone(),
    }
}

/// Terminates and saves an open run, to make way for the new run `successor`.
pub(crate) fn terminate_existing(
    tx: &mut Transaction<'_>,
    run: &mut Run,
    successor: RunId,
) -> ApplyResult<()> {
    sometimes!("start: running workflow terminated by the conflict policy");
    let details = format!("\"terminated by new runID: {successor}\"");
    let termination = Termination {
        details: Some(json_payloads(&details)),
        ..Termination::by_history("TerminateIfRunning WorkflowIdReusePolicy")
    };

    lifecycle::terminate(tx, run, termination)?;
    run.clone().save(tx);
    Ok(())
}

/// Creates the run that a request describes. The caller makes it current, schedules its first task, and saves it.
pub(crate) fn new_run(
    tx: &mut Transaction<'_>,
    request: &StartWorkflowExecutionRequest,
    id: RunId,
    eager: bool,
) -> Run {
    let attributes = attributes(tx, request, eager);
    create(tx, request, id, attributes)
}

/// Builds the WorkflowExecutionStarted attributes of a start request. It switches the transaction to the shard's clock.
pub(crate) fn attributes(
    tx: &Transaction<'_>,
    request: &StartWorkflowExecutionRequest,
    eager: bool,
) -> StartedAttributes {
    // A previous run may have been loaded, and the new one must not get the time that it skipped.
    tx.use_shard_clock();
    let backoff = first_task_backoff(tx, request);

    // A run cannot outlast its execution, nor a task its run.
    let execution_timeout = nanos(request.workflow_execution_timeout.as_ref());
    let run_timeout = least(
        nanos(request.workflow_run_timeout.as_ref()),
        execution_timeout,
    );
    let task_timeout = task_timeout(
        tx,
        nanos(request.workflow_task_timeout.as_ref()),
        run_timeout,
    );

    let initiator = if request.cron_schedule.is_empty() {
        Initiator::Unspecified
    } else {
        Initiator::CronSchedule
    };
    let time_skipping = if tx.has(features::TIME_SKIPPING) {
        request.time_skipping_config.as_ref()
    } else {
        None
    };
    let queue = request.task_queue.clone().unwrap_or_default();

    StartedAttributes {
        workflow_type: request.workflow_type.clone(),
        task_queue: Some(TaskQueue {
            name: queue.name,
            kind: TaskQueueKind::Normal as i32,
            ..TaskQueue::default()
        }),
        input: request.input.clone(),
        workflow_execution_timeout: request.workflow_execution_timeout,
        workflow_run_timeout: if run_timeout == 0 {
            request.workflow_run_timeout
        } else {
            duration(run_timeout)
        },
        workflow_task_timeout: duration(task_timeout),
        identity: request.identity.clone(),
        retry_policy: request
            .retry_policy
            .as_ref()
            .map(|policy| retry::with_defaults(Some(policy))),
        cron_schedule: request.cron_schedule.clone(),
        initiator: initiator as i32,
        first_workflow_task_backoff: duration(backoff),
        memo: request.memo.clone(),
        search_attributes: request.search_attributes.clone(),
        header: request.header.clone(),
        continued_failure: request.continued_failure.clone(),
        last_completion_result: request.last_completion_result.clone(),
        completion_callbacks: request.completion_callbacks.clone(),
        versioning_override: request.versioning_override.as_ref().map(versioning::newest),
        priority: request.priority.clone(),
        eager_execution_accepted: eager,
        time_skipping_config: run_clock::with_defaults(tx, time_skipping),
        propagated_nexus_serialization_context: request
            .propagated_nexus_serialization_context
            .clone(),
        ..StartedAttributes::default()
    }
}

/// Like [`new_run`], for a caller that has built the attributes itself. It also records the request id, so that a retry finds the run.
pub(crate) fn create(
    tx: &mut Transaction<'_>,
    request: &StartWorkflowExecutionRequest,
    id: RunId,
    attributes: StartedAttributes,
) -> Run {
    requests::remember(tx, Kind::Start, &request.request_id, id);

    let new = NewRun {
        id,
        attributes,
        request_id: request.request_id.clone(),
        user_metadata: request.user_metadata.clone(),
        links: request.links.clone(),
        unused_callbacks: request.completion_callbacks.clone(),
    };
    lifecycle::create(tx, new)
}

/// The workflow task timeout: the requested one, else the operator's default, else 10 s. It is capped at 120 s and at the run timeout.
///
/// All values are nanoseconds, and 0 means unset.
pub(crate) fn task_timeout(tx: &Transaction<'_>, requested: i64, run_timeout: i64) -> i64 {
    let operator_default = tx.context.limits.task_timeout_ns;
    let timeout = if requested != 0 {
        requested
    } else if operator_default != 0 {
        operator_default
    } else {
        TASK_TIMEOUT_DEFAULT
    };

    least(timeout.min(TASK_TIMEOUT_MAX), run_timeout)
}

/// The nanoseconds until a new run's first workflow task: its start delay, or the wait for its next cron time.
fn first_task_backoff(tx: &Transaction<'_>, request: &StartWorkflowExecutionRequest) -> i64 {
    if request.cron_schedule.is_empty() {
        nanos(request.workflow_start_delay.as_ref()).max(0)
    } else {
        lifecycle::cron_backoff(tx, &request.cron_schedule, tx.now()).unwrap_or(0)
    }
}

/// Whether this is a run's first workflow task, started in its first attempt, as that of an eager start is.
fn is_eager_task(task: &WorkflowTaskRecord) -> bool {
    task.started_event_id == EAGER_STARTED_EVENT_ID && task.attempt == 1
}

/// The reply to a retried request. `seen` says whether the first attempt started the run or was attached to it.
fn repeated_reply(
    tx: &Transaction<'_>,
    run: Run,
    request: &StartWorkflowExecutionRequest,
    seen: RequestIdRecord,
) -> Reply {
    if seen.event_type() != EventType::WorkflowExecutionStarted {
        return start_reply(tx, &run, request, Answer::Attached(seen.event_type()));
    }
    let mut reply = start_reply(tx, &run, request, Answer::Started);

    // An eager start whose reply was lost gets its task again, as long as that task is still pending.
    let is_task_pending =
        run.is_open() && run.record.workflow_task.as_ref().is_some_and(is_eager_task);
    if request.request_eager_execution && is_task_pending {
        let task = workflow_task::describe_started(tx, &run, false);
        reply.eager_workflow_task = Some(Box::new(task));
    }
    reply
}

/// Carries out the conflict policy `UseExisting`. If the request has on-conflict options, an OptionsUpdated event attaches its request id,
/// callbacks or links to the open run.
fn use_existing(
    tx: &mut Transaction<'_>,
    mut run: Run,
    request: &StartWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let Some(options) = request.on_conflict_options.as_ref() else {
        return Ok(start_reply(tx, &run, request, Answer::Existing));
    };

    let mut attributes = WorkflowExecutionOptionsUpdatedEventAttributes::default();
    let mut links = Vec::new();
    if options.attach_request_id {
        attributes.attached_request_id = request.request_id.clone();
    }
    if options.attach_completion_callbacks {
        attributes.attached_completion_callbacks = request.completion_callbacks.clone();
    }
    if options.attach_links {
        links = request.links.clone();
    }

    if tx.has(features::NEXUS) {
        let attached = &attributes.attached_completion_callbacks;
        callbacks::check_room(&run, attached)?;
        sometimes!(
            !attached.is_empty(),
            "nexus: callback attached to a running workflow"
        );
        let records = callbacks::records(attached, &request.request_id, tx.now());
        callbacks::add(tx, &mut run, records);
    }

    let event_type = EventType::WorkflowExecutionOptionsUpdated;
    let event = NewEvent::from(Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(
        attributes,
    ));
    let event_id = run.add(tx, event.with_links(links)).id();
    if options.attach_request_id {
        run.remember(tx, &request.request_id, event_type, event_id);
        requests::remember(tx, Kind::Start, &request.request_id, run.id);
    }

    let reply = start_reply(tx, &run, request, Answer::Attached(event_type));
    run.save(tx);
    Ok(reply)
}

/// What a start request did to the run that its reply names.
enum Answer {
    /// It started the run.
    Started,
    /// It found the run open, and left it unchanged.
    Existing,
    /// It was attached to the run by an event of this type.
    Attached(EventType),
}

/// Builds the reply to a start. It links to the event that attached the request, or else to the run's first event.
fn start_reply(
    tx: &Transaction<'_>,
    run: &Run,
    request: &StartWorkflowExecutionRequest,
    answer: Answer,
) -> Reply {
    let reference = match answer {
        Answer::Attached(event_type) => request_reference(&request.request_id, event_type),
        Answer::Started | Answer::Existing => {
            event_reference(1, EventType::WorkflowExecutionStarted)
        }
    };

    let response = StartWorkflowExecutionResponse {
        run_id: run.record.run_id.clone(),
        first_execution_run_id: run.details(tx).first_execution_run_id.clone(),
        started: matches!(answer, Answer::Started),
        status: run.record.status,
        eager_workflow_task: None,
        link: Some(event_link(tx, run, &request.namespace, reference)),
    };
    reply_of(reply::Reply::StartWorkflow(response))
}

/// Refers to an event by its id, for [`event_link`].
pub(crate) fn event_reference(event_id: i64, kind: EventType) -> link::workflow_event::Reference {
    let reference = link::workflow_event::EventReference {
        event_id,
        event_type: kind as i32,
    };
    link::workflow_event::Reference::EventRef(reference)
}

/// Refers to an event by the request that caused it, for [`event_link`]. This works for a buffered event too, which has no id yet.
pub(crate) fn request_reference(
    request_id: &str,
    kind: EventType,
) -> link::workflow_event::Reference {
    let reference = link::workflow_event::RequestIdReference {
        request_id: request_id.to_string(),
        event_type: kind as i32,
    };
    link::workflow_event::Reference::RequestIdRef(reference)
}

/// A link to an event of this run.
pub(crate) fn event_link(
    tx: &Transaction<'_>,
    run: &Run,
    namespace: &str,
    reference: link::workflow_event::Reference,
) -> Link {
    let event = link::WorkflowEvent {
        namespace: namespace.to_string(),
        workflow_id: tx.entity.workflow_id.clone(),
        run_id: run.record.run_id.clone(),
        reference: Some(reference),
    };
    Link {
        variant: Some(link::Variant::WorkflowEvent(event)),
    }
}
