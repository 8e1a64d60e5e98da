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

    /// Validates a configuration of time skipping. As by Temporal, even an empty one is refused if the feature is off.
    /// Its optional fast-forward skips time only up to a target, at which skipping is disabled.
    pub(super) fn check_skipping(
        &self,
        namespace: &NamespaceRecord,
        config: Option<&TimeSkippingConfig>,
    ) -> CallResult<()> {
        let Some(config) = config else { return Ok(()) };
        validate::unsupported::fast_forward_propagation(config)?;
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
        let is_positive = |duration: prost_types::Duration| {
            let is_zero = duration.seconds == 0 && duration.nanos == 0;
            duration.seconds >= 0 && duration.nanos >= 0 && !is_zero
        };
        if !forward.duration.is_some_and(is_positive) {
            return Err(invalid(
                "Time skipping config invalid: fast_forward duration must be positive",
            ));
        }
        validate::length("FastForwardId", &forward.id)
    }

    /// Validates the configuration of time skipping among a workflow's options.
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

    /// Validates the configurations of time skipping among the operations that follow a reset.
    pub(super) fn check_skipping_after_reset(
        &self,
        namespace: &NamespaceRecord,
        operations: &[PostResetOperation],
    ) -> CallResult<()> {
        for operation in operations {
            if let Some(Variant::UpdateWorkflowOptions(update)) = &operation.variant {
                self.check_skipping_in(namespace, update.workflow_execution_options.as_ref())?;
            }
        }
        Ok(())
    }

    /// Long-polls for the end of one fast-forward, which skips a workflow's time up to a target and then disables
    /// skipping. If the server shuts down meanwhile, the response says that the poll timed out.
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

        let wait = AwaitFastForward {
            namespace_id: namespace.id.clone(),
            execution,
            fast_forward_id: request.fast_forward_id,
        };
        // The wait ends before the caller's timeout, `budget`, and before its credentials expire, after `valid_for`.
        let timeout = call
            .budget
            .within(self.config.history_timeout.min(call.valid_for));
        let timed_out = || PollWorkflowExecutionTimeSkippingResponse {
            fast_forward_polling_result: Polled::PollTimeout as i32,
            ..Default::default()
        };
        Ok(self
            .closing
            .long_poll(self.service.await_fast_forward(wait, timeout), timed_out)
            .await?)
    }
}
