//! Drives workflows step by step: a focus takes the place of their worker, and gives them commands at moments of its choice.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{Command, StartChildWorkflowExecutionCommandAttributes};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::mark::Fact;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, marks, trace};
use prost::Message;
use tokio::sync::{mpsc, oneshot};
use tonic::Code;

use crate::client::WORKFLOW_TYPE;
use crate::client::namespace::{Namespace, back_off, named_queue, once};
use crate::oracle::{Run, contracts};
use crate::violation::{Invariant, ensure, violated};
use crate::worker::commands;
use crate::world::World;

/// A task that a fault has swallowed is soon tried again.
const TASK_TIMEOUT: Duration = Duration::from_secs(3);
/// A call to a node that stands still is given up after this time.
const DEADLINE: Duration = Duration::from_secs(4);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Runs calls on the clients' machine.
pub(super) async fn on_clients<T: Send + 'static>(
    world: &World,
    calls: impl Future<Output = T> + Send + 'static,
) -> T {
    world.clients.spawn(calls).await.expect("the client lives")
}

/// Starts a workflow on a task queue of the same name, which only [`try_commands`] polls.
pub(super) async fn start(namespace: &Namespace, workflow_id: &str) -> WorkflowExecution {
    let request = api::StartWorkflowExecutionRequest {
        task_queue: named_queue(workflow_id),
        workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
        ..namespace.start_request(workflow_id)
    };
    namespace.start(request).await
}

/// The command that starts such a workflow as a child.
pub(super) fn start_child(workflow_id: &str) -> Command {
    let attributes = StartChildWorkflowExecutionCommandAttributes {
        workflow_id: workflow_id.into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: named_queue(workflow_id),
        workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
        ..Default::default()
    };
    commands::command(
        CommandType::StartChildWorkflowExecution,
        Attributes::StartChildWorkflowExecutionCommandAttributes(attributes),
    )
}

/// Tries once to complete a workflow's next task with these commands. Returns whether that was acknowledged; otherwise only
/// the history tells.
pub(super) async fn try_commands(
    namespace: &Namespace,
    workflow_id: &str,
    commands: Vec<Command>,
) -> bool {
    try_commands_slowly(namespace, workflow_id, commands, Duration::ZERO).await
}

/// The same with a worker that holds the task for some time.
pub(super) async fn try_commands_slowly(
    namespace: &Namespace,
    workflow_id: &str,
    commands: Vec<Command>,
    think_time: Duration,
) -> bool {
    let poll = namespace.poll_request(workflow_id);
    let task_token = match once!(namespace, stub.poll_workflow_task_queue, poll, DEADLINE) {
        Ok(task) if task.task_token.is_empty() => return false,
        Ok(task) => task.task_token,
        Err(status) if namespace.may_retry("poll_workflow_task_queue", &status) => return false,
        Err(status) => namespace.refused("poll_workflow_task_queue", &status),
    };

    if !think_time.is_zero() {
        SimRuntime::sleep(think_time).await;
    }

    let completion = api::RespondWorkflowTaskCompletedRequest {
        namespace: namespace.name.into(),
        task_token,
        commands,
        force_create_new_workflow_task: true,
        ..Default::default()
    };
    let method = "respond_workflow_task_completed";
    match once!(namespace, stub.respond_workflow_task_completed, completion) {
        Ok(_) => true,
        // The task has timed out, or has failed under too many buffered events.
        Err(status) if status.code() == Code::NotFound => false,
        Err(status) if namespace.may_retry(method, &status) => false,
        Err(status) => namespace.refused(method, &status),
    }
}

/// Tries until a completion is acknowledged. Earlier tries may have taken effect too, so each has a number for its names.
pub(super) async fn give_commands(
    namespace: &Namespace,
    workflow_id: &str,
    commands_of_try: impl Fn(u32) -> Vec<Command>,
) {
    let mut failures = 0;
    while !try_commands(namespace, workflow_id, commands_of_try(failures)).await {
        back_off(&mut failures).await;
    }
}

/// Reads a run's history for the oracles.
pub(super) async fn read_run(namespace: &Namespace, execution: &WorkflowExecution) -> Run {
    let events = namespace.history(execution).await;
    let raw = events.iter().map(|event| event.encode_to_vec().into());
    Run::of(execution.clone(), raw.collect())
}

/// Resolves when any node reaches a coverage mark after this call, or after the timeout. Tells whether it was reached.
pub(super) fn next_reach(mark: &str, timeout: Duration) -> impl Future<Output = bool> + use<> {
    let (sender, receiver) = oneshot::channel();
    let mut sender = Some(sender);
    marks::break_at(mark, move |_| {
        let _unheard = sender.take().map(|sender| sender.send(()));
        true
    });
    async move { SimRuntime::timeout(timeout, receiver).await.is_ok() }
}

/// Looks until `lack` finds nothing, and ends the run with its last finding if that takes too long.
pub(super) async fn await_no_lack(
    timeout: Duration,
    invariant: Invariant,
    lack: impl Fn() -> Option<String>,
) {
    let deadline = trace::now() + timeout;
    while let Some(lack) = lack() {
        ensure(trace::now() < deadline, invariant, || {
            format!("after {timeout:?}: {lack}")
        });
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Awaits a step, and ends the run if that takes too long.
pub(super) async fn within(
    timeout: Duration,
    invariant: Invariant,
    complaint: &str,
    step: impl Future<Output = ()>,
) {
    let late = pin!(SimRuntime::sleep(timeout));
    let is_in_time = matches!(select(Box::pin(step), late).await, Either::Left(_));
    ensure(is_in_time, invariant, || {
        format!("after {timeout:?}: {complaint}")
    });
}

/// Ends the run when a shard has logged more entries than its little work can explain. An entry that is proposed again
/// and again without a pause would otherwise take minutes to use up the patience of the run.
pub(super) fn limit_entries(world: &World, entries_max: u64) {
    let report = reporter(world, Invariant::EverythingCompletes);
    contracts::listen(move |_, fact| {
        if let Fact::Applied { group, index } = fact
            && index > entries_max
        {
            report(format!(
                "group {group} logs entries without end: {index} so far"
            ));
        }
    });
}

/// Returns a function that ends the run with a breach. A listener cannot panic itself, since its node would take that for
/// a bug of the engine.
pub(super) fn reporter(world: &World, invariant: Invariant) -> impl Fn(String) + use<> {
    let (sender, mut receiver) = mpsc::channel::<String>(1);
    drop(world.clients.spawn(async move {
        if let Some(breach) = receiver.recv().await {
            violated(invariant, breach);
        }
    }));
    move |breach| drop(sender.try_send(breach))
}

/// How many elections the run has had. What a leader keeps only in memory is lost with each.
pub(super) fn elections() -> u64 {
    let counts = marks::counts();
    counts.get("election: became leader").copied().unwrap_or(0)
}
