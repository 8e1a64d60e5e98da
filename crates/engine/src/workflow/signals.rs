//! SignalWorkflowExecution and SignalWithStartWorkflowExecution. A repeated request id is answered first, even if the run has closed since.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Signals".)
//!
//! A request without a run id addresses the workflow, so its retry is recognized whichever of the workflow's runs received the signal.

use mainstay_api::log::{Reply, reply};
use mainstay_api::temporal::common::v1::{Header, Link, Payloads, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{
    EventType, ResourceExhaustedCause, WorkflowIdConflictPolicy as Conflict,
    WorkflowTaskFailedCause,
};
use mainstay_api::temporal::history::v1::WorkflowExecutionSignaledEventAttributes;
use mainstay_api::temporal::workflowservice::v1::{
    SignalWithStartWorkflowExecutionRequest, SignalWithStartWorkflowExecutionResponse,
    SignalWorkflowExecutionRequest, SignalWorkflowExecutionResponse, StartWorkflowExecutionRequest,
};
use mainstay_base::{RunId, features, limits, sometimes};

use crate::state::convert::or_default;
use crate::state::event::HISTORY_SERVICE;
use crate::state::event::{Attributes, NewEvent};
use crate::state::requests::{self, Kind};
use crate::state::run::{Run, already_completed};
use crate::state::run_timers::end_backoff;
use crate::state::store::Fault;
use crate::state::transaction::Transaction;
use crate::tasks::workflow_task::{self, TaskFailure};
use crate::workflow::close_attempt;
use crate::workflow::start::{self, Policies, StartDecision, event_link, request_reference};
use crate::{ApplyResult, Error, reply_of};

/// The id of the Signaled event in a run that a signal-with-start created.
const SIGNAL_OF_START_EVENT_ID: i64 = 2;

/// A signal from a client or from another workflow.
pub(crate) struct Signal {
    pub(crate) name: String,
    pub(crate) input: Option<Payloads>,
    pub(crate) identity: String,
    pub(crate) header: Option<Header>,
    pub(crate) request_id: String,
    pub(crate) links: Vec<Link>,
    /// The workflow that sent it. `None` for a client.
    pub(crate) sender: Option<WorkflowExecution>,
}

/// Handles SignalWorkflowExecution.
pub(crate) fn signal(
    tx: &mut Transaction<'_>,
    request: &SignalWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let execution = or_default(&request.workflow_execution);
    let mut run = Run::load(tx, &execution.run_id)?;

    // A retry is answered first. Without a run id, an earlier run of the workflow may have received the signal.
    let accepts_any_run = execution.run_id.is_empty();
    if let Some(receiver) = taker(tx, &run, &request.request_id, accepts_any_run)? {
        sometimes!("signal: duplicate request ignored");
        return Ok(signal_reply(tx, &receiver, request));
    }
    if !run.is_open() {
        return Err(already_completed().into());
    }

    let signal = Signal {
        name: request.signal_name.clone(),
        input: request.input.clone(),
        identity: request.identity.clone(),
        header: request.header.clone(),
        request_id: request.request_id.clone(),
        links: request.links.clone(),
        sender: None,
    };
    add_from_client(tx, &mut run, signal)?;
    // Schedule a workflow task, unless one is pending.
    workflow_task::wake(tx, &mut run)?;

    let reply = signal_reply(tx, &run, request);
    run.save(tx);
    Ok(reply)
}

/// The reply to a signal, with a link to its event in `run`.
fn signal_reply(
    tx: &Transaction<'_>,
    run: &Run,
    request: &SignalWorkflowExecutionRequest,
) -> Reply {
    let reference = request_reference(&request.request_id, EventType::WorkflowExecutionSignaled);
    let link = Some(event_link(tx, run, &request.namespace, reference));
    reply_of(reply::Reply::SignalWorkflow(
        SignalWorkflowExecutionResponse { link },
    ))
}

/// Finds the run that already received the signal with this request id: `run`, or with `accepts_any_run` another run of the workflow.
pub(crate) fn taker(
    tx: &Transaction<'_>,
    run: &Run,
    request_id: &str,
    accepts_any_run: bool,
) -> Result<Option<Run>, Fault> {
    if run.seen_signal(tx, request_id)? {
        return Ok(Some(run.clone()));
    }

    if accepts_any_run {
        requests::run_of(tx, Kind::Signal, request_id)
    } else {
        Ok(None)
    }
}

/// Like [`add`], but refuses the signal while the run makes its second attempt to close.
fn add_from_client(tx: &mut Transaction<'_>, run: &mut Run, signal: Signal) -> ApplyResult<()> {
    close_attempt::refuse_signal(run)?;
    add(tx, run, signal)
}

/// Adds a signal to an open run, unless the run is at its limits. The caller schedules a workflow task and saves the run.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, signal: Signal) -> ApplyResult<()> {
    if run.record.signal_count >= i64::from(tx.context.limits.run.signals) {
        return Err(Error::invalid("exceeded workflow execution limit for signal events").into());
    }
    if run.is_full(tx) {
        return Err(history_full().into());
    }

    run.record.signal_count += 1;
    let request_id = signal.request_id.clone();
    let attributes = WorkflowExecutionSignaledEventAttributes {
        signal_name: signal.name,
        input: signal.input,
        identity: signal.identity,
        header: signal.header,
        request_id: signal.request_id,
        external_workflow_execution: signal.sender,
        ..WorkflowExecutionSignaledEventAttributes::default()
    };
    let event = NewEvent::from(Attributes::WorkflowExecutionSignaledEventAttributes(
        attributes,
    ));
    let event_id = run.add(tx, event.with_links(signal.links)).id();

    run.remember_signal(tx, &request_id, event_id)?;
    requests::remember(tx, Kind::Signal, &request_id, run.id);

    // If too many events are buffered, the started workflow task fails, so that they can be written.
    flush_overfull_buffer(tx, run)
}

