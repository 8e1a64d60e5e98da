//! Fan-out: parents start children and signal other workflows without a pause, while a shard is split.
//!
//! A split changes the destination of messages that already wait in outboxes. The other workloads send so few that an
//! outbox is nearly always empty at that moment. Here each parent sends bursts, which make its outbox deep, and
//! more with every workflow task, so that old and new messages are under way together.
//!
//! Faults and delays can hold up a split for seconds, and fan-out for so long would make a run dear. So the parents spend
//! their tasks in three waves: when the new shard begins to work, when the slots are frozen, and when the table of slots
//! changes.
//!
//! A lost signal shows in the histories. A lost start, release or result of a child leaves its parent waiting, so the
//! run does not complete.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::admin::SplitShardRequest;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{Command, StartChildWorkflowExecutionCommandAttributes};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{CommandType, EventType};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_runtime::{AsyncRuntime, select2};
use mainstay_shard::METADATA_GROUP;
use mainstay_sim_runtime::{SimRuntime, draw, marks, trace};
use prost::Message;
use tokio::sync::Semaphore;
use tonic::Code;

use crate::client::WORKFLOW_TYPE;
use crate::client::namespace::{Namespace, back_off, named_queue, retry, succeed};
use crate::conventions::workflow_id;
use crate::fault::outbox_mistakes;
use crate::oracle::{self, Run};
use crate::violation::{Invariant, violated};
use crate::worker::commands;

/// So many that the slots which a split moves nearly always hold one of them.
const RECEIVERS: u64 = 12;
/// The task queue of all children.
const CHILDREN: &str = "children";
/// A task that a fault has swallowed is soon tried again.
const TASK_TIMEOUT: Duration = Duration::from_secs(3);
/// The parents wait no longer for each step of a split, which may have been refused.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(8);
const LOOK_EVERY: Duration = Duration::from_millis(1);
/// After so long a parent sends no more, however few of its tasks faults and delays have let through.
const SENDS_FOR: Duration = Duration::from_secs(8);

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FanOut {
    /// The number of parents.
    pub parents: u64,
    /// The signals that each parent sends with the first workflow task of each wave.
    pub burst: u64,
    /// The workflow tasks that each parent completes.
    pub tasks: u64,
    /// The signals of each other task.
    pub signals: u64,
    /// One task in so many also starts a child.
    pub child_every: u64,
    /// The shard that is split meanwhile.
    pub shard: u32,
}

