//! The caller of an update is held up while its run changes. That needs threads, so it cannot happen in simulated time.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::temporal::command::v1::{
    Command, ProtocolMessageCommandAttributes, command::Attributes,
};
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::enums::v1::{
    CommandType, UpdateWorkflowExecutionLifecycleStage as Stage, WorkflowIdConflictPolicy,
};
use mainstay_api::temporal::protocol::v1::Message;
use mainstay_api::temporal::update::v1::{Input, Meta, Request, WaitPolicy, outcome};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_node::service::{UpdatedWithStart, WaitLimit, WorkflowTask};
use mainstay_node::{Config, Node, Service, Stores};
use mainstay_storage::MemoryLog;
use tokio::runtime::Handle;

use crate::cluster::{
    WAIT, alone, close, command, complete, execute, execution, namespace, queue, start_workflow,
    workflow_task,
};
use crate::faulty::{Damage, Faulty, Hidden, HoldUp};
use crate::host::{self, Rt};

/// The key of the update's row ends with it.
const UPDATE_ID: &str = "the-payment";

/// A single node, all of whose reads reach the store.
async fn node_with(hold_up: HoldUp) -> Node<Rt> {
    let state = Faulty {
        disk: Arc::default(),
        damage: Damage::default(),
        hidden: Hidden::default(),
        hold_up,
        row_takes: Duration::ZERO,
    };
    let stores = Stores {
        log: Arc::<MemoryLog>::default(),
        state: Arc::new(state),
    };
    let mut config = Config {
        cluster_id: "c".into(),
        writes_back: false,
        ..Config::default()
    };
    // This sizes the caches. The row cache would remember that the update has no row.
    config.resources.memory = 0;
    host::start(config, stores).await.expect("starts")
}

/// An update that names no run, and waits for its outcome.
fn update_request() -> api::UpdateWorkflowExecutionRequest {
    let request = Request {
        meta: Some(Meta {
            update_id: UPDATE_ID.into(),
            ..Meta::default()
        }),
        input: Some(Input {
            name: "pay".into(),
            ..Input::default()
        }),
        ..Request::default()
    };
    api::UpdateWorkflowExecutionRequest {
        workflow_execution: Some(execution("w")),
        request: Some(request),
        wait_policy: Some(WaitPolicy {
            lifecycle_stage: Stage::Completed as i32,
        }),
        ..Default::default()
    }
}

/// Updates the current run, and waits for the outcome.
async fn update(node: &Node<Rt>) -> api::UpdateWorkflowExecutionResponse {
    node.update(
        namespace(node),
        update_request(),
        WaitLimit::of_server(WAIT),
    )
    .await
    .expect("is answered")
}

/// Updates the open run or starts one, and waits for the outcome.
async fn update_with_start(node: &Node<Rt>) -> UpdatedWithStart {
    let start = api::StartWorkflowExecutionRequest {
        workflow_id: "w".into(),
        workflow_type: Some(WorkflowType { name: "t".into() }),
        task_queue: queue(),
        request_id: "with the update".into(),
        workflow_id_conflict_policy: WorkflowIdConflictPolicy::UseExisting as i32,
        ..Default::default()
    };

    node.update_with_start(
        namespace(node),
        start,
        update_request(),
        WaitLimit::of_server(WAIT),
    )
    .await
    .expect("is answered")
}

/// Ends a task without an answer to its update, and returns the task in which the worker goes on.
async fn heartbeat(node: &Node<Rt>, task: WorkflowTask) -> WorkflowTask {
    let request = api::RespondWorkflowTaskCompletedRequest {
        force_create_new_workflow_task: true,
        return_new_workflow_task: true,
        ..Default::default()
    };
    node.complete_workflow_task(namespace(node), task.token, request, Vec::new())
        .await
        .expect("completes")
        .workflow_task
        .expect("the next task is forced")
}

