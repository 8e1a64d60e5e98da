//! Validation of StartBatchOperation.

use mainstay_api::camel;
use mainstay_api::temporal::activity::v1::ActivityOptions;
use mainstay_api::temporal::batch::v1::{
    BatchOperationReset, BatchOperationUpdateActivityOptions, batch_operation_reset_activities,
    batch_operation_unpause_activities, batch_operation_update_activity_options,
};
use mainstay_api::temporal::common::v1::Execution;
use mainstay_api::temporal::enums::v1::{ExecutionType, ResetType};
use mainstay_api::temporal::workflowservice::v1::{
    StartBatchOperationRequest, start_batch_operation_request::Operation,
};
use mainstay_engine::batch::target_type;
use mainstay_visibility::Query;

use crate::status::{CallResult, invalid};
use crate::validate::sizes::Blobs;
use crate::validate::{self, activity_options, standalone_activity, task_queue, workflow_options};

/// Checks a request to start a batch job. The caller checks the namespace.
#[allow(deprecated)]
pub(crate) fn start(request: &StartBatchOperationRequest, blobs: Blobs) -> CallResult<()> {
    if request.job_id.is_empty() {
        return Err(invalid("JobId is not set on request."));
    }
    if request.job_id.len() > blobs.limits.run.lasting_id_length() {
        return Err(invalid("WorkflowId exceeds length limit."));
    }

    // A job selects its targets in exactly one of three ways.
    let selectors = [
        !request.visibility_query.is_empty(),
        !request.executions.is_empty(),
        !request.target_executions.is_empty(),
    ];
    let selector_count = selectors.into_iter().filter(|is_set| *is_set).count();
    let has_targets_and_reason = selector_count > 0 && !request.reason.is_empty();
    let (Some(operation), true) = (&request.operation, has_targets_and_reason) else {
        return Err(invalid(
            "must provide required parameters: BatchType,Reason,Namespace, AND one of (Query OR Executions OR \
             TargetExecutions)",
        ));
    };
    if selector_count > 1 {
        return Err(invalid(
            "visibility query, executions, and target executions are mutually exclusive",
        ));
    }

    Query::check_syntax_of_batch(&request.visibility_query)
        .map_err(|problem| invalid(format!("invalid visibility query: {problem}")))?;
    check_operation(operation, blobs)?;
    check_targets(&request.target_executions, operation)
}

