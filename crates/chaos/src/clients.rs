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
    /// Handles StartWorkflowExecution: registers the new run, and may answer UNAVAILABLE after starting it.
    pub(crate) async fn start(
        self: &Arc<Self>,
        request: StartWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<StartWorkflowExecutionResponse, Status> {
        let mut response: StartWorkflowExecutionResponse =
            next.call("StartWorkflowExecution", &request).await?;
        if response.started {
            let workflow_type = request.workflow_type.as_ref().map_or("", |kind| &kind.name);
            let start = Start {
                workflow_type,
                workflow_id: &request.workflow_id,
                run_id: &response.run_id,
                input: request.input.as_ref(),
                event: None,
            };
            self.begin_run(&request.namespace, &start, next);
        }

        if let Some(task) = &mut response.eager_workflow_task {
            // No fault here: the eager task would be lost with the response, and time out in real time.
            self.hand_out(&request.namespace, task, next);
            return Ok(response);
        }

        // The fault `leader` may answer UNAVAILABLE here, so that the client sends the call again.
        self.fail_over(&response.run_id, "start", &request.request_id)?;
        Ok(response)
    }

    /// Handles SignalWithStartWorkflowExecution: registers the run if it is new. The fault `leader` may then answer
    /// UNAVAILABLE although the call was carried out, so that the client sends it again.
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
            let start = Start {
                workflow_type,
                workflow_id: &request.workflow_id,
                run_id: &response.run_id,
                input: request.input.as_ref(),
                event: None,
            };
            self.begin_run(&request.namespace, &start, next);
        }

        let label = format!("signal {}", part(&request.signal_name));
        self.fail_over(&response.run_id, &label, &request.request_id)?;
        Ok(response)
    }

    pub(crate) async fn signal(
        &self,
        request: SignalWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<SignalWorkflowExecutionResponse, Status> {
        let response = next.call("SignalWorkflowExecution", &request).await?;
        self.note_call(&request.namespace, request.workflow_execution.as_ref());

        let run_id = self.run_of(&request.namespace, request.workflow_execution.as_ref());
        let label = format!("signal {}", part(&request.signal_name));
        self.fail_over(&run_id, &label, &request.request_id)?;
        Ok(response)
    }

    /// Handles UpdateWorkflowExecution. The fault `leader` may answer UNAVAILABLE although the update was carried out,
    /// so that the client sends it again.
    pub(crate) async fn update(
        &self,
        request: UpdateWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<UpdateWorkflowExecutionResponse, Status> {
        // The update waits for a workflow task, so one that the fault `early` withholds must be released first.
        self.note_call(&request.namespace, request.workflow_execution.as_ref());
        let response: UpdateWorkflowExecutionResponse =
            next.call("UpdateWorkflowExecution", &request).await?;

        let run_id = self.run_of(
            &request.namespace,
            response
                .update_ref
                .as_ref()
                .and_then(|update| update.workflow_execution.as_ref()),
        );
        let update = request.request.unwrap_or_default();
        let label = format!("update {}", part(&update.input.unwrap_or_default().name));
        self.fail_over(&run_id, &label, &update.meta.unwrap_or_default().update_id)?;
        Ok(response)
    }

    pub(crate) async fn cancel(
        &self,
        request: RequestCancelWorkflowExecutionRequest,
        next: &Next,
    ) -> Result<(), Status> {
        next.call::<()>("RequestCancelWorkflowExecution", &request)
            .await?;

        let run_id = self.run_of(&request.namespace, request.workflow_execution.as_ref());
        self.fail_over(&run_id, "cancellation", &request.request_id)
    }

    /// The id of the run that a call addresses. Empty if the call names no run and its workflow is unknown.
    pub(crate) fn run_of(&self, namespace: &str, execution: Option<&WorkflowExecution>) -> String {
        let Some(execution) = execution else {
            return String::new();
        };
        self.state()
            .workflows
            .resolve_run_id(namespace, &execution.workflow_id, &execution.run_id)
            .unwrap_or_default()
    }

    /// Fails with UNAVAILABLE if the fault `leader` strikes a call that was carried out. `id` is what the
    /// call's retries share. A call without one is spared: its retry would be another call.
    fn fail_over(&self, run_id: &str, label: &str, id: &str) -> Result<(), Status> {
        if id.is_empty() {
            return Ok(());
        }

        // A retry gets the place of its first attempt, where the fault has struck already.
        let place = self.state().workflows.get(run_id).map(|(chain, _)| {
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