/// Accepts the update, and ends the run with the `closing` commands, without completing the update.
async fn accept_and_close(node: &Node<Rt>, task: WorkflowTask, closing: Vec<Command>) {
    let acceptance = Message {
        id: "acceptance".into(),
        protocol_instance_id: UPDATE_ID.into(),
        body: Some(prost_types::Any {
            type_url: "type.googleapis.com/temporal.api.update.v1.Acceptance".into(),
            value: Vec::new(),
        }),
        sequencing_id: None,
    };
    let mut commands = command(
        CommandType::ProtocolMessage,
        Attributes::ProtocolMessageCommandAttributes(ProtocolMessageCommandAttributes {
            message_id: acceptance.id.clone(),
        }),
    );
    commands.extend(closing);

    let request = api::RespondWorkflowTaskCompletedRequest {
        commands,
        messages: vec![acceptance],
        ..Default::default()
    };
    node.complete_workflow_task(namespace(node), task.token, request, Vec::new())
        .await
        .expect("completes");
}

/// The caller has read that the update has no row. If it then believed the leader's memory, which calls the update
/// aborted, it would start a new run, and the update's handler would run twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_that_the_closing_task_accepts_does_not_go_to_a_new_run() {
    let hold_up = HoldUp::default();
    let node = node_with(hold_up.clone()).await;
    start_workflow(&node, "w").await;
    complete(&node, workflow_task(&node).await, Vec::new()).await;

    // The call makes progress only while this thread awaits it. The heartbeat makes it look at the run again then.
    let mut call = Box::pin(update_with_start(&node));
    let task = tokio::select! {
        answer = &mut call => panic!("no worker has answered: {answer:?}"),
        task = workflow_task(&node) => task,
    };
    assert_eq!(task.response.messages.len(), 1);
    let run_id = task.token.run_id.clone();
    let task = heartbeat(&node, task).await;

    let (runtime, worker) = (Handle::current(), node.clone());
    hold_up.after_read(UPDATE_ID.as_bytes(), move || {
        let (done, is_done) = mpsc::channel();
        runtime.spawn(async move {
            accept_and_close(&worker, task, close()).await;
            done.send(()).expect("the caller is held up");
        });
        is_done.recv_timeout(WAIT).expect("the run closes");
    });
    let (started, updated) = call.await;

    assert_eq!((started.run_id, started.started), (run_id, false));
    assert_eq!(
        updated.outcome.and_then(|outcome| outcome.value),
        Some(outcome::Value::Failure(
            mainstay_engine::closed_before_completion()
        ))
    );
    node.stop().await;
}

/// While the first call is held up, the run of a reset accepts the update from a retry, and continues as new. If the
/// first call then went straight to the current run, the update's handler would run twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_update_does_not_skip_the_run_of_a_reset() {
    let node = alone().await;
    start_workflow(&node, "w").await;
    complete(&node, workflow_task(&node).await, Vec::new()).await;

    // A call makes progress only while this thread awaits it. A task shows that its update was admitted.
    let mut first_call = Box::pin(update(&node));
    tokio::select! {
        answer = &mut first_call => panic!("no worker has answered: {answer:?}"),
        task = workflow_task(&node) => assert_eq!(task.response.messages.len(), 1),
    }

    let reset = api::ResetWorkflowExecutionRequest {
        workflow_execution: Some(execution("w")),
        workflow_task_finish_event_id: 4,
        request_id: "reset".into(),
        ..Default::default()
    };
    execute(&node, "w", Op::Reset(reset)).await;
    complete(&node, workflow_task(&node).await, Vec::new()).await;

    let mut retry = Box::pin(update(&node));
    let task = tokio::select! {
        answer = &mut retry => panic!("no worker has answered: {answer:?}"),
        task = workflow_task(&node) => task,
    };
    let continue_as_new = command(
        CommandType::ContinueAsNewWorkflowExecution,
        Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(Default::default()),
    );
    accept_and_close(&node, task, continue_as_new).await;

    let retried = retry.await;
    let first = first_call.await;
    assert_eq!(retried.stage(), Stage::Completed);
    assert_eq!(
        first.update_ref, retried.update_ref,
        "two runs have got the update"
    );
    assert_eq!(first.outcome, retried.outcome);
    node.stop().await;
}
