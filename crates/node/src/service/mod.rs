//! The operations that a node offers to its frontend. The frontend checks requests, resolves namespaces, and encodes
//! tokens and statuses; the node works with the state.

mod activities;
mod archival;
mod nexus;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

pub use activities::{ActivityService, Sdk};
pub use archival::ArchivalService;
use futures_util::Stream;
use mainstay_api::admin::{
    BackupPart, ReleaseClusterRequest, ReleaseClusterResponse, RunRetention,
};
use mainstay_api::log::{
    ActivityTaskStarted, ChangeDeployment, Command, DeploymentChanged, InvalidInput, PutAccess,
    Reply, TaskToken,
};
use mainstay_api::peer::RowsRead;
use mainstay_api::record::{
    AccessRecord, ArchiveRecord, BackupRecord, DeploymentRecord, KeyRecord, NamespaceRecord,
    SetAsideRecord,
};
use mainstay_api::temporal::common::v1::{Principal, WorkflowExecution};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::nexus::v1::PropagatedSerializationContext;
use mainstay_api::temporal::worker::v1::{WorkerHeartbeat, WorkerInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{EntityKind, RunId, Timestamp};
use mainstay_deployments::Version;
use mainstay_engine::Error;
pub use nexus::{NexusService, NexusTask};

/// A namespace as the node knows it now.
pub type Namespace = Arc<NamespaceRecord>;

/// The wait of a call in the pre-decode queue of admission control. It ends when the call may go on, or is rejected.
pub type PreDecodeWait<'a> = Pin<Box<dyn Future<Output = Result<(), Error>> + Send + 'a>>;

/// A workflow task for a worker. `response` is complete but for its token and `next_page_token`.
#[derive(Clone, Debug, PartialEq)]
pub struct WorkflowTask {
    /// What the worker must send back.
    pub token: TaskToken,
    /// The first page of the history, the queries, and the task's attributes.
    pub response: api::PollWorkflowTaskQueueResponse,
    /// Where the history goes on, if it does not fit into the first page.
    pub rest: Option<HistoryPosition>,
}

/// A place in a run's history, for paging. The frontend makes an opaque page token of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryPosition {
    /// The run that the position belongs to.
    pub run_id: String,
    /// The next event to send. Reversed reads count down.
    pub event_id: i64,
    /// The end that the first page saw, exclusive; 0 if there is none. Only nodes of earlier releases stop there, and
    /// one of them may serve the next page. This release reads to the end that the history has now.
    pub until_event_id: i64,
    /// Whether a long poll follows after the last event.
    pub wait: bool,
    /// Whether the last page ended inside of a batch, because the batch was too large for a message.
    pub inside_batch: bool,
}

/// Appended to the run id of a position inside of a batch, when it leaves this node.
const INSIDE_BATCH: &str = "+";

impl HistoryPosition {
    /// The position of a page that begins at an event. `until_event_id` is the end that the first page saw, or 0.
    #[must_use]
    pub fn page(run: RunId, event_id: i64, until_event_id: i64) -> Self {
        Self {
            run_id: run.to_string(),
            event_id,
            until_event_id,
            ..Self::default()
        }
    }

    /// The position of a long poll that begins at an event.
    #[must_use]
    pub fn long_poll(run: RunId, event_id: i64) -> Self {
        Self {
            run_id: run.to_string(),
            event_id,
            wait: true,
            ..Self::default()
        }
    }

    /// The run id for other nodes and for page tokens.
    ///
    /// Older nodes know only whole batches and would silently skip the rest of one. So the run id of a position inside
    /// of a batch gets a suffix. Such a node finds the id malformed and refuses the read.
    #[must_use]
    pub fn marked_run_id(&self) -> String {
        if self.inside_batch {
            format!("{}{INSIDE_BATCH}", self.run_id)
        } else {
            self.run_id.clone()
        }
    }

    /// The same position with a run id from [`Self::marked_run_id`], which also sets `inside_batch`.
    #[must_use]
    pub fn with_marked_run_id(self, marked: String) -> Self {
        match marked.strip_suffix(INSIDE_BATCH) {
            Some(run_id) => Self {
                run_id: run_id.to_owned(),
                inside_batch: true,
                ..self
            },
            None => Self {
                run_id: marked,
                inside_batch: false,
                ..self
            },
        }
    }
}

