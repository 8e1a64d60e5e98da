//! The steps of the stories. Each returns when the messages that it causes have arrived.

use std::time::Duration;

use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{
    Command, ContinueAsNewWorkflowExecutionCommandAttributes,
};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    CommandType, EventType, ParentClosePolicy as Policy, WorkflowIdReusePolicy,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::SimRuntime;

use crate::client::namespace::{Namespace, named_queue, succeed};
use crate::play::focus::driving;
use crate::worker::commands;

/// The event that completes a run's first workflow task. A reset to it keeps nothing that the run has done.
pub(super) const FIRST_TASK_COMPLETED: i64 = 4;

/// Lets the messages between shards arrive, and those that their answers cause.
pub(super) async fn settle() {
    SimRuntime::sleep(Duration::from_millis(250)).await;
}

pub(super) fn current_run(workflow_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: String::new(),
    }
}

pub(super) fn start_child(child_id: &str, policy: Policy) -> Command {
    let mut command = driving::start_child(child_id);
    if let Some(Attributes::StartChildWorkflowExecutionCommandAttributes(start)) =
        &mut command.attributes
    {
        start.set_parent_close_policy(policy);
    }
    command
}

pub(super) fn unique_request_id() -> String {
    SimRuntime::random().to_string()
}

/// A client that is also the worker of its workflows. Each of them has a task queue that is named after it.
#[derive(Clone)]
pub(super) struct Calls(pub(super) Namespace);

impl Calls {
    /// Starts a workflow, also under the id of one that has closed.
    pub(super) async fn start(&self, workflow_id: &str) -> WorkflowExecution {
        let request = api::StartWorkflowExecutionRequest {
            task_queue: named_queue(workflow_id),
            request_id: unique_request_id(),
            workflow_id_reuse_policy: WorkflowIdReusePolicy::AllowDuplicate as i32,
            ..self.0.start_request(workflow_id)
        };
        self.0.start(request).await
    }

    /// Starts a parent, and has it start a child.
    pub(super) async fn start_family(
        &self,
        parent_id: &str,
        child_id: &str,
        policy: Policy,
    ) -> WorkflowExecution {
        let parent = self.start(parent_id).await;
        self.work(parent_id, vec![start_child(child_id, policy)])
            .await;
        parent
    }

    /// Completes a workflow's next task with these commands.
    pub(super) async fn work(&self, workflow_id: &str, commands: Vec<Command>) {
        driving::give_commands(&self.0, workflow_id, |_| commands.clone()).await;
        settle().await;
    }

    pub(super) async fn complete(&self, workflow_id: &str) {
        self.work(workflow_id, vec![commands::complete("done")])
            .await;
    }

    pub(super) async fn continue_as_new(&self, workflow_id: &str) {
        let attributes = ContinueAsNewWorkflowExecutionCommandAttributes {
            task_queue: named_queue(workflow_id),
            ..Default::default()
        };
        let command = commands::command(
            CommandType::ContinueAsNewWorkflowExecution,
            Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(attributes),
        );
        self.work(workflow_id, vec![command]).await;
    }

    pub(super) fn reset_request(
        &self,
        run: &WorkflowExecution,
        event_id: i64,
    ) -> api::ResetWorkflowExecutionRequest {
        api::ResetWorkflowExecutionRequest {
            namespace: self.0.name.into(),
            workflow_execution: Some(run.clone()),
            workflow_task_finish_event_id: event_id,
            request_id: unique_request_id(),
            ..Default::default()
        }
    }

    pub(super) async fn reset(&self, run: &WorkflowExecution, event_id: i64) {
        succeed!(
            self.0,
            stub.reset_workflow_execution,
            self.reset_request(run, event_id)
        );
        settle().await;
    }

    /// Has a workflow that has not worked yet complete a task, and resets it to that.
    pub(super) async fn work_and_reset(&self, workflow_id: &str) {
        self.work(workflow_id, Vec::new()).await;
        self.reset(&current_run(workflow_id), FIRST_TASK_COMPLETED)
            .await;
    }

    pub(super) async fn request_cancel(&self, workflow_id: &str) {
        let request = api::RequestCancelWorkflowExecutionRequest {
            namespace: self.0.name.into(),
            workflow_execution: Some(current_run(workflow_id)),
            ..Default::default()
        };
        succeed!(self.0, stub.request_cancel_workflow_execution, request);
    }

    pub(super) async fn terminate(&self, workflow_id: &str) {
        self.0.terminate(&current_run(workflow_id)).await;
        settle().await;
    }

    pub(super) async fn delete(&self, run: WorkflowExecution) {
        let request = api::DeleteWorkflowExecutionRequest {
            namespace: self.0.name.into(),
            workflow_execution: Some(run),
        };
        succeed!(self.0, stub.delete_workflow_execution, request);
        settle().await;
    }

    pub(super) async fn describe(
        &self,
        workflow_id: &str,
    ) -> api::DescribeWorkflowExecutionResponse {
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: self.0.name.into(),
            execution: Some(current_run(workflow_id)),
        };
        succeed!(self.0, stub.describe_workflow_execution, request)
    }

    /// The current run of a workflow, with its id.
    pub(super) async fn run_of(&self, workflow_id: &str) -> WorkflowExecution {
        let info = self.describe(workflow_id).await.workflow_execution_info;
        info.and_then(|info| info.execution).unwrap_or_default()
    }

    /// The id of the last event of a type, which the run must have.
    pub(super) async fn last_event(&self, run: &WorkflowExecution, kind: EventType) -> i64 {
        let events = self.0.history(run).await;
        let is_of_kind = |event: &&HistoryEvent| event.event_type() == kind;
        events
            .iter()
            .rfind(is_of_kind)
            .expect("the run has worked")
            .event_id
    }
}
