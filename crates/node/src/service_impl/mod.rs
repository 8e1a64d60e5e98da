//! [`Service`] of a node: says which module carries out each operation, and where: at the leader of the workflow's
//! shard, at the owner of a task queue, or here.

mod activities;
mod nexus;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use mainstay_api::admin::{
    AbortSplitRequest, AbortSplitResponse, ChangeMemberRequest, ChangeMemberResponse,
    GetClusterStatusResponse, MoveShardRequest, MoveShardResponse, ReleaseClusterRequest,
    ReleaseClusterResponse, RunRetention, SplitShardRequest, SplitShardResponse, UpgradeAction,
};
use mainstay_api::log::{
    ActivityTaskStarted, ChangeDeployment, Command, DeploymentChanged, InvalidInput, PutAccess,
    Reply, TaskToken, WorkflowTaskStarted,
};
use mainstay_api::peer;
use mainstay_api::peer::RowsRead;
use mainstay_api::record::{
    ArchiveRecord, BackupRecord, DeploymentRecord, NamespaceRecord, SetAsideRecord,
};
use mainstay_api::temporal::common::v1::{Principal, WorkflowExecution};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::worker::v1::{WorkerHeartbeat, WorkerInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{EntityKind, Timestamp, features};
use mainstay_deployments::Version;
use mainstay_engine::Error;
use mainstay_matching::{QueueKey, QueueKind};
use mainstay_runtime::Runtime;
use mainstay_shard::METADATA_GROUP;

use crate::backup::{archived_log, release, restore_point};
use crate::cluster::{check, member_requests, replica_planner, set_aside, splits, status, upgrade};
use crate::entities::calls::queries::AnswerQuery;
use crate::entities::calls::runs::ReadRetention;
use crate::entities::calls::schedules::DescribeSchedule;
use crate::jobs::batches;
use crate::jobs::describe_batch::DescribeBatch;
use crate::lists::request::ListRequest;
use crate::lists::{self, gather};
use crate::metadata::{access, declared, deployments, held_messages, namespaces};
use crate::node::Node;
use crate::peer_messages::{self, MultiAnswer, WorkerKey};
use crate::queues::task_queues::{self, key_of};
use crate::queues::{busy_queues, heartbeats, poll, sticky_polls};
use crate::routing::{
    admission, command_entry, command_gate, leader_calls, propose, queue_calls, reads,
};
use crate::service::{
    Access, BackupParts, HistoryPage, HistoryQuery, ListPage, MultiError, Namespace, PreDecodeWait,
    Sdk, Service, UpdatedWithStart, WaitLimit, WorkflowTask, WorkflowTaskCompletion,
};

impl<R: Runtime> Service for Node<R> {
    fn namespace(&self, name: &str) -> Option<Namespace> {
        self.state().registry.by_name(name)
    }

    fn no_namespace(&self, named: &str) -> Error {
        if self.state().has_met.load(Ordering::Acquire) {
            return declared::unknown_namespace(self, named);
        }

        // The node's metadata may be out of date, and clients do not retry after "not found".
        Error::Unavailable(format!(
            "this node has not reached its cluster yet, and does not know whether there is a namespace {named}; try again"
        ))
    }

    async fn catch_up_on_namespaces(&self) -> Result<(), Error> {
        reads::catch_up(self, METADATA_GROUP).await
    }

    async fn find_held_message(&self, namespace: Namespace) -> Result<Option<String>, Error> {
        held_messages::find(self, &namespace.id).await
    }

    fn namespace_by_id(&self, id: &str) -> Option<Namespace> {
        self.state().registry.by_id(id)
    }

    fn namespaces(&self) -> Vec<Namespace> {
        self.state().registry.all()
    }

    async fn put_namespace(&self, mut record: NamespaceRecord) -> Result<Namespace, Error> {
        let is_new = record.revision == 0;
        if is_new {
            declared::add_to_registered(self, &mut record)?;
        }
        namespaces::change_namespace(self, record).await
    }

    fn cluster_id(&self) -> String {
        self.config().cluster_id.clone()
    }

    fn feature_level(&self) -> u32 {
        self.level().now()
    }

    fn agreed_feature_level(&self) -> u32 {
        self.level().required()
    }

    fn access(&self) -> Arc<Access> {
        self.state().access.now()
    }

    async fn access_after(&self, epoch: u64) {
        self.state()
            .access
            .until(|access| access.epoch > epoch)
            .await;
    }

    fn is_access_current(&self) -> bool {
        access::is_current(self)
    }

    fn key_used(&self, id: &str) {
        self.state().access.used(id, access::today(self));
    }

    fn living_nodes(&self) -> u32 {
        // A single node has no record of members, and counts as one.
        let live = mainstay_shard::live(&self.state().members.now()).count();
        u32::try_from(live).unwrap_or(u32::MAX).max(1)
    }

    async fn put_access(&self, put: PutAccess) -> Result<Arc<Access>, Error> {
        access::change_access(self, put).await?;
        Ok(self.access())
    }

    fn on_behalf_of(&self, principal: &Principal) -> Self {
        self.for_principal(principal)
    }

    async fn newest_access(&self) -> Result<Arc<Access>, Error> {
        access::renew_lease(self).await?;
        Ok(self.access())
    }

    async fn refuse_node(&self, fingerprint: [u8; 32]) -> Result<(), Error> {
        access::refuse_node(self, fingerprint).await
    }

    async fn deployment(
        &self,
        namespace: &Namespace,
        name: &str,
    ) -> Result<Option<Arc<DeploymentRecord>>, Error> {
        deployments::find(self, &namespace.id, name).await
    }

    fn deployments(&self, namespace: &Namespace) -> Vec<Arc<DeploymentRecord>> {
        self.state().deployments.of_namespace(&namespace.id)
    }

    async fn change_deployment(
        &self,
        namespace: Namespace,
        mut change: ChangeDeployment,
        guards_queues: bool,
    ) -> Result<DeploymentChanged, Error> {
        if guards_queues {
            busy_queues::note(self, &namespace, &mut change).await;
        }
        deployments::change(self, &namespace.id, change).await
    }

    async fn register_worker(
        &self,
        namespace: &Namespace,
        version: &Version,
        task_queue: &str,
        queue_type: TaskQueueType,
    ) -> Result<(), Error> {
        deployments::register(self, &namespace.id, version, (task_queue, queue_type)).await
    }

    fn queue_owner(
        &self,
        namespace: &Namespace,
        name: &str,
        kind: TaskQueueType,
    ) -> Option<String> {
        let queue = key_of(namespace, name, kind);
        let owner = self.state().dispatch.owners().of(&queue);

        let cluster = self.state().members.now();
        cluster
            .members
            .iter()
            .find(|member| member.node_id == owner)
            .map(|member| member.address.clone())
    }

    fn with_deadline(&self, timeout: Duration) -> Self {
        admission::with_deadline(self, timeout)
    }

    fn pre_decode_wait(
        &self,
        namespace: Namespace,
        timeout: Duration,
    ) -> Option<PreDecodeWait<'_>> {
        admission::pre_decode_wait(self, namespace, timeout)
    }

    async fn execute(&self, command: Command) -> Result<Reply, Error> {
        let call = command_entry::enter(self, Box::new(command))?;
        sticky_polls::submit(self, call).await
    }

    async fn complete_task(
        &self,
        _: Namespace,
        started: WorkflowTaskStarted,
    ) -> Result<WorkflowTask, Error> {
        leader_calls::at_leader(self, started, Duration::ZERO).await
    }

    async fn poll_workflow_task(
        &self,
        namespace: Namespace,
        request: api::PollWorkflowTaskQueueRequest,
        timeout: Duration,
    ) -> Result<Option<WorkflowTask>, Error> {
        poll::poll(self, namespace, request, timeout).await
    }

    async fn poll_activity_task(
        &self,
        namespace: Namespace,
        request: api::PollActivityTaskQueueRequest,
        sdk: Sdk,
        timeout: Duration,
    ) -> Result<Option<ActivityTaskStarted>, Error> {
        poll::poll(self, namespace, (request, sdk), timeout).await
    }

    async fn complete_workflow_task(
        &self,
        _: Namespace,
        token: TaskToken,
        request: api::RespondWorkflowTaskCompletedRequest,
        invalid_inputs: Vec<InvalidInput>,
    ) -> Result<WorkflowTaskCompletion, Error> {
        // The id is drawn here, so that every retry of the call has the same one.
        let command_id = propose::first_proposal(self, None).command_id;
        let call = peer::CompleteWorkflowTask {
            token: Some(token),
            request: Some(request),
            command_id,
            invalid_inputs,
        };
        leader_calls::at_leader(self, call, Duration::ZERO).await
    }

    async fn answer_query(
        &self,
        namespace: Namespace,
        token: TaskToken,
        mut request: api::RespondQueryTaskCompletedRequest,
    ) -> Result<(), Error> {
        // A worker may leave the namespace out, and the leader compares it with the query's.
        request.namespace.clone_from(&namespace.name);
        leader_calls::at_leader(self, AnswerQuery { token, request }, Duration::ZERO).await
    }

    async fn query(
        &self,
        namespace: Namespace,
        request: api::QueryWorkflowRequest,
        timeout: Duration,
    ) -> Result<api::QueryWorkflowResponse, Error> {
        command_gate::admit_call(self, &namespace)?;

        let call = peer::Query {
            namespace_id: namespace.id.clone(),
            request: Some(request),
        };
        leader_calls::at_leader(self, call, timeout).await
    }

    async fn update(
        &self,
        namespace: Namespace,
        request: api::UpdateWorkflowExecutionRequest,
        wait_limit: WaitLimit,
    ) -> Result<api::UpdateWorkflowExecutionResponse, Error> {
        command_gate::admit_call(self, &namespace)?;

        let call = peer::Update {
            namespace_id: namespace.id.clone(),
            request: Some(request),
            is_callers: wait_limit.is_callers,
        };
        leader_calls::at_leader(self, call, wait_limit.timeout).await
    }

    async fn poll_update(
        &self,
        namespace: Namespace,
        request: api::PollWorkflowExecutionUpdateRequest,
        wait_limit: WaitLimit,
    ) -> Result<api::PollWorkflowExecutionUpdateResponse, Error> {
        let call = peer::PollUpdate {
            namespace_id: namespace.id.clone(),
            request: Some(request),
            is_callers: wait_limit.is_callers,
        };
        leader_calls::at_leader(self, call, wait_limit.timeout).await
    }

    async fn update_with_start(
        &self,
        namespace: Namespace,
        start: api::StartWorkflowExecutionRequest,
        update: api::UpdateWorkflowExecutionRequest,
        wait_limit: WaitLimit,
    ) -> Result<UpdatedWithStart, MultiError> {
        command_gate::admit_call(self, &namespace).map_err(MultiError::Whole)?;

        let call = peer::UpdateWithStart {
            namespace_id: namespace.id.clone(),
            start: Some(start),
            update: Some(update),
            is_callers: wait_limit.is_callers,
        };
        match leader_calls::at_leader(self, call, wait_limit.timeout).await {
            Ok(MultiAnswer(result)) => result,
            Err(error) => Err(MultiError::Whole(error)),
        }
    }

    async fn history(
        &self,
        namespace: Namespace,
        query: HistoryQuery,
    ) -> Result<HistoryPage, Error> {
        let call = peer_messages::history_query(&namespace.id, &query);
        leader_calls::at_leader(self, call, query.timeout).await
    }

    async fn await_fast_forward(
        &self,
        request: peer::AwaitFastForward,
        timeout: Duration,
    ) -> Result<api::PollWorkflowExecutionTimeSkippingResponse, Error> {
        leader_calls::at_leader(self, request, timeout).await
    }

    async fn describe(
        &self,
        namespace: Namespace,
        execution: WorkflowExecution,
    ) -> Result<api::DescribeWorkflowExecutionResponse, Error> {
        let call = peer::Describe {
            namespace_id: namespace.id.clone(),
            execution: Some(execution),
        };
        leader_calls::at_leader(self, call, Duration::ZERO).await
    }

    async fn run_retention(
        &self,
        namespace: Namespace,
        execution: WorkflowExecution,
    ) -> Result<RunRetention, Error> {
        let call = ReadRetention(peer::Describe {
            namespace_id: namespace.id.clone(),
            execution: Some(execution),
        });
        leader_calls::at_leader(self, call, Duration::ZERO).await
    }

    async fn list(
        &self,
        namespace: Namespace,
        filter: String,
        page_size: usize,
        page_token: Vec<u8>,
    ) -> Result<ListPage, Error> {
        let read = self
            .list_rows(
                EntityKind::Workflow,
                namespace,
                filter,
                page_size,
                page_token,
            )
            .await?;
        Ok(ListPage {
            next_page_token: read.token.clone(),
            executions: lists::request::rows(read).map(lists::info).collect(),
        })
    }

    async fn list_rows(
        &self,
        kind: EntityKind,
        namespace: Namespace,
        filter: String,
        page_size: usize,
        page_token: Vec<u8>,
    ) -> Result<RowsRead, Error> {
        let _permit = admission::acquire_for_list(self, &namespace.id).await?;
        let request = ListRequest::new(&namespace, kind.into(), filter).page(page_size, page_token);
        gather::gather_rows(self, request).await
    }

    async fn count(
        &self,
        kind: EntityKind,
        namespace: Namespace,
        filter: String,
    ) -> Result<api::CountWorkflowExecutionsResponse, Error> {
        lists::count_rows(self, kind, namespace, filter).await
    }

    async fn explain(
        &self,
        namespace: Namespace,
        filter: String,
    ) -> Result<(String, String), Error> {
        lists::explain_filter(self, namespace, filter).await
    }

    async fn start_batch(
        &self,
        namespace: Namespace,
        request: api::StartBatchOperationRequest,
    ) -> Result<(), Error> {
        batches::begin_batch(self, namespace, request).await
    }

    async fn describe_batch(
        &self,
        namespace: Namespace,
        job_id: String,
    ) -> Result<api::DescribeBatchOperationResponse, Error> {
        let job = peer::Named {
            namespace_id: namespace.id.clone(),
            id: job_id,
        };
        leader_calls::at_leader(self, DescribeBatch(job), Duration::ZERO).await
    }

    async fn describe_schedule(
        &self,
        namespace: Namespace,
        schedule_id: String,
    ) -> Result<api::DescribeScheduleResponse, Error> {
        let schedule = peer::Named {
            namespace_id: namespace.id.clone(),
            id: schedule_id,
        };
        leader_calls::at_leader(self, DescribeSchedule(schedule), Duration::ZERO).await
    }

    async fn schedule_times(
        &self,
        namespace: Namespace,
        schedule_id: String,
        from: Timestamp,
        to: Timestamp,
    ) -> Result<Vec<prost_types::Timestamp>, Error> {
        let schedule = Some(peer::Named {
            namespace_id: namespace.id.clone(),
            id: schedule_id,
        });
        let call = peer::ScheduleTimes {
            schedule,
            from_ns: from.as_nanos(),
            to_ns: to.as_nanos(),
        };
        let response = leader_calls::at_leader(self, call, Duration::ZERO).await?;
        Ok(response.times)
    }

    async fn describe_task_queue(
        &self,
        namespace: Namespace,
        request: api::DescribeTaskQueueRequest,
    ) -> Result<api::DescribeTaskQueueResponse, Error> {
        task_queues::describe_queue(self, &namespace, request, None).await
    }

    async fn version_backlog(
        &self,
        namespace: Namespace,
        version: &Version,
        request: api::DescribeTaskQueueRequest,
    ) -> Result<api::DescribeTaskQueueResponse, Error> {
        task_queues::describe_queue(self, &namespace, request, Some(version)).await
    }

    async fn shutdown_worker(
        &self,
        namespace: Namespace,
        request: api::ShutdownWorkerRequest,
    ) -> Result<api::ShutdownWorkerResponse, Error> {
        let last_heartbeat = Vec::from_iter(request.worker_heartbeat);
        heartbeats::record(self, &namespace.id, last_heartbeat).await;

        // Only a worker that names its instance can be told from the other pollers.
        if !request.worker_instance_key.is_empty() {
            let worker = WorkerKey {
                namespace_id: namespace.id.clone(),
                instance_key: request.worker_instance_key,
            };
            queue_calls::end_polls_of(self, worker).await;

            let mut kinds = vec![TaskQueueType::Workflow, TaskQueueType::Activity];
            if self.level().now() >= features::NEXUS {
                kinds.push(TaskQueueType::Nexus);
            }

            // A request that names no types means all of them.
            let polled_types = &request.task_queue_types;
            for kind in kinds {
                if polled_types.is_empty() || polled_types.contains(&(kind as i32)) {
                    let queue = key_of(&namespace, &request.task_queue, kind);
                    queue_calls::forget_poller(self, queue, &request.identity).await;
                }
            }
        }

        // Unloading ends the polls of the worker's sticky queue.
        let sticky_queue = QueueKey {
            namespace_id: namespace.id.clone(),
            name: request.sticky_task_queue,
            kind: QueueKind::Workflow,
        };
        queue_calls::unload(self, sticky_queue).await;
        Ok(api::ShutdownWorkerResponse::default())
    }

    async fn configure_task_queue(
        &self,
        namespace: Namespace,
        request: api::UpdateTaskQueueConfigRequest,
    ) -> Result<api::UpdateTaskQueueConfigResponse, Error> {
        task_queues::update_queue_configuration(self, &namespace, request).await
    }

    async fn record_workers(
        &self,
        namespace: Namespace,
        heartbeats: Vec<WorkerHeartbeat>,
    ) -> Result<(), Error> {
        heartbeats::record(self, &namespace.id, heartbeats).await;
        Ok(())
    }

    async fn describe_worker(
        &self,
        namespace: Namespace,
        instance_key: String,
    ) -> Result<WorkerInfo, Error> {
        self.state()
            .workers
            .describe(&namespace.id, &instance_key, self.now())
    }

    async fn list_workers(
        &self,
        namespace: Namespace,
        request: api::ListWorkersRequest,
    ) -> Result<api::ListWorkersResponse, Error> {
        self.state()
            .workers
            .list(&namespace.id, &request, self.now())
    }

    async fn count_workers(
        &self,
        namespace: Namespace,
        request: api::CountWorkersRequest,
    ) -> Result<i64, Error> {
        self.state()
            .workers
            .count(&namespace.id, &request, self.now())
    }

    async fn change_member(
        &self,
        request: ChangeMemberRequest,
    ) -> Result<ChangeMemberResponse, Error> {
        member_requests::decide_member(self, request).await
    }

    async fn split_shard(&self, request: SplitShardRequest) -> Result<SplitShardResponse, Error> {
        splits::decide_split(self, request.shard, "an operator asked for it".into()).await
    }

    async fn abort_split(&self, request: AbortSplitRequest) -> Result<AbortSplitResponse, Error> {
        splits::abort::decide_abort(self, request.shard).await
    }

    async fn move_shard(&self, request: MoveShardRequest) -> Result<MoveShardResponse, Error> {
        replica_planner::decide_move(self, request).await
    }

    async fn upgrade_cluster(&self, action: UpgradeAction) -> Result<u32, Error> {
        upgrade::change(self, action).await
    }

    async fn back_up(&self) -> Result<BackupParts, Error> {
        restore_point::back_up(self).await
    }

    async fn report_backup(&self, backup: BackupRecord) -> Result<(), Error> {
        restore_point::report(self, backup).await
    }

    fn archive_settings(&self) -> Option<ArchiveRecord> {
        self.archive_record()
    }

    async fn put_archive(&self, archive: ArchiveRecord) -> Result<Option<ArchiveRecord>, Error> {
        archived_log::decide(self, archive).await
    }

    async fn fence_cluster(&self, drain_ms: u64) -> Result<(), Error> {
        crate::backup::fence::begin(self, drain_ms).await
    }

    async fn release_cluster(
        &self,
        request: ReleaseClusterRequest,
    ) -> Result<ReleaseClusterResponse, Error> {
        release::release(self, &request).await
    }

    fn released_ns(&self) -> i64 {
        self.state().restored.released_ns()
    }

    fn restored_from(&self) -> Vec<String> {
        let Some(record) = self.state().restored.record() else {
            return Vec::new();
        };

        let mut cluster_ids = vec![record.cluster_id.clone()];
        cluster_ids.extend_from_slice(&record.earlier_cluster_ids);
        cluster_ids
    }

    fn switched_over_from(&self) -> Option<String> {
        self.state()
            .restored
            .record()
            .filter(|record| record.is_lossless)
            .map(|record| record.cluster_id.clone())
    }

    async fn check_cluster(&self) -> Vec<String> {
        check::check(self).await
    }

    async fn clear_alarm(&self, id: String) -> Result<(), Error> {
        crate::cluster::alarms::clear(self, id).await
    }

    fn is_ready(&self) -> bool {
        self.own_readiness().is_ready()
    }

    fn are_shards_available(&self) -> bool {
        self.readiness().iter().all(|group| group.problem.is_none())
    }

    async fn find_set_aside(
        &self,
        namespace: Namespace,
        workflow_id: String,
    ) -> Result<Option<SetAsideRecord>, Error> {
        set_aside::find(self, namespace.id.clone(), workflow_id).await
    }

    async fn cluster_status(&self) -> GetClusterStatusResponse {
        status::status_of_all(self).await
    }
}
