//! Availability probes: at each node a client that calls no other node runs one small workflow after the other. That
//! needs a write, a dispatch and a read, in a drawn shard and task queue. `oracle/availability.rs` judges their stalls.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use mainstay_api::admin::{Alarm, CheckClusterRequest, ClearAlarmRequest, GetClusterStatusRequest};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    PendingWorkflowTaskState, WorkflowExecutionStatus, WorkflowIdReusePolicy,
};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_frontend::ALL_SHARDS_SERVICE;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use tonic::{Code, Status};

use crate::client::{CALL_TIMEOUT, Client, balancer, call, insist, passing};
use crate::fault::timeline::Timeline;
use crate::oracle::availability::{self, Observation};
use crate::violation::{Invariant, ensure};
use crate::worker::commands;

/// The namespace of all probes.
pub const NAMESPACE: &str = "probes";
/// Its retention, if the run's knobs allow one so short.
pub const RETENTION: Duration = Duration::from_secs(20);

/// Short, so that a call that a fault has swallowed costs little of the bound.
const DEADLINE: Duration = Duration::from_secs(2);
/// The server lets such a poll wait for a second less.
const POLL_DEADLINE: Duration = Duration::from_secs(3);
const TASK_TIMEOUT: Duration = Duration::from_secs(2);
/// As in Temporal, a task's timeout grows from this attempt on: by [`GROWTH_FIRST`], and then by twice as much each time.
const GROWING_FROM_ATTEMPT: u32 = 4;
const GROWTH_FIRST: Duration = Duration::from_secs(5);
const QUEUES: u64 = 4;

/// One try of a call. The outer error is one that may pass; it comes after a pause.
macro_rules! attempt {
    ($stub:expr, $deadline:expr, $method:ident, $request:expr) => {{
        let mut stub = $stub.clone();
        match call($deadline, $request, |request| async move {
            stub.$method(request).await
        })
        .await
        {
            Err(status) if passing(stringify!($method), &status) => {
                SimRuntime::sleep(Duration::from_millis(draw(100..300))).await;
                Err(status)
            }
            answer => Ok(answer),
        }
    }};
}

fn task_queue(name: String) -> TaskQueue {
    TaskQueue {
        name,
        ..TaskQueue::default()
    }
}

fn describe_request(workflow_id: &str) -> api::DescribeWorkflowExecutionRequest {
    api::DescribeWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        execution: Some(WorkflowExecution {
            workflow_id: workflow_id.into(),
            run_id: String::new(),
        }),
    }
}

/// The probe of one node. Clones share what it has observed.
#[derive(Clone)]
pub struct Probe {
    node: usize,
    client: Client,
    timeline: Timeline,
    seen: Arc<Mutex<Observation>>,
}

impl Probe {
    pub fn new(node: usize, address: SocketAddr, timeline: &Timeline) -> Self {
        Self::behind_balancer(node, &[address], timeline)
    }

    /// A probe that calls whichever of these nodes is ready. The number only names its task queues.
    pub fn behind_balancer(node: usize, addresses: &[SocketAddr], timeline: &Timeline) -> Self {
        let client = Client::new(addresses, node, &format!("probe-{node}"));
        Self {
            node,
            client,
            timeline: timeline.clone(),
            seen: Arc::default(),
        }
    }

    pub fn observation(&self) -> Observation {
        lock(&self.seen).clone()
    }

    /// Runs workflows while `goes_on` says so, given how many it has run.
    pub async fn run(self, goes_on: impl Fn(u64) -> bool) {
        self.begin("register the namespace");
        self.register().await;
        let mut count = 0;
        while goes_on(count) {
            let workflow_id = format!("probe-{}-{:08x}", self.node, draw(0..1 << 32));
            let queue = format!("probe-{}-{}", self.node, draw(0..QUEUES));
            self.run_workflow(workflow_id, queue).await;
            lock(&self.seen).waits = None;
            count += 1;
            SimRuntime::sleep(Duration::from_millis(draw(100..1_500))).await;
        }
        lock(&self.seen).waits = None;
    }

    /// Asks the node for its health while the probe waits. Never ends.
    pub async fn watch_health(self) {
        loop {
            SimRuntime::sleep(Duration::from_secs(1)).await;
            let waits = self
                .observation()
                .waits
                .map_or(Duration::ZERO, |(_, since)| {
                    trace::now().saturating_sub(since)
                });
            let is_waiting = waits > Duration::from_millis(500);
            let (is_ready, claims_all_shards) = if is_waiting {
                join(self.is_ready(), self.serves_all_shards()).await
            } else {
                (false, false)
            };
            // Noted at once: a node that is cut off takes seconds to answer the next question.
            {
                let mut seen = lock(&self.seen);
                let since = |earlier: Option<Duration>| earlier.unwrap_or_else(trace::now);
                seen.ready_since = is_ready.then(|| since(seen.ready_since));
                seen.all_shards_since = claims_all_shards.then(|| since(seen.all_shards_since));
            }
            let is_content = waits > availability::BOUND / 2
                && self.problems().await.is_some_and(|all| all.is_empty());
            let mut seen = lock(&self.seen);
            seen.content_since = is_content.then(|| seen.content_since.unwrap_or_else(trace::now));
        }
    }

