//! Starts the task that a poll was matched with: at its shard's leader, or at the node where its caller waits.

use std::time::Duration;

use mainstay_api::command_gate::CommandKind;
use mainstay_api::log::command::Op;
use mainstay_api::log::{
    ActivityTaskStarted, Command, StartActivityTask, StartWorkflowTask, reply, started_task,
};
use mainstay_api::peer::{BeginTask, TakeSpeculative, call};
use mainstay_api::record::TaskRow;
use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Knob, Reason, RunId, features, sometimes};
use mainstay_engine::{EntityKey, Error, not_permitted};
use mainstay_runtime::{Quota, Reservation, Runtime};

use crate::nexus;
use crate::node::Node;
use crate::peer_messages::Maybe;
use crate::queues::workflow_task;
use crate::routing::command_gate;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::propose::{self, Proposal};
use crate::service::{NexusTask, Sdk, WorkflowTask};
use crate::state::matching::matched_task::MatchedTask;
use crate::state::slots::Place;

/// How long a poll waits before it goes on, if its task was not permitted to start.
const REFUSED_PAUSE: Knob<Duration> = Knob::near(
    "queues task starts: refused pause",
    Duration::from_millis(50),
);

/// Offers a task again if the poll ends before the task's start was proposed.
struct ReofferGuard<'a, R: Runtime> {
    node: &'a Node<R>,
    matched: Option<MatchedTask>,
}

impl<R: Runtime> Drop for ReofferGuard<'_, R> {
    fn drop(&mut self) {
        if let Some(matched) = self.matched.take() {
            self.node
                .state()
                .dispatch
                .give_back(matched, self.node.now());
        }
    }
}

/// Reserves the memory for the response, if the task is large. None at the deadline, and then the task is offered again.
pub(super) async fn await_memory<R: Runtime>(
    node: &Node<R>,
    namespace: &str,
    matched: MatchedTask,
    deadline: R::Instant,
) -> Option<(MatchedTask, Option<Reservation>)> {
    let bytes = match &matched {
        MatchedTask::Row { row, .. } if Quota::counts(row.payload_bytes as usize) => {
            row.payload_bytes as usize
        }
        _ => return Some((matched, None)),
    };

    sometimes!("memory: large task reserves its response");
    let mut waiting = ReofferGuard {
        node,
        matched: Some(matched),
    };
    let memory = node
        .within(
            deadline,
            Box::pin(node.resources().responses.reserve(namespace, bytes)),
        )
        .await?;

    // A connection that closes frees the memory of its responses before its other polls are cancelled. They must not start tasks with it.
    mainstay_consensus::let_others_run().await;
    Some((waiting.matched.take()?, Some(memory)))
}

/// Starts a task at its shard's leader. If that fails the task is offered again. The answer is empty if the task is
/// gone; then the poll goes on.
async fn start_row<R: Runtime, T, C: LeaderCall<Response = Maybe<T>>>(
    node: &Node<R>,
    group: u32,
    row: TaskRow,
    op: Op,
    call: impl FnOnce(BeginTask) -> C,
) -> Result<C::Response, Error> {
    let namespace_id = row.namespace_id.clone();
    let workflow_id = row.workflow_id.clone();
    let mut unstarted = ReofferGuard {
        node,
        matched: Some(MatchedTask::Row { group, row }),
    };

    // The gate is checked here, because the leader cannot tell a new start from the repetition of one that must still reach its worker.
    command_gate::admit_kind(node, CommandKind::Dispatch, || group)?;

    let command = Some(Command {
        namespace_id,
        workflow_id,
        op: Some(op),
        ..Command::default()
    });
    // The group that serves the workflow now need not be the one that offered the task.
    let started = leader_calls::at_leader(node, call(BeginTask { command }), Duration::ZERO).await;

    // The leader withdraws the task of a workflow that is set aside. This node must not call it gone: its notice could arrive
    // after the workflow was resumed and the task offered again.
    if started.as_ref().is_err_and(is_set_aside) {
        if let Some(MatchedTask::Row { group, row }) = unstarted.matched.take() {
            let dispatch = &node.state().dispatch;
            dispatch.permit_returned(group, &row, node.now());
        }
        return Ok(Maybe(None));
    }

    let Ok(Maybe(task)) = &started else {
        return started;
    };

    // The task has started or is gone, so the guard must not offer it again.
    let matched = unstarted.matched.take();
    if task.is_none()
        && let Some(MatchedTask::Row { group, row }) = matched
    {
        // The leader's notice that it is gone may have been lost, and the queue's owner would offer it again for ever.
        node.state().dispatch.retract_row(group, &row, node.now());
        node.state()
            .dispatch
            .permit_returned(group, &row, node.now());
    }
    started
}

