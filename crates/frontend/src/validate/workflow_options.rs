//! Changes of a workflow's options, by a call, after a reset or by a batch job: which fields may be named, and what their values may be.

use mainstay_api::temporal::workflow::v1::post_reset_operation::Variant;
use mainstay_api::temporal::workflow::v1::{PostResetOperation, WorkflowExecutionOptions};
use prost_types::FieldMask;

use crate::status::{CallResult, invalid};
use crate::validate::{priority, versioning};

/// The top-level fields that a mask may name. Paths below them are checked where they are applied.
const FIELDS: [&str; 3] = ["versioning_override", "priority", "time_skipping_config"];

/// Checks a workflow's new options and their update mask. Both must be set.
pub(crate) fn check(
    options: Option<&WorkflowExecutionOptions>,
    mask: Option<&FieldMask>,
) -> CallResult<()> {
    let options = options.ok_or_else(|| invalid("WorkflowExecutionOptions is required"))?;
    let mask = mask.ok_or_else(|| invalid("UpdateMask is required"))?;

    let is_known = |path: &str| FIELDS.contains(&path.split('.').next().unwrap_or_default());
    if let Some(path) = mask.paths.iter().find(|path| !is_known(path)) {
        return Err(invalid(format!(
            "error parsing UpdateMask: proto: invalid path \"{path}\" for message \"temporal.api.workflow.v1.WorkflowExecutionOptions\""
        )));
    }

    versioning::of_running(options.versioning_override.as_ref())?;
    priority::check(options.priority.as_ref())
}

/// Checks the operations to apply to the new run of a reset. Only updates of options are supported.
pub(crate) fn after_reset(operations: &[PostResetOperation]) -> CallResult<()> {
    for operation in operations {
        let Some(Variant::UpdateWorkflowOptions(update)) = &operation.variant else {
            return Err(invalid(
                "unsupported post reset operation: *workflow.PostResetOperation_SignalWorkflow_",
            ));
        };
        check(
            update.workflow_execution_options.as_ref(),
            update.update_mask.as_ref(),
        )?;
    }
    Ok(())
}
