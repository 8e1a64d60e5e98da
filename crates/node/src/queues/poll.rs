//! A worker's poll of any kind: it waits in a queue, is matched with a task, and returns once that has started.

use std::time::Duration;

use mainstay_api::command_gate::CommandKind;
use mainstay_api::log::ActivityTaskStarted;
use mainstay_api::temporal::common::v1::WorkerVersionCapabilities;
use mainstay_api::temporal::deployment::v1::WorkerDeploymentOptions;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause::PersistenceStorageLimit;
use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::taskqueue::v1::{PollerScalingDecision, TaskQueue};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Knob, Reason, Timestamp, features, sometimes};
use mainstay_engine::Error;
use mainstay_matching::{Poller, QueueKey, QueueKind, WorkerDetails};
use mainstay_runtime::{Instant, Runtime, select2};

use crate::node::Node;
use crate::peer_messages::{self, WorkerKey};
use crate::queues::sticky_polls::{self, PollOutcome};
use crate::queues::task_starts::{
    await_memory, start_activity_task, start_nexus_task, start_workflow_task,
};
use crate::routing::full_disks;
use crate::service::{Namespace, NexusTask, Sdk, WorkflowTask};
use crate::state::leaving_workers::PollOf;
use crate::state::matching::matched_task::MatchedTask;

/// How long a poll waits before it is tried again whether its namespace is held.
const HELD_PAUSE: Knob<Duration> = Knob::near(
    "queues poll: wait for a held namespace",
    Duration::from_millis(250),
);

/// What all poll requests have.
pub(crate) struct PollParameters<'a> {
    queue: Option<&'a TaskQueue>,
    identity: &'a str,
    instance_key: &'a str,
    capabilities: Option<&'a WorkerVersionCapabilities>,
    deployment: Option<&'a WorkerDeploymentOptions>,
    rate_per_second: Option<f64>,
    worker: Option<Box<WorkerDetails>>,
}

/// The three requests have these fields under the same names.
macro_rules! polling {
    ($request:expr) => {
        PollParameters {
            queue: $request.task_queue.as_ref(),
            identity: &$request.identity,
            instance_key: &$request.worker_instance_key,
            #[allow(deprecated)]
            capabilities: $request.worker_version_capabilities.as_ref(),
            deployment: $request.deployment_options.as_ref(),
            rate_per_second: None,
            worker: None,
        }
    };
}

/// What differs between the kinds of polls.
pub(crate) trait PollRequest: Send + Sync {
    const KIND: QueueKind;
    type Task: Send;

    /// The fields that all kinds of polls have.
    fn polling(&self) -> PollParameters<'_>;

    /// Starts the task that this poll was matched with. None if the task is gone.
    fn start<R: Runtime>(
        &self,
        node: &Node<R>,
        matched: MatchedTask,
    ) -> impl Future<Output = Result<Option<Self::Task>, Error>> + Send;

    /// The task of a spare poll. Only polls for workflow tasks can be spare.
    fn of_spare_poll(_: WorkflowTask) -> Option<Self::Task> {
        None
    }

    /// How long a task has waited in its queue, where that tells whether a worker lags.
    fn waited(_: &Self::Task) -> Option<mainstay_base::Duration> {
        None
    }

    /// The field of a task that carries the advice on how many pollers to use.
    fn scaling(task: &mut Self::Task) -> &mut Option<PollerScalingDecision>;
}