/// The refusal of a signal to a run whose history is full. Signals are refused so that they alone cannot get a run terminated for its size.
fn history_full() -> Error {
    let message =
        "the workflow's history is full: signals are accepted again when it has continued as new"
            .into();
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::BusyWorkflow,
        message,
    }
}

/// If the buffered events exceed their limits, fails the started workflow task, flushes them into the history, and schedules a new task.
///
/// So a storm of events cannot keep a run from progressing.
fn flush_overfull_buffer(tx: &mut Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    let is_overfull = run.record.buffered_count > limits::BUFFERED_EVENTS_MAX as i64
        || run.record.buffered_bytes > tx.context.limits.buffered_bytes_max() as i64;
    if !is_overfull || !run.task_started() {
        return Ok(());
    }

    let failure = TaskFailure {
        cause: WorkflowTaskFailedCause::ForceCloseCommand,
        failure: None,
        identity: HISTORY_SERVICE.into(),
    };
    workflow_task::fail(tx, run, failure);
    run.flush_buffer(tx)?;
    workflow_task::wake(tx, run)
}

/// Handles SignalWithStartWorkflowExecution: signals the open run, or starts a run whose second event is the signal.
pub(crate) fn signal_with_start(
    tx: &mut Transaction<'_>,
    request: &SignalWithStartWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let policies = Policies {
        reuse: request.workflow_id_reuse_policy(),
        conflict: match request.workflow_id_conflict_policy() {
            Conflict::TerminateExisting => Conflict::TerminateExisting,
            _ => Conflict::UseExisting,
        },
    }
    .normalized();

    let id = tx.new_run_id();
    // A retry is answered with the run that received its signal. `false` says that this call has started no run.
    if let Some(run) = earlier_receiver(tx, &request.request_id)? {
        return Ok(signal_with_start_reply(tx, &run, request, false));
    }

    // A retry is recognized by its signal and not by its start, so `resolve` gets no request id.
    let decision = start::resolve(tx, "", &policies)?;
    let is_new_run = !matches!(decision, StartDecision::Use(_));
    let mut run = match decision {
        // The open run has received this signal before, so the request is a retry.
        StartDecision::Use(run) if run.seen_signal(tx, &request.request_id)? => {
            return Ok(signal_with_start_reply(tx, &run, request, false));
        }
        StartDecision::Use(run) => *run,
        StartDecision::Terminate(mut run) => {
            start::terminate_existing(tx, &mut run, id)?;
            create_run(tx, request, id)
        }
        StartDecision::Start | StartDecision::Repeated(..) => create_run(tx, request, id),
    };

    // Unlike a plain signal, this one ends an existing run's start delay. At older feature levels it ends any backoff.
    if !is_new_run && (has_start_delay(tx, &run) || !tx.has(features::SIGNALS_KEEP_CRON_TIMES)) {
        end_backoff(tx, &mut run);
    }

    let signal = Signal {
        name: request.signal_name.clone(),
        input: request.signal_input.clone(),
        identity: request.identity.clone(),
        header: request.header.clone(),
        request_id: request.request_id.clone(),
        links: request.links.clone(),
        sender: None,
    };
    add_from_client(tx, &mut run, signal)?;

    if is_new_run {
        debug_assert!(
            run.record.next_event_id == SIGNAL_OF_START_EVENT_ID + 1,
            "the request would lead to another event than its signal"
        );
        // One request id caused both events. It is recorded with the type of the start and the event id of the signal.
        run.remember(
            tx,
            &request.request_id,
            EventType::WorkflowExecutionStarted,
            SIGNAL_OF_START_EVENT_ID,
        );
    }
    workflow_task::wake(tx, &mut run)?;

    let reply = signal_with_start_reply(tx, &run, request, is_new_run);
    run.save(tx);
    Ok(reply)
}

