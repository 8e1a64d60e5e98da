//! A worker's poll: it waits in a queue, gets a task, and returns once the task's start is in the shard's log.

use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{ActivityTaskStarted, Command, StartActivityTask, StartWorkflowTask, reply, started_task};
use mainstay_api::peer::{BeginTask, TakeSpeculative, call};
use mainstay_api::record::TaskRow;
use mainstay_api::temporal::common::v1::WorkerVersionCapabilities;
use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::taskqueue::v1::PollerScalingDecision;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{RunId, Timestamp, sometimes};
use mainstay_engine::{EntityKey, Error};
use mainstay_matching::{Poller, QueueKey, QueueKind};
use mainstay_runtime::{Instant, Runtime};

use crate::node::Node;
use crate::peer_messages::{self, Maybe, WorkerKey};
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::propose::{self, Proposal};
use crate::routing::queue_calls;
use crate::service::{Namespace, WorkflowTask};
use crate::state::leaving_workers::PollOf;
use crate::state::matching::given::Given;
use crate::state::slots::Place;
use crate::workers::sticky_polls::{self, Matched};
use crate::workers::workflow_task;

/// Offers a task again if the poll ends before the task's start was proposed.
struct Unstarted<'a, R: Runtime> {
    node: &'a Node<R>,
    given: Option<Given>,
}

impl<R: Runtime> Drop for Unstarted<'_, R> {
    fn drop(&mut self) {
        if let Some(given) = self.given.take() {
            self.node.state().dispatch.give_back(given, self.node.now());
        }
    }
}

/// The advice that a worker gets with a task: to use more or fewer pollers. `since`: when the poll began to wait for
/// this task.
fn scaling<R: Runtime>(node: &Node<R>, queue: &QueueKey, since: &mut Timestamp) -> Option<PollerScalingDecision> {
    let now = node.now();
    let waited = now - std::mem::replace(since, now);
    let delta = node.state().dispatch.advise(queue, waited, now);
    (delta != 0).then_some(PollerScalingDecision { poll_request_delta_suggestion: delta })
}

/// Registers the poll with its worker, so that it ends when the worker shuts down.
fn worker_of_poll<'a, R: Runtime>(node: &'a Node<R>, namespace: &Namespace, instance_key: &str) -> PollOf<'a> {
    node.state().leaving.poll(WorkerKey { namespace_id: namespace.id.clone(), instance_key: instance_key.to_owned() })
}

/// Starts a task at its shard's leader. If that fails the task is offered again. The answer is empty if the task is
/// gone; then the poll goes on. Callers put it in a box, so that the polls that only wait are small.
async fn start_row<R: Runtime, T, C: LeaderCall<Answer = Maybe<T>>>(
    node: &Node<R>,
    (group, row): (u32, TaskRow),
    op: Op,
    call: impl FnOnce(BeginTask) -> C,
) -> Result<C::Answer, Error> {
    let (namespace_id, workflow_id) = (row.namespace_id.clone(), row.workflow_id.clone());
    let mut unstarted = Unstarted { node, given: Some(Given::Row { group, row }) };
    let command = Some(Command { namespace_id, workflow_id, op: Some(op), ..Command::default() });
    // The group that serves the workflow now need not be the one that offered the task.
    let started = leader_calls::at_leader(node, call(BeginTask { command }), Duration::ZERO).await;
    if let Ok(Maybe(task)) = &started
        && let Some(Given::Row { group, row }) = unstarted.given.take()
        && task.is_none()
    {
        // The leader's notice that it is gone may have been lost, and the queue's owner would offer it again for ever.
        node.state().dispatch.retract_row(group, &row, node.now());
    }
    started
}

/// Starts a workflow task. The answer holds the history that its worker needs.
#[derive(Clone)]
pub(crate) struct BeginWorkflowTask(pub(crate) BeginTask);

impl LeaderCall for BeginWorkflowTask {
    const NAME: &'static str = "RecordWorkflowTaskStarted";
    const READS: bool = false;
    type Answer = Maybe<WorkflowTask>;

    fn place(&self) -> Place {
        place_of(&self.0)
    }

