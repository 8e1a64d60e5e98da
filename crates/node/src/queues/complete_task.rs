//! Adds the history to a workflow task that a start gave to its worker at once.

use mainstay_api::log::WorkflowTaskStarted;
use mainstay_api::peer::call::Call;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::queues::workflow_task;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::service::WorkflowTask;
use crate::state::slots::Place;

impl LeaderCall for WorkflowTaskStarted {
    const NAME: &'static str = "CompleteEagerTask";
    type Response = WorkflowTask;

    fn place(&self) -> Place {
        self.token.as_ref().map_or(Place::of_workflow("", ""), Place::of_token)
    }

    fn message(&self) -> Call {
        Call::CompleteTask(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        workflow_task::task_of(node, self)
    }
}
