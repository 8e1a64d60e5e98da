//! An update that comes with the start of its run.

use std::time::Duration;

use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::update::v1::{Input, Meta, Request};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_node::Service;
use mainstay_node::service::WaitLimit;
use mainstay_runtime::AsyncRuntime;

use super::cluster::{alone, execution, namespace, queue, workflow_task};
use super::host::{Rt, simulate};

/// The start of a workflow can be given to a waiting poll at once. One with an update cannot, since its first task must carry the update.
#[test]
fn a_waiting_worker_gets_the_update_with_the_first_task() {
    simulate(async {
        let node = alone().await;
        for number in 0..5 {
            let polls = Rt::spawn({
                let node = node.clone();
                async move { workflow_task(&node).await }
            });
            Rt::sleep(Duration::from_millis(30)).await;
            let workflow_id = format!("w{number}");
            let start = api::StartWorkflowExecutionRequest {
                workflow_id: workflow_id.clone(),
                workflow_type: Some(WorkflowType { name: "t".into() }),
                task_queue: queue(),
                request_id: format!("start {number}"),
                ..Default::default()
            };
            let meta = Some(Meta {
                update_id: "u".into(),
                identity: String::new(),
            });
            let input = Some(Input {
                name: "put".into(),
                ..Input::default()
            });
            let update = api::UpdateWorkflowExecutionRequest {
                workflow_execution: Some(execution(&workflow_id)),
                request: Some(Request {
                    meta,
                    input,
                    ..Request::default()
                }),
                ..Default::default()
            };
            let asked = node.update_with_start(
                namespace(&node),
                start,
                update,
                WaitLimit::of_server(Duration::ZERO),
            );
            let (task, _reached) = futures_util::future::join(polls, asked).await;
            assert_eq!(
                task.expect("does not panic").response.messages.len(),
                1,
                "{workflow_id}"
            );
        }
        node.stop().await;
    });
}
