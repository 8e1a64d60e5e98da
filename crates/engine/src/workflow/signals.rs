//! Signals from clients: dedup by request id before anything else, then the run must be open.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Signals".)
//!
//! A call that does not name a run means the workflow, so it is known again whichever of the workflow's runs took the signal.

use mainstay_api::log::{Reply, reply};
use mainstay_api::temporal::common::v1::{Header, Link, Payloads, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{
    EventType, ResourceExhaustedCause, WorkflowIdConflictPolicy as Conflict,
    WorkflowIdReusePolicy as Reuse, WorkflowTaskFailedCause,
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

/// The signal of a run that begins with one.
const SIGNAL_OF_START_EVENT_ID: i64 = 2;

/// A signal, whoever sends it.
pub(crate) struct Signal {
    pub(crate) name: String,
    pub(crate) input: Option<Payloads>,
    pub(crate) identity: String,
    pub(crate) header: Option<Header>,
    pub(crate) request_id: String,
    pub(crate) links: Vec<Link>,
    /// The workflow that sends it, if it is one.
    pub(crate) sender: Option<WorkflowExecution>,
}

pub(crate) fn signal(
    tx: &mut Transaction<'_>,
    request: &SignalWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let execution = or_default(&request.workflow_execution);
    let mut run = Run::load(tx, &execution.run_id)?;
    let reply = |tx: &Transaction<'_>, run: &Run| {
        let reference =
            request_reference(&request.request_id, EventType::WorkflowExecutionSignaled);
        let link = Some(event_link(tx, run, &request.namespace, reference));
        reply_of(reply::Reply::SignalWorkflow(
            SignalWorkflowExecutionResponse { link },
        ))
    };
    if let Some(taker) = taker(tx, &run, &request.request_id, execution.run_id.is_empty())? {
        sometimes!("signal: duplicate request ignored");
        return Ok(reply(tx, &taker));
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
    deliver(tx, &mut run, signal)?;
    workflow_task::wake(tx, &mut run)?;
    let reply = reply(tx, &run);
    run.save(tx);
    Ok(reply)
}

/// The run that took the signal with this request id before: this one, or if `any`, another of the workflow.
pub(crate) fn taker(
    tx: &Transaction<'_>,
    run: &Run,
    request_id: &str,
    any: bool,
) -> Result<Option<Run>, Fault> {
    if run.seen_signal(tx, request_id)? {
        return Ok(Some(run.clone()));
    }
    if any {
        requests::run_of(tx, Kind::Signal, request_id)
    } else {
        Ok(None)
    }
}

/// Adds a signal of a client to an open run.
fn deliver(tx: &mut Transaction<'_>, run: &mut Run, signal: Signal) -> ApplyResult<()> {
    close_attempt::refuse_signal(run)?;
    add(tx, run, signal)
}

/// Adds a signal to an open run.
pub(crate) fn add(tx: &mut Transaction<'_>, run: &mut Run, signal: Signal) -> ApplyResult<()> {
    if run.record.signal_count >= limits::SIGNALS_MAX {
        return Err(Error::invalid("exceeded workflow execution limit for signal events").into());
    }
    if run.is_full(tx) {
        return Err(full().into());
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
    relieve_buffer(tx, run)
}

/// Signals alone cannot bring a run to its end: they wait until it has continued as new.
fn full() -> Error {
    let message =
        "the workflow's history is full: signals are accepted again when it has continued as new"
            .into();
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::BusyWorkflow,
        message,
    }
}

/// A buffer over its limits fails the started task, so that a storm of events cannot keep a run from progressing.
fn relieve_buffer(tx: &mut Transaction<'_>, run: &mut Run) -> ApplyResult<()> {
    let over = run.record.buffered_count > limits::BUFFERED_EVENTS_MAX as i64
        || run.record.buffered_bytes > tx.context.limits.buffered_bytes_max() as i64;
    if !over || !run.task_started() {
        return Ok(());
    }
    let cause = WorkflowTaskFailedCause::ForceCloseCommand;
    workflow_task::fail(
        tx,
        run,
        TaskFailure {
            cause,
            failure: None,
            identity: HISTORY_SERVICE.into(),
        },
    );
    run.flush_buffer(tx)?;
    workflow_task::wake(tx, run)
}

#[allow(deprecated)]
pub(crate) fn signal_with_start(
    tx: &mut Transaction<'_>,
    request: &SignalWithStartWorkflowExecutionRequest,
) -> ApplyResult<Reply> {
    let mut policies = Policies {
        reuse: request.workflow_id_reuse_policy(),
        conflict: match request.workflow_id_conflict_policy() {
            Conflict::TerminateExisting => Conflict::TerminateExisting,
            _ => Conflict::UseExisting,
        },
    };
    if policies.reuse == Reuse::TerminateIfRunning {
        policies = Policies {
            reuse: Reuse::AllowDuplicate,
            conflict: Conflict::TerminateExisting,
        };
    }
    let mut started = true;
    let id = tx.new_run_id();
    if let Some(run) = taker_of_any(tx, &request.request_id)? {
        return Ok(answer(tx, &run, request, false));
    }
    let mut run = match start::resolve(tx, "", &policies)? {
        StartDecision::Use(run) if run.seen_signal(tx, &request.request_id)? => {
            return Ok(answer(tx, &run, request, false));
        }
        StartDecision::Use(run) => {
            started = false;
            *run
        }
        StartDecision::Terminate(mut run) => {
            start::terminate_existing(tx, &mut run, id)?;
            begin(tx, request, id)
        }
        StartDecision::Start | StartDecision::Repeated(..) => begin(tx, request, id),
    };
    let signal = Signal {
        name: request.signal_name.clone(),
        input: request.signal_input.clone(),
        identity: request.identity.clone(),
        header: request.header.clone(),
        request_id: request.request_id.clone(),
        links: request.links.clone(),
        sender: None,
    };
    if !started && (has_start_delay(tx, &run) || !tx.has(features::SIGNALS_KEEP_CRON_TIMES)) {
        // Unlike a plain signal, this one does not let a delayed start wait.
        end_backoff(tx, &mut run);
    }
    deliver(tx, &mut run, signal)?;
    if started {
        debug_assert!(
            run.record.next_event_id == SIGNAL_OF_START_EVENT_ID + 1,
            "the request would lead to another event than its signal"
        );
        // One request id means both events; it is known as that of the start.
        run.remember(
            tx,
            &request.request_id,
            EventType::WorkflowExecutionStarted,
            SIGNAL_OF_START_EVENT_ID,
        );
    }
    workflow_task::wake(tx, &mut run)?;
    let reply = answer(tx, &run, request, started);
    run.save(tx);
    Ok(reply)
}

/// The run that took the signal of a signal with start before, whatever has become of it since.
fn taker_of_any(tx: &Transaction<'_>, request_id: &str) -> ApplyResult<Option<Run>> {
    if !tx.has(features::REQUESTS_PER_WORKFLOW) {
        return Ok(None);
    }
    let current = tx
        .execution()?
        .map(|execution| Run::load(tx, &execution.current_run_id))
        .transpose()?;
    Ok(match &current {
        Some(run) => taker(tx, run, request_id, true)?,
        None => requests::run_of(tx, Kind::Signal, request_id)?,
    })
}

/// Whether a run that has no task yet waits because whoever started it asked for a delay: not for its next cron time, nor between the
/// attempts of a chain.
fn has_start_delay(tx: &Transaction<'_>, run: &Run) -> bool {
    run.record.first_task_backoff && {
        let details = run.details(tx);
        details.cron_schedule.is_empty() && details.continued_from_run_id.is_empty()
    }
}

fn begin(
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
    let run = start::new_run(tx, &start, id, false);
    run.make_current(tx);
    run
}

fn answer(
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
