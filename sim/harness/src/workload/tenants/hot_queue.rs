//! A steady stream of tasks in one queue, with a worker at every node: the load of local matching and of the autoscaler.
//!
//! Every task is handed out once and every workflow completes, also after a worker has left and through a backlog. Without a fault or a
//! [failover](super::topology), no task is overtaken by a much younger one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_runtime::{AsyncRuntime, select2};
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use tonic::Code;

use super::topology::Topology;
use crate::client::namespace::{Namespace, nanos, retry, succeed};
use crate::client::{TASK_QUEUE, is_calm_since};
use crate::coverage;
use crate::violation::{Invariant, ensure};

const WORKFLOWS: u32 = 80;
const START_EVERY: Duration = Duration::from_millis(60);
const POLLERS: u8 = 3;
/// In a backlog, the tasks from this one on take so long that the workers fall behind.
const SLOW_FROM: usize = 30;
const SLOW_TASK: Duration = Duration::from_millis(1_500);
/// More than clocks differ and messages take.
const OVERTAKEN_NS: i64 = 1_000_000_000;

#[derive(Default)]
struct Deliveries {
    /// Workflow, the event that started its task, and attempt.
    tasks: BTreeSet<(String, i64, i32)>,
    /// When each workflow's first task was scheduled and started.
    times: BTreeMap<String, (i64, i64)>,
}

pub(super) async fn work(namespace: &Namespace) {
    let (began, before) = (trace::now(), Topology::read(namespace).await);
    let (deliveries, has_backlog) = (&Mutex::default(), draw(0..2) == 0);
    let workers = (0..=namespace.machines()).map(|number| async move {
        let own = namespace.at_node(number % namespace.machines());
        let pollers = join_all((0..POLLERS).map(|_| poll(&own, number, has_backlog, deliveries)));
        if number < namespace.machines() {
            pollers.await;
        } else {
            select2(
                pollers,
                SimRuntime::sleep(START_EVERY * draw(0..WORKFLOWS.into()) as u32),
            )
            .await;
        }
    });
    select2(join_all(workers), run_workflows(namespace)).await;
    if Topology::is_unchanged(namespace, before).await && is_calm_since(began) {
        coverage::met("check-hot-queue-order");
        check_order(&lock(deliveries).times);
    }
}

async fn run_workflows(namespace: &Namespace) {
    let starts = (0..WORKFLOWS).map(|number| async move {
        SimRuntime::sleep(START_EVERY * number).await;
        namespace
            .start(namespace.start_request(&format!("hot-{number}")))
            .await
    });
    join_all(starts).await;
    while namespace.count("ExecutionStatus = 'Completed'").await.count < WORKFLOWS.into() {
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }
}

async fn poll(
    namespace: &Namespace,
    worker: u8,
    has_backlog: bool,
    deliveries: &Mutex<Deliveries>,
) {
    let request = api::PollWorkflowTaskQueueRequest {
        identity: format!("worker-{worker}"),
        ..namespace.poll_request(TASK_QUEUE)
    };
    loop {
        let task = succeed!(namespace, stub.poll_workflow_task_queue, request.clone());
        let Some(id) = task.workflow_execution.map(|run| run.workflow_id) else {
            continue;
        };
        let is_new =
            lock(deliveries)
                .tasks
                .insert((id.clone(), task.started_event_id, task.attempt));
        ensure(is_new, Invariant::SingleStart, || {
            format!(
                "attempt {} of the task of {id} was handed out again",
                task.attempt
            )
        });
        lock(deliveries)
            .times
            .entry(id)
            .or_insert((nanos(task.scheduled_time), nanos(task.started_time)));
        if has_backlog && lock(deliveries).times.len() > SLOW_FROM {
            SimRuntime::sleep(SLOW_TASK).await;
        }
        let complete = Command {
            command_type: CommandType::CompleteWorkflowExecution as i32,
            attributes: Some(Attributes::CompleteWorkflowExecutionCommandAttributes(
                Default::default(),
            )),
            ..Command::default()
        };
        let response = api::RespondWorkflowTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token: task.task_token,
            commands: vec![complete],
            ..Default::default()
        };
        match retry!(namespace, stub.respond_workflow_task_completed, response) {
            // The task may have timed out, or an earlier try has ended it.
            Err(status) if status.code() != Code::NotFound => {
                namespace.refused("respond_workflow_task_completed", &status)
            }
            _ => {}
        }
    }
}

/// A task that the owner has sent to a poll of the worker that left is offered again only after seconds.
fn check_order(times: &BTreeMap<String, (i64, i64)>) {
    let is_overtaken = |old: &(i64, i64)| {
        times
            .values()
            .any(|new| old.0 + OVERTAKEN_NS < new.0 && new.1 + OVERTAKEN_NS < old.1)
    };
    let overtaken: Vec<_> = times
        .iter()
        .filter(|(_, times)| is_overtaken(times))
        .collect();
    ensure(
        overtaken.len() <= POLLERS.into(),
        Invariant::DispatchFollowsPriority,
        || format!("these tasks of a hot queue were overtaken: {overtaken:?}"),
    );
}
