//! Pausing and unpausing a workflow. Off unless the server's settings say otherwise, as in Temporal.

use mainstay_api::log::command::Op;
use mainstay_api::temporal::workflowservice::v1::{
    PauseWorkflowExecutionRequest, PauseWorkflowExecutionResponse, UnpauseWorkflowExecutionRequest,
    UnpauseWorkflowExecutionResponse,
};
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::{Call, Frontend};
use crate::status::{CallResult, invalid};
use crate::validate;

impl<R: Runtime, S: Service> Frontend<R, S> {
    pub(super) async fn pause_workflow_execution(
        &self,
        call: Call<PauseWorkflowExecutionRequest>,
    ) -> CallResult<PauseWorkflowExecutionResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        if !self.config.workflow_pause_of(&namespace.name) {
            let text = format!(
                "workflow pause is not enabled for namespace: {}",
                namespace.name
            );
            return Err(Error::Unimplemented(text).into());
        }

        check(
            &request.workflow_id,
            &request.run_id,
            &request.reason,
            &request.request_id,
            &request.identity,
        )?;

        let workflow_id = request.workflow_id.clone();
        self.execute(&namespace, &workflow_id, Op::PauseWorkflow(request))
            .await
            .map_err(|refusal| {
                self.blobs(&namespace)
                    .explain_missing_workflow(refusal, &workflow_id)
            })?;
        Ok(PauseWorkflowExecutionResponse::default())
    }

    /// Unlike a pause, this works when the feature is off, so that no workflow stays paused for ever.
    pub(super) async fn unpause_workflow_execution(
        &self,
        call: Call<UnpauseWorkflowExecutionRequest>,
    ) -> CallResult<UnpauseWorkflowExecutionResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        check(
            &request.workflow_id,
            &request.run_id,
            &request.reason,
            &request.request_id,
            &request.identity,
        )?;

        let workflow_id = request.workflow_id.clone();
        self.execute(&namespace, &workflow_id, Op::UnpauseWorkflow(request))
            .await
            .map_err(|refusal| {
                self.blobs(&namespace)
                    .explain_missing_workflow(refusal, &workflow_id)
            })?;
        Ok(UnpauseWorkflowExecutionResponse::default())
    }
}

/// Validates the fields that requests to pause and to unpause have in common.
fn check(
    workflow_id: &str,
    run_id: &str,
    reason: &str,
    request_id: &str,
    identity: &str,
) -> CallResult<()> {
    validate::is_set("WorkflowId", workflow_id)?;
    validate::run_id(run_id)?;

    for (name, value) in [
        ("reason", reason),
        ("request id", request_id),
        ("identity", identity),
    ] {
        if value.len() > ID_LENGTH_MAX {
            return Err(invalid(format!("{name} is too long.")));
        }
    }
    Ok(())
}
