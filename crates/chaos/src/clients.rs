//! The fault of clients' calls: one is carried out and answered UNAVAILABLE, as when a leader dies before it answers.

use std::sync::Arc;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_frontend::interceptor::Next;
use mainstay_runtime::Runtime;
use tonic::Status;

use crate::fault::Kind;
use crate::names::part;
use crate::server::Chaos;
use crate::workflows::Start;

impl<R: Runtime> Chaos<R> {
    pub(crate) async fn start(
        self: &Arc<Self>,
        request: StartWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<StartWorkflowExecutionResponse, Status> {
        let mut response: StartWorkflowExecutionResponse =
            next.call("StartWorkflowExecution", &request).await?;
        if response.started {
            let workflow_type = request.workflow_type.as_ref().map_or("", |kind| &kind.name);
            let (workflow_id, run_id) = (&request.workflow_id, &response.run_id);
            let start = Start {
                workflow_type,
                workflow_id,
                run_id,
                input: request.input.as_ref(),
                event: None,
            };
            self.begin_run(&request.namespace, &start, next);
        }
        if let Some(task) = &mut response.eager_workflow_task {
            // With the answer the task would be lost, and time out in real time.
            self.hand_out(&request.namespace, task, next);
            return Ok(response);
        }
        self.fail_over(&response.run_id, "start", &request.request_id)
            .map(|()| response)
    }

    pub(crate) async fn signal_with_start(
        self: &Arc<Self>,
        request: SignalWithStartWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<SignalWithStartWorkflowExecutionResponse, Status> {
        let response: SignalWithStartWorkflowExecutionResponse = next
            .call("SignalWithStartWorkflowExecution", &request)
            .await?;
        if response.started {
            let workflow_type = request.workflow_type.as_ref().map_or("", |kind| &kind.name);
            let (workflow_id, run_id) = (&request.workflow_id, &response.run_id);
            let start = Start {
                workflow_type,
                workflow_id,
                run_id,
                input: request.input.as_ref(),
                event: None,
            };
            self.begin_run(&request.namespace, &start, next);
        }
        let label = format!("signal {}", part(&request.signal_name));
        self.fail_over(&response.run_id, &label, &request.request_id)
            .map(|()| response)
    }

    pub(crate) async fn signal(
        &self,
        request: SignalWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<SignalWorkflowExecutionResponse, Status> {
        let response = next.call("SignalWorkflowExecution", &request).await?;
        self.note_call(&request.namespace, request.workflow_execution.as_ref());
        let run_id = self.run_of(&request.namespace, request.workflow_execution.as_ref());
        self.fail_over(
            &run_id,
            &format!("signal {}", part(&request.signal_name)),
            &request.request_id,
        )
        .map(|()| response)
    }

    pub(crate) async fn update(
        &self,
        request: UpdateWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<UpdateWorkflowExecutionResponse, Status> {
        self.note_call(&request.namespace, request.workflow_execution.as_ref());
        let response: UpdateWorkflowExecutionResponse =
            next.call("UpdateWorkflowExecution", &request).await?;
        let run_id = self.run_of(
            &request.namespace,
            response
                .update_ref
                .as_ref()
                .and_then(|it| it.workflow_execution.as_ref()),
        );
        let update = request.request.unwrap_or_default();
        let label = format!("update {}", part(&update.input.unwrap_or_default().name));
        self.fail_over(&run_id, &label, &update.meta.unwrap_or_default().update_id)
            .map(|()| response)
    }

    pub(crate) async fn cancel(
        &self,
        request: RequestCancelWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<(), Status> {
        next.call::<()>("RequestCancelWorkflowExecution", &request)
            .await?;
        self.fail_over(
            &self.run_of(&request.namespace, request.workflow_execution.as_ref()),
            "cancellation",
            &request.request_id,
        )
    }

    pub(crate) fn run_of(&self, namespace: &str, execution: Option<&WorkflowExecution>) -> String {
        execution
            .and_then(|it| {
                self.state()
                    .workflows
                    .meant(namespace, &it.workflow_id, &it.run_id)
            })
            .unwrap_or_default()
    }

    /// A call without an id is spared: its retry would be another call.
    fn fail_over(&self, run_id: &str, label: &str, id: &str) -> Result<(), Status> {
        let place = self
            .state()
            .workflows
            .get(run_id)
            .filter(|_| !id.is_empty())
            .map(|(chain, _)| {
                chain
                    .calls
                    .entry(id.into())
                    .or_insert_with(|| chain.counts.count(label))
                    .clone()
            });
        match place.and_then(|place| self.strike(Kind::Leader, run_id, &place)) {
            Some(_) => Err(Status::unavailable(
                "the shard has another leader now (a fault injected by the server)",
            )),
            None => Ok(()),
        }
    }
}
