//! A node that remembers what it is asked and answers what a test told it to.

mod activities;
mod nexus;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_access::ApiKey;
use mainstay_api::admin::{
    GetClusterStatusResponse, NodeStatus, ReleaseClusterRequest, ReleaseClusterResponse,
    RunRetention,
};
use mainstay_api::log::put_access::Row;
use mainstay_api::log::{
    self, ActivityTaskStarted, Command, Reply, TaskToken, command::Op, reply, task_token::Kind,
};
use mainstay_api::peer::RowsRead;
use mainstay_api::record::{
    ArchiveRecord, BackupRecord, DeploymentRecord, KeyRecord, KeySecret, MemberRecord,
    NamespaceRecord, SetAsideRecord,
};
use mainstay_api::temporal::common::v1::{Principal, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{NamespaceState, ResourceExhaustedCause, TaskQueueType};
use mainstay_api::temporal::worker::v1::{WorkerHeartbeat, WorkerInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{EntityKind, Timestamp, features};
use mainstay_deployments::Version;
use mainstay_engine::Error;
use mainstay_node::service::{
    Access, BackupParts, HistoryPage, HistoryPosition, HistoryQuery, ListPage, MultiError,
    Namespace, PreDecodeWait, Service, UpdatedWithStart, WaitLimit, WorkflowTask,
    WorkflowTaskCompletion,
};
use tokio::sync::watch;

pub const RUN: &str = "0a0a0a0a-0a0a-4a0a-8a0a-0a0a0a0a0a0a";

/// The node, and in whose name its commands are.
#[derive(Clone, Default)]
pub struct Fake(Arc<State>, Option<Principal>);

#[derive(Default)]
struct State {
    namespaces: Mutex<BTreeMap<String, NamespaceRecord>>,
    /// A change that the node learns of when it catches up.
    unseen: Mutex<Option<NamespaceRecord>>,
    /// Registered after the next change, whose answer is then lost.
    successor: Mutex<Option<NamespaceRecord>>,
    commands: Mutex<Vec<Command>>,
    filters: Mutex<Vec<String>>,
    timeouts: Mutex<Vec<Duration>>,
    waiting: AtomicUsize,
    access: watch::Sender<Arc<Access>>,
    is_stale: AtomicBool,
    is_crowded: watch::Sender<bool>,
    used_keys: Mutex<Vec<String>>,
    /// 0: the newest.
    level: AtomicU32,
    agreed_level: AtomicU32,
    others: AtomicU32,
}

/// Counts a call that waits, for as long as it does.
struct Waiting(Arc<State>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Fake {
    pub fn new() -> Self {
        let fake = Self::default();
        let record = NamespaceRecord {
            id: "id-default".into(),
            name: "default".into(),
            state: NamespaceState::Registered as i32,
            ..NamespaceRecord::default()
        };
        fake.0
            .namespaces
            .lock()
            .unwrap()
            .insert(record.name.clone(), record);
        fake
    }

    pub fn lag_behind(&self, record: NamespaceRecord) {
        *self.0.unseen.lock().unwrap() = Some(record);
    }

    pub fn lose_answer_and_register(&self, record: NamespaceRecord) {
        *self.0.successor.lock().unwrap() = Some(record);
    }

    pub fn commands(&self) -> Vec<Command> {
        self.0.commands.lock().unwrap().clone()
    }

    /// New work waits in the pre-decode queue for as long as this holds.
    pub fn set_crowded(&self, is_crowded: bool) {
        self.0.is_crowded.send_replace(is_crowded);
    }

    /// The timeouts that came with new work.
    pub fn timeouts(&self) -> Vec<Duration> {
        self.0.timeouts.lock().unwrap().clone()
    }

    pub fn filters(&self) -> Vec<String> {
        self.0.filters.lock().unwrap().clone()
    }

    /// Adds a key with some roles, and answers its text.
    pub fn add_key(&self, name: &str, grants: &[&str]) -> String {
        self.add_key_as(name, grants, |_| {})
    }

    /// The same, with other fields as they are wanted.
    pub fn add_key_as(
        &self,
        name: &str,
        grants: &[&str],
        change: impl FnOnce(&mut KeyRecord),
    ) -> String {
        let key = ApiKey::new([7, 7, self.0.access.borrow().keys.len() as u128 + 1]);
        let mut record = KeyRecord {
            id: key.id().into(),
            name: name.into(),
            secrets: vec![KeySecret {
                hash: key.hash().to_vec().into(),
                until_ns: 0,
            }],
            grants: grants.iter().map(ToString::to_string).collect(),
            ..KeyRecord::default()
        };
        change(&mut record);
        self.change_access(|access| drop(access.keys.insert(record.id.clone(), Arc::new(record))));
        key.reveal()
    }

    /// Changes what is known of keys.
    pub fn change_access(&self, change: impl FnOnce(&mut Access)) {
        self.0.access.send_modify(|access| {
            let access = Arc::make_mut(access);
            access.epoch += 1;
            change(access);
        });
    }

    /// Whether the cluster asks for credentials.
    pub fn access_is_enforced(&self) -> bool {
        self.0.access.borrow().settings.enforced
    }

    /// Whether the node's view of API keys is too old to rule out a revocation.
    pub fn set_stale(&self, is_stale: bool) {
        self.0.is_stale.store(is_stale, Ordering::SeqCst);
    }

    /// The node has agreed to this feature level, whether or not it knows that it is in force.
    pub fn agree_to_level(&self, level: u32) {
        self.0.agreed_level.store(level, Ordering::SeqCst);
    }

    /// The cluster is at this feature level from now on.
    pub fn be_at_level(&self, level: u32) {
        self.0.level.store(level, Ordering::SeqCst);
    }

    /// From now on there are so many other nodes.
    pub fn has_others(&self, count: u32) {
        self.0.others.store(count, Ordering::SeqCst);
    }

    /// Ids of keys, each time that one was said to be used.
    pub fn used_keys(&self) -> Vec<String> {
        self.0.used_keys.lock().unwrap().clone()
    }

    /// Polls and queries that wait now.
    pub fn waiting(&self) -> usize {
        self.0.waiting.load(Ordering::SeqCst)
    }

    fn wait(&self) -> Waiting {
        self.0.waiting.fetch_add(1, Ordering::SeqCst);
        Waiting(self.0.clone())
    }

    pub fn token(kind: Kind) -> TaskToken {
        TaskToken {
            kind: kind as i32,
            namespace_id: "id-default".into(),
            workflow_id: "wf".into(),
            run_id: RUN.into(),
            ..TaskToken::default()
        }
    }
}

impl Service for Fake {
    fn namespace(&self, name: &str) -> Option<Namespace> {
        self.0
            .namespaces
            .lock()
            .unwrap()
            .get(name)
            .cloned()
            .map(Namespace::new)
    }

    fn no_namespace(&self, named: &str) -> Error {
        Error::NamespaceNotFound(named.into())
    }

    async fn find_held_message(&self, _: Namespace) -> Result<Option<String>, Error> {
        Ok(None)
    }

    /// Only the workflow `struck` is set aside.
    async fn find_set_aside(
        &self,
        namespace: Namespace,
        workflow_id: String,
    ) -> Result<Option<SetAsideRecord>, Error> {
        let is_struck = workflow_id == "struck";
        let record = SetAsideRecord {
            namespace_id: namespace.id.clone(),
            workflow_id,
            reason: "a panic".into(),
            since_ns: 7,
        };
        Ok(is_struck.then_some(record))
    }

    async fn catch_up_on_namespaces(&self) -> Result<(), Error> {
        let unseen = self.0.unseen.lock().unwrap().take();
        self.0
            .namespaces
            .lock()
            .unwrap()
            .extend(unseen.map(|record| (record.name.clone(), record)));
        Ok(())
    }

    fn namespace_by_id(&self, id: &str) -> Option<Namespace> {
        self.namespaces()
            .into_iter()
            .find(|namespace| namespace.id == id)
    }

    fn namespaces(&self) -> Vec<Namespace> {
        self.0
            .namespaces
            .lock()
            .unwrap()
            .values()
            .cloned()
            .map(Namespace::new)
            .collect()
    }

    async fn put_namespace(&self, record: NamespaceRecord) -> Result<Namespace, Error> {
        let mut all = self.0.namespaces.lock().unwrap();
        all.retain(|_, known| known.id != record.id);
        all.insert(record.name.clone(), record.clone());
        if let Some(successor) = self.0.successor.lock().unwrap().take() {
            all.insert(successor.name.clone(), successor);
            return Err(Error::Unavailable("the answer is lost".into()));
        }
        Ok(Namespace::new(record))
    }

    fn cluster_id(&self) -> String {
        "cluster".into()
    }

    fn feature_level(&self) -> u32 {
        match self.0.level.load(Ordering::SeqCst) {
            0 => features::NEWEST,
            level => level,
        }
    }

    fn agreed_feature_level(&self) -> u32 {
        let agreed = self.0.agreed_level.load(Ordering::SeqCst);
        agreed.max(self.feature_level())
    }

    fn access(&self) -> Arc<Access> {
        self.0.access.borrow().clone()
    }

    async fn access_after(&self, epoch: u64) {
        let _ = self
            .0
            .access
            .subscribe()
            .wait_for(|access| access.epoch > epoch)
            .await;
    }

    fn is_access_current(&self) -> bool {
        !self.0.is_stale.load(Ordering::SeqCst)
    }

    fn living_nodes(&self) -> u32 {
        1 + self.0.others.load(Ordering::SeqCst)
    }

    fn key_used(&self, id: &str) {
        self.0.used_keys.lock().unwrap().push(id.into());
    }

    async fn put_access(&self, put: log::PutAccess) -> Result<Arc<Access>, Error> {
        let stored = |revision: u64, known: u64| {
            if revision == known {
                Ok(known + 1)
            } else {
                Err(Error::Aborted("changed meanwhile".into()))
            }
        };
        match put.row.unwrap() {
            Row::Key(mut key) => {
                key.revision = stored(
                    key.revision,
                    self.access()
                        .keys
                        .get(&key.id)
                        .map_or(0, |key| key.revision),
                )?;
                self.change_access(|access| {
                    drop(access.keys.insert(key.id.clone(), Arc::new(key)))
                });
            }
            Row::Access(mut settings) => {
                settings.revision = stored(settings.revision, self.access().settings.revision)?;
                self.change_access(|access| access.settings = settings);
            }
        }
        Ok(self.access())
    }

    fn on_behalf_of(&self, principal: &Principal) -> Self {
        Self(Arc::clone(&self.0), Some(principal.clone()))
    }

    async fn newest_access(&self) -> Result<Arc<Access>, Error> {
        Ok(self.access())
    }

    async fn refuse_node(&self, _: [u8; 32]) -> Result<(), Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn deployment(
        &self,
        _: &Namespace,
        _: &str,
    ) -> Result<Option<Arc<DeploymentRecord>>, Error> {
        Ok(None)
    }

    fn deployments(&self, _: &Namespace) -> Vec<Arc<DeploymentRecord>> {
        Vec::new()
    }

    async fn change_deployment(
        &self,
        _: Namespace,
        _: log::ChangeDeployment,
        _: bool,
    ) -> Result<log::DeploymentChanged, Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn version_backlog(
        &self,
        _: Namespace,
        _: &Version,
        _: api::DescribeTaskQueueRequest,
    ) -> Result<api::DescribeTaskQueueResponse, Error> {
        Ok(Default::default())
    }

    async fn register_worker(
        &self,
        _: &Namespace,
        _: &Version,
        _: &str,
        _: TaskQueueType,
    ) -> Result<(), Error> {
        Ok(())
    }

    fn queue_owner(&self, _: &Namespace, _: &str, _: TaskQueueType) -> Option<String> {
        None
    }

    fn with_deadline(&self, timeout: Duration) -> Self {
        self.0.timeouts.lock().unwrap().push(timeout);
        self.clone()
    }

    fn pre_decode_wait(&self, _: Namespace, timeout: Duration) -> Option<PreDecodeWait<'_>> {
        let mut is_crowded = self.0.is_crowded.subscribe();
        if !*is_crowded.borrow() {
            return None;
        }
        Some(Box::pin(async move {
            self.0.waiting.fetch_add(1, Ordering::SeqCst);
            let _waiting = Waiting(self.0.clone());
            let turn =
                tokio::time::timeout(timeout.mul_f64(0.8), is_crowded.wait_for(|is_so| !is_so))
                    .await;
            let cause = ResourceExhaustedCause::SystemOverloaded;
            turn.map(drop).map_err(|_| Error::ResourceExhausted {
                cause,
                message: "crowded".into(),
            })
        }))
    }

    async fn execute(&self, command: Command) -> Result<Reply, Error> {
        let answer = match command.op.as_ref().unwrap() {
            Op::StartWorkflow(_) => {
                reply::Reply::StartWorkflow(api::StartWorkflowExecutionResponse {
                    run_id: RUN.into(),
                    started: true,
                    ..Default::default()
                })
            }
            Op::SignalWorkflow(_) => reply::Reply::SignalWorkflow(Default::default()),
            Op::HeartbeatActivity(_) => reply::Reply::Heartbeat(Default::default()),
            Op::Terminate(_) => {
                return Err(Error::not_found("workflow execution already completed"));
            }
            _ => reply::Reply::Empty(log::Empty {}),
        };
        self.0.commands.lock().unwrap().push(Command {
            principal: self.1.clone(),
            ..command
        });
        Ok(Reply {
            reply: Some(answer),
            ..Reply::default()
        })
    }

    async fn complete_task(
        &self,
        _: Namespace,
        _: log::WorkflowTaskStarted,
    ) -> Result<WorkflowTask, Error> {
        Err(Error::Unimplemented("eager".into()))
    }

    async fn poll_workflow_task(
        &self,
        _: Namespace,
        request: api::PollWorkflowTaskQueueRequest,
        timeout: Duration,
    ) -> Result<Option<WorkflowTask>, Error> {
        if request.task_queue.unwrap_or_default().name == "busy" {
            let rest = HistoryPosition {
                run_id: RUN.into(),
                event_id: 9,
                ..HistoryPosition::default()
            };
            let token = Self::token(Kind::WorkflowTask);
            return Ok(Some(WorkflowTask {
                token,
                response: Default::default(),
                rest: Some(rest),
            }));
        }
        let _waiting = self.wait();
        tokio::time::sleep(timeout).await;
        Ok(None)
    }

    async fn poll_activity_task(
        &self,
        _: Namespace,
        _: api::PollActivityTaskQueueRequest,
        _: mainstay_node::service::Sdk,
        _: Duration,
    ) -> Result<Option<ActivityTaskStarted>, Error> {
        let token = Some(Self::token(Kind::ActivityTask));
        Ok(Some(ActivityTaskStarted {
            skipped_ns: 0,
            token,
            response: Some(Default::default()),
        }))
    }

    async fn complete_workflow_task(
        &self,
        _: Namespace,
        token: TaskToken,
        request: api::RespondWorkflowTaskCompletedRequest,
        _: Vec<mainstay_api::log::InvalidInput>,
    ) -> Result<WorkflowTaskCompletion, Error> {
        assert!(request.task_token.is_empty());
        let response = Default::default();
        let workflow_task = Some(WorkflowTask {
            token,
            response,
            rest: None,
        });
        Ok(WorkflowTaskCompletion {
            workflow_task,
            ..WorkflowTaskCompletion::default()
        })
    }

    async fn answer_query(
        &self,
        _: Namespace,
        _: TaskToken,
        _: api::RespondQueryTaskCompletedRequest,
    ) -> Result<(), Error> {
        Ok(())
    }

    async fn query(
        &self,
        _: Namespace,
        _: api::QueryWorkflowRequest,
        _: Duration,
    ) -> Result<api::QueryWorkflowResponse, Error> {
        let _waiting = self.wait();
        std::future::pending().await
    }

    async fn update(
        &self,
        _: Namespace,
        _: api::UpdateWorkflowExecutionRequest,
        _: WaitLimit,
    ) -> Result<api::UpdateWorkflowExecutionResponse, Error> {
        Ok(Default::default())
    }

    async fn poll_update(
        &self,
        _: Namespace,
        _: api::PollWorkflowExecutionUpdateRequest,
        _: WaitLimit,
    ) -> Result<api::PollWorkflowExecutionUpdateResponse, Error> {
        Ok(Default::default())
    }

    async fn update_with_start(
        &self,
        _: Namespace,
        _: api::StartWorkflowExecutionRequest,
        _: api::UpdateWorkflowExecutionRequest,
        _: WaitLimit,
    ) -> Result<UpdatedWithStart, MultiError> {
        Err(MultiError::Update(Error::not_found("gone")))
    }

    async fn history(&self, _: Namespace, query: HistoryQuery) -> Result<HistoryPage, Error> {
        let event_id = query.position.map_or(1, |position| position.event_id);
        let next = HistoryPosition {
            run_id: RUN.into(),
            event_id: event_id + 1,
            ..HistoryPosition::default()
        };
        Ok(HistoryPage {
            next: (event_id < 3).then_some(next),
            ..HistoryPage::default()
        })
    }

    async fn describe(
        &self,
        _: Namespace,
        _: WorkflowExecution,
    ) -> Result<api::DescribeWorkflowExecutionResponse, Error> {
        Ok(Default::default())
    }

    async fn run_retention(
        &self,
        _: Namespace,
        _: WorkflowExecution,
    ) -> Result<RunRetention, Error> {
        Ok(RunRetention {
            run_id: RUN.into(),
            ..RunRetention::default()
        })
    }

    async fn list(
        &self,
        _: Namespace,
        filter: String,
        _: usize,
        _: Vec<u8>,
    ) -> Result<ListPage, Error> {
        self.0.filters.lock().unwrap().push(filter);
        Ok(ListPage::default())
    }

    async fn list_rows(
        &self,
        _: EntityKind,
        _: Namespace,
        _: String,
        _: usize,
        _: Vec<u8>,
    ) -> Result<RowsRead, Error> {
        Ok(Default::default())
    }

    async fn count(
        &self,
        _: EntityKind,
        _: Namespace,
        _: String,
    ) -> Result<api::CountWorkflowExecutionsResponse, Error> {
        Ok(Default::default())
    }

    async fn explain(&self, _: Namespace, _: String) -> Result<(String, String), Error> {
        Ok(Default::default())
    }

    async fn start_batch(
        &self,
        _: Namespace,
        _: api::StartBatchOperationRequest,
    ) -> Result<(), Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn describe_batch(
        &self,
        _: Namespace,
        _: String,
    ) -> Result<api::DescribeBatchOperationResponse, Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn describe_schedule(
        &self,
        _: Namespace,
        _: String,
    ) -> Result<api::DescribeScheduleResponse, Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn schedule_times(
        &self,
        _: Namespace,
        _: String,
        _: Timestamp,
        _: Timestamp,
    ) -> Result<Vec<prost_types::Timestamp>, Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn describe_task_queue(
        &self,
        _: Namespace,
        _: api::DescribeTaskQueueRequest,
    ) -> Result<api::DescribeTaskQueueResponse, Error> {
        Ok(Default::default())
    }

    async fn shutdown_worker(
        &self,
        _: Namespace,
        _: api::ShutdownWorkerRequest,
    ) -> Result<api::ShutdownWorkerResponse, Error> {
        Ok(Default::default())
    }

    async fn configure_task_queue(
        &self,
        _: Namespace,
        _: api::UpdateTaskQueueConfigRequest,
    ) -> Result<api::UpdateTaskQueueConfigResponse, Error> {
        Ok(Default::default())
    }

    async fn record_workers(&self, _: Namespace, _: Vec<WorkerHeartbeat>) -> Result<(), Error> {
        Ok(())
    }

    async fn describe_worker(&self, _: Namespace, _: String) -> Result<WorkerInfo, Error> {
        Ok(Default::default())
    }

    async fn list_workers(
        &self,
        _: Namespace,
        _: api::ListWorkersRequest,
    ) -> Result<api::ListWorkersResponse, Error> {
        Ok(Default::default())
    }

    async fn count_workers(&self, _: Namespace, _: api::CountWorkersRequest) -> Result<i64, Error> {
        Ok(0)
    }

    async fn change_member(
        &self,
        _: mainstay_api::admin::ChangeMemberRequest,
    ) -> Result<mainstay_api::admin::ChangeMemberResponse, Error> {
        Ok(Default::default())
    }

    async fn split_shard(
        &self,
        _: mainstay_api::admin::SplitShardRequest,
    ) -> Result<mainstay_api::admin::SplitShardResponse, Error> {
        Ok(Default::default())
    }

    async fn abort_split(
        &self,
        _: mainstay_api::admin::AbortSplitRequest,
    ) -> Result<mainstay_api::admin::AbortSplitResponse, Error> {
        Ok(Default::default())
    }

    async fn move_shard(
        &self,
        _: mainstay_api::admin::MoveShardRequest,
    ) -> Result<mainstay_api::admin::MoveShardResponse, Error> {
        Ok(Default::default())
    }

    async fn upgrade_cluster(&self, _: mainstay_api::admin::UpgradeAction) -> Result<u32, Error> {
        Ok(1)
    }

    async fn back_up(&self) -> Result<BackupParts, Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn report_backup(&self, _: BackupRecord) -> Result<(), Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    fn archive_settings(&self) -> Option<ArchiveRecord> {
        None
    }

    async fn put_archive(&self, _: ArchiveRecord) -> Result<Option<ArchiveRecord>, Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn fence_cluster(&self, _: u64) -> Result<(), Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    async fn release_cluster(
        &self,
        _: ReleaseClusterRequest,
    ) -> Result<ReleaseClusterResponse, Error> {
        Err(Error::Unimplemented("not faked".into()))
    }

    fn released_ns(&self) -> i64 {
        0
    }

    async fn await_fast_forward(
        &self,
        _: mainstay_api::peer::AwaitFastForward,
        _: Duration,
    ) -> Result<
        mainstay_api::temporal::workflowservice::v1::PollWorkflowExecutionTimeSkippingResponse,
        Error,
    > {
        Ok(Default::default())
    }

    fn restored_from(&self) -> Vec<String> {
        Vec::new()
    }

    fn switched_over_from(&self) -> Option<String> {
        None
    }

    async fn clear_alarm(&self, _: String) -> Result<(), Error> {
        Ok(())
    }

    fn are_shards_available(&self) -> bool {
        true
    }

    fn is_ready(&self) -> bool {
        true
    }

    async fn check_cluster(&self) -> Vec<String> {
        Vec::new()
    }

    async fn cluster_status(&self) -> GetClusterStatusResponse {
        let version = features::describe_binary("0.1.1", features::NEWEST);
        let member = Some(MemberRecord {
            version,
            ..MemberRecord::default()
        });
        let nodes = vec![NodeStatus {
            member,
            ..NodeStatus::default()
        }];
        GetClusterStatusResponse {
            nodes,
            ..GetClusterStatusResponse::default()
        }
    }
}