/// Serves a worker's long poll: waits for a task in its queue, starts the task, and returns it. `None` after `timeout`,
/// if the worker or the node shuts down, or earlier in a cluster that is fenced for its standby.
///
/// Usually the queue matches the poll with a task, which is then started here. But a node of a cluster keeps some
/// sticky polls back from the queue, as *spare* ones. A command may *reserve* a spare poll by naming it, and then the
/// log entry that creates a workflow task also starts it for that poll.
pub(crate) async fn poll<R: Runtime, P: PollRequest>(
    node: &Node<R>,
    namespace: Namespace,
    request: P,
    timeout: Duration,
) -> Result<Option<P::Task>, Error> {
    let deadline = R::Instant::now() + timeout;
    // The poll waits while the cluster is held, as after a restore, and until all nodes know its kind of queue.
    if !works_in_time(node, deadline).await || !is_known_in_time(node, P::KIND, deadline).await {
        return Ok(None);
    }
    // A namespace is held while the source of its migration is still in charge.
    if namespace.is_held() {
        let opened = Box::pin(await_opening(node, &namespace.id));
        if node.within(deadline, opened).await.is_none() {
            return Ok(None);
        }
    }

    let PollParameters {
        queue,
        identity,
        instance_key,
        capabilities,
        deployment,
        rate_per_second,
        worker,
    } = request.polling();
    let is_workflow = P::KIND == QueueKind::Workflow;
    let sticky_queue = queue.filter(|queue| is_workflow && queue.kind() == TaskQueueKind::Sticky);
    let name = queue.map(|queue| queue.name.clone()).unwrap_or_default();
    let key = QueueKey {
        namespace_id: namespace.id.clone(),
        name,
        kind: P::KIND,
    };
    // Until the cluster's feature level has versioned workflows, every worker counts as unversioned.
    let deployed = peer_messages::deployed(node.level().now(), deployment);
    // Matching assigns the id when the poll is registered. Only activity polls have `worker`: details such as the SDK
    // and the control queue, which the start of an attempt may need.
    let poller = Poller {
        id: 0,
        identity: identity.into(),
        rate_per_second,
        build_id: build_of(capabilities),
        deployed,
        worker,
    };

    // From here on `worker` is the poll's registration under its worker, which ends the poll if that worker shuts down.
    let worker = node.state().leaving.poll(WorkerKey {
        namespace_id: namespace.id.clone(),
        instance_key: instance_key.into(),
    });

    // A worker whose sticky tasks wait for long is slowed down: its polls of the normal queue, which bring new
    // workflows, are delayed. `worker_name` uses the normal queue, so that it is the same for both kinds of polls.
    let normal_queue = sticky_queue.map_or(&key.name, |queue| &queue.normal_name);
    let worker_name = [namespace.id.as_str(), normal_queue, identity];
    let sticky = sticky_queue.is_some();
    if is_workflow
        && !sticky
        && let Some(pause) = node.state().lagging.pause(worker_name, node.now())
    {
        R::sleep(pause.min(timeout / 2)).await;
    }

    // While workers' results wait for memory on this node, another activity would only add to them.
    if P::KIND == QueueKind::Activity
        && node
            .resources()
            .are_results_waiting(&namespace.name, R::wall_clock())
    {
        Box::pin(await_results(node, &namespace.name, &worker, timeout / 2)).await;
    }

    // A matched task may turn out to be gone. The poll then waits for the next one, and `since` is when it began to.
    let mut since = node.now();
    while let Some(outcome) =
        sticky_polls::next_task(node, &key, sticky, &poller, &worker, deadline).await
    {
        // The worker gets this advice on its number of pollers with the task.
        let scaling = scaling(node, &key, &mut since);
        let task = match outcome {
            // The start is boxed, so that the futures of polls that only wait are small.
            PollOutcome::Given(matched) => {
                match Box::pin(start(node, &namespace, &request, *matched, deadline)).await {
                    // The disk is full, so the task was returned to its queue. To the worker the queue looks empty
                    // until the disk has room for a result.
                    Err(Error::ResourceExhausted {
                        cause: PersistenceStorageLimit,
                        ..
                    }) => {
                        node.sleep_until(
                            deadline.min(R::Instant::now() + full_disks::RETRY_AFTER.get()),
                        )
                        .await;
                        if node.is_stopped() || R::Instant::now() >= deadline {
                            break;
                        }
                        None
                    }
                    // The task's shard has learned of a hold before this node, or of its end after it. The task was
                    // returned to its queue, and the poll ends empty, as one that finds the namespace held.
                    Err(Error::Unavailable(text))
                        if Reason::of(&text) == Some(Reason::NamespaceHeld) =>
                    {
                        node.sleep_until(deadline.min(R::Instant::now() + HELD_PAUSE.get()))
                            .await;
                        break;
                    }
                    Ok(None) if node.is_stopped() || R::Instant::now() >= deadline => break,
                    started => started?,
                }
            }
            // A command has reserved this spare poll and started a workflow task for it. It only remains to count the
            // task in the metrics. `of_spare_poll` is `None` only for other kinds of polls, which are never spare.
            PollOutcome::Started(task) => {
                node.state()
                    .dispatch
                    .queues
                    .of(&key, sticky)
                    .started_with_its_creation();
                P::of_spare_poll(*task)
            }
        };
        let Some(mut task) = task else {
            continue;
        };

        // The wait of a sticky task tells whether its worker has to be slowed down.
        if sticky && let Some(waited) = P::waited(&task) {
            node.state().lagging.took(worker_name, waited, node.now());
        }
        *P::scaling(&mut task) = scaling;
        return Ok(Some(task));
    }

    node.state().dispatch.queues.of(&key, sticky).timed_out();
    Ok(None)
}

