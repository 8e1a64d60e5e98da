//! QueryWorkflow.

use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::entities::query;
use crate::node::Node;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::reads;
use crate::state::slots::Place;

impl LeaderCall for peer::Query {
    const NAME: &'static str = "QueryWorkflow";
    type Response = api::QueryWorkflowResponse;

    fn place(&self) -> Place {
        let execution = self.request.as_ref().and_then(|request| request.execution.as_ref());
        Place::of_execution(&self.namespace_id, execution)
    }

    fn message(&self) -> Call {
        Call::Query(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Self::Response, Error> {
        let namespace = reads::named_namespace(node, &self.namespace_id).await?;
        query::ask(node, namespace, self.request.unwrap_or_default(), attempt.time_left).await
    }
}
