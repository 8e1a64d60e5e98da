//! Fields that ask for a feature which this server does not have. They are refused, because
//! ignoring them would report a false success.
//!
//! `tests/python/api_fields.toml` has the decision for every field of the API.

use mainstay_api::temporal::command::v1::{Command, command::Attributes};
use mainstay_api::temporal::common::v1::TimeSkippingConfig;
use mainstay_api::temporal::schedule::v1::SchedulePatch;
use mainstay_api::temporal::session::v1::WorkerSessionOptions;
use mainstay_api::temporal::workflowservice::v1::{
    RespondWorkflowTaskCompletedRequest, StartWorkflowExecutionRequest,
};
use mainstay_engine::Error;

use crate::status::{CallResult, Refusal, precondition};

/// Refuses the poll of a worker that expects all tasks of a workflow to come to its own process.
pub(crate) fn worker_session(options: Option<&WorkerSessionOptions>) -> CallResult<()> {
    match options {
        Some(_) => Err(no_sessions("a poll")),
        None => Ok(()),
    }
}

/// Refuses commands that schedule an activity for the process of the workflow's worker. Empty options ask for nothing.
pub(crate) fn activity_sessions(commands: &[Command]) -> CallResult<()> {
    for command in commands {
        if let Some(Attributes::ScheduleActivityTaskCommandAttributes(activity)) =
            &command.attributes
            && let Some(options) = &activity.session_options
            && options.placement.is_some()
        {
            return Err(no_sessions("an activity"));
        }
    }
    Ok(())
}

fn no_sessions(subject: &str) -> Refusal {
    let text = format!(
        "session_options of {subject} are not supported: to keep tasks on one worker, give it a task queue of its own"
    );
    Error::Unimplemented(text).into()
}

/// Refuses a clock for a schedule. The status and the first words are those of Temporal's default.
pub(crate) fn schedule_clock(patch: Option<&SchedulePatch>) -> CallResult<()> {
    if patch.is_some_and(|patch| patch.time_skipping_config.is_some()) {
        let text = "schedule time skipping is not enabled for the namespace: time_skipping_config of a schedule is not supported";
        return Err(Refusal::PermissionDenied(text.into()));
    }
    Ok(())
}

/// Refuses a start with the skipped time of another execution, which Temporal reserves for its own scheduler.
pub(crate) fn inherited_clock(request: &StartWorkflowExecutionRequest) -> CallResult<()> {
    if request.time_skipping_state_propagation.is_some() {
        let text = "time_skipping_state_propagation is reserved for the server";
        return Err(Refusal::PermissionDenied(text.into()));
    }
    Ok(())
}

/// Refuses a fast-forward whose target should pass to child workflows.
pub(crate) fn fast_forward_propagation(config: &TimeSkippingConfig) -> CallResult<()> {
    let forward = config.fast_forward_config.as_ref();
    if forward.is_some_and(|forward| forward.enable_fast_forward_propagation) {
        let text = "enable_fast_forward_propagation is not supported: fast-forward each child workflow by itself";
        return Err(Error::Unimplemented(text.into()).into());
    }
    Ok(())
}

/// Refuses a paginated completion of a workflow task. One page has only some of the task's
/// commands, so it must not complete the task.
pub(crate) fn completion_pages(
    request: &RespondWorkflowTaskCompletedRequest,
    namespace: &str,
) -> CallResult<()> {
    if request.intermediate_page || request.page_number > 0 {
        let text = format!(
            "workflow task completion pagination is disabled for this namespace {namespace}"
        );
        return Err(precondition(text));
    }
    Ok(())
}