    /// What a load balancer is told.
    pub async fn is_ready(&self) -> bool {
        balancer::is_serving(&self.client, "", DEADLINE).await
    }

    /// What `mainstay health --all-shards` is told.
    pub async fn serves_all_shards(&self) -> bool {
        balancer::is_serving(&self.client, ALL_SHARDS_SERVICE, DEADLINE).await
    }

    /// Clears all alarms that the cluster shows, as an operator would, and returns them.
    pub async fn clear_alarms(&self) -> Vec<Alarm> {
        let admin = &self.client.admin;
        let status = insist!(
            admin,
            CALL_TIMEOUT,
            get_cluster_status,
            GetClusterStatusRequest {}
        );
        let nodes = status.expect("an operator may ask").nodes;
        let alarms: Vec<Alarm> = nodes.into_iter().flat_map(|node| node.alarms).collect();

        for Alarm { id, .. } in &alarms {
            // An earlier try may have cleared it, or it was raised again under another id.
            let _cleared = insist!(
                admin,
                CALL_TIMEOUT,
                clear_alarm,
                ClearAlarmRequest { id: id.clone() }
            );
        }
        alarms
    }

    /// What `cluster check` says, if it answers.
    pub async fn problems(&self) -> Option<Vec<String>> {
        Some(
            attempt!(
                self.client.admin,
                3 * DEADLINE,
                check_cluster,
                CheckClusterRequest {}
            )
            .ok()?
            .ok()?
            .problems,
        )
    }

    /// How many of the probes' workflows the cluster has closed and still keeps, if their retention is short.
    pub async fn kept(&self) -> Option<i64> {
        let request = api::DescribeNamespaceRequest {
            namespace: NAMESPACE.into(),
            ..Default::default()
        };
        let config = attempt!(self.client.stub, DEADLINE, describe_namespace, request)
            .ok()?
            .ok()?
            .config?;
        if config.workflow_execution_retention_ttl != RETENTION.try_into().ok() {
            return Some(0);
        }
        let query = "ExecutionStatus = 'Completed'".into();
        let request = api::CountWorkflowExecutionsRequest {
            namespace: NAMESPACE.into(),
            query,
        };
        Some(
            attempt!(
                self.client.stub,
                DEADLINE,
                count_workflow_executions,
                request
            )
            .ok()?
            .ok()?
            .count,
        )
    }

    fn begin(&self, step: &'static str) {
        lock(&self.seen).waits = Some((step, trace::now()));
    }

    fn failed(&self, status: &Status) {
        lock(&self.seen).last_error = format!("{:?}: {}", status.code(), status.message());
    }

    async fn register(&self) {
        let mut retention = RETENTION;
        loop {
            let request = api::RegisterNamespaceRequest {
                namespace: NAMESPACE.into(),
                workflow_execution_retention_period: retention.try_into().ok(),
                ..Default::default()
            };
            match attempt!(self.client.stub, DEADLINE, register_namespace, request) {
                Err(status) => self.failed(&status),
                Ok(Err(status))
                    if status.code() == Code::InvalidArgument && retention == RETENTION =>
                {
                    retention = Duration::from_hours(24 * 30);
                }
                Ok(Err(status)) => {
                    return assert_eq!(status.code(), Code::AlreadyExists, "{status:?}");
                }
                Ok(Ok(_)) => return,
            }
        }
    }

    /// Registers the namespace of the probes if need be, and returns its id.
    pub async fn namespace_id(&self) -> String {
        self.begin("register the namespace");
        self.register().await;

        let request = api::DescribeNamespaceRequest {
            namespace: NAMESPACE.into(),
            ..Default::default()
        };
        let described = insist!(self.client.stub, DEADLINE, describe_namespace, request);
        let info = described.expect("it is registered").namespace_info;
        info.unwrap_or_default().id
    }

    /// Starts a workflow, and leaves its task in the queue.
    pub async fn leave_task(&self, workflow_id: &str, queue: String) {
        self.start(workflow_id, &task_queue(queue)).await;
    }

