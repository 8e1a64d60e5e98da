//! UpdateWorkflowExecutionOptions.

use mainstay_api::log::{command::Op, reply};
use mainstay_api::temporal::workflowservice::v1::{
    UpdateWorkflowExecutionOptionsRequest, UpdateWorkflowExecutionOptionsResponse,
};
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::{Call, Frontend, unexpected};
use crate::status::CallResult;
use crate::validate::{self, workflow_options};

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Changes the options of a workflow that the update mask names.
    pub(super) async fn update_workflow_execution_options(
        &self,
        call: Call<UpdateWorkflowExecutionOptionsRequest>,
    ) -> CallResult<UpdateWorkflowExecutionOptionsResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;

        // The workflow id is checked before the options, and the rest of the execution after them.
        let named = request.workflow_execution.as_ref();
        validate::is_set(
            "WorkflowId",
            named.map_or("", |execution| &execution.workflow_id),
        )?;
        workflow_options::check(
            request.workflow_execution_options.as_ref(),
            request.update_mask.as_ref(),
        )?;
        // Time skipping may be switched off in the namespace.
        self.check_skipping_in(&namespace, request.workflow_execution_options.as_ref())?;
        let execution = validate::loaded_execution(request.workflow_execution.as_ref())?;
        validate::length("Identity", &request.identity)?;

        let op = Op::UpdateOptions(request);
        let workflow_id = &execution.workflow_id;
        let reply = self
            .execute(&namespace, workflow_id, op)
            .await
            .map_err(|refusal| {
                self.blobs(&namespace)
                    .explain_missing_workflow(refusal, workflow_id)
            })?;
        match reply.reply {
            Some(reply::Reply::UpdateOptions(response)) => Ok(response),
            other => unexpected(other),
        }
    }
}
