//! What the stories of wrong clocks do to the nodes, and what they check through the API.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{Crash, SimRuntime, draw, trace};
use tonic::Code;

use super::watch::{self, Window, true_time_ms};
use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, WORKFLOW_TYPE, insist, task_queue};
use crate::violation::{Invariant, ensure, violated};
use crate::world::World;

pub(super) const SECOND_MS: i64 = 1_000;
pub(super) const MINUTE_MS: i64 = 60 * SECOND_MS;
pub(super) const HOUR_MS: i64 = 60 * MINUTE_MS;
pub(super) const DAY_MS: i64 = 24 * HOUR_MS;

/// A majority that is up answers a call within this time, whatever its clocks say.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// A node compares the clocks every two seconds, and waits a second for each answer.
const COMPARISON_TIME: Duration = Duration::from_millis(3_500);
/// The task that fires timers sleeps for ten seconds at most.
const DELETION_DELAY_MAX: Duration = Duration::from_secs(13);
/// Workflows of one probe, so that it is likely to meet each shard.
const PROBED: usize = 3;

pub(super) struct Stage<'a> {
    pub(super) world: &'a World,
    client: Client,
    /// How far each node's wall clock is ahead, beyond its usual distance.
    errors_ms: RefCell<Vec<i64>>,
    started: Cell<u64>,
    /// Workflows that were closed while the clocks were right.
    closed: Vec<String>,
    /// The true time at which their retention ends.
    retention_end_ms: i64,
}

impl<'a> Stage<'a> {
    pub(super) fn new(world: &'a World) -> Self {
        watch::begin();
        watch::allow(Window::up_to(Window::RIGHT.most_ms));

        Self {
            world,
            client: Client::new(&world.addresses(), 0, "client"),
            errors_ms: RefCell::new(vec![0; world.nodes.len()]),
            started: Cell::new(0),
            closed: Vec::new(),
            retention_end_ms: 0,
        }
    }

    pub(super) fn all_nodes(&self) -> Vec<usize> {
        (0..self.world.nodes.len()).collect()
    }

    /// Sets the wall clocks of some nodes, so far ahead of the true time.
    pub(super) fn set_clocks(&self, nodes: &[usize], error_ms: i64) {
        trace::event(format!("the clocks of {nodes:?} are {error_ms} ms ahead"));
        for node in nodes {
            let earlier_ms = std::mem::replace(&mut self.errors_ms.borrow_mut()[*node], error_ms);
            self.world.nodes[*node].jump(error_ms - earlier_ms);
        }
    }

    pub(super) fn crash(&self, nodes: &[usize]) {
        for node in nodes {
            let crash = pick(&[Crash::Process, Crash::Power]);
            self.world.nodes[*node].crash(crash);
        }
    }

    /// Starts the nodes that are down among these, at once or a moment apart.
    pub(super) async fn restart(&self, nodes: &[usize]) {
        let spread_ms = pick(&[1, 1, 1_500]);
        let starts = nodes.iter().map(|node| async move {
            sleep_ms(draw(0..spread_ms) as i64).await;
            self.world.restart(*node).await;
        });
        join_all(starts).await;
    }

    /// Lets a long time pass, which is uptime for the nodes that run. They are frozen meanwhile, or it would take too long
    /// to simulate.
    pub(super) async fn pass_uptime(&self, span_ms: i64) {
        let running = || self.world.nodes.iter().filter(|node| node.is_up());

        running().for_each(|node| node.pause());
        sleep_ms(span_ms).await;
        running().for_each(|node| node.resume());
    }

    /// Runs a client's calls, which the cluster must answer.
    async fn answered<T: Send + 'static>(
        &self,
        calls: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let answer = SimRuntime::timeout(ANSWER_TIMEOUT, self.world.clients.spawn(calls)).await;
        watch::check();