    /// Starts a workflow, completes its task, and reads its result.
    pub async fn run_workflow(&self, workflow_id: String, queue: String) {
        let queue = task_queue(queue);
        let began = trace::now();
        self.begin("start a workflow");
        // The poll waits already when the task comes.
        let (first, started) = join(self.poll(&queue), self.start(&workflow_id, &queue)).await;
        self.begin("get its task");
        if let Ok((None, ended)) = first {
            availability::check_dispatch(&self.timeline, &workflow_id, &(started..ended));
        }
        let (mut task, mut was_dispatched) = (first.ok().and_then(|(task, _)| task), false);
        // The last attempt for whose timeout the step has time.
        let mut allowed_attempt = GROWING_FROM_ATTEMPT - 1;
        loop {
            if let Some(task) = task.take() {
                if !std::mem::replace(&mut was_dispatched, true) {
                    self.begin("complete it and read the result");
                }
                self.complete(task).await;
            }
            if was_dispatched && self.is_closed(&workflow_id, began).await {
                return;
            }
            task = self.poll(&queue).await.ok().and_then(|(task, _)| task);

            let may_have_grown = trace::now() - began > TASK_TIMEOUT * (GROWING_FROM_ATTEMPT - 1);
            if task.is_none()
                && may_have_grown
                && let Some(attempt) = self.started_attempt(&workflow_id).await
                && attempt > allowed_attempt
            {
                allowed_attempt = attempt;
                self.allow_grown_timeout(attempt);
            }
        }
    }

    /// Returns the attempt of the workflow's task if a worker is believed to have it, and the node has said so.
    async fn started_attempt(&self, workflow_id: &str) -> Option<u32> {
        let described = attempt!(
            self.client.stub,
            DEADLINE,
            describe_workflow_execution,
            describe_request(workflow_id)
        );
        let task = described.ok()?.ok()?.pending_workflow_task?;

        let is_started = task.state() == PendingWorkflowTaskState::Started;
        task.attempt.try_into().ok().filter(|_| is_started)
    }

    /// Gives the current step more time, because a fault has swallowed an attempt whose timeout has grown. No node can
    /// hand the task out before that timeout, and the oracle's bounds allow only for [`TASK_TIMEOUT`].
    fn allow_grown_timeout(&self, attempt: u32) {
        // Without a fault no attempt is lost, let alone so many.
        if self.timeline.was_calm_for(availability::BOUND) {
            return;
        }
        sometimes!("rare excuse: a probe waits for the grown timeout of a lost task");

        let doublings = attempt - GROWING_FROM_ATTEMPT;
        let growth = GROWTH_FIRST * 2_u32.saturating_pow(doublings);
        if let Some((_, since)) = &mut lock(&self.seen).waits {
            *since = trace::now() + growth;
        }
    }

    /// Returns when the start was acknowledged.
    async fn start(&self, workflow_id: &str, queue: &TaskQueue) -> Duration {
        SimRuntime::sleep(Duration::from_millis(draw(0..100))).await;
        let request = api::StartWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_id: workflow_id.into(),
            request_id: workflow_id.into(),
            workflow_type: Some(WorkflowType {
                name: "probe".into(),
            }),
            task_queue: Some(queue.clone()),
            workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
            workflow_id_reuse_policy: WorkflowIdReusePolicy::RejectDuplicate as i32,
            ..Default::default()
        };
        loop {
            match attempt!(
                self.client.stub,
                DEADLINE,
                start_workflow_execution,
                request.clone()
            ) {
                Err(status) => self.failed(&status),
                Ok(Err(status)) => panic!("the start of {workflow_id} was refused: {status:?}"),
                Ok(Ok(_)) => return trace::now(),
            }
        }
    }

    /// A task or none, and when the poll ended.
    async fn poll(
        &self,
        queue: &TaskQueue,
    ) -> Result<(Option<api::PollWorkflowTaskQueueResponse>, Duration), ()> {
        let request = api::PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: Some(queue.clone()),
            identity: self.client.identity.clone(),
            ..Default::default()
        };
        let task = attempt!(
            self.client.stub,
            POLL_DEADLINE,
            poll_workflow_task_queue,
            request
        );
        let task = task
            .map_err(|status| self.failed(&status))?
            .expect("a probe may poll");
        Ok((
            Some(task).filter(|task| !task.task_token.is_empty()),
            trace::now(),
        ))
    }

    async fn complete(&self, task: api::PollWorkflowTaskQueueResponse) {
        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token: task.task_token,
            commands: vec![commands::complete("probed")],
            ..Default::default()
        };
        while let Err(status) = attempt!(
            self.client.stub,
            DEADLINE,
            respond_workflow_task_completed,
            request.clone()
        ) {
            self.failed(&status);
        }
    }

    async fn is_closed(&self, workflow_id: &str, began: Duration) -> bool {
        let request = describe_request(workflow_id);
        loop {
            match attempt!(
                self.client.stub,
                DEADLINE,
                describe_workflow_execution,
                request.clone()
            ) {
                Err(status) => self.failed(&status),
                Ok(Ok(it)) => {
                    return it.workflow_execution_info.unwrap_or_default().status()
                        == WorkflowExecutionStatus::Completed;
                }
                Ok(Err(status)) => {
                    // A clock that has jumped ahead brings retention forward.
                    let is_due =
                        trace::now() - began > RETENTION / 2 || self.timeline.has_permanent();
                    ensure(
                        status.code() == Code::NotFound && is_due,
                        Invariant::RetentionHolds,
                        || {
                            format!(
                                "{workflow_id} was started at {began:?} and is not there: {status:?}"
                            )
                        },
                    );
                    return true;
                }
            }
        }
    }
}
