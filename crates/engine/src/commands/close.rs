//! The commands that close a run: complete, fail, cancel, continue as new.

use mainstay_api::record::child_closed::Close;
use mainstay_api::temporal::command::v1::{
    CancelWorkflowExecutionCommandAttributes, Command, CompleteWorkflowExecutionCommandAttributes,
    ContinueAsNewWorkflowExecutionCommandAttributes, FailWorkflowExecutionCommandAttributes,
};
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::enums::v1::{
    ContinueAsNewInitiator as Initiator, RetryState, WorkflowExecutionStatus as Status,
    WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::history::v1::{
    ChildWorkflowExecutionCanceledEventAttributes, ChildWorkflowExecutionCompletedEventAttributes,
    ChildWorkflowExecutionFailedEventAttributes, WorkflowExecutionCanceledEventAttributes,
    WorkflowExecutionCompletedEventAttributes, WorkflowExecutionContinuedAsNewEventAttributes,
    WorkflowExecutionFailedEventAttributes,
    WorkflowExecutionStartedEventAttributes as StartedAttributes,
};
use mainstay_base::features;

use super::{CommandResult, Completion, Rejection, size_of};
use crate::rules;
use crate::state::convert::{duration, least, nanos};
use crate::state::event::Attributes;
use crate::state::inherited_version;
use crate::state::run_limits::{self, TooLong};
use crate::state::search_attributes;
use crate::tasks::retry;
use crate::tasks::workflow_task::normal_queue;
use crate::workflow::lifecycle::{self, RunClosure, Successor};
use crate::workflow::start;

/// The value of `new_execution_run_id` in a close event: empty if no run follows.
fn successor_run_id(successor: Option<&Successor>) -> String {
    successor
        .map(|successor| successor.run_id.to_string())
        .unwrap_or_default()
}

/// Closes the run after its close event was written. Either `successor` begins, or the chain ends
/// and a parent gets `parent_report`.
fn close(
    completion: &mut Completion<'_, '_>,
    status: Status,
    successor: Option<Successor>,
    parent_report: Close,
) -> CommandResult<()> {
    let Completion { tx, run, .. } = completion;
    match successor {
        Some(successor) => {
            lifecycle::close(tx, run, RunClosure::followed(status))?;
            lifecycle::begin_successor(tx, run, successor)?;
        }
        None => lifecycle::close(tx, run, RunClosure::last(status, parent_report))?,
    }
    Ok(())
}

/// Closes the run as completed. If its cron schedule has another time before the execution deadline, the next run begins.
pub(super) fn complete(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &CompleteWorkflowExecutionCommandAttributes,
) -> CommandResult<()> {
    // A run must not close while it has events that the worker has not seen.
    completion.check_all_seen()?;
    // The cause names an activity because Temporal's does.
    completion.check_size(
        Cause::BadScheduleActivityAttributes,
        size_of(attributes.result.as_ref()),
        "CompleteWorkflowExecutionCommandAttributes.Result",
    )?;

    let last_result = attributes.result.clone();
    let successor = lifecycle::after_cron(completion.tx, completion.run, last_result, None)?;

    let event = WorkflowExecutionCompletedEventAttributes {
        result: attributes.result.clone(),
        workflow_task_completed_event_id: completion.completed_event_id,
        new_execution_run_id: successor_run_id(successor.as_ref()),
    };
    completion.write(
        command,
        Attributes::WorkflowExecutionCompletedEventAttributes(event),
    );

    // If the workflow is a child, its parent gets this outcome, unless another run follows.
    let parent_report = Close::Completed(ChildWorkflowExecutionCompletedEventAttributes {
        result: attributes.result.clone(),
        ..Default::default()
    });
    close(completion, Status::Completed, successor, parent_report)
}

/// Closes the run as failed. A retry or the next cron run may begin.
pub(super) fn fail(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &FailWorkflowExecutionCommandAttributes,
) -> CommandResult<()> {
    // A run must not close while it has events that the worker has not seen.
    completion.check_all_seen()?;
    let cause = Cause::BadFailWorkflowExecutionAttributes;
    let Some(failure) = &attributes.failure else {
        let text = "Failure is not set on FailWorkflowExecutionCommand.";
        return Err(Rejection::Bad(cause, text.into()));
    };
    completion.check_size(
        cause,
        size_of(Some(failure)),
        "FailWorkflowExecutionCommandAttributes.Failure",
    )?;

    let (retry_state, mut successor) =
        lifecycle::after_failure(completion.tx, completion.run, failure)?;
    // As in Temporal, a retry after a failure loses the last completion result, while a retry after
    // a timeout keeps it.
    if let Some(retry) = &mut successor
        && retry_state == RetryState::InProgress
        && completion.tx.has(features::FAITHFUL_SUCCESSORS)
    {
        retry.attributes.last_completion_result = None;
    }

    let event = WorkflowExecutionFailedEventAttributes {
        failure: Some(failure.clone()),
        retry_state: retry_state as i32,
        workflow_task_completed_event_id: completion.completed_event_id,
        new_execution_run_id: successor_run_id(successor.as_ref()),
    };
    completion.write(
        command,
        Attributes::WorkflowExecutionFailedEventAttributes(event),
    );

    // If the workflow is a child, its parent gets this outcome, unless another run follows.
    let parent_report = Close::Failed(ChildWorkflowExecutionFailedEventAttributes {
        failure: Some(failure.clone()),
        retry_state: retry_state as i32,
        ..Default::default()
    });
    close(completion, Status::Failed, successor, parent_report)
}

/// Closes the run as cancelled. No run follows, not even with a cron schedule.
pub(super) fn cancel(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &CancelWorkflowExecutionCommandAttributes,
) -> CommandResult<()> {
    // A run must not close while it has events that the worker has not seen.
    completion.check_all_seen()?;
    completion.check_blob(
        Cause::BadCancelWorkflowExecutionAttributes,
        size_of(attributes.details.as_ref()),
        "CancelWorkflowExecutionCommandAttributes.Details",
        |_| 0,
    )?;

    let event = WorkflowExecutionCanceledEventAttributes {
        workflow_task_completed_event_id: completion.completed_event_id,
        details: attributes.details.clone(),
    };
    completion.write(
        command,
        Attributes::WorkflowExecutionCanceledEventAttributes(event),
    );

    let parent_report = Close::Canceled(ChildWorkflowExecutionCanceledEventAttributes {
        details: attributes.details.clone(),
        ..Default::default()
    });
    close(completion, Status::Canceled, None, parent_report)
}

/// Closes the run as continued-as-new, and begins the next run of its chain.
pub(super) fn continue_as_new(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &ContinueAsNewWorkflowExecutionCommandAttributes,
) -> CommandResult<()> {
    // A run must not close while it has events that the worker has not seen.
    completion.check_all_seen()?;

    // The workflow type and the task queue stay, unless the command names others.
    let record = &completion.run.record;
    let workflow_type = match &attributes.workflow_type {
        Some(given) if !given.name.is_empty() => &given.name,
        _ => &record.workflow_type,
    };
    let task_queue = match &attributes.task_queue {
        Some(given) if !given.name.is_empty() => &given.name,
        _ => &record.task_queue,
    };

    let search_attributes = match &attributes.search_attributes {
        Some(given) => Some(super::properties::attributes_of_new_run(
            completion,
            given,
            Cause::BadContinueAsNewAttributes,
        )?),
        None => None,
    };
    validate_continuation(completion, attributes, workflow_type, task_queue)?;
    check_continuation_sizes(completion, attributes)?;

    let mut started = continued_attributes(completion, attributes, workflow_type, task_queue)?;
    started.search_attributes = search_attributes.clone();
    let successor = continued_run(completion, attributes, started)?;

    #[allow(deprecated)]
    let event = WorkflowExecutionContinuedAsNewEventAttributes {
        new_execution_run_id: successor.run_id.to_string(),
        workflow_type: successor.attributes.workflow_type.clone(),
        task_queue: successor.attributes.task_queue.clone(),
        input: attributes.input.clone(),
        workflow_run_timeout: successor.attributes.workflow_run_timeout,
        workflow_task_timeout: successor.attributes.workflow_task_timeout,
        workflow_task_completed_event_id: completion.completed_event_id,
        backoff_start_interval: attributes.backoff_start_interval,
        initiator: attributes.initiator,
        failure: attributes.failure.clone(),
        last_completion_result: attributes.last_completion_result.clone(),
        header: attributes.header.clone(),
        memo: search_attributes::first_memo(completion.tx, attributes.memo.clone()),
        search_attributes,
        ..WorkflowExecutionContinuedAsNewEventAttributes::default()
    };
    completion.write(
        command,
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(event),
    );

    // The workflow goes on in the next run, so its end is not reported to a parent yet.
    let closure = RunClosure::followed(Status::ContinuedAsNew);
    lifecycle::close(completion.tx, completion.run, closure)?;
    lifecycle::begin_successor(completion.tx, completion.run, successor)?;
    Ok(())
}

/// Prepares the run that follows a continue-as-new. It completes `started` with what the run
/// inherits: priority, attempt, its place in the chain, and the worker version.
fn continued_run(
    completion: &mut Completion<'_, '_>,
    attributes: &ContinueAsNewWorkflowExecutionCommandAttributes,
    mut started: StartedAttributes,
) -> CommandResult<Successor> {
    let Completion { tx, run, .. } = completion;
    let initiator = match attributes.initiator() {
        Initiator::Unspecified => Initiator::Workflow,
        given => given,
    };

    // The record has the current priority, which an operator may have changed since the start. Log entries from before
    // the feature level `FAITHFUL_SUCCESSORS` keep their old result, which differs from Temporal's.
    let is_faithful = tx.has(features::FAITHFUL_SUCCESSORS);
    if initiator == Initiator::Workflow || is_faithful {
        started.priority.clone_from(&run.record.priority);
    }
    if initiator == Initiator::Retry && is_faithful {
        started.attempt = run.record.attempt.saturating_add(1);
    }

    let backoff_ns = nanos(attributes.backoff_start_interval.as_ref());
    let mut successor = lifecycle::successor(tx, run, started, initiator, backoff_ns)?;
    if tx.has(features::WORKFLOW_VERSIONS) {
        let initial_behavior = attributes.initial_versioning_behavior();
        inherited_version::continued(tx, run, &mut successor.attributes, initial_behavior);
    }
    Ok(successor)
}

/// Checks the workflow type, the durations, the retry policy and the task queue of a continue-as-new.
fn validate_continuation(
    completion: &Completion<'_, '_>,
    attributes: &ContinueAsNewWorkflowExecutionCommandAttributes,
    workflow_type: &str,
    task_queue: &str,
) -> CommandResult<()> {
    const COMMAND: &str = "ContinueAsNewWorkflowExecutionCommand";
    let bad = |text: String| {
        let context = format!(
            "WorkflowType={workflow_type} TaskQueue=name:\"{task_queue}\"  kind:TASK_QUEUE_KIND_NORMAL"
        );
        Rejection::Bad(
            Cause::BadContinueAsNewAttributes,
            format!("{text}. {context}"),
        )
    };

    let own_type = completion.run.record.workflow_type.as_str();
    if completion.tx.has(features::LIMITS_ON_EVERY_WAY_IN)
        && let Err(TooLong { length, limit }) =
            run_limits::check_name(completion.tx, workflow_type, &[own_type])
    {
        return Err(bad(format!(
            "WorkflowType on {COMMAND} exceeds length limit. Length={length} Limit={limit}"
        )));
    }

    for (field, value) in [
        ("WorkflowRunTimeout", &attributes.workflow_run_timeout),
        ("WorkflowTaskTimeout", &attributes.workflow_task_timeout),
        ("BackoffStartInterval", &attributes.backoff_start_interval),
    ] {
        if nanos(value.as_ref()) < 0 {
            return Err(bad(format!(
                "Invalid {field} on {COMMAND}: negative duration"
            )));
        }
    }

    if let Some(policy) = &attributes.retry_policy {
        rules::check_retry_policy(policy)
            .map_err(|text| bad(format!("invalid WorkflowRetryPolicy on {COMMAND}: {text}")))?;
    }
    completion
        .check_workflow_queue(task_queue)
        .map_err(|text| bad(format!("error validating {COMMAND} TaskQueue: {text}")))
}

/// Checks the sizes of all that a continue-as-new gives to the next run.
fn check_continuation_sizes(
    completion: &Completion<'_, '_>,
    attributes: &ContinueAsNewWorkflowExecutionCommandAttributes,
) -> CommandResult<()> {
    let cause = Cause::BadContinueAsNewAttributes;
    completion.check_size(
        cause,
        size_of(attributes.input.as_ref()),
        "ContinueAsNewWorkflowExecutionCommandAttributes. Input",
    )?;

    // At older feature levels a memo must also meet the limit of payloads.
    let memo_field = "ContinueAsNewWorkflowExecutionCommandAttributes. Memo";
    if !completion.tx.has(features::CONFIGURED_RUN_LIMITS) {
        completion.check_size(cause, size_of(attributes.memo.as_ref()), memo_field)?;
    }
    completion.check_memo(cause, attributes.memo.as_ref(), memo_field)?;

    completion.check_header(
        cause,
        attributes.header.as_ref(),
        "ContinueAsNewWorkflowExecutionCommandAttributes.Header",
    )?;
    completion.check_blob(
        cause,
        size_of(attributes.failure.as_ref()),
        "ContinueAsNewWorkflowExecutionCommandAttributes.Failure",
        |started| size_of(started.continued_failure.as_ref()),
    )?;
    completion.check_blob(
        cause,
        size_of(attributes.last_completion_result.as_ref()),
        "ContinueAsNewWorkflowExecutionCommandAttributes.LastCompletionResult",
        |started| size_of(started.last_completion_result.as_ref()),
    )
}

/// The Started attributes of the run after a continue-as-new, from the command and from the closing
/// run's own Started event. Timeouts that the command leaves out stay as they are.
fn continued_attributes(
    completion: &Completion<'_, '_>,
    attributes: &ContinueAsNewWorkflowExecutionCommandAttributes,
    workflow_type: &str,
    task_queue: &str,
) -> CommandResult<StartedAttributes> {
    let tx = &*completion.tx;
    let record = &completion.run.record;
    let previous = lifecycle::started_attributes(tx, completion.run)?;

    let run_timeout = match nanos(attributes.workflow_run_timeout.as_ref()) {
        0 => record.run_timeout_ns,
        given => least(given, record.execution_timeout_ns),
    };
    let task_timeout = match nanos(attributes.workflow_task_timeout.as_ref()) {
        // Before this feature level, an inherited task timeout was not capped by the new run timeout.
        0 if !tx.has(features::FAITHFUL_SUCCESSORS) => record.task_timeout_ns,
        0 => start::task_timeout(tx, record.task_timeout_ns, run_timeout),
        given => start::task_timeout(tx, given, run_timeout),
    };

    Ok(StartedAttributes {
        workflow_type: Some(WorkflowType {
            name: workflow_type.to_string(),
        }),
        task_queue: normal_queue(task_queue),
        input: attributes.input.clone(),
        workflow_execution_timeout: previous.workflow_execution_timeout,
        workflow_run_timeout: duration(run_timeout),
        workflow_task_timeout: duration(task_timeout),
        retry_policy: attributes
            .retry_policy
            .as_ref()
            .map(|policy| retry::with_defaults(Some(policy))),
        cron_schedule: attributes.cron_schedule.clone(),
        continued_failure: attributes.failure.clone(),
        last_completion_result: attributes.last_completion_result.clone(),
        header: attributes.header.clone(),
        memo: attributes.memo.clone(),
        parent_workflow_namespace: previous.parent_workflow_namespace,
        parent_workflow_namespace_id: previous.parent_workflow_namespace_id,
        parent_workflow_execution: previous.parent_workflow_execution,
        parent_initiated_event_id: previous.parent_initiated_event_id,
        root_workflow_execution: previous.root_workflow_execution,
        completion_callbacks: previous.completion_callbacks,
        propagated_nexus_serialization_context: previous.propagated_nexus_serialization_context,
        priority: previous.priority,
        ..StartedAttributes::default()
    })
}