/// Checks that every target has the type of execution that the operation acts on. A target
/// without a type counts as a workflow.
fn check_targets(targets: &[Execution], operation: &Operation) -> CallResult<()> {
    let wanted = target_type(Some(operation));
    let fits = |kind| {
        kind == wanted || (kind, wanted) == (ExecutionType::Unspecified, ExecutionType::Workflow)
    };
    let Some((index, target)) = targets
        .iter()
        .enumerate()
        .find(|(_, target)| !fits(target.r#type()))
    else {
        return Ok(());
    };

    // The message has Temporal's form, which names the operation by its Go type.
    let [kind, wanted] = [target.r#type(), wanted]
        .map(|kind| camel(kind.as_str_name().trim_start_matches("EXECUTION_TYPE_")));
    let operation = format!(
        "*workflowservice.StartBatchOperationRequest_{}Operation",
        name_of(operation)
    );
    Err(invalid(format!(
        "target_executions[{index}] has type {kind}, but operation {operation} requires {wanted}"
    )))
}

/// The operation's name as it appears in Temporal's Go type, which an error text quotes.
fn name_of(operation: &Operation) -> &'static str {
    match operation {
        Operation::TerminationOperation(_) => "Termination",
        Operation::SignalOperation(_) => "Signal",
        Operation::CancellationOperation(_) => "Cancellation",
        Operation::DeletionOperation(_) => "Deletion",
        Operation::ResetOperation(_) => "Reset",
        Operation::UpdateWorkflowOptionsOperation(_) => "UpdateWorkflowOptions",
        Operation::UnpauseActivitiesOperation(_) => "UnpauseActivities",
        Operation::ResetActivitiesOperation(_) => "ResetActivities",
        Operation::UpdateActivityOptionsOperation(_) => "UpdateActivityOptions",
        Operation::CancelActivitiesOperation(_) => "CancelActivities",
        Operation::TerminateActivitiesOperation(_) => "TerminateActivities",
        Operation::DeleteActivitiesOperation(_) => "DeleteActivities",
        Operation::CancelNexusOperationsOperation(_) => "CancelNexusOperations",
        Operation::TerminateNexusOperationsOperation(_) => "TerminateNexusOperations",
        Operation::DeleteNexusOperationsOperation(_) => "DeleteNexusOperations",
    }
}

/// Checks the arguments of a batch job's operation.
fn check_operation(operation: &Operation, blobs: Blobs) -> CallResult<()> {
    match operation {
        Operation::TerminationOperation(o) => blobs.check(o.details.as_ref()),
        Operation::CancellationOperation(_) | Operation::DeletionOperation(_) => Ok(()),
        Operation::SignalOperation(o) if o.signal.is_empty() => {
            Err(invalid("must provide signal name"))
        }
        Operation::SignalOperation(o) => {
            if blobs.checks_every_field() {
                validate::name("SignalName", &o.signal, blobs.id_length())?;
            }
            blobs.check(o.input.as_ref())?;
            blobs.check(o.header.as_ref())
        }
        Operation::ResetOperation(o) => reset(o),
        Operation::UpdateWorkflowOptionsOperation(o) => {
            if o.workflow_execution_options.is_none() || o.update_mask.is_none() {
                return Err(invalid("must provide UpdateOptions"));
            }
            workflow_options::check(
                o.workflow_execution_options.as_ref(),
                o.update_mask.as_ref(),
            )
        }
        Operation::UnpauseActivitiesOperation(o) => {
            use batch_operation_unpause_activities::Activity;
            match &o.activity {
                None => Err(invalid("activity filter must be set")),
                Some(Activity::Type(name)) if name.is_empty() => {
                    Err(invalid("activity type must be set"))
                }
                Some(_) => Ok(()),
            }
        }
        Operation::ResetActivitiesOperation(o) => {
            use batch_operation_reset_activities::Activity;
            match &o.activity {
                None => Err(invalid("must provide ActivityType or MatchAll")),
                Some(Activity::Type(name)) if name.is_empty() => {
                    Err(invalid("activity type must be set"))
                }
                Some(_) => Ok(()),
            }
        }
        Operation::UpdateActivityOptionsOperation(o) => check_activity_options_update(o),
        // These two have no request id, so only the length of the identity is checked.
        Operation::CancelActivitiesOperation(o) => standalone_activity::change("", &o.identity),
        Operation::TerminateActivitiesOperation(o) => standalone_activity::change("", &o.identity),
        Operation::DeleteActivitiesOperation(_) => Ok(()),
        Operation::CancelNexusOperationsOperation(_)
        | Operation::TerminateNexusOperationsOperation(_)
        | Operation::DeleteNexusOperationsOperation(_) => Err(invalid(format!(
            "The operation type {}Operation is not supported: batch jobs do not act on Nexus operations",
            name_of(operation)
        ))),
    }
}

/// Checks an operation that either sets the options of activities or restores the original ones.
fn check_activity_options_update(update: &BatchOperationUpdateActivityOptions) -> CallResult<()> {
    use batch_operation_update_activity_options::Activity;

    // The CLI always sends options, even if they are empty. Those do not conflict with a restore.
    let new_options = update
        .activity_options
        .as_ref()
        .filter(|options| **options != ActivityOptions::default());
    if update.restore_original && new_options.is_some() {
        return Err(invalid(
            "cannot set both activity options and restore original",
        ));
    }

    let selects_activities = match &update.activity {
        Some(Activity::Type(name)) => !name.is_empty(),
        Some(Activity::MatchAll(matches_all)) => *matches_all,
        None => false,
    };
    let sets_options = update.activity_options.is_some() && selects_activities;
    if !sets_options && !update.restore_original {
        let text = "Either activity type must be set, or restore original should be set to true";
        return Err(invalid(text));
    }

    let Some(options) = new_options else {
        return Ok(());
    };
    activity_options::warn_of_start_delay(options, update.update_mask.as_ref());

    let queue = options.task_queue.as_ref().map_or("", |queue| &queue.name);
    task_queue::unreserved(queue)?;
    task_queue::not_internal(queue)
}

/// Checks that a reset names its target, in the options or by the deprecated reset type, and
/// checks the operations that follow it.
#[allow(deprecated)]
fn reset(operation: &BatchOperationReset) -> CallResult<()> {
    match &operation.options {
        Some(options) if options.target.is_none() => Err(invalid("batch reset missing target")),
        None if operation.reset_type() == ResetType::Unspecified => {
            Err(invalid("unknown batch reset type Unspecified"))
        }
        _ => workflow_options::after_reset(&operation.post_reset_operations),
    }
}
