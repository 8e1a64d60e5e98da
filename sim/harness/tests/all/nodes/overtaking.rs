//! A query or an update does not overtake a signal that was acknowledged before it.
//!
//! The first task of an eager start gets its queries and updates by a call of its own, so a test can let a signal come
//! between the start of a task and the answer to its poll.

use std::time::Duration;

use mainstay_api::log::{StartWorkflow, WorkflowTaskStarted, command::Op};
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::update::v1::{Input, Meta, Request};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_node::service::{WaitLimit, WorkflowTask};
use mainstay_node::{Node, Service};
use mainstay_runtime::AsyncRuntime;

use super::cluster::{WAIT, alone, complete, execute, execution, namespace, queue, workflow_task};
use super::host::{Rt, simulate};

async fn start_eagerly(node: &Node<Rt>) -> WorkflowTaskStarted {
    let request = api::StartWorkflowExecutionRequest {
        workflow_id: "w".into(),
        workflow_type: Some(WorkflowType { name: "t".into() }),
        task_queue: queue(),
        request_id: "start".into(),
        request_eager_execution: true,
        ..Default::default()
    };
    let reply = execute(
        node,
        "w",
        Op::StartWorkflow(StartWorkflow {
            request: Some(request),
        }),
    )
    .await;
    *reply
        .eager_workflow_task
        .expect("the first task is started")
}

async fn signal(node: &Node<Rt>) {
    let request = api::SignalWorkflowExecutionRequest {
        workflow_execution: Some(execution("w")),
        signal_name: "s".into(),
        ..Default::default()
    };
    execute(node, "w", Op::SignalWorkflow(request)).await;
}

/// Returns when both wait for a workflow task.
async fn send_query_and_update(node: &Node<Rt>) {
    let query = api::QueryWorkflowRequest {
        execution: Some(execution("w")),
        query: Some(WorkflowQuery {
            query_type: "q".into(),
            ..WorkflowQuery::default()
        }),
        ..Default::default()
    };
    let update = api::UpdateWorkflowExecutionRequest {
        workflow_execution: Some(execution("w")),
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

    let admitted = node
        .update(
            namespace(node),
            update,
            WaitLimit::of_server(Duration::ZERO),
        )
        .await;
    admitted.expect("is admitted");
    let node = node.clone();
    drop(Rt::spawn(async move {
        node.query(namespace(&node), query, WAIT).await
    }));
    Rt::sleep(Duration::from_millis(10)).await;
}

fn queries_and_updates(task: &WorkflowTask) -> [usize; 2] {
    [task.response.queries.len(), task.response.messages.len()]
}

#[test]
fn task_that_lacks_an_earlier_signal_carries_no_query_and_no_update() {
    simulate(async {
        let node = alone().await;
        let started = start_eagerly(&node).await;
        signal(&node).await;
        send_query_and_update(&node).await;

        let first = node
            .complete_task(namespace(&node), started)
            .await
            .expect("reads");
        assert_eq!(queries_and_updates(&first), [0, 0]);

        complete(&node, first, Vec::new()).await;
        assert_eq!(queries_and_updates(&workflow_task(&node).await), [1, 1]);
        node.stop().await;
    });
}

#[test]
fn task_that_lacks_only_a_later_signal_carries_them() {
    simulate(async {
        let node = alone().await;
        let started = start_eagerly(&node).await;
        send_query_and_update(&node).await;
        signal(&node).await;

        let first = node
            .complete_task(namespace(&node), started)
            .await
            .expect("reads");
        assert_eq!(queries_and_updates(&first), [1, 1]);
        node.stop().await;
    });
}
