//! Batch jobs: start, stop, describe, list.

use mainstay_api::log::command::Op;
use mainstay_api::temporal::enums::v1::ExecutionType;
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::EntityKind;
use mainstay_engine::batch::target_type;
use mainstay_node::Service;
use mainstay_node::service::EVERY_JOB;
use mainstay_runtime::Runtime;

use super::visibility::{entries, page_size};
use super::{Call, Frontend};
use crate::status::CallResult;
use crate::validate::{self, batch};

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Validates and starts a batch job.
    pub(super) async fn start_batch_operation(
        &self,
        call: Call<StartBatchOperationRequest>,
    ) -> CallResult<StartBatchOperationResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        batch::start(&call.request, self.blobs(&namespace))?;

        // The operation may need a feature that is switched off: time skipping, or standalone activities.
        match &call.request.operation {
            Some(Operation::UpdateWorkflowOptionsOperation(update)) => {
                self.check_skipping_in(&namespace, update.workflow_execution_options.as_ref())?
            }
            Some(Operation::ResetOperation(reset)) => {
                self.check_skipping_after_reset(&namespace, &reset.post_reset_operations)?
            }
            _ => {}
        }
        if target_type(call.request.operation.as_ref()) == ExecutionType::Activity {
            self.require_standalone_activities(&namespace)?;
        }

        self.service.start_batch(namespace, call.request).await?;
        Ok(StartBatchOperationResponse::default())
    }

    pub(super) async fn stop_batch_operation(
        &self,
        call: Call<StopBatchOperationRequest>,
    ) -> CallResult<StopBatchOperationResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        validate::required("JobId", &request.job_id)?;
        validate::required("Reason", &request.reason)?;

        let entity = EntityKind::BatchJob.entity_id(&request.job_id);
        self.execute(&namespace, &entity, Op::StopBatch(request))
            .await?;
        Ok(StopBatchOperationResponse::default())
    }

    pub(super) async fn describe_batch_operation(
        &self,
        call: Call<DescribeBatchOperationRequest>,
    ) -> CallResult<DescribeBatchOperationResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        validate::required("JobId", &request.job_id)?;
        Ok(self
            .service
            .describe_batch(namespace, request.job_id)
            .await?)
    }

    /// Lists a page of a namespace's batch jobs. The request has no query, so the filter `EVERY_JOB` selects all.
    pub(super) async fn list_batch_operations(
        &self,
        call: Call<ListBatchOperationsRequest>,
    ) -> CallResult<ListBatchOperationsResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;

        let size = page_size(request.page_size);
        let page = self
            .service
            .list_rows(
                EntityKind::BatchJob,
                namespace,
                EVERY_JOB.into(),
                size,
                request.next_page_token.into(),
            )
            .await?;
        Ok(ListBatchOperationsResponse {
            next_page_token: page.token.clone(),
            operation_info: entries(page)?,
        })
    }
}
