//! The command StartChildWorkflowExecution.

use mainstay_api::temporal::command::v1::{
    Command, StartChildWorkflowExecutionCommandAttributes as ChildAttributes,
};
use mainstay_api::temporal::enums::v1::{
    ParentClosePolicy as Policy, WorkflowIdReusePolicy as Reuse, WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::history::v1::StartChildWorkflowExecutionInitiatedEventAttributes as InitiatedAttributes;
use mainstay_base::features;

use super::external::own_namespace;
use super::{CommandResult, Completion, Rejection, check_pending, size_of};
use crate::relations::children;
use crate::rules;
use crate::state::convert::{duration, least, nanos};
use crate::state::event::Attributes;
use crate::state::run_clock;
use crate::state::run_limits::{self, TooLong};
use crate::state::{search_attributes, versioning};
use crate::tasks::workflow_task::normal_queue;
use crate::tasks::{activities, retry};
use crate::workflow::start;

/// The command's name in error texts.
const COMMAND: &str = "StartChildWorkflowExecutionCommand";

fn bad(text: String) -> Rejection {
    Rejection::Bad(Cause::BadStartChildExecutionAttributes, text)
}

/// Writes the Initiated event of a child, and sends the message that starts it.
#[allow(deprecated)]
pub(super) fn start(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &ChildAttributes,
) -> CommandResult<()> {
    let namespace = own_namespace(completion, &attributes.namespace)?;
    validate(completion, attributes, &namespace)?;
    completion.check_size(
        Cause::BadStartChildExecutionAttributes,
        size_of(attributes.input.as_ref()),
        "StartChildWorkflowExecutionCommandAttributes. Input",
    )?;
    completion.check_memo(
        Cause::BadStartChildExecutionAttributes,
        attributes.memo.as_ref(),
        "StartChildWorkflowExecutionCommandAttributes.Memo",
    )?;
    completion.check_header(
        Cause::BadStartChildExecutionAttributes,
        attributes.header.as_ref(),
        "StartChildWorkflowExecutionCommandAttributes.Header",
    )?;
    check_pending(
        completion.run.record.child_count,
        completion.tx.context.limits.run.pending_children,
        "child workflow executions",
        Cause::PendingChildWorkflowsLimitExceeded,
    )?;

    let initiated = initiated_attributes(completion, attributes, namespace)?;
    let event = Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(initiated.clone());
    let initiated_event_id = completion.write(command, event);

    let workflow_id = attributes.workflow_id.clone();
    completion.started_children.insert(workflow_id);
    children::initiate(
        completion.tx,
        completion.run,
        initiated_event_id,
        &initiated,
        command.user_metadata.clone(),
    );
    Ok(())
}

/// The attributes of the Initiated event. What the command leaves out is filled in from the
/// defaults or from the parent. Fails if the search attributes are invalid.
#[allow(deprecated)]
fn initiated_attributes(
    completion: &Completion<'_, '_>,
    attributes: &ChildAttributes,
    namespace: String,
) -> CommandResult<InitiatedAttributes> {
    let tx = &*completion.tx;
    let parent = &completion.run.record;

    let search_attributes = match &attributes.search_attributes {
        Some(given) => Some(super::properties::attributes_of_new_run(
            completion,
            given,
            Cause::BadStartChildExecutionAttributes,
        )?),
        None => None,
    };
    let task_queue = match &attributes.task_queue {
        Some(queue) if !queue.name.is_empty() => &queue.name,
        _ => &parent.task_queue,
    };

    // Each timeout is capped by the one that encloses it.
    let execution_timeout = nanos(attributes.workflow_execution_timeout.as_ref());
    let given_run_timeout = nanos(attributes.workflow_run_timeout.as_ref());
    let given_task_timeout = nanos(attributes.workflow_task_timeout.as_ref());
    let run_timeout = least(given_run_timeout, execution_timeout);
    let task_timeout = start::task_timeout(tx, given_task_timeout, run_timeout);

    let parent_close_policy = match attributes.parent_close_policy() {
        Policy::Unspecified => Policy::Terminate,
        given => given,
    };
    let reuse_policy = match attributes.workflow_id_reuse_policy() {
        Reuse::Unspecified => Reuse::AllowDuplicate,
        given => given,
    };

    // From this feature level on, an override in the deprecated form is converted to the current one.
    let given_override = attributes.versioning_override.as_ref();
    let versioning_override = if tx.has(features::WORKFLOW_VERSIONS) {
        given_override.map(versioning::newest)
    } else {
        given_override.cloned()
    };
    let (time_skipping_config, time_skipping_state_propagation) = run_clock::of_child(parent);

    Ok(InitiatedAttributes {
        time_skipping_config,
        time_skipping_state_propagation,
        namespace,
        namespace_id: tx.entity.namespace_id.clone(),
        workflow_id: attributes.workflow_id.clone(),
        workflow_type: attributes.workflow_type.clone(),
        task_queue: normal_queue(task_queue),
        input: attributes.input.clone(),
        workflow_execution_timeout: attributes.workflow_execution_timeout,
        workflow_run_timeout: duration(run_timeout),
        workflow_task_timeout: duration(task_timeout),
        parent_close_policy: parent_close_policy as i32,
        control: attributes.control.clone(),
        workflow_task_completed_event_id: completion.completed_event_id,
        workflow_id_reuse_policy: reuse_policy as i32,
        retry_policy: attributes
            .retry_policy
            .as_ref()
            .map(|policy| retry::with_defaults(Some(policy))),
        cron_schedule: attributes.cron_schedule.clone(),
        header: attributes.header.clone(),
        memo: search_attributes::first_memo(tx, attributes.memo.clone()),
        search_attributes,
        inherit_build_id: attributes.inherit_build_id,
        priority: attributes.priority.clone(),
        versioning_override,
    })
}

/// Checks the command's names, timeouts and policies. `namespace` only serves the error texts.
fn validate(
    completion: &Completion<'_, '_>,
    attributes: &ChildAttributes,
    namespace: &str,
) -> CommandResult<()> {
    let tx = &*completion.tx;
    let workflow_id = attributes.workflow_id.as_str();
    let workflow_type = attributes.workflow_type.as_ref();
    let workflow_type = workflow_type.map_or("", |kind| kind.name.as_str());
    check_names(completion, workflow_id, workflow_type, namespace)?;

    let context =
        format!("WorkflowId={workflow_id} WorkflowType={workflow_type} Namespace={namespace}");
    for (field, timeout) in [
        (
            "WorkflowExecutionTimeout",
            &attributes.workflow_execution_timeout,
        ),
        ("WorkflowRunTimeout", &attributes.workflow_run_timeout),
        ("WorkflowTaskTimeout", &attributes.workflow_task_timeout),
    ] {
        if nanos(timeout.as_ref()) < 0 {
            return Err(bad(format!(
                "Invalid {field} on {COMMAND}: negative duration. {context}"
            )));
        }
    }

    let queue = attributes.task_queue.as_ref();
    let queue = queue.map_or("", |queue| queue.name.as_str());
    if let Err(text) = completion.check_workflow_queue(queue) {
        let text = format!("invalid TaskQueue on {COMMAND}: {text}. {context}");
        return Err(bad(format!(
            "{text} TaskQueue=name:\"{queue}\"  kind:TASK_QUEUE_KIND_NORMAL"
        )));
    }

    if let Some(policy) = &attributes.retry_policy
        && let Err(text) = rules::check_retry_policy(policy)
    {
        return Err(bad(format!(
            "invalid WorkflowRetryPolicy on {COMMAND}: {text}. {context}"
        )));
    }

    let cron = &attributes.cron_schedule;
    if !cron.is_empty()
        && let Err(error) = mainstay_calendar::CronSchedule::parse_at(tx.context.version, cron)
    {
        return Err(bad(format!(
            "invalid CronSchedule on {COMMAND}: {}. {context}",
            error.in_short()
        )));
    }

    if tx.has(features::WORKFLOW_VERSIONS) {
        rules::check_versioning_override(attributes.versioning_override.as_ref()).map_err(bad)?;
    }
    activities::check_priority(tx, attributes.priority.as_ref()).map_err(|text| bad(text.into()))
}

/// Checks that the child's workflow id and type are set, and not too long.
fn check_names(
    completion: &Completion<'_, '_>,
    workflow_id: &str,
    workflow_type: &str,
    namespace: &str,
) -> CommandResult<()> {
    if workflow_id.is_empty() {
        return Err(bad(format!(
            "Required field WorkflowId is not set on {COMMAND}. WorkflowType={workflow_type} Namespace={namespace}"
        )));
    }
    if workflow_type.is_empty() {
        return Err(bad(format!(
            "Required field WorkflowType is not set on {COMMAND}. WorkflowId={workflow_id} Namespace={namespace}"
        )));
    }

    let own_type = completion.run.record.workflow_type.as_str();
    for (field, value) in [("WorkflowId", workflow_id), ("WorkflowType", workflow_type)] {
        if let Err(TooLong { length, limit }) =
            run_limits::check_name(completion.tx, value, &[own_type])
        {
            let text = format!(
                "{field} on {COMMAND} exceeds length limit. WorkflowId={workflow_id} Length={length} Limit={limit}"
            );
            return Err(bad(format!(
                "{text} WorkflowType={workflow_type} Namespace={namespace}"
            )));
        }
    }
    Ok(())
}
