//! A workflow that asks for a child with the id of another one's orphan. It must not get that orphan, whose own parent
//! would wait for ever or start it a second time.

use std::time::Duration;

use mainstay_api::temporal::command::v1::StartChildWorkflowExecutionCommandAttributes;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::enums::v1::{CommandType, EventType, WorkflowIdReusePolicy};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;

use super::families;
use crate::client::{
    CALL_TIMEOUT, Client, NAMESPACE, POLL_TIMEOUT, WORKFLOW_TYPE, insist, task_queue,
};
use crate::violation::{Invariant, ensure};
use crate::worker::commands::command;

/// Its workflow id, and the name of its task queue, which the usual workers do not poll.
pub(super) const ID: &str = "stranger";

pub(super) async fn check_cannot_adopt(client: Client, orphan_id: String) {
    let queue = Some(TaskQueue {
        name: ID.into(),
        ..TaskQueue::default()
    });
    let start = api::StartWorkflowExecutionRequest {
        task_queue: queue.clone(),
        ..families::start_request(ID, "")
    };
    insist!(client.stub, CALL_TIMEOUT, start_workflow_execution, start).expect("it is valid");

    let poll = api::PollWorkflowTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue: queue,
        ..Default::default()
    };
    let task =
        insist!(client.stub, POLL_TIMEOUT, poll_workflow_task_queue, poll).expect("it is valid");

    // With this policy the start fails also if the orphan has ended.
    let start_child = StartChildWorkflowExecutionCommandAttributes {
        workflow_id: orphan_id.clone(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate as i32,
        ..Default::default()
    };
    let completion = api::RespondWorkflowTaskCompletedRequest {
        namespace: NAMESPACE.into(),
        task_token: task.task_token,
        commands: vec![command(
            CommandType::StartChildWorkflowExecution,
            Attributes::StartChildWorkflowExecutionCommandAttributes(start_child),
        )],
        ..Default::default()
    };
    // If the task is refused, the workflow asks for nothing.
    let _may_be_refused = insist!(
        client.stub,
        CALL_TIMEOUT,
        respond_workflow_task_completed,
        completion
    );

    SimRuntime::sleep(Duration::from_millis(500)).await;
    let events = families::history(&client, task.workflow_execution.unwrap_or_default()).await;
    let has_child = events
        .iter()
        .any(|event| event.event_type() == EventType::ChildWorkflowExecutionStarted);
    ensure(!has_child, Invariant::ShardsAreReconciled, || {
        format!("{orphan_id} was given to a workflow that is not its parent")
    });

    families::terminate(&client, ID).await;
}