    fn message(&self) -> call::Call {
        call::Call::BeginWorkflowTask(self.0.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Maybe<WorkflowTask>, Error> {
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
    type Answer = Maybe<ActivityTaskStarted>;

    fn place(&self) -> Place {
        place_of(&self.0)
    }

    fn message(&self) -> call::Call {
        call::Call::BeginActivityTask(self.0.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, attempt: Attempt) -> Result<Maybe<ActivityTaskStarted>, Error> {
        match begin_here(node, attempt.group, self.0).await? {
            Some(reply::Reply::ActivityTaskStarted(started)) => Ok(Maybe(Some(started))),
            _ => Ok(Maybe(None)),
        }
    }
}

fn place_of(begin: &BeginTask) -> Place {
    begin.command.as_ref().map_or(Place::of_workflow("", ""), |command| Place::of(&EntityKey::of(command)))
}

/// Proposes the start of a task to a group that this node leads. None if the task is gone.
async fn begin_here<R: Runtime>(node: &Node<R>, group: u32, begin: BeginTask) -> Result<Option<reply::Reply>, Error> {
    let command = begin.command.unwrap_or_default();
    match propose::propose_here(node, group, command, Proposal::default()).await {
        Ok(reply) => Ok(reply.reply),
        Err(Error::NotFound(_) | Error::NamespaceNotFound(_)) => {
            sometimes!("matching: stale task dropped at its start");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Whether the cluster works before a poll ends: one that was restored from a backup gives out no tasks at first.
async fn works_in_time<R: Runtime>(node: &Node<R>, deadline: R::Instant) -> bool {
    !node.state().restored.is_held() || node.within(deadline, node.state().restored.released()).await.is_some()
}

pub(crate) async fn poll_workflow<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    request: api::PollWorkflowTaskQueueRequest,
    timeout: Duration,
) -> Result<Option<WorkflowTask>, Error> {
    let deadline = R::Instant::now() + timeout;
    if !works_in_time(node, deadline).await {
        return Ok(None);
    }
    let queue = request.task_queue.clone().unwrap_or_default();
    let sticky = queue.kind() == TaskQueueKind::Sticky;
    let key = QueueKey { namespace_id: namespace.id.clone(), name: queue.name, kind: QueueKind::Workflow };
    #[allow(deprecated)]
    let build_id = build_of(request.worker_version_capabilities.as_ref());
    let deployed = peer_messages::deployed(node.level().now(), request.deployment_options.as_ref());
    let poller = Poller { identity: request.identity.clone(), build_id, deployed, ..Poller::default() };
    let worker = worker_of_poll(node, &namespace, &request.worker_instance_key);
    let common = if sticky { &queue.normal_name } else { &key.name };
    let known_as = [&namespace.id, common, &request.identity].map(String::as_str);
    if !sticky && let Some(pause) = node.state().lagging.pause(known_as, node.now()) {
        R::sleep(pause.min(timeout / 2)).await;
    }
    let mut since = node.now();
    while let Some(matched) = sticky_polls::next_task(node, (&key, sticky), &poller, &worker, deadline).await {
        let scaling = scaling(node, &key, &mut since);
        let task = match matched {
            Matched::Given(given) => Box::pin(start_workflow_task(node, *given, &request, sticky)).await?,
            Matched::Started(task) => {
                node.state().dispatch.queues.of(&key, sticky).started_with_its_creation();
                Some(*task)
            }
        };
        if let Some(mut task) = task {
            if let (true, Some(scheduled), Some(started)) =
                (sticky, task.response.scheduled_time, task.response.started_time)
            {
                let [scheduled, started] =
                    [scheduled, started].map(|time| Timestamp::from_parts(time.seconds, time.nanos));
                node.state().lagging.took(known_as, started - scheduled, node.now());
            }
            task.response.poller_scaling_decision = scaling;
            return Ok(Some(task));
        }
    }
    node.state().dispatch.queues.of(&key, sticky).timed_out();
    Ok(None)
}

/// None if the task is gone.
async fn start_workflow_task<R: Runtime>(
    node: &Node<R>,
    given: Given,
    request: &api::PollWorkflowTaskQueueRequest,
    sticky: bool,
) -> Result<Option<WorkflowTask>, Error> {
    Ok(match given {
        Given::Query(pending) => workflow_task::query_task(node, &pending, sticky)?,
        Given::RemoteQuery(query) => workflow_task::take_query(node, query, sticky).await?,
        Given::Speculative(offer) => {
            let take = TakeSpeculative {
                offer: Some(offer),
                identity: request.identity.clone(),
                request_id: RunId::from_random(R::random()).to_string(),
                sticky,
            };
            workflow_task::take_speculative(node, take).await?
        }
        Given::Started(task) => match *task {
            started_task::Task::WorkflowTask(started) => Some(workflow_task::task_of(node, started)?),
            started_task::Task::ActivityTask(_) => None,
        },
        Given::Row { group, mut row } => {
            let target = row.versioning.as_mut().and_then(|v| v.target.take());
            let start = StartWorkflowTask {
                run_id: row.run_id.clone(),
                scheduled_event_id: row.scheduled_event_id,
                attempt: row.attempt,
                task_sequence: row.sequence,
                poll_request_id: RunId::from_random(R::random()).to_string(),
                poll: Some(request.clone()),
                target,
            };
            start_row(node, (group, row), Op::StartWorkflowTask(start), BeginWorkflowTask).await?.0
        }
    })
}

pub(crate) async fn poll_activity<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    request: api::PollActivityTaskQueueRequest,
    timeout: Duration,
) -> Result<Option<ActivityTaskStarted>, Error> {
    let deadline = R::Instant::now() + timeout;
    if !works_in_time(node, deadline).await {
        return Ok(None);
    }
    let key = QueueKey {
        namespace_id: namespace.id.clone(),
        name: request.task_queue.clone().unwrap_or_default().name,
        kind: QueueKind::Activity,
    };
    let rate_per_second = request.task_queue_metadata.as_ref().and_then(|m| m.max_tasks_per_second);
    #[allow(deprecated)]
    let build_id = build_of(request.worker_version_capabilities.as_ref());
    let deployed = peer_messages::deployed(node.level().now(), request.deployment_options.as_ref());
    let poller = Poller { id: 0, identity: request.identity.clone(), rate_per_second, build_id, deployed };
    let worker = worker_of_poll(node, &namespace, &request.worker_instance_key);
    let mut since = node.now();
    while let Some(given) = queue_calls::next_given(node, &key, &poller, &worker, deadline).await {
        let scaling = scaling(node, &key, &mut since);
        let (group, row) = match given {
            Given::Row { group, row } => (group, row),
            Given::Started(task) => {
                let started_task::Task::ActivityTask(mut task) = *task else { continue };
                task.response.get_or_insert_default().poller_scaling_decision = scaling;
                return Ok(Some(task));
            }
            Given::Query(_) | Given::RemoteQuery(_) | Given::Speculative(_) => continue,
        };
        let start = StartActivityTask {
            run_id: row.run_id.clone(),
            scheduled_event_id: row.scheduled_event_id,
            attempt: row.attempt,
            task_sequence: row.sequence,
            poll_request_id: RunId::from_random(R::random()).to_string(),
            poll: Some(request.clone()),
            workflow_target: None,
        };
        let started = Box::pin(start_row(node, (group, row), Op::StartActivityTask(start), BeginActivityTask)).await?;
        if let Some(mut task) = started.0 {
            task.response.get_or_insert_default().poller_scaling_decision = scaling;
            return Ok(Some(task));
        }
    }
    node.state().dispatch.queues.of(&key, false).timed_out();
    Ok(None)
}

/// The build of the worker's code, if the worker names one in the form that came before deployments. A worker that asks for the versioning of
/// that time counts as unversioned.
fn build_of(capabilities: Option<&WorkerVersionCapabilities>) -> Option<String> {
    let plain = capabilities.filter(|c| !c.use_versioning && !c.build_id.is_empty());
    plain.map(|c| c.build_id.clone())
}
