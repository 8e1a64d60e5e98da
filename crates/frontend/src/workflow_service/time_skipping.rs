//! Time skipping for one workflow: where it is allowed, and PollWorkflowExecutionTimeSkipping.

use mainstay_api::peer::AwaitFastForward;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::TimeSkippingConfig;
use mainstay_api::temporal::enums::v1::FastForwardPollingResult as Polled;
use mainstay_api::temporal::workflow::v1::{
    PostResetOperation, WorkflowExecutionOptions, post_reset_operation::Variant,
};
use mainstay_api::temporal::workflowservice::v1::{
    PollWorkflowExecutionTimeSkippingRequest, PollWorkflowExecutionTimeSkippingResponse,
};
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::{Call, Frontend};
use crate::status::{CallResult, invalid};
use crate::validate;

const NO_ID: &str = "Time skipping config invalid: fast_forward_id must be set";

impl<R: Runtime, S: Service> Frontend<R, S> {
    fn require_time_skipping(&self, namespace: &NamespaceRecord) -> CallResult<()> {
        if self.switches(namespace).time_skipping {
            return Ok(());
        }
        Err(
            Error::Unimplemented("The Time-Skipping feature is not enabled for namespace.".into())
                .into(),
        )
    }

    /// With the feature off any configuration is refused, also an empty one, as by Temporal.
    pub(super) fn check_skipping(
        &self,
        namespace: &NamespaceRecord,
        config: Option<&TimeSkippingConfig>,
    ) -> CallResult<()> {
        let Some(config) = config else { return Ok(()) };
        self.require_time_skipping(namespace)?;
        let Some(forward) = &config.fast_forward_config else {
            return Ok(());
        };
        if !config.enabled {
            return Err(invalid(
                "time_skipping_config: cannot set fast_forward when enabled is false",
            ));
        }
        if forward.id.is_empty() {
            return Err(invalid(NO_ID));
        }
        if forward
            .duration
            .is_none_or(|it| it.seconds < 0 || it.nanos < 0 || (it.seconds, it.nanos) == (0, 0))
        {
            return Err(invalid(
                "Time skipping config invalid: fast_forward duration must be positive",
            ));
        }
        validate::length("FastForwardId", &forward.id)
    }

    pub(super) fn check_skipping_in(
        &self,
        namespace: &NamespaceRecord,
        options: Option<&WorkflowExecutionOptions>,
    ) -> CallResult<()> {
        self.check_skipping(
            namespace,
            options.and_then(|options| options.time_skipping_config.as_ref()),
        )
    }

    pub(super) fn check_skipping_after_reset(
        &self,
        namespace: &NamespaceRecord,
        operations: &[PostResetOperation],
    ) -> CallResult<()> {
        operations
            .iter()
            .try_for_each(|operation| match &operation.variant {
                Some(Variant::UpdateWorkflowOptions(it)) => {
                    self.check_skipping_in(namespace, it.workflow_execution_options.as_ref())
                }
                _ => Ok(()),
            })
    }

    pub(super) async fn poll_workflow_execution_time_skipping(
        &self,
        call: Call<PollWorkflowExecutionTimeSkippingRequest>,
    ) -> CallResult<PollWorkflowExecutionTimeSkippingResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        self.require_time_skipping(&namespace)?;
        let execution = Some(validate::execution(request.workflow_execution.as_ref())?);
        if request.fast_forward_id.is_empty() {
            return Err(invalid(NO_ID));
        }
        let asked = AwaitFastForward {
            namespace_id: namespace.id.clone(),
            execution,
            fast_forward_id: request.fast_forward_id,
        };
        let timeout = call
            .budget
            .within(self.config.history_timeout.min(call.valid_for));
        let again = || PollWorkflowExecutionTimeSkippingResponse {
            fast_forward_polling_result: Polled::PollTimeout as i32,
            ..Default::default()
        };
        Ok(self
            .closing
            .long_poll(self.service.await_fast_forward(asked, timeout), again)
            .await?)
    }
}
