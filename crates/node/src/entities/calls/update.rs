//! UpdateWorkflowExecution.

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::entities::update;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::service::WaitLimit;
use crate::state::slots::Place;

impl LeaderCall for peer::Update {
    const NAME: &'static str = "UpdateWorkflowExecution";
    type Response = api::UpdateWorkflowExecutionResponse;

    fn place(&self) -> Place {
        let execution = self.request.as_ref().and_then(|request| request.workflow_execution.as_ref());
        Place::of_execution(&self.namespace_id, execution)
    }

    fn message(&self) -> Call {
        Call::Update(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.namespace_id).await?;
        let wait_limit = WaitLimit { timeout: attempt.time_left, is_callers: self.is_callers };
        update::update_workflow(node, namespace, self.request.unwrap_or_default(), wait_limit).await
    }
}
