//! What clients do to a workflow, and how they look at one: signal, cancel, terminate, delete, reset, describe.

use mainstay_api::log::{ResetStickyTaskQueue, command::Op, reply};
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::{Call, Frontend, redaction, unexpected};
use crate::status::{CallResult, invalid};
use crate::validate::{self, sizes, workflow_options};

impl<R: Runtime, S: Service> Frontend<R, S> {
    pub(super) async fn signal_workflow_execution(
        &self,
        call: Call<SignalWorkflowExecutionRequest>,
    ) -> CallResult<SignalWorkflowExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let execution = validate::execution_by_id(request.workflow_execution.as_ref())?;
        let length_max = self.blobs(&namespace).id_length();
        validate::required_name("SignalName", &request.signal_name, length_max)?;
        validate::length("Identity", &request.identity)?;
        validate::request_id::<R>(&mut request.request_id)?;
        sizes::links(&request.links)?;
        self.blobs(&namespace).check(request.input.as_ref())?;
        self.blobs(&namespace).check(request.header.as_ref())?;

        let op = Op::SignalWorkflow(request);
        match self
            .execute(&namespace, &execution.workflow_id, op)
            .await?
            .reply
        {
            Some(reply::Reply::SignalWorkflow(response)) => Ok(response),
            other => unexpected(other),
        }
    }

    pub(super) async fn request_cancel_workflow_execution(
        &self,
        call: Call<RequestCancelWorkflowExecutionRequest>,
    ) -> CallResult<RequestCancelWorkflowExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let execution = validate::execution_by_id(request.workflow_execution.as_ref())?;
        validate::run_id(&request.first_execution_run_id)?;
        validate::length("Identity", &request.identity)?;
        validate::request_id::<R>(&mut request.request_id)?;
        sizes::links(&request.links)?;

        self.execute(
            &namespace,
            &execution.workflow_id,
            Op::RequestCancel(request),
        )
        .await?;
        Ok(RequestCancelWorkflowExecutionResponse::default())
    }

    pub(super) async fn terminate_workflow_execution(
        &self,
        call: Call<TerminateWorkflowExecutionRequest>,
    ) -> CallResult<TerminateWorkflowExecutionResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let execution = validate::execution_by_id(request.workflow_execution.as_ref())?;
        validate::run_id(&request.first_execution_run_id)?;
        validate::length("Identity", &request.identity)?;
        sizes::links(&request.links)?;
        self.blobs(&namespace).check(request.details.as_ref())?;

        self.execute(&namespace, &execution.workflow_id, Op::Terminate(request))
            .await?;
        Ok(TerminateWorkflowExecutionResponse::default())
    }

    pub(super) async fn delete_workflow_execution(
        &self,
        call: Call<DeleteWorkflowExecutionRequest>,
    ) -> CallResult<DeleteWorkflowExecutionResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let execution = validate::execution(request.workflow_execution.as_ref())?;

        self.execute(&namespace, &execution.workflow_id, Op::Delete(request))
            .await?;
        Ok(DeleteWorkflowExecutionResponse::default())
    }

    pub(super) async fn reset_workflow_execution(
        &self,
        call: Call<ResetWorkflowExecutionRequest>,
    ) -> CallResult<ResetWorkflowExecutionResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let execution = validate::execution(request.workflow_execution.as_ref())?;
        if request.request_id.is_empty() {
            return Err(invalid("RequestId is not set on request."));
        }
        workflow_options::after_reset(&request.post_reset_operations)?;
        // The operations may configure time skipping, which may be switched off in the namespace.
        self.check_skipping_after_reset(&namespace, &request.post_reset_operations)?;
        validate::length("RequestId", &request.request_id)?;

        let op = Op::Reset(request);
        match self
            .execute(&namespace, &execution.workflow_id, op)
            .await?
            .reply
        {
            Some(reply::Reply::Reset(response)) => Ok(response),
            other => unexpected(other),
        }
    }

    pub(super) async fn reset_sticky_task_queue(
        &self,
        call: Call<ResetStickyTaskQueueRequest>,
    ) -> CallResult<ResetStickyTaskQueueResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let execution = validate::execution_by_id(request.execution.as_ref())?;

        let op = Op::ResetSticky(ResetStickyTaskQueue {
            run_id: execution.run_id,
        });
        self.execute(&namespace, &execution.workflow_id, op).await?;
        Ok(ResetStickyTaskQueueResponse::default())
    }

    /// Describes a run. One that is not found is looked for in archival. A caller that may only read gets no
    /// credentials of callbacks.
    pub(super) async fn describe_workflow_execution(
        &self,
        call: Call<DescribeWorkflowExecutionRequest>,
    ) -> CallResult<DescribeWorkflowExecutionResponse> {
        let is_read_only = call.is_read_only_in(&call.request.namespace);
        let namespace = self.namespace(&call.request.namespace)?;
        let execution = validate::execution(call.request.execution.as_ref())?;

        let mut description = match self
            .service
            .describe(namespace.clone(), execution.clone())
            .await
        {
            Err(missing @ mainstay_engine::Error::NotFound(_))
                if call.may_read_archival(&execution) =>
            {
                let read = self.description_from_archival(namespace, execution, call.budget);
                Box::pin(read).await?.ok_or(missing)?
            }
            described => described?,
        };
        if is_read_only {
            redaction::workflow(&mut description);
        }
        Ok(description)
    }
}
