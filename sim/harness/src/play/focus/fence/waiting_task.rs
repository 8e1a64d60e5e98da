//! A workflow task on a task queue of its own, which only this module polls.

use bytes::Bytes;
use futures_util::future::select_all;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_sim_runtime::trace;

use super::traffic::start_request;
use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, POLL_TIMEOUT, insist};
use crate::world::World;
use crate::world::fence::operate;

pub(super) struct WaitingTask {
    task_queue: TaskQueue,
}

impl WaitingTask {
    /// Starts its workflow.
    pub(super) async fn create(world: &World) -> Self {
        let name = format!("waiting-{}", trace::now().as_millis());
        let task_queue = TaskQueue {
            name: name.clone(),
            ..TaskQueue::default()
        };

        let request = api::StartWorkflowExecutionRequest {
            task_queue: Some(task_queue.clone()),
            ..start_request(name)
        };
        let start = async |client: Client| {
            insist!(client.stub, CALL_TIMEOUT, start_workflow_execution, request)
        };
        let started = operate(world, "a start", start).await;
        started.expect("the request is valid");
        Self { task_queue }
    }

    /// From this call on a worker polls at each node, and repeats a poll that is refused. Resolves to the token that one of them gets.
    pub(super) fn take(self, world: &World) -> impl Future<Output = Bytes> + use<> {
        let request = api::PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: Some(self.task_queue),
            ..Default::default()
        };

        let addresses = world.addresses();
        let taking = world.clients.spawn(async move {
            let workers = addresses.into_iter().map(|address| {
                let worker = Client::new(&[address], 0, "worker");
                Box::pin(poll_until_task(worker, request.clone()))
            });
            select_all(workers).await.0
        });
        async move { taking.await.expect("the workers live") }
    }
}

async fn poll_until_task(worker: Client, request: api::PollWorkflowTaskQueueRequest) -> Bytes {
    loop {
        let poll = request.clone();
        let task = insist!(worker.stub, POLL_TIMEOUT, poll_workflow_task_queue, poll);

        let task_token = task.expect("the request is valid").task_token;
        if !task_token.is_empty() {
            return task_token;
        }
    }
}