fn is_set_aside(error: &Error) -> bool {
    matches!(error, Error::NotFound(text) if Reason::of(text) == Some(Reason::SetAside))
}

/// Starts a workflow task. The answer holds the history that its worker needs.
#[derive(Clone)]
pub(crate) struct BeginWorkflowTask(pub(crate) BeginTask);

impl LeaderCall for BeginWorkflowTask {
    const NAME: &'static str = "RecordWorkflowTaskStarted";
    const READS: bool = false;
    type Response = Maybe<WorkflowTask>;

    fn place(&self) -> Place {
        place_of(&self.0)
    }

    fn message(&self) -> call::Call {
        call::Call::BeginWorkflowTask(self.0.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Maybe<WorkflowTask>, Error> {
        match begin_here(node, attempt.group, self.0).await? {
            Some(reply::Reply::WorkflowTaskStarted(started)) => {
                workflow_task::task_of(node, started).map(|task| Maybe(Some(task)))
            }
            _ => Ok(Maybe(None)),
        }
    }
}

/// Starts an activity.
#[derive(Clone)]
pub(crate) struct BeginActivityTask(pub(crate) BeginTask);

impl LeaderCall for BeginActivityTask {
    const NAME: &'static str = "RecordActivityTaskStarted";
    const READS: bool = false;
    type Response = Maybe<ActivityTaskStarted>;

    fn place(&self) -> Place {
        place_of(&self.0)
    }

    fn message(&self) -> call::Call {
        call::Call::BeginActivityTask(self.0.clone())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Maybe<ActivityTaskStarted>, Error> {
        match begin_here(node, attempt.group, self.0).await? {
            Some(reply::Reply::ActivityTaskStarted(started)) => Ok(Maybe(Some(started))),
            _ => Ok(Maybe(None)),
        }
    }
}

/// The place of the entity whose task is to start.
fn place_of(begin: &BeginTask) -> Place {
    begin
        .command
        .as_ref()
        .map_or(Place::of_workflow("", ""), |command| {
            Place::of(&EntityKey::of(command))
        })
}

/// Proposes the start of a task to a group that this node leads. None if the task is gone.
async fn begin_here<R: Runtime>(
    node: &Node<R>,
    group: u32,
    begin: BeginTask,
) -> Result<Option<reply::Reply>, Error> {
    let command = begin.command.unwrap_or_default();
    match propose::propose_here(node, group, command, Proposal::default()).await {
        Ok(reply) => Ok(reply.reply),
        Err(error) if is_set_aside(&error) && node.level().now() >= features::WITHDRAWALS => {
            Err(error)
        }
        Err(Error::NotFound(_) | Error::NamespaceNotFound(_)) => {
            sometimes!("matching: stale task dropped at its start");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Starts whatever a poll for workflow tasks was matched with. `sticky` says whether it polls a sticky queue. None if the task is gone.
pub(super) async fn start_workflow_task<R: Runtime>(
    node: &Node<R>,
    matched: MatchedTask,
    request: &api::PollWorkflowTaskQueueRequest,
    sticky: bool,
) -> Result<Option<WorkflowTask>, Error> {
    Ok(match matched {
        MatchedTask::Query(pending) => workflow_task::query_task(node, &pending, sticky)?,
        MatchedTask::RemoteQuery(query) => workflow_task::take_query(node, query, sticky).await?,
        MatchedTask::Speculative(offer) => {
            let take = TakeSpeculative {
                offer: Some(offer),
                identity: request.identity.clone(),
                request_id: RunId::from_random(R::random()).to_string(),
                sticky,
            };
            workflow_task::take_speculative(node, take).await?
        }
        MatchedTask::Started(task) => match *task {
            started_task::Task::WorkflowTask(started) => {
                Some(workflow_task::task_of(node, started)?)
            }
            // A poll for workflow tasks is not given activities.
            started_task::Task::ActivityTask(_) => None,
        },
        MatchedTask::Row { group, mut row } => {
            let op = workflow_task_start(node, &mut row, request, sticky);
            start_row(node, group, row, op, BeginWorkflowTask).await?.0
        }
    })
}

/// The operation that starts the workflow task of a row for a poll. It takes the row's target version out of the row:
/// the worker version to which the task queue sends the workflow unless it is pinned.
fn workflow_task_start<R: Runtime>(
    node: &Node<R>,
    row: &mut TaskRow,
    request: &api::PollWorkflowTaskQueueRequest,
    sticky: bool,
) -> Op {
    let target = row
        .versioning
        .as_mut()
        .and_then(|versioning| versioning.target.take());

    // Below this level the engine would refuse a normal task to a sticky poll, and no timer would bring another task.
    let mut poll = request.clone();
    if sticky && !row.sticky && node.level().now() < features::STALE_STICKY_POLLS {
        poll.task_queue
            .get_or_insert_default()
            .set_kind(TaskQueueKind::Normal);
    }

    Op::StartWorkflowTask(StartWorkflowTask {
        run_id: row.run_id.clone(),
        scheduled_event_id: row.scheduled_event_id,
        attempt: row.attempt,
        task_sequence: row.sequence,
        poll_request_id: RunId::from_random(R::random()).to_string(),
        poll: Some(poll),
        target,
    })
}

/// Starts the activity that a poll was matched with. `None` if the task is gone, or was given back for lack of a valid
/// permit, which each attempt needs in a queue with a concurrency limit.
pub(super) async fn start_activity_task<R: Runtime>(
    node: &Node<R>,
    matched: MatchedTask,
    request: &api::PollActivityTaskQueueRequest,
    sdk: &Sdk,
) -> Result<Option<ActivityTaskStarted>, Error> {
    Ok(match matched {
        MatchedTask::Row { group, row } => {
            let op = activity_task_start::<R>(&row, request, sdk);
            match start_row(node, group, row, op, BeginActivityTask).await {
                // The shard has refused the permit, and the task was given back. The pause gives the queue's owner and
                // the shard time to agree on the permits again.
                Err(error) if error == not_permitted() => {
                    R::sleep(REFUSED_PAUSE.get()).await;
                    None
                }
                started => started?.0,
            }
        }
        MatchedTask::Started(task) => match *task {
            started_task::Task::ActivityTask(started) => Some(started),
            started_task::Task::WorkflowTask(_) => None,
        },
        // A poll for activities is not given these.
        MatchedTask::Query(_) | MatchedTask::RemoteQuery(_) | MatchedTask::Speculative(_) => None,
    })
}

/// The operation that starts the activity of a row for a poll.
fn activity_task_start<R: Runtime>(
    row: &TaskRow,
    request: &api::PollActivityTaskQueueRequest,
    sdk: &Sdk,
) -> Op {
    // Only a standalone activity, which has no events, shows the SDK.
    let is_standalone = row.scheduled_event_id == 0;
    let sdk = if is_standalone {
        sdk.clone()
    } else {
        Sdk::default()
    };

    // The leader fills in `workflow_target` where the namespace has worker deployments.
    Op::StartActivityTask(StartActivityTask {
        run_id: row.run_id.clone(),
        scheduled_event_id: row.scheduled_event_id,
        attempt: row.attempt,
        task_sequence: row.sequence,
        poll_request_id: RunId::from_random(R::random()).to_string(),
        poll: Some(request.clone()),
        workflow_target: None,
        permit: row.permit,
        sdk_name: sdk.name,
        sdk_version: sdk.version,
    })
}

/// Takes the request of the Nexus task that a poll was matched with, from the node where its caller waits. None if the task is gone.
pub(super) async fn start_nexus_task<R: Runtime>(
    node: &Node<R>,
    matched: MatchedTask,
) -> Option<NexusTask> {
    let mut unstarted = ReofferGuard {
        node,
        matched: Some(matched),
    };
    // A Nexus task is offered in the form of a query from another node.
    let Some(MatchedTask::RemoteQuery(offer)) = &unstarted.matched else {
        return None;
    };

    // The task is offered again only if the poll is cancelled during this call.
    let taken = nexus::tasks::take(node, offer).await;
    unstarted.matched = None;

    taken.map(|(token, request)| NexusTask {
        token,
        response: api::PollNexusTaskQueueResponse {
            request: Some(request),
            ..Default::default()
        },
    })
}
