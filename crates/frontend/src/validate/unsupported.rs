//! Fields that ask for a feature which this server does not have. They are refused, because
//! ignoring them would report a false success.
//!
//! `tests/python/api_fields.toml` has the decision for every field of the API.

use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;

use crate::status::{CallResult, precondition};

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