impl FanOut {
    pub(super) fn draw(prng: &mut Prng, shards: u32) -> Self {
        Self {
            parents: 1 + prng.below(2),
            burst: 10 + prng.below(50),
            tasks: 30 + prng.below(30),
            signals: 2 + prng.below(4),
            child_every: 2 + prng.below(6),
            shard: 1 + prng.below(shards.into()) as u32,
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let receivers =
            (0..RECEIVERS).map(|n| namespace.start(namespace.start_request(&workflow_id(n))));
        let parents = (0..self.parents).map(|number| start_parent(namespace, number));
        let (receivers, parents) = join(join_all(receivers), join_all(parents)).await;

        // The first tasks are in hand before the split begins, so that no poll comes between it and the bursts.
        let first_tasks = join_all(
            parents
                .iter()
                .map(|parent| poll(namespace, &parent.workflow_id)),
        )
        .await;
        let frozen = Latch::at_mark("split: slots frozen");
        let copied = Latch::at_mark("split: new shard ready but not yet published");
        if let Some(new_shard) = self.split(namespace).await {
            await_entry(new_shard, None).await;
            trace::event(format!(
                "fan-out begins amid the split to shard {new_shard}"
            ));
        }

        let published = Latch::new();
        let await_publication = async {
            copied.wait().await;
            await_entry(
                METADATA_GROUP,
                oracle::contracts::last_applied(METADATA_GROUP),
            )
            .await;
            published.open();
        };
        let fan_out = parents
            .iter()
            .zip(first_tasks)
            .map(|(parent, first_task)| async {
                let third = self.tasks / 3;
                self.send(namespace, parent, 0..third, Some(first_task))
                    .await;
                frozen.wait().await;
                self.send(namespace, parent, third..2 * third, None).await;
                published.wait().await;
                self.send(namespace, parent, 2 * third..self.tasks, None)
                    .await;
                await_outcomes(namespace, parent).await;
            });
        let fan_out = join(join_all(fan_out), await_publication);
        select2(fan_out, complete_children(namespace)).await;

        outbox_mistakes::await_repairs().await;
        let open = [parents, receivers].concat();
        join_all(open.iter().map(|run| namespace.terminate(run))).await;
        check(namespace, &open).await;
    }

    /// Asks for the split, and returns the new shard. It is refused while another is under way, which serves as well.
    async fn split(&self, namespace: &Namespace) -> Option<u32> {
        let request = SplitShardRequest { shard: self.shard };
        match retry!(namespace, admin.split_shard, request) {
            Ok(answer) => answer.split.map(|split| split.target),
            Err(status) if status.code() == Code::FailedPrecondition => None,
            Err(status) => namespace.refused("split_shard", &status),
        }
    }

    /// Works on these tasks of a parent. Each completion asks for the next task, so that there is no pause between them.
    async fn send(
        &self,
        namespace: &Namespace,
        parent: &WorkflowExecution,
        tasks: Range<u64>,
        mut next_task: Option<api::PollWorkflowTaskQueueResponse>,
    ) {
        let deadline = trace::now() + SENDS_FOR;
        for number in tasks.clone() {
            let task = match next_task.take() {
                Some(task) => task,
                None => poll(namespace, &parent.workflow_id).await,
            };

            let signals = if number == tasks.start {
                self.burst
            } else {
                self.signals
            };
            let is_last = number + 1 == tasks.end || trace::now() >= deadline;
            let request = api::RespondWorkflowTaskCompletedRequest {
                namespace: namespace.name.into(),
                task_token: task.task_token,
                commands: self.commands(parent, number, signals),
                force_create_new_workflow_task: true,
                return_new_workflow_task: !is_last,
                ..Default::default()
            };
            next_task = complete(namespace, request).await;
            if is_last {
                break;
            }
        }
        trace::event(format!(
            "{} has sent its tasks {tasks:?}",
            parent.workflow_id
        ));
    }

    fn commands(&self, parent: &WorkflowExecution, task: u64, signals: u64) -> Vec<Command> {
        let mut commands = Vec::new();
        for number in 0..signals {
            let step = format!("{task}.{number}");
            let receiver = draw(0..RECEIVERS);
            commands.push(commands::signal_other(&parent.workflow_id, &step, receiver));
        }

        if task.is_multiple_of(self.child_every) {
            commands.push(start_child(parent, task));
        }
        commands
    }
}

/// Waits until any replica of a group has applied an entry after this one, or until the timeout.
async fn await_entry(group: u32, after: Option<u64>) {
    let deadline = trace::now() + SPLIT_TIMEOUT;
    while oracle::contracts::last_applied(group) <= after && trace::now() < deadline {
        SimRuntime::sleep(LOOK_EVERY).await;
    }
}

/// Tells that a split has come to some step. It is a semaphore without permits, which is closed at that moment.
#[derive(Clone)]
struct Latch(Arc<Semaphore>);

impl Latch {
    fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    /// Makes a latch that opens when any node reaches this coverage mark.
    fn at_mark(mark: &str) -> Self {
        let latch = Self::new();
        let latch_of_mark = latch.clone();
        marks::break_at(mark, move |_| {
            latch_of_mark.open();
            true
        });
        latch
    }

    fn open(&self) {
        self.0.close();
    }

