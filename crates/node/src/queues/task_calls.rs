//! Calls to the leader that complete a workflow task, or add the history to one that was started eagerly.

use mainstay_api::log::WorkflowTaskStarted;
use mainstay_api::peer;
use mainstay_api::peer::call::Call;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::queues::workflow_task;
use crate::routing::leader_calls::{Attempt, LeaderCall};
use crate::routing::propose::Proposal;
use crate::service::{WorkflowTask, WorkflowTaskCompletion};
use crate::state::slots::Place;

impl LeaderCall for WorkflowTaskStarted {
    const NAME: &'static str = "CompleteEagerTask";
    type Response = WorkflowTask;

    fn place(&self) -> Place {
        self.token
            .as_ref()
            .map_or(Place::of_workflow("", ""), Place::of_token)
    }

    fn message(&self) -> Call {
        Call::CompleteTask(self.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<Self::Response, Error> {
        workflow_task::task_of(node, self)
    }
}

impl LeaderCall for peer::CompleteWorkflowTask {
    const NAME: &'static str = "RespondWorkflowTaskCompleted";
    const READS: bool = false;
    type Response = WorkflowTaskCompletion;

    fn place(&self) -> Place {
        self.token
            .as_ref()
            .map_or(Place::of_workflow("", ""), Place::of_token)
    }

    fn message(&self) -> Call {
        Call::CompleteWorkflowTask(self.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Self::Response, Error> {
        let token = self.token.unwrap_or_default();
        let request = self.request.unwrap_or_default();
        let proposal = Proposal {
            command_id: self.command_id,
            may_repeat: attempt.may_repeat,
            term: None,
        };
        workflow_task::complete_workflow(node, token, request, self.invalid_inputs, proposal).await
    }
}