/// Waits until the namespace's results that lack memory have been accepted, or the worker shuts down. `limit` keeps a worker that
/// never stops retrying from blocking its namespace.
async fn await_results<R: Runtime>(
    node: &Node<R>,
    namespace: &str,
    worker: &PollOf<'_>,
    limit: Duration,
) {
    sometimes!("memory: activity poll waits behind results");
    let accepted = async {
        while let Some(pause) = node
            .resources()
            .shed_results
            .retry_expected_for(namespace, R::wall_clock())
        {
            R::sleep(pause).await;
        }
        // A reservation of one byte is granted only after those that already wait.
        drop(node.resources().results.reserve(namespace, 1).await);
    };
    node.within(R::Instant::now() + limit, select2(accepted, worker.ends()))
        .await;
}

/// Reserves memory for a matched task's response, and starts the task. None if the task is gone, or the poll has ended before the
/// node had the memory.
async fn start<R: Runtime, P: PollRequest>(
    node: &Node<R>,
    namespace: &Namespace,
    request: &P,
    matched: MatchedTask,
    deadline: R::Instant,
) -> Result<Option<P::Task>, Error> {
    let Some((matched, _memory)) = await_memory(node, &namespace.name, matched, deadline).await
    else {
        return Ok(None);
    };
    request.start(node, matched).await
}

/// The advice that a worker gets with a task: to use more or fewer pollers. `since` is when the poll began to wait for this task,
/// and is set to now for the next one.
fn scaling<R: Runtime>(
    node: &Node<R>,
    queue: &QueueKey,
    since: &mut Timestamp,
) -> Option<PollerScalingDecision> {
    let now = node.now();
    let waited = now - std::mem::replace(since, now);
    let delta = node.state().dispatch.advise(queue, waited, now);
    (delta != 0).then_some(PollerScalingDecision {
        poll_request_delta_suggestion: delta,
    })
}

/// Waits until nothing holds the cluster, and returns false if the poll must end first. A cluster that was restored from a backup,
/// for example, gives out no tasks before its release.
async fn works_in_time<R: Runtime>(node: &Node<R>, deadline: R::Instant) -> bool {
    let holds = node.holds();
    if holds.is_empty() {
        return true;
    }

    // A fenced cluster ends polls early, since the next poll may reach the cluster that takes over.
    let limit = Knob::near(
        "queues poll: wait in a fenced cluster",
        Duration::from_secs(2),
    )
    .get();
    let deadline = match holds.find(|hold| hold.refuses_at_leader(CommandKind::Dispatch)) {
        Some(_) => deadline.min(R::Instant::now() + limit),
        None => deadline,
    };
    node.within(deadline, node.released()).await.is_some()
}

/// Waits until a namespace is no longer held.
async fn await_opening<R: Runtime>(node: &Node<R>, namespace_id: &str) {
    let registry = &node.state().registry;
    while registry
        .by_id(namespace_id)
        .is_none_or(|namespace| namespace.is_held())
    {
        R::sleep(HELD_PAUSE.get()).await;
    }
}

