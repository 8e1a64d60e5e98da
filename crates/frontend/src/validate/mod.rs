//! Validation of requests that needs no workflow state: ids, durations, sizes and policies.
//! Where Temporal has the same check, the error has Temporal's text.
//!
//! Normalisation lives here too: what a client may leave out is filled in, so that the log holds complete requests.

pub(crate) mod activity_options;
pub(crate) mod batch;
pub(crate) mod callbacks;
pub(crate) mod close_rules;
pub(crate) mod deployment;
pub(crate) mod endpoint;
pub(crate) mod message_size;
pub(crate) mod nexus_operation;
pub(crate) mod priority;
pub(crate) mod retry;
pub(crate) mod run_limits;
pub(crate) mod schedule;
pub(crate) mod search_attributes;
pub(crate) mod sizes;
pub(crate) mod standalone_activity;
pub(crate) mod start;
pub(crate) mod task_queue;
pub(crate) mod times;
pub(crate) mod unsupported;
pub(crate) mod versioning;
pub(crate) mod workflow_options;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_base::RunId;
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_runtime::Runtime;

use crate::status::{CallResult, invalid};

/// Checks the length of a text whose limit is no setting, such as an identity or a request id. It may be empty.
pub(crate) fn length(field: &str, value: &str) -> CallResult<()> {
    name(field, value, ID_LENGTH_MAX)
}

/// Checks the length of an id or a name, which may be empty. Like Temporal, it counts bytes.
pub(crate) fn name(field: &str, value: &str, limit: usize) -> CallResult<()> {
    if value.len() > limit {
        return Err(invalid(format!("{field} length exceeds limit.")));
    }
    Ok(())
}

/// Checks a size or a count for which Temporal has no limit. `unit` names what is counted.
pub(crate) fn at_most(field: &str, amount: usize, unit: &str, limit: usize) -> CallResult<()> {
    if amount > limit {
        return Err(invalid(format!(
            "{field} has {amount} {unit}, and the limit is {limit}"
        )));
    }
    Ok(())
}

/// Checks that an id or a name is neither empty nor too long.
pub(crate) fn required(field: &str, value: &str) -> CallResult<()> {
    required_name(field, value, ID_LENGTH_MAX)
}

/// Like [`required`], with another limit.
pub(crate) fn required_name(field: &str, value: &str, limit: usize) -> CallResult<()> {
    is_set(field, value)?;
    name(field, value, limit)
}

/// Checks that a text is not empty.
pub(crate) fn is_set(field: &str, value: &str) -> CallResult<()> {
    if value.is_empty() {
        return Err(invalid(format!("{field} is not set on request.")));
    }
    Ok(())
}

/// Checks a workflow id like [`required`], but with Temporal's text for one that is too long.
pub(crate) fn workflow_id(value: &str, limit: usize) -> CallResult<()> {
    is_set("WorkflowId", value)?;
    workflow_id_length(value.len(), limit)
}

/// Checks the length of a workflow id in bytes. The id itself need not have been built yet.
pub(crate) fn workflow_id_length(length: usize, limit: usize) -> CallResult<()> {
    if length > limit {
        return Err(invalid(format!(
            "WorkflowId exceeds maximum allowed length ({length}/{limit})"
        )));
    }
    Ok(())
}

/// Checks that a run id is empty or a UUID.
pub(crate) fn run_id(value: &str) -> CallResult<()> {
    if !value.is_empty() && value.parse::<RunId>().is_err() {
        return Err(invalid("Invalid RunId."));
    }
    Ok(())
}

/// Checks the execution that a request names, and returns a copy of it.
pub(crate) fn execution(value: Option<&WorkflowExecution>) -> CallResult<WorkflowExecution> {
    let Some(value) = value else {
        return Err(invalid("Execution is not set on request."));
    };
    if value.workflow_id.is_empty() {
        return Err(invalid("WorkflowId is not set on request."));
    }
    run_id(&value.run_id)?;

    Ok(value.clone())
}

/// Like [`execution`], but reports a missing message as a missing workflow id.
pub(crate) fn execution_by_id(value: Option<&WorkflowExecution>) -> CallResult<WorkflowExecution> {
    execution(Some(&value.cloned().unwrap_or_default()))
}

/// Like [`execution_by_id`], with the texts of those calls in which Temporal notices invalid ids
/// only when it loads the run.
pub(crate) fn loaded_execution(value: Option<&WorkflowExecution>) -> CallResult<WorkflowExecution> {
    let value = value.cloned().unwrap_or_default();
    if value.workflow_id.is_empty() {
        return Err(invalid(
            "Can't load workflow execution.  WorkflowId not set.",
        ));
    }
    loaded_run_id(&value.run_id)?;

    Ok(value)
}

/// Like [`run_id`], with the text of the calls that use [`loaded_execution`].
pub(crate) fn loaded_run_id(value: &str) -> CallResult<()> {
    run_id(value).map_err(|_| invalid("RunId is not valid UUID."))
}

/// Generates a request id if there is none, and checks its length. With the id, a command that
/// the server retries internally takes effect only once.
pub(crate) fn request_id<R: Runtime>(value: &mut String) -> CallResult<()> {
    if value.is_empty() {
        *value = RunId::from_random(R::random()).to_string();
    }
    length("RequestId", value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::status_of;

    fn text(answer: CallResult<()>) -> String {
        answer
            .err()
            .map(|refusal| status_of(&refusal).message().to_string())
            .unwrap_or_default()
    }

    #[test]
    fn ids_are_bounded_and_named() {
        let long = "x".repeat(1001);
        assert_eq!(
            text(required("SignalName", "")),
            "SignalName is not set on request."
        );
        assert_eq!(
            text(required("SignalName", &long)),
            "SignalName length exceeds limit."
        );
        assert_eq!(
            text(workflow_id(&long, ID_LENGTH_MAX)),
            "WorkflowId exceeds maximum allowed length (1001/1000)"
        );
        assert_eq!(text(workflow_id(&long[1..], ID_LENGTH_MAX)), "");
        assert_eq!(text(run_id("not-a-uuid")), "Invalid RunId.");
        assert_eq!(text(run_id("")), "");
    }

    #[test]
    fn a_missing_execution_and_a_missing_id_differ() {
        assert_eq!(
            text(execution(None).map(drop)),
            "Execution is not set on request."
        );
        assert_eq!(
            text(execution_by_id(None).map(drop)),
            "WorkflowId is not set on request."
        );
    }
}