    /// Waits until it is open, or until the timeout.
    async fn wait(&self) {
        let _open_or_late = SimRuntime::timeout(SPLIT_TIMEOUT, self.0.acquire()).await;
    }
}

/// Starts a parent on a task queue of its own.
async fn start_parent(namespace: &Namespace, number: u64) -> WorkflowExecution {
    let id = format!("parent-{number}");
    let request = api::StartWorkflowExecutionRequest {
        task_queue: named_queue(&id),
        workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
        ..namespace.start_request(&id)
    };
    namespace.start(request).await
}

fn start_child(parent: &WorkflowExecution, task: u64) -> Command {
    let attributes = StartChildWorkflowExecutionCommandAttributes {
        workflow_id: commands::child_id(&parent.workflow_id, &task.to_string()),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: named_queue(CHILDREN),
        workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
        ..Default::default()
    };
    commands::command(
        CommandType::StartChildWorkflowExecution,
        Attributes::StartChildWorkflowExecutionCommandAttributes(attributes),
    )
}

/// Polls until there is a task.
async fn poll(namespace: &Namespace, queue: &str) -> api::PollWorkflowTaskQueueResponse {
    loop {
        let request = namespace.poll_request(queue);
        let task = succeed!(namespace, stub.poll_workflow_task_queue, request);
        if !task.task_token.is_empty() {
            return task;
        }
    }
}

/// Completes a task, and returns the next one if the response has it.
async fn complete(
    namespace: &Namespace,
    request: api::RespondWorkflowTaskCompletedRequest,
) -> Option<api::PollWorkflowTaskQueueResponse> {
    match retry!(namespace, stub.respond_workflow_task_completed, request) {
        Ok(response) => response
            .workflow_task
            .map(|task| *task)
            .filter(|task| !task.task_token.is_empty()),
        // An earlier try has completed the task, or it has timed out, or it has failed under too many buffered events.
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => namespace.refused("respond_workflow_task_completed", &status),
    }
}

/// The worker of all children, each of which completes with its first task. It never returns.
async fn complete_children(namespace: &Namespace) {
    loop {
        let task = poll(namespace, CHILDREN).await;
        let child = task.workflow_execution.unwrap_or_default();
        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token: task.task_token,
            commands: vec![commands::complete(&child.workflow_id)],
            ..Default::default()
        };
        complete(namespace, request).await;
    }
}

/// Waits until a parent knows the outcome of each of its signals and children.
async fn await_outcomes(namespace: &Namespace, parent: &WorkflowExecution) {
    let request = api::DescribeWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        execution: Some(parent.clone()),
    };
    let mut looks = 0;
    loop {
        // This names a lost message at once. The wait for it would only end with the patience of the run.
        oracle::contracts::check();

        // A description is much cheaper than a history, but it does not show signals.
        let described = succeed!(namespace, stub.describe_workflow_execution, request.clone());
        if described.pending_children.is_empty() && is_settled(&namespace.history(parent).await) {
            return;
        }
        back_off(&mut looks).await;
    }
}

/// Whether all signals of a parent have arrived and all its children have completed. Nothing here has a reason to fail.
fn is_settled(history: &[HistoryEvent]) -> bool {
    let mut pending = 0;
    for event in history {
        match event.event_type() {
            EventType::SignalExternalWorkflowExecutionInitiated
            | EventType::StartChildWorkflowExecutionInitiated => pending += 1,
            EventType::ExternalWorkflowExecutionSignaled
            | EventType::ChildWorkflowExecutionCompleted => pending -= 1,
            EventType::SignalExternalWorkflowExecutionFailed => violated(
                Invariant::ExternalRequestsArriveOnce,
                format!("a signal to an open workflow has failed: {event:?}"),
            ),
            EventType::StartChildWorkflowExecutionFailed => violated(
                Invariant::ChildrenFollowParents,
                format!("a child with an unused id did not start: {event:?}"),
            ),
            _ => {}
        }
    }
    pending == 0
}

/// Holds the histories of these runs and of their children against each other.
async fn check(namespace: &Namespace, executions: &[WorkflowExecution]) {
    let mut runs = read_runs(namespace, executions).await;

    let children: Vec<WorkflowExecution> = runs
        .iter()
        .flat_map(|run| &run.events)
        .filter_map(|event| match &event.attributes {
            Some(Event::ChildWorkflowExecutionStartedEventAttributes(started)) => {
                started.workflow_execution.clone()
            }
            _ => None,
        })
        .collect();
    runs.extend(read_runs(namespace, &children).await);

    oracle::external::check(&runs);
    oracle::children::check(&runs, None);
}

async fn read_runs(namespace: &Namespace, executions: &[WorkflowExecution]) -> Vec<Run> {
    let read = executions.iter().map(|execution| async {
        let events = namespace.history(execution).await;
        let raw = events.iter().map(|event| event.encode_to_vec().into());
        Run::of(execution.clone(), raw.collect())
    });
    join_all(read).await
}
