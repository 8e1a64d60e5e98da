//! Operations that end with an update or with a standalone activity, and not with a workflow.

use std::time::Duration;

use mainstay_api::temporal::common::v1::{ActivityType, Callback, Link, Payloads, WorkflowType};
use mainstay_api::temporal::enums::v1::UpdateWorkflowExecutionLifecycleStage as Stage;
use mainstay_api::temporal::update::v1::{Input, Meta, Request, WaitPolicy};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_sim_runtime::draw;

use super::Behaviour;
use crate::client::namespace::{Namespace, json, once, succeed};
use crate::client::task_queue;
use crate::conventions::payloads;
use crate::coverage;
use crate::worker::updates::Wish;

/// If the response has an outcome already, no callback comes.
pub(super) async fn update(
    namespace: &Namespace,
    workflow_id: &str,
    update_id: String,
    completion_callbacks: Vec<Callback>,
) -> api::UpdateWorkflowExecutionResponse {
    coverage::met("update-callback");
    let workflow_type = Some(WorkflowType {
        name: Behaviour::Updates.name(),
    });
    let run = namespace
        .start(api::StartWorkflowExecutionRequest {
            workflow_type,
            ..namespace.start_request(workflow_id)
        })
        .await;
    let wish = Wish::Later(Duration::from_millis(draw(1..2_000)));
    let request = api::UpdateWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        workflow_execution: Some(run),
        wait_policy: Some(WaitPolicy {
            lifecycle_stage: Stage::Accepted as i32,
        }),
        request: Some(Request {
            meta: Some(Meta {
                update_id,
                identity: String::new(),
            }),
            input: Some(Input {
                name: "update".into(),
                args: payloads(&wish.text()),
                header: None,
            }),
            completion_callbacks,
            ..Request::default()
        }),
        ..Default::default()
    };
    loop {
        let response = succeed!(namespace, stub.update_workflow_execution, request.clone());
        if response.stage() >= Stage::Accepted {
            return response;
        }
    }
}

/// Returns the link to the activity.
pub(super) async fn start_activity(
    namespace: &Namespace,
    activity_id: String,
    result: String,
    completion_callbacks: Vec<Callback>,
) -> Option<Link> {
    coverage::met("activity-callback");
    let request = api::StartActivityExecutionRequest {
        namespace: namespace.name.into(),
        request_id: "start".into(),
        activity_id,
        activity_type: Some(ActivityType {
            name: "echo".into(),
        }),
        task_queue: task_queue(),
        start_to_close_timeout: Duration::from_secs(5).try_into().ok(),
        input: Some(Payloads {
            payloads: vec![json(result)],
        }),
        completion_callbacks,
        ..Default::default()
    };
    succeed!(namespace, stub.start_activity_execution, request).link
}

/// Completes each activity with its input. Never returns.
pub(super) async fn run_activities(namespace: Namespace) {
    let poll = api::PollActivityTaskQueueRequest {
        namespace: namespace.name.into(),
        task_queue: task_queue(),
        ..Default::default()
    };
    loop {
        let task = succeed!(namespace, stub.poll_activity_task_queue, poll.clone());
        if !task.task_token.is_empty() {
            let request = api::RespondActivityTaskCompletedRequest {
                task_token: task.task_token,
                result: task.input,
                namespace: namespace.name.into(),
                ..Default::default()
            };
            let _timed_out = once!(namespace, stub.respond_activity_task_completed, request);
        }
    }
}