        let Ok(answer) = answer else {
            let errors_ms = self.errors_ms.borrow();
            violated(
                Invariant::WrongClocksAreOutvoted,
                format!("nothing is served while the clocks are {errors_ms:?} ms ahead"),
            );
        };
        answer.expect("the client lives")
    }

    fn new_workflow_ids(&self) -> Vec<String> {
        let next_id = |_| {
            self.started.update(|count| count + 1);
            format!("probe-{}", self.started.get())
        };
        (0..PROBED).map(next_id).collect()
    }

    /// Starts workflows, and checks their dates.
    pub(super) async fn check_dates(&self, allowed: Window) -> Vec<String> {
        let workflow_ids = self.new_workflow_ids();
        let probe = async |workflow_id: &String| {
            let sent_ms = true_time_ms();
            self.answered(start(self.client.clone(), workflow_id.clone(), None))
                .await;
            let answered_ms = true_time_ms();

            let start_time = self
                .describe(workflow_id)
                .await
                .and_then(|info| info.start_time);
            let date_ms = start_time.map_or(0, |time| {
                time.seconds * 1_000 + i64::from(time.nanos) / 1_000_000
            });
            let is_allowed =
                date_ms - sent_ms >= allowed.least_ms && date_ms - answered_ms <= allowed.most_ms;
            ensure(is_allowed, Invariant::WrongClocksAreOutvoted, || {
                format!(
                    "{workflow_id} is dated {} ms ahead, outside of {allowed:?}",
                    date_ms - sent_ms
                )
            });
        };

        join_all(workflow_ids.iter().map(probe)).await;
        workflow_ids
    }

    /// Waits until the nodes that are up have compared their clocks.
    pub(super) async fn await_comparison(&self) {
        SimRuntime::sleep(COMPARISON_TIME).await;
    }

    /// Checks that the time of every node that is up is in the window.
    pub(super) async fn check_all_nodes(&self, allowed: Window) {
        // Followers read their clocks when they apply the entries of these workflows.
        watch::allow(allowed);
        self.check_dates(allowed).await;
        sleep_ms(200).await;
        watch::allow(Window::up_to(allowed.most_ms));
        watch::check();
    }

    /// Checks that time neither stands still nor leaps, whatever it is: it runs at 0.9 to 1.5 times its true speed.
    pub(super) async fn check_timers(&self) {
        let timeout = Duration::from_secs(3);
        let probe = async |workflow_id: &String| {
            let sent_at = trace::now();
            self.answered(start(
                self.client.clone(),
                workflow_id.clone(),
                Some(timeout),
            ))
            .await;

            SimRuntime::sleep(timeout / 2).await;
            let is_early =
                self.has_timed_out(workflow_id).await && trace::now() < sent_at + timeout * 2 / 3;
            ensure(!is_early, Invariant::WrongClocksAreOutvoted, || {
                format!("{workflow_id} has timed out early")
            });

            // A change of leader may delay it.
            let deadline = trace::now() + 4 * timeout;
            while !self.has_timed_out(workflow_id).await {
                ensure(
                    trace::now() < deadline,
                    Invariant::WrongClocksAreOutvoted,
                    || format!("time stands still for {workflow_id}"),
                );
                SimRuntime::sleep(timeout / 3).await;
            }
        };
        join_all(self.new_workflow_ids().iter().map(probe)).await;
    }

    async fn has_timed_out(&self, workflow_id: &str) -> bool {
        let info = self.describe(workflow_id).await;
        info.is_none_or(|info| info.status() == Status::TimedOut)
    }

    /// None if the workflow does not exist.
    async fn describe(&self, workflow_id: &str) -> Option<WorkflowExecutionInfo> {
        let stub = self.client.stub.clone();
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            execution: current_run(workflow_id),
        };

        let describing =
            async move { insist!(stub, CALL_TIMEOUT, describe_workflow_execution, request) };
        match self.answered(describing).await {
            Ok(described) => described.workflow_execution_info,
            Err(status) if status.code() == Code::NotFound => None,
            Err(status) => panic!("{workflow_id} cannot be described: {status:?}"),
        }
    }

    /// Closes some workflows, whose retention the stories check. The servers' time must be right.
    pub(super) async fn close_workflows(&mut self) {
        self.closed = self.check_dates(Window::RIGHT).await;
        self.retention_end_ms = true_time_ms() + self.world.config.retention_ns / 1_000_000;

        for workflow_id in &self.closed {
            let stub = self.client.stub.clone();
            let request = api::TerminateWorkflowExecutionRequest {
                namespace: NAMESPACE.into(),
                workflow_execution: current_run(workflow_id),
                ..Default::default()
            };
            let closing =
                async move { insist!(stub, CALL_TIMEOUT, terminate_workflow_execution, request) };
            let _an_earlier_try_may_have_closed_it = self.answered(closing).await;
        }
    }

    /// How long the closed workflows must still be kept.
    pub(super) fn retention_left_ms(&self) -> i64 {
        self.retention_end_ms - true_time_ms()
    }

    async fn count_kept(&self) -> usize {
        let described = join_all(self.closed.iter().map(|id| self.describe(id))).await;
        described.into_iter().flatten().count()
    }

    /// Checks that no closed workflow is deleted, after the leaders have had a moment for that.
    pub(super) async fn check_kept(&self) {
        self.count_kept().await;
        sleep_ms(500).await;

        let kept = self.count_kept().await;
        ensure(kept == self.closed.len(), Invariant::RetentionHolds, || {
            format!(
                "workflows are deleted {} ms before their time",
                self.retention_left_ms()
            )
        });
    }

    /// Checks that all closed workflows are deleted soon after this much more time.
    pub(super) async fn check_deleted_after(&self, wait_ms: i64) {
        sleep_ms(wait_ms).await;
        self.count_kept().await;

        let deadline = trace::now() + DELETION_DELAY_MAX;
        while self.count_kept().await > 0 {
            ensure(trace::now() < deadline, Invariant::RetentionHolds, || {
                format!(
                    "workflows are kept {} ms after their time",
                    -self.retention_left_ms()
                )
            });
            sleep_ms(2 * SECOND_MS).await;
        }
    }

    /// Checks that the closed workflows are kept until their retention truly ends, and deleted then.
    pub(super) async fn check_retention_is_exact(&self) {
        // A leader may go by the time in its log while that is less than a minute ahead.
        self.pass_uptime(self.retention_left_ms() - 2 * MINUTE_MS)
            .await;
        self.check_kept().await;

        self.pass_uptime(self.retention_left_ms()).await;
        self.check_deleted_after(0).await;
    }
}

pub(super) async fn sleep_ms(span_ms: i64) {
    SimRuntime::sleep(Duration::from_millis(span_ms.max(0) as u64)).await;
}

pub(super) fn pick<T: Copy>(values: &[T]) -> T {
    values[draw(0..values.len() as u64) as usize]
}

fn current_run(workflow_id: &str) -> Option<WorkflowExecution> {
    Some(WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: String::new(),
    })
}

/// No worker polls, so the workflow stays open until it times out.
async fn start(client: Client, workflow_id: String, timeout: Option<Duration>) {
    let request = api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id,
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        workflow_run_timeout: timeout.and_then(|timeout| timeout.try_into().ok()),
        request_id: "start".into(),
        ..Default::default()
    };
    insist!(client.stub, CALL_TIMEOUT, start_workflow_execution, request).expect("it is valid");
}
