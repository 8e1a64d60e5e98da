//! DescribeWorkflowExecution.

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::Runtime;

use crate::entities::history;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::state::slots::Place;

impl LeaderCall for peer::Describe {
    const NAME: &'static str = "DescribeWorkflowExecution";
    type Response = api::DescribeWorkflowExecutionResponse;

    fn place(&self) -> Place {
        Place::of_execution(&self.namespace_id, self.execution.as_ref())
    }

    fn message(&self) -> Call {
        Call::Describe(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        let execution = self.execution.unwrap_or_default();
        let entity = EntityKey { namespace_id: self.namespace_id, workflow_id: execution.workflow_id };
        history::describe_here(node, &entity, &execution.run_id)
    }
}