/// How long a caller waits.
#[derive(Clone, Copy, Debug)]
pub struct WaitLimit {
    /// Counted from now on.
    pub timeout: Duration,
    /// Whether the timeout is the caller's deadline. If so, the caller gets an error when it expires; otherwise it gets
    /// the current state.
    pub is_callers: bool,
}

/// The answers of an update-with-start.
pub type UpdatedWithStart = (
    api::StartWorkflowExecutionResponse,
    api::UpdateWorkflowExecutionResponse,
);

/// Which operation of an update-with-start was refused. The other one was not carried out, or is aborted.
#[derive(Clone, Debug, PartialEq)]
pub enum MultiError {
    /// The start.
    Start(Error),
    /// The update.
    Update(Error),
    /// The update, after the start was carried out.
    UpdateOfStarted(Error),
    /// The call as a whole.
    Whole(Error),
}

/// A read of history.
#[derive(Clone, Debug, Default)]
pub struct HistoryQuery {
    /// The workflow id. An empty run id means the current run.
    pub execution: WorkflowExecution,
    /// Where the last page ended.
    pub position: Option<HistoryPosition>,
    /// The number of events, rounded up to whole batches.
    pub page_size: usize,
    /// Whether to wait for new events.
    pub wait_new_event: bool,
    /// Whether to return only the close event. The call waits for it up to the timeout.
    pub close_event_only: bool,
    /// Whether to read the newest events first.
    pub reverse: bool,
    /// Whether to leave out the events of a transient workflow task, which are not written yet.
    pub skip_unwritten: bool,
    /// How long the call waits at most.
    pub timeout: Duration,
}

/// One page of history.
#[derive(Clone, Debug, Default)]
pub struct HistoryPage {
    /// Encoded events.
    pub history: mainstay_api::RawHistory,
    /// Where the next page begins. None at the end.
    pub next: Option<HistoryPosition>,
    /// The Nexus operation that has started the run's chain. A client needs it to decode the result.
    pub nexus_context: Option<Box<PropagatedSerializationContext>>,
}

/// The filter that lists all batch jobs.
pub const EVERY_JOB: &str = "TemporalNamespaceDivision = 'TemporalBatcher'";

/// One page of a list of workflows.
pub type ListPage = api::ListWorkflowExecutionsResponse;

/// The answer to a workflow-task completion.
#[derive(Clone, Debug, Default)]
pub struct WorkflowTaskCompletion {
    /// The response without `workflow_task` and `activity_tasks`, which need tokens.
    pub response: api::RespondWorkflowTaskCompletedResponse,
    /// The next workflow task, which the worker gets with the response.
    pub workflow_task: Option<WorkflowTask>,
    /// Activities that the worker gets with the response.
    pub activity_tasks: Vec<ActivityTaskStarted>,
}

/// API keys and access settings, as a node has applied them.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Rises with each applied change that may affect permissions.
    pub epoch: u64,
    /// All keys by their ids, those that were revoked lately included.
    pub keys: BTreeMap<String, Arc<KeyRecord>>,
    /// The settings of the whole cluster.
    pub settings: AccessRecord,
}

/// The contents of a cluster at one restore point, as a stream of parts.
pub type BackupParts = Pin<Box<dyn Stream<Item = Result<BackupPart, Error>> + Send>>;