/// Finds the run that received an earlier attempt of a signal-with-start, even if it has closed or is no longer current.
fn earlier_receiver(tx: &Transaction<'_>, request_id: &str) -> ApplyResult<Option<Run>> {
    if !tx.has(features::REQUESTS_PER_WORKFLOW) {
        return Ok(None);
    }

    let Some(execution) = tx.execution()? else {
        return Ok(requests::run_of(tx, Kind::Signal, request_id)?);
    };
    let current = Run::load(tx, &execution.current_run_id)?;
    Ok(taker(tx, &current, request_id, true)?)
}

/// Whether the run's first workflow task waits for a start delay, and not for a cron time or for the backoff between two runs of a chain.
fn has_start_delay(tx: &Transaction<'_>, run: &Run) -> bool {
    if !run.record.first_task_backoff {
        return false;
    }

    let details = run.details(tx);
    details.cron_schedule.is_empty() && details.continued_from_run_id.is_empty()
}

/// Creates the run of a signal-with-start and makes it current. It has neither the signal nor a workflow task yet.
fn create_run(
    tx: &mut Transaction<'_>,
    request: &SignalWithStartWorkflowExecutionRequest,
    id: RunId,
) -> Run {
    let start = StartWorkflowExecutionRequest {
        namespace: request.namespace.clone(),
        workflow_id: request.workflow_id.clone(),
        workflow_type: request.workflow_type.clone(),
        task_queue: request.task_queue.clone(),
        input: request.input.clone(),
        workflow_execution_timeout: request.workflow_execution_timeout,
        workflow_run_timeout: request.workflow_run_timeout,
        workflow_task_timeout: request.workflow_task_timeout,
        identity: request.identity.clone(),
        request_id: request.request_id.clone(),
        retry_policy: request.retry_policy.clone(),
        cron_schedule: request.cron_schedule.clone(),
        memo: request.memo.clone(),
        search_attributes: request.search_attributes.clone(),
        header: request.header.clone(),
        workflow_start_delay: request.workflow_start_delay,
        user_metadata: request.user_metadata.clone(),
        links: request.links.clone(),
        versioning_override: request.versioning_override.clone(),
        priority: request.priority.clone(),
        time_skipping_config: request.time_skipping_config.clone(),
        ..StartWorkflowExecutionRequest::default()
    };

    // A signal-with-start is never eager.
    let run = start::new_run(tx, &start, id, false);
    run.make_current(tx);
    run
}

/// The reply to a signal-with-start. `started` says whether this very request created the run.
fn signal_with_start_reply(
    tx: &Transaction<'_>,
    run: &Run,
    request: &SignalWithStartWorkflowExecutionRequest,
    started: bool,
) -> Reply {
    let reference = request_reference(&request.request_id, EventType::WorkflowExecutionSignaled);
    reply_of(reply::Reply::SignalWithStart(
        SignalWithStartWorkflowExecutionResponse {
            run_id: run.record.run_id.clone(),
            first_execution_run_id: run.details(tx).first_execution_run_id.clone(),
            started,
            signal_link: Some(event_link(tx, run, &request.namespace, reference)),
        },
    ))
}
