//! The commands SignalExternalWorkflowExecution and RequestCancelExternalWorkflowExecution. Both
//! reach the other workflow as a message through the outbox.

use mainstay_api::temporal::command::v1::{
    Command, RequestCancelExternalWorkflowExecutionCommandAttributes as CancelAttributes,
    SignalExternalWorkflowExecutionCommandAttributes as SignalAttributes,
};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::{
    RequestCancelExternalWorkflowExecutionInitiatedEventAttributes as CancelInitiated,
    SignalExternalWorkflowExecutionInitiatedEventAttributes as SignalInitiated,
};
use mainstay_base::{RunId, features};

use super::{CommandResult, Completion, Rejection, check_pending, size_of};
use crate::Error;
use crate::relations::external;
use crate::state::event::Attributes;
use crate::state::run_limits::{self, TooLong};

// The commands' names in error texts.
const SIGNAL: &str = "SignalExternalWorkflowExecutionCommand";
const CANCEL: &str = "RequestCancelExternalWorkflowExecutionCommand";

/// The name of the workflow's namespace, if a command's `name` is that or is empty. Commands cannot
/// reach another namespace, so any other name refuses the completion.
pub(super) fn own_namespace(completion: &Completion<'_, '_>, name: &str) -> CommandResult<String> {
    let namespace = completion.tx.namespace()?;
    if !name.is_empty() && name != namespace.name {
        return Err(Rejection::Refused(Error::NamespaceNotFound(name.into())));
    }
    Ok(namespace.name.clone())
}

/// Writes the Initiated event of a signal to another workflow, and sends the signal.
#[allow(deprecated)]
pub(super) fn signal(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &SignalAttributes,
) -> CommandResult<()> {
    let cause = Cause::BadSignalWorkflowExecutionAttributes;
    let execution = attributes.execution.clone().unwrap_or_default();

    // Commands cannot reach another namespace, so naming one is refused.
    own_namespace(completion, &attributes.namespace)?;
    validate_signal(attributes, &execution).map_err(|text| Rejection::Bad(cause, text))?;
    if completion.tx.has(features::LIMITS_ON_EVERY_WAY_IN)
        && let Err(TooLong { length, limit }) =
            run_limits::check_name(completion.tx, &attributes.signal_name, &[])
    {
        let text =
            format!("SignalName on {SIGNAL} exceeds length limit. Length={length} Limit={limit}");
        return Err(Rejection::Bad(cause, text));
    }

    check_pending(
        completion.run.record.external_signal_count,
        completion.tx.context.limits.run.pending_signals,
        "signals to external workflows",
        Cause::PendingSignalsLimitExceeded,
    )?;
    completion.check_size(
        cause,
        size_of(attributes.input.as_ref()),
        "SignalExternalWorkflowExecutionCommandAttributes.Input",
    )?;
    completion.check_header(
        cause,
        attributes.header.as_ref(),
        "SignalExternalWorkflowExecutionCommandAttributes.Header",
    )?;

    let initiated = SignalInitiated {
        workflow_task_completed_event_id: completion.completed_event_id,
        namespace: attributes.namespace.clone(),
        namespace_id: completion.tx.entity.namespace_id.clone(),
        workflow_execution: Some(execution),
        signal_name: attributes.signal_name.clone(),
        input: attributes.input.clone(),
        control: attributes.control.clone(),
        child_workflow_only: attributes.child_workflow_only,
        header: attributes.header.clone(),
    };
    let event =
        Attributes::SignalExternalWorkflowExecutionInitiatedEventAttributes(initiated.clone());
    let event_id = completion.write(command, event);

    external::send_signal(completion.tx, completion.run, event_id, &initiated);
    Ok(())
}

/// Checks the target and the name of a signal, and returns Temporal's text if they are invalid.
#[allow(deprecated)]
fn validate_signal(
    attributes: &SignalAttributes,
    target: &WorkflowExecution,
) -> Result<(), String> {
    let WorkflowExecution {
        workflow_id,
        run_id,
    } = target;
    let namespace = &attributes.namespace;
    let signal_name = &attributes.signal_name;

    if workflow_id.is_empty() {
        return Err(format!(
            "WorkflowId is not set on {SIGNAL}. Namespace={namespace} RunId={run_id} SignalName={signal_name}"
        ));
    }
    if is_malformed(run_id) {
        return Err(format!(
            "Invalid RunId set on {SIGNAL}. WorkflowId={workflow_id} Namespace={namespace} RunId={run_id} SignalName={signal_name}"
        ));
    }
    if signal_name.is_empty() {
        return Err(format!(
            "SignalName is not set on {SIGNAL}. WorkflowId={workflow_id} Namespace={namespace} RunId={run_id}"
        ));
    }
    Ok(())
}

/// Writes the Initiated event of a request to cancel another workflow, and sends the request.
#[allow(deprecated)]
pub(super) fn request_cancel(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &CancelAttributes,
) -> CommandResult<()> {
    let cause = Cause::BadRequestCancelExternalWorkflowExecutionAttributes;
    // Commands cannot reach another namespace, so naming one is refused.
    own_namespace(completion, &attributes.namespace)?;
    validate_cancel(completion, attributes).map_err(|text| Rejection::Bad(cause, text))?;
    check_pending(
        completion.run.record.external_cancel_count,
        completion.tx.context.limits.run.pending_cancels,
        "requests to cancel external workflows",
        Cause::PendingRequestCancelLimitExceeded,
    )?;

    let initiated = CancelInitiated {
        workflow_task_completed_event_id: completion.completed_event_id,
        namespace: attributes.namespace.clone(),
        namespace_id: completion.tx.entity.namespace_id.clone(),
        workflow_execution: Some(WorkflowExecution {
            workflow_id: attributes.workflow_id.clone(),
            run_id: attributes.run_id.clone(),
        }),
        control: attributes.control.clone(),
        child_workflow_only: attributes.child_workflow_only,
        reason: attributes.reason.clone(),
    };
    let event = Attributes::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(
        initiated.clone(),
    );
    let event_id = completion.write(command, event);

    external::send_cancel(completion.tx, completion.run, event_id, &initiated);
    Ok(())
}

/// Checks the target of a cancel request, and returns Temporal's text if it is invalid.
#[allow(deprecated)]
fn validate_cancel(
    completion: &Completion<'_, '_>,
    attributes: &CancelAttributes,
) -> Result<(), String> {
    let CancelAttributes {
        workflow_id,
        run_id,
        namespace,
        ..
    } = attributes;

    if workflow_id.is_empty() {
        return Err(format!(
            "WorkflowId is not set on {CANCEL}. Namespace={namespace} RunId={run_id}"
        ));
    }
    if is_malformed(run_id) {
        return Err(format!(
            "Invalid RunId set on {CANCEL}. WorkflowId={workflow_id} RunId={run_id} Namespace={namespace}"
        ));
    }
    if completion.started_children.contains(workflow_id) {
        let text =
            "Start and RequestCancel for child workflow is not allowed in same workflow task.";
        return Err(format!(
            "{text} WorkflowId={workflow_id} RunId={run_id} Namespace={namespace}"
        ));
    }
    Ok(())
}

/// Whether a run id is set but is no UUID. An empty one means the target's current run.
fn is_malformed(run_id: &str) -> bool {
    !run_id.is_empty() && run_id.parse::<RunId>().is_err()
}
