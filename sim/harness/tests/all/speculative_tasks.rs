//! A speculative workflow task has no timer row: its leader proposes the time-out, and that proposal can be refused.

use std::time::Duration;

use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::update::v1::{Input, Meta, Request};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim::client::{CALL_TIMEOUT, Client, NAMESPACE, WORKFLOW_TYPE, call, task_queue};
use mainstay_sim_node::{Cluster, Config, RESERVE_BYTES, SimNode};
use mainstay_sim_runtime::{Attach, Handle, Settings, SimRuntime, run};

const WORKFLOW: &str = "updated";
const TASK_TIMEOUT: Duration = Duration::from_secs(5);

async fn poll(client: Client) -> api::PollWorkflowTaskQueueResponse {
    let request = api::PollWorkflowTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue: task_queue(),
        ..Default::default()
    };
    let mut stub = client.stub;
    call(CALL_TIMEOUT, request, |it| async move {
        stub.poll_workflow_task_queue(it).await
    })
    .await
    .expect("a poll")
}

/// Starts a workflow and completes its first task. Then a worker takes the task of an update, and never answers.
async fn lose_the_task_of_an_update(client: Client) {
    let mut stub = client.stub.clone();
    let start = api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: WORKFLOW.into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
        ..Default::default()
    };
    stub.start_workflow_execution(start).await.expect("started");
    let task_token = poll(client.clone()).await.task_token;
    let done = api::RespondWorkflowTaskCompletedRequest {
        namespace: NAMESPACE.into(),
        task_token,
        ..Default::default()
    };
    stub.respond_workflow_task_completed(done)
        .await
        .expect("completed");
    let update = api::UpdateWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_execution: Some(WorkflowExecution {
            workflow_id: WORKFLOW.into(),
            run_id: String::new(),
        }),
        request: Some(Request {
            meta: Some(Meta {
                update_id: "u".into(),
                ..Meta::default()
            }),
            input: Some(Input {
                name: "put".into(),
                ..Input::default()
            }),
            ..Request::default()
        }),
        ..Default::default()
    };
    drop(SimRuntime::spawn(async move {
        drop(stub.update_workflow_execution(update).await)
    }));
    assert_eq!(poll(client).await.messages.len(), 1);
}

#[test]
fn a_time_out_that_met_a_full_disk_is_proposed_again() {
    let outcome = run(&Settings::new(1), || async {
        let cluster_id = "00000000-0000-4000-8000-000000000001".into();
        let config = Config {
            cluster_id,
            shards: 1,
            ..Config::default()
        };
        let node = SimNode::boot(1, &Cluster::new(1, config), (0, 0));
        let machine = Handle::current()
            .create_node()
            .name("client")
            .build_at([10, 0, 1, 1].into());
        let client = Client::new(&[node.address], 0, "worker");
        SimRuntime::sleep(Duration::from_secs(3)).await;
        machine
            .spawn(lose_the_task_of_an_update(client.clone()))
            .await
            .expect("the client lives");
        node.disk.set_room(Some(RESERVE_BYTES));
        SimRuntime::sleep(2 * TASK_TIMEOUT).await;
        node.disk.set_room(None);
        machine
            .spawn(poll(client))
            .await
            .expect("the client lives")
            .messages
            .len()
    });
    assert_eq!(outcome.result, Ok(1), "the next task carries the update");
}