/// Waits until all nodes know a kind of queue, and returns false if the poll must end first. Older nodes would take a Nexus queue for
/// a workflow queue.
async fn is_known_in_time<R: Runtime>(
    node: &Node<R>,
    kind: QueueKind,
    deadline: R::Instant,
) -> bool {
    while kind == QueueKind::Nexus && node.level().now() < features::NEXUS {
        let pause = Knob::near(
            "queues poll: wait in is known in time",
            Duration::from_secs(1),
        );
        let next_look = R::Instant::now() + pause.get();
        node.sleep_until(deadline.min(next_look)).await;

        if node.is_stopped() || R::Instant::now() >= deadline {
            return false;
        }
    }
    true
}

/// The build of the worker's code, if the worker names one in the form that came before deployments. A worker that asks for the versioning of
/// that time counts as unversioned.
fn build_of(capabilities: Option<&WorkerVersionCapabilities>) -> Option<String> {
    let capabilities = capabilities?;
    if capabilities.use_versioning || capabilities.build_id.is_empty() {
        return None;
    }
    Some(capabilities.build_id.clone())
}

impl PollRequest for api::PollWorkflowTaskQueueRequest {
    const KIND: QueueKind = QueueKind::Workflow;
    type Task = WorkflowTask;

    fn polling(&self) -> PollParameters<'_> {
        polling!(self)
    }

    fn start<R: Runtime>(
        &self,
        node: &Node<R>,
        matched: MatchedTask,
    ) -> impl Future<Output = Result<Option<WorkflowTask>, Error>> + Send {
        let sticky = self
            .task_queue
            .as_ref()
            .is_some_and(|queue| queue.kind() == TaskQueueKind::Sticky);
        start_workflow_task(node, matched, self, sticky)
    }

    fn of_spare_poll(task: WorkflowTask) -> Option<WorkflowTask> {
        Some(task)
    }

    fn waited(task: &WorkflowTask) -> Option<mainstay_base::Duration> {
        let [scheduled, started] = [task.response.scheduled_time?, task.response.started_time?]
            .map(|time| Timestamp::from_parts(time.seconds, time.nanos));
        Some(started - scheduled)
    }

    fn scaling(task: &mut WorkflowTask) -> &mut Option<PollerScalingDecision> {
        &mut task.response.poller_scaling_decision
    }
}

impl PollRequest for (api::PollActivityTaskQueueRequest, Sdk) {
    const KIND: QueueKind = QueueKind::Activity;
    type Task = ActivityTaskStarted;

    fn polling(&self) -> PollParameters<'_> {
        let (request, sdk) = self;
        let rate_per_second = request
            .task_queue_metadata
            .as_ref()
            .and_then(|metadata| metadata.max_tasks_per_second);
        let worker = WorkerDetails {
            instance_key: request.worker_instance_key.clone(),
            control_queue: request.worker_control_task_queue.clone(),
            sdk_name: sdk.name.clone(),
            sdk_version: sdk.version.clone(),
        };
        PollParameters {
            rate_per_second,
            worker: Some(Box::new(worker)),
            ..polling!(request)
        }
    }

    fn start<R: Runtime>(
        &self,
        node: &Node<R>,
        matched: MatchedTask,
    ) -> impl Future<Output = Result<Option<ActivityTaskStarted>, Error>> + Send {
        start_activity_task(node, matched, &self.0, &self.1)
    }

    fn scaling(task: &mut ActivityTaskStarted) -> &mut Option<PollerScalingDecision> {
        &mut task
            .response
            .get_or_insert_default()
            .poller_scaling_decision
    }
}

impl PollRequest for api::PollNexusTaskQueueRequest {
    const KIND: QueueKind = QueueKind::Nexus;
    type Task = NexusTask;

    fn polling(&self) -> PollParameters<'_> {
        polling!(self)
    }

    async fn start<R: Runtime>(
        &self,
        node: &Node<R>,
        matched: MatchedTask,
    ) -> Result<Option<NexusTask>, Error> {
        Ok(start_nexus_task(node, matched).await)
    }

    fn scaling(task: &mut NexusTask) -> &mut Option<PollerScalingDecision> {
        &mut task.response.poller_scaling_decision
    }
}