/// The operations of a node. A caller may drop any of these futures at any time; what was acknowledged is not lost by
/// that.
///
/// No method has a default body: a default for access control or admission control would fail open.
pub trait Service: ActivityService + NexusService + Clone + Send + Sync + 'static {
    /// A namespace by name.
    fn namespace(&self, name: &str) -> Option<Namespace>;

    /// The error for a namespace that this node does not know, given by name or id.
    fn no_namespace(&self, named: &str) -> Error;

    /// Catches up with the metadata group, so that this node knows every namespace that was acknowledged before.
    fn catch_up_on_namespaces(&self) -> impl Future<Output = Result<(), Error>> + Send;

    /// The id of an entity of a held namespace whose message to another entity is not settled, if there is one.
    fn find_held_message(
        &self,
        namespace: Namespace,
    ) -> impl Future<Output = Result<Option<String>, Error>> + Send;

    /// A namespace by id.
    fn namespace_by_id(&self, id: &str) -> Option<Namespace>;

    /// All namespaces, in the order of their names.
    fn namespaces(&self) -> Vec<Namespace>;

    /// Creates a namespace (revision 0) or replaces it (the revision that was read). Returns it as stored.
    fn put_namespace(
        &self,
        record: NamespaceRecord,
    ) -> impl Future<Output = Result<Namespace, Error>> + Send;

    /// A UUID that belongs to the data directory.
    fn cluster_id(&self) -> String;

    /// The feature level in force. The engine interprets commands by it, so the frontend must validate them by it too.
    fn feature_level(&self) -> u32;

    /// The highest feature level that this node has agreed to. It is above the one in force until the node learns of the rise.
    fn agreed_feature_level(&self) -> u32;

    /// The API keys and access settings, as this node has applied them.
    fn access(&self) -> Arc<Access>;

    /// Resolves once the epoch of [`Self::access`] is above this one.
    fn access_after(&self, epoch: u64) -> impl Future<Output = ()> + Send;

    /// Whether this node knows of every revocation that is more than a few seconds old.
    fn is_access_current(&self) -> bool;

    /// Notes that the API key with this id was used just now.
    fn key_used(&self, id: &str);

    /// The number of live nodes that clients may call, this one included.
    fn living_nodes(&self) -> u32;

    /// Stores a row of access control, if its revision is the stored one. Returns when this node has applied it, and
    /// the others that can be reached.
    fn put_access(&self, put: PutAccess)
    -> impl Future<Output = Result<Arc<Access>, Error>> + Send;

    /// A handle of the same node that acts for an authenticated caller. The events of its commands name that principal.
    #[must_use]
    fn on_behalf_of(&self, principal: &Principal) -> Self;

    /// API keys and settings with every change that any node acknowledged before this call. Call this before rejecting
    /// an unknown key: it may be new.
    fn newest_access(&self) -> impl Future<Output = Result<Arc<Access>, Error>> + Send;

    /// Revokes a node's public key, given by its SHA-256, because the node was removed from the cluster.
    fn refuse_node(&self, fingerprint: [u8; 32]) -> impl Future<Output = Result<(), Error>> + Send;

    /// A worker deployment, with every change that was acknowledged before this call.
    fn deployment(
        &self,
        namespace: &Namespace,
        name: &str,
    ) -> impl Future<Output = Result<Option<Arc<DeploymentRecord>>, Error>> + Send;

    /// The worker deployments of a namespace, by name.
    fn deployments(&self, namespace: &Namespace) -> Vec<Arc<DeploymentRecord>>;

    /// Changes a worker deployment. Returns when all reachable nodes know of the change. With `guards_queues`, a version
    /// that is to get workflows must have all task queues that are in use.
    fn change_deployment(
        &self,
        namespace: Namespace,
        change: ChangeDeployment,
        guards_queues: bool,
    ) -> impl Future<Output = Result<DeploymentChanged, Error>> + Send;

    /// Describes a task queue. The `stats` of the answer count only the tasks that wait for workers of this version.
    fn version_backlog(
        &self,
        namespace: Namespace,
        version: &Version,
        request: api::DescribeTaskQueueRequest,
    ) -> impl Future<Output = Result<api::DescribeTaskQueueResponse, Error>> + Send;

    /// Registers that a worker of this version polls a task queue. Returns once the queue is recorded for the version.
    fn register_worker(
        &self,
        namespace: &Namespace,
        version: &Version,
        task_queue: &str,
        queue_type: TaskQueueType,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// A handle of the same node for a caller whose deadline is `timeout` from now. If admission control has no permit for its new
    /// work, it rejects the call before that deadline.
    #[must_use]
    fn with_deadline(&self, timeout: Duration) -> Self;

    /// What a call has to wait for before it is decoded, if much new work of its namespace is queued. `timeout`: the
    /// time until the caller's deadline. The call is rejected shortly before that.
    fn pre_decode_wait(&self, namespace: Namespace, timeout: Duration)
    -> Option<PreDecodeWait<'_>>;

    /// Replicates a command in the shard of its workflow and returns the result. Retries keep the command's id, so the
    /// command is applied once.
    fn execute(&self, command: Command) -> impl Future<Output = Result<Reply, Error>> + Send;

    /// Adds the history's first page to a workflow task that a start returned to its worker.
    fn complete_task(
        &self,
        namespace: Namespace,
        started: mainstay_api::log::WorkflowTaskStarted,
    ) -> impl Future<Output = Result<WorkflowTask, Error>> + Send;

    /// Waits for a workflow task. None after `timeout`.
    fn poll_workflow_task(
        &self,
        namespace: Namespace,
        request: api::PollWorkflowTaskQueueRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<WorkflowTask>, Error>> + Send;

    /// Waits for an activity task. None after `timeout`.
    fn poll_activity_task(
        &self,
        namespace: Namespace,
        request: api::PollActivityTaskQueueRequest,
        sdk: Sdk,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<ActivityTaskStarted>, Error>> + Send;

    /// Completes a workflow task, and gives the results of its queries to their callers. `invalid_inputs`: commands to the system endpoint
    /// that fail the task.
    fn complete_workflow_task(
        &self,
        namespace: Namespace,
        token: TaskToken,
        request: api::RespondWorkflowTaskCompletedRequest,
        invalid_inputs: Vec<InvalidInput>,
    ) -> impl Future<Output = Result<WorkflowTaskCompletion, Error>> + Send;

    /// Passes a worker's answer to a query on to the caller that waits for it.
    fn answer_query(
        &self,
        namespace: Namespace,
        token: TaskToken,
        request: api::RespondQueryTaskCompletedRequest,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// Queries a workflow. Waits up to `timeout` for a worker.
    fn query(
        &self,
        namespace: Namespace,
        request: api::QueryWorkflowRequest,
        timeout: Duration,
    ) -> impl Future<Output = Result<api::QueryWorkflowResponse, Error>> + Send;

    /// Sends an update to a workflow, or finds it by its id. Waits until the update reaches the stage that the caller
    /// asks for.
    fn update(
        &self,
        namespace: Namespace,
        request: api::UpdateWorkflowExecutionRequest,
        wait_limit: WaitLimit,
    ) -> impl Future<Output = Result<api::UpdateWorkflowExecutionResponse, Error>> + Send;

    /// Waits until a known update reaches a stage.
    fn poll_update(
        &self,
        namespace: Namespace,
        request: api::PollWorkflowExecutionUpdateRequest,
        wait_limit: WaitLimit,
    ) -> impl Future<Output = Result<api::PollWorkflowExecutionUpdateResponse, Error>> + Send;

    /// Starts a workflow and updates it, or updates the running one. Either both operations are carried out, or
    /// neither.
    fn update_with_start(
        &self,
        namespace: Namespace,
        start: api::StartWorkflowExecutionRequest,
        update: api::UpdateWorkflowExecutionRequest,
        wait_limit: WaitLimit,
    ) -> impl Future<Output = Result<UpdatedWithStart, MultiError>> + Send;

    /// Reads history. May wait for new events.
    fn history(
        &self,
        namespace: Namespace,
        query: HistoryQuery,
    ) -> impl Future<Output = Result<HistoryPage, Error>> + Send;

    /// Describes a workflow.
    fn describe(
        &self,
        namespace: Namespace,
        execution: WorkflowExecution,
    ) -> impl Future<Output = Result<api::DescribeWorkflowExecutionResponse, Error>> + Send;

    /// Reads when a run of a workflow is deleted. The caller checks the feature level.
    fn run_retention(
        &self,
        namespace: Namespace,
        execution: WorkflowExecution,
    ) -> impl Future<Output = Result<RunRetention, Error>> + Send;

    /// Waits up to `timeout` until a workflow's fast-forward is complete, or cannot be.
    fn await_fast_forward(
        &self,
        request: mainstay_api::peer::AwaitFastForward,
        timeout: Duration,
    ) -> impl Future<Output = Result<api::PollWorkflowExecutionTimeSkippingResponse, Error>> + Send;

    /// Lists workflows that match a filter: running ones first, then by close time and start time.
    fn list(
        &self,
        namespace: Namespace,
        filter: String,
        page_size: usize,
        page_token: Vec<u8>,
    ) -> impl Future<Output = Result<ListPage, Error>> + Send;

    /// One page of the rows of a kind of entity that match a filter, and the token of the next page.
    fn list_rows(
        &self,
        kind: EntityKind,
        namespace: Namespace,
        filter: String,
        page_size: usize,
        page_token: Vec<u8>,
    ) -> impl Future<Output = Result<RowsRead, Error>> + Send;

    /// Counts the entities of a kind that match a filter, by group if the filter asks for that.
    fn count(
        &self,
        kind: EntityKind,
        namespace: Namespace,
        filter: String,
    ) -> impl Future<Output = Result<api::CountWorkflowExecutionsResponse, Error>> + Send;

    /// Explains a filter. The first text says how its workflows are listed, and the second how they are counted.
    fn explain(
        &self,
        namespace: Namespace,
        filter: String,
    ) -> impl Future<Output = Result<(String, String), Error>> + Send;

    /// Starts a batch job. An error if one is running in the namespace.
    fn start_batch(
        &self,
        namespace: Namespace,
        request: api::StartBatchOperationRequest,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// Describes a batch job.
    fn describe_batch(
        &self,
        namespace: Namespace,
        job_id: String,
    ) -> impl Future<Output = Result<api::DescribeBatchOperationResponse, Error>> + Send;

    /// Describes a schedule.
    fn describe_schedule(
        &self,
        namespace: Namespace,
        schedule_id: String,
    ) -> impl Future<Output = Result<api::DescribeScheduleResponse, Error>> + Send;

    /// The times of a schedule after `from`, up to and including `to`. At most a thousand.
    fn schedule_times(
        &self,
        namespace: Namespace,
        schedule_id: String,
        from: Timestamp,
        to: Timestamp,
    ) -> impl Future<Output = Result<Vec<prost_types::Timestamp>, Error>> + Send;

    /// Pollers and statistics of a task queue.
    fn describe_task_queue(
        &self,
        namespace: Namespace,
        request: api::DescribeTaskQueueRequest,
    ) -> impl Future<Output = Result<api::DescribeTaskQueueResponse, Error>> + Send;

    /// The address of the node that owns a task queue. None for a single node.
    fn queue_owner(&self, namespace: &Namespace, name: &str, kind: TaskQueueType)
    -> Option<String>;

    /// Ends the polls of a worker that shuts down, and unloads its sticky queue.
    fn shutdown_worker(
        &self,
        namespace: Namespace,
        request: api::ShutdownWorkerRequest,
    ) -> impl Future<Output = Result<api::ShutdownWorkerResponse, Error>> + Send;

    /// Sets rates and fairness weights of a task queue.
    fn configure_task_queue(
        &self,
        namespace: Namespace,
        request: api::UpdateTaskQueueConfigRequest,
    ) -> impl Future<Output = Result<api::UpdateTaskQueueConfigResponse, Error>> + Send;

    /// Records heartbeats of workers.
    fn record_workers(
        &self,
        namespace: Namespace,
        heartbeats: Vec<WorkerHeartbeat>,
    ) -> impl Future<Output = Result<(), Error>> + Send;

    /// The last heartbeat of a worker.
    fn describe_worker(
        &self,
        namespace: Namespace,
        instance_key: String,
    ) -> impl Future<Output = Result<WorkerInfo, Error>> + Send;

    /// A page of the workers that match a filter and reported lately.
    fn list_workers(
        &self,
        namespace: Namespace,
        request: api::ListWorkersRequest,
    ) -> impl Future<Output = Result<api::ListWorkersResponse, Error>> + Send;

    /// Counts the workers that match a filter and reported lately.
    fn count_workers(
        &self,
        namespace: Namespace,
        request: api::CountWorkersRequest,
    ) -> impl Future<Output = Result<i64, Error>> + Send;

    /// Changes a member of the cluster: adds, promotes, removes, replaces, drains or resumes it.
    fn change_member(
        &self,
        request: mainstay_api::admin::ChangeMemberRequest,
    ) -> impl Future<Output = Result<mainstay_api::admin::ChangeMemberResponse, Error>> + Send;

    /// Lets a new shard take over half of a shard's slots.
    fn split_shard(
        &self,
        request: mainstay_api::admin::SplitShardRequest,
    ) -> impl Future<Output = Result<mainstay_api::admin::SplitShardResponse, Error>> + Send;

    /// Aborts the split of a shard, which keeps all its slots.
    fn abort_split(
        &self,
        request: mainstay_api::admin::AbortSplitRequest,
    ) -> impl Future<Output = Result<mainstay_api::admin::AbortSplitResponse, Error>> + Send;

    /// Moves a replica of a shard from one node to another.
    fn move_shard(
        &self,
        request: mainstay_api::admin::MoveShardRequest,
    ) -> impl Future<Output = Result<mainstay_api::admin::MoveShardResponse, Error>> + Send;

    /// Raises the feature level, or holds it back. Returns the level in force.
    fn upgrade_cluster(
        &self,
        action: mainstay_api::admin::UpgradeAction,
    ) -> impl Future<Output = Result<u32, Error>> + Send;

    /// Takes a restore point, and streams everything that the cluster holds at it.
    fn back_up(&self) -> impl Future<Output = Result<BackupParts, Error>> + Send;

    /// Records that a backup was written completely.
    fn report_backup(&self, backup: BackupRecord)
    -> impl Future<Output = Result<(), Error>> + Send;

    /// The settings of continuous archiving, as far as this node knows them.
    fn archive_settings(&self) -> Option<ArchiveRecord>;

    /// Starts or stops continuous archiving. Returns the stored setting.
    fn put_archive(
        &self,
        archive: ArchiveRecord,
    ) -> impl Future<Output = Result<Option<ArchiveRecord>, Error>> + Send;

    /// Begins a planned fence: the stop of this cluster for its standby.
    fn fence_cluster(&self, drain_ms: u64) -> impl Future<Output = Result<(), Error>> + Send;

    /// Releases a restored or fenced cluster, or reports what a release would do.
    fn release_cluster(
        &self,
        request: ReleaseClusterRequest,
    ) -> impl Future<Output = Result<ReleaseClusterResponse, Error>> + Send;

    /// The ids of the clusters that this one descends from by restores, newest first. Their tokens still count.
    fn restored_from(&self) -> Vec<String>;

    /// The id of the cluster that this one took over from without a loss, so that everything which that cluster told its clients is still true.
    fn switched_over_from(&self) -> Option<String>;

    /// When this cluster began to work after a restore, in nanoseconds; 0 if it was never restored.
    fn released_ns(&self) -> i64;

    /// The problems of the cluster, one sentence each.
    fn check_cluster(&self) -> impl Future<Output = Vec<String>> + Send;

    /// Clears the alarm with this id, on whichever node it was raised.
    fn clear_alarm(&self, id: String) -> impl Future<Output = Result<(), Error>> + Send;

    /// Whether this node can route and serve calls, whatever happens to a shard.
    fn is_ready(&self) -> bool;

    /// Whether every group, the metadata group included, can be used from this node.
    fn are_shards_available(&self) -> bool;

    /// The mark of a workflow that is set aside; `None` if it is not, or if the feature level is too low to ask.
    fn find_set_aside(
        &self,
        namespace: Namespace,
        workflow_id: String,
    ) -> impl Future<Output = Result<Option<SetAsideRecord>, Error>> + Send;

    /// The cluster as this node sees it.
    fn cluster_status(
        &self,
    ) -> impl Future<Output = mainstay_api::admin::GetClusterStatusResponse> + Send;
}

impl WaitLimit {
    /// A timeout of the server: when it expires, the call returns the current stage and no error.
    #[must_use]
    pub fn of_server(timeout: Duration) -> Self {
        Self {
            timeout,
            is_callers: false,
        }
    }

    /// The caller's own deadline: the call fails when it expires.
    #[must_use]
    pub fn of_caller(timeout: Duration) -> Self {
        Self {
            timeout,
            is_callers: true,
        }
    }
}
