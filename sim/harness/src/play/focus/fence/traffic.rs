//! The work that a primary is given: starts through every node, whose workflows time out and then call back.
//!
//! So a node that may work commits commands, fires timers and makes outbound calls, and none of that needs a worker.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_api::temporal::common::v1::{Callback, WorkflowType, callback};
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_api::temporal::workflowservice::v1::{
    StartBatchOperationRequest, StartWorkflowExecutionRequest,
};
use mainstay_base::sync::lock;
use mainstay_nexus::address::AllowedAddress;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_node::RECEIVER;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, WORKFLOW_TYPE, call, insist, task_queue};
use crate::world::World;

/// Long enough for a start to wait for an election.
const START_TIMEOUT: Duration = Duration::from_secs(4);
/// So many workflows have a callback. Each is retried until the run ends.
const CALLBACKS_MAX: u64 = 6;
/// Workflows time out within this time.
pub(super) const RUN_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// One start.
#[derive(Clone, Debug)]
pub(super) struct Write {
    /// The node that it was sent to.
    pub(super) node: usize,
    pub(super) sent_at: Duration,
    /// None: it was acknowledged.
    pub(super) error: Option<String>,
}

/// The callers of a run, and the server that their callbacks go to.
#[derive(Default)]
pub(super) struct Traffic {
    /// Those that have ended.
    writes: Mutex<Vec<Write>>,
    /// When each callback arrived.
    callbacks: Mutex<Vec<Duration>>,
    is_paused: AtomicBool,
}

impl Traffic {
    /// Runs until the run ends.
    pub(super) fn begin(world: &World) -> Arc<Self> {
        let settings = &world.config.nexus.settings;
        let mut allowing = mainstay_nexus::Settings::clone(&settings.get());
        allowing.allowed_addresses.push(AllowedAddress {
            pattern: "receiver".into(),
            allow_insecure: true,
        });
        settings.set(Arc::new(allowing));

        let traffic = Arc::<Self>::default();
        drop(world.clients.spawn(Arc::clone(&traffic).receive()));
        for (node, address) in world.addresses().into_iter().enumerate() {
            let writing = Arc::clone(&traffic).write(node, address);
            drop(world.clients.spawn(writing));
        }
        traffic
    }

    pub(super) fn writes(&self) -> Vec<Write> {
        lock(&self.writes).clone()
    }

    pub(super) fn callbacks(&self) -> Vec<Duration> {
        lock(&self.callbacks).clone()
    }

    pub(super) fn set_paused(&self, is_paused: bool) {
        self.is_paused.store(is_paused, Ordering::Relaxed);
    }

    async fn write(self: Arc<Self>, node: usize, address: SocketAddr) {
        let client = Client::new(&[address], 0, "writer");
        let mut callbacks_left = CALLBACKS_MAX;

        for number in 0..u32::MAX {
            SimRuntime::sleep(Duration::from_millis(draw(50..1_200))).await;
            if self.is_paused.load(Ordering::Relaxed) {
                continue;
            }

            let mut request = start_request(format!("write-{node}-{number}"));
            let timeout = Duration::from_millis(draw(200..RUN_TIMEOUT_MAX.as_millis() as u64));
            request.workflow_run_timeout = timeout.try_into().ok();
            if callbacks_left > 0 && draw(0..4) == 0 {
                callbacks_left -= 1;
                request.completion_callbacks.push(callback_to_receiver());
            }

            let sent_at = trace::now();
            let mut stub = client.stub.clone();
            let send = |request| async move { stub.start_workflow_execution(request).await };
            let response = call(START_TIMEOUT, request, send).await;
            lock(&self.writes).push(Write {
                node,
                sent_at,
                error: response.err().map(|status| status.message().to_owned()),
            });
        }
    }

    /// Keeps each call waiting and then fails it, so that calls are in flight whenever the primary stops.
    async fn receive(self: Arc<Self>) {
        let mut listener = SimRuntime::bind(RECEIVER).await.expect("the port is free");
        while let Ok((connection, _)) = SimRuntime::accept(&mut listener).await {
            lock(&self.callbacks).push(trace::now());
            drop(SimRuntime::spawn(async move {
                SimRuntime::sleep(Duration::from_millis(draw(500..4_000))).await;
                drop(connection);
            }));
        }
    }
}

/// The start of a workflow that has no timeout.
pub(super) fn start_request(workflow_id: String) -> StartWorkflowExecutionRequest {
    StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        request_id: workflow_id.clone(),
        workflow_id,
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        ..Default::default()
    }
}

/// Has a batch job terminate a new workflow, and waits for that. Like all background work, jobs wait while their node is held.
pub(super) async fn run_batch_job(client: Client) {
    let id = format!("job-{}", trace::now().as_millis());
    let start = start_request(id.clone());
    insist!(client.stub, CALL_TIMEOUT, start_workflow_execution, start).expect("it is valid");

    let filter = format!("WorkflowId = '{id}' AND ExecutionStatus = 'Running'");
    let job = StartBatchOperationRequest {
        namespace: NAMESPACE.into(),
        job_id: id,
        reason: "a check".into(),
        visibility_query: filter.clone(),
        operation: Some(Operation::TerminationOperation(Default::default())),
        ..Default::default()
    };

    // A repetition is refused if the first answer was lost.
    let _started = insist!(client.stub, CALL_TIMEOUT, start_batch_operation, job);
    while client.count(&filter).await.expect("the filter is valid") > 0 {
        SimRuntime::sleep(Duration::from_millis(300)).await;
    }
}

fn callback_to_receiver() -> Callback {
    Callback {
        variant: Some(callback::Variant::Nexus(callback::Nexus {
            url: "http://receiver/done".into(),
            ..Default::default()
        })),
        links: Vec::new(),
    }
}
