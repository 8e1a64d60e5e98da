//! WorkflowService: one file per family of calls, one table that registers them.
//!
//! A handler takes a [`Call`], checks and completes its request, asks the node once, and shapes the answer. Calls without a row
//! in the table are answered UNIMPLEMENTED by name.

mod activities;
mod activity_operations;
mod archival;
mod batches;
mod call;
mod deployments;
mod follow;
mod history;
pub(crate) mod namespaces;
mod nexus_operations;
mod nexus_tasks;
mod options;
mod pause;
mod queries;
mod queue_limits;
mod redaction;
mod releases;
mod rising_level;
mod runs;
mod schedules;
mod standalone;
mod standalone_activities;
mod start;
mod system;
mod system_endpoint;
mod task_queues;
mod time_skipping;
mod updates;
mod versioning;
mod visibility;
mod workers;
mod workflow_rules;
mod workflow_tasks;

use std::marker::PhantomData;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use mainstay_access::methods;
use mainstay_api::log::{Command, Reply, TaskToken, command::Op, reply, task_token::Kind};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use crate::auth::{AuthState, SharedSubject};
use crate::closing::ShutdownSignal;
use crate::deadline::Budget;
use crate::measure::Calls;
use crate::method::{self, Method};
use crate::status::{CallResult, Refusal, invalid};
use crate::token::Seal;
use crate::validate::sizes::Blobs;
use crate::{Config, Switches};
use crate::{nexus_http, trace, validate};

pub(crate) use call::Call;
pub(crate) use namespaces::CLUSTER;

pub(crate) const SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";

/// The frontend of one node. A call may get a copy of its own, whose `service` acts for the call's principal or knows its
/// deadline.
pub(crate) struct Frontend<R, S> {
    pub(crate) service: S,
    /// The subject of the current call's audit event, which its handler may complete.
    pub(crate) audit_subject: Option<SharedSubject>,
    common: Arc<Common>,
    runtime: PhantomData<fn() -> R>,
}

/// The state that all copies of a frontend share.
pub(crate) struct Common {
    pub(crate) config: Config,
    pub(crate) calls: Calls,
    /// Requests on the HTTP routes of Nexus.
    pub(crate) nexus_calls: Calls,
    pub(crate) auth: AuthState,
    pub(crate) closing: ShutdownSignal,
    traced: trace::Budget,
}

impl<R, S> Deref for Frontend<R, S> {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    pub(crate) fn new(service: S, config: Config, closing: ShutdownSignal) -> Self {
        let traced = trace::Budget::new(config.traced_per_second);
        let auth = AuthState::new(&config, R::random() as u64);
        let nexus_calls = Calls::new(&nexus_http::OPERATIONS, "");
        let common = Common {
            config,
            calls: Calls::new(NAMES, ""),
            nexus_calls,
            auth,
            closing,
            traced,
        };
        Self {
            service,
            audit_subject: None,
            common: Arc::new(common),
            runtime: PhantomData,
        }
    }

    /// A copy of this frontend with another handle of the node.
    pub(crate) fn with_service(&self, service: S) -> Self {
        Self {
            service,
            audit_subject: self.audit_subject.clone(),
            common: Arc::clone(&self.common),
            runtime: PhantomData,
        }
    }

    /// How large payloads, headers and failures may be in a namespace.
    pub(crate) fn blobs(&self, namespace: &NamespaceRecord) -> Blobs {
        Blobs::new(
            self.config.limits_of(&namespace.name),
            self.service.feature_level(),
        )
    }

    /// The features that are on in a namespace, and that all nodes know.
    pub(crate) fn switches(&self, namespace: &NamespaceRecord) -> Switches {
        let needed = features::STANDALONE_ACTIVITIES
            .max(features::ACTIVITY_CONTROLS)
            .max(features::COMPLETION_PAGES)
            .max(features::TIME_SKIPPING);

        if self.service.feature_level() < needed {
            Switches::NONE
        } else {
            self.config.switches_of(&namespace.name)
        }
    }

    /// Refuses a setting that an earlier release would not obey.
    pub(crate) fn require_activity_controls(&self, what: &str) -> CallResult<()> {
        if self.service.feature_level() < features::ACTIVITY_CONTROLS {
            return Err(Error::FailedPrecondition(format!(
                "{what} is available once all nodes of the cluster are upgraded"
            ))
            .into());
        }
        Ok(())
    }

    /// The seal of this cluster's tokens.
    pub(crate) fn seal(&self) -> Seal {
        Seal::new(&self.service.cluster_id())
    }

    /// Opens a page or long poll token. Clients keep those through a planned switchover.
    pub(crate) fn open_token<M: prost::Message + Default>(&self, sealed: &[u8]) -> Option<M> {
        self.seal()
            .open(sealed)
            .or_else(|| Seal::new(&self.service.switched_over_from()?).open(sealed))
    }

    /// The response for a namespace that this node does not know. SDKs do not retry NOT_FOUND, and workers stop on it, so
    /// a node that lags must not say it: it catches up first. The future is boxed, since it is part of every call's future.
    pub(crate) fn confirm_unknown(
        &self,
        named: String,
    ) -> Pin<Box<dyn Future<Output = Refusal> + Send + '_>> {
        let is_known = move |named: &str| {
            self.service
                .namespace(named)
                .or(self.service.namespace_by_id(named))
                .is_some()
        };

        Box::pin(async move {
            // If it is known already, the refusal came from a shard, or is about a namespace that is deleted.
            let was_known = is_known(&named);
            if let Err(error) = self.service.catch_up_on_namespaces().await {
                return Refusal::Error(error);
            }

            let has_just_appeared = !was_known && is_known(&named);
            if has_just_appeared {
                return Refusal::Error(Error::Unavailable(format!(
                    "this node has just learned of namespace {named}; try again"
                )));
            }
            Refusal::Error(Error::NamespaceNotFound(named))
        })
    }

    /// The namespace that a request names, if it exists and is not deleted.
    pub(crate) fn namespace(&self, name: &str) -> CallResult<Namespace> {
        self.namespace_in(
            name,
            &[NamespaceState::Registered, NamespaceState::Deprecated],
        )
    }

    /// The namespace, if new work may begin in it.
    pub(crate) fn namespace_for_start(&self, name: &str) -> CallResult<Namespace> {
        self.namespace_in(name, &[NamespaceState::Registered])
    }

    /// The namespace with this name, if it is in one of the `allowed` states.
    fn namespace_in(&self, name: &str, allowed: &[NamespaceState]) -> CallResult<Namespace> {
        if name.is_empty() {
            return Err(invalid("Namespace is empty."));
        }
        validate::length("Namespace", name)?;

        let namespace = self
            .namespace_by_name(name)
            .ok_or_else(|| self.service.no_namespace(name))?;
        let state = namespace.state();

        // A record without a state is as good as registered.
        if state == NamespaceState::Unspecified || allowed.contains(&state) {
            return Ok(namespace);
        }
        Err(Refusal::NamespaceInvalidState {
            namespace: name.into(),
            state,
            allowed: allowed.to_vec(),
        })
    }

    /// Opens the task token of a request, and returns it with its namespace. `name` is the namespace that the request
    /// names. If it is empty, the token's counts; otherwise the two must agree.
    ///
    /// A token's seal is a checksum keyed by the cluster's id. It is no secret, and only tells a damaged token or one
    /// of another cluster.
    pub(crate) fn namespace_of_token(
        &self,
        name: &str,
        sealed: &[u8],
        kind: Kind,
    ) -> CallResult<(Namespace, TaskToken)> {
        let named = if name.is_empty() {
            None
        } else {
            Some(self.namespace(name)?)
        };

        // An activity's token may be from the namespace that this one was migrated from. `of_source` checks that it is.
        if let Some(namespace) = &named
            && let Some(token) = crate::token::of_source(sealed, kind, namespace)
        {
            return Ok((namespace.clone(), token));
        }

        let token = match self.seal().open_task(sealed, kind) {
            // It may be from a cluster that this one was restored from. That counts only if the request names its
            // namespace, for which the caller's rights were checked.
            Err(refusal) if named.is_some() => {
                let earlier = self.service.restored_from();
                earlier
                    .iter()
                    .find_map(|cluster| Seal::new(cluster).open_task(sealed, kind).ok())
                    .ok_or(refusal)?
            }
            opened => opened?,
        };

        let namespace = match named {
            // The client sees an invalid argument, and the audit log records a denial.
            Some(namespace) if namespace.id != token.namespace_id => {
                return Err(Refusal::Concealed(Box::new(Error::invalid(
                    "Operation requested with a token from a different namespace.",
                ))));
            }
            Some(namespace) => namespace,
            None => {
                let namespace = self.service.namespace_by_id(&token.namespace_id);
                namespace.ok_or_else(|| self.service.no_namespace(&token.namespace_id))?
            }
        };
        Ok((namespace, token))
    }

    /// Sends a command to the entity it concerns.
    pub(crate) async fn execute(
        &self,
        namespace: &Namespace,
        workflow_id: &str,
        op: Op,
    ) -> CallResult<Reply> {
        let command = Command {
            namespace_id: namespace.id.clone(),
            workflow_id: workflow_id.to_string(),
            op: Some(op),
            ..Command::default()
        };
        Ok(self.service.execute(command).await?)
    }

    /// Lets a poll wait for a task. It ends without one when the server begins to stop.
    pub(crate) fn poll<T>(
        &self,
        wait: impl Future<Output = Result<Option<T>, Error>>,
    ) -> impl Future<Output = CallResult<Option<T>>> {
        self.closing
            .unless(wait)
            .map(|ended| Ok(ended.transpose()?.flatten()))
    }

    /// How long a poll for a task may wait. `valid_for` is the time until the caller's credentials expire.
    pub(crate) fn poll_timeout(&self, budget: Budget, valid_for: Duration) -> CallResult<Duration> {
        budget.for_poll(self.config.poll_timeout.min(valid_for))
    }
}

/// The error for a reply of a kind that its command does not have. Only a bug can cause it.
pub(crate) fn unexpected<T>(reply: Option<reply::Reply>) -> CallResult<T> {
    Err(Error::Internal(format!("unexpected reply: {reply:?}")).into())
}

/// Registers the calls: the name is that of the method on [`Frontend`]. `access::methods` says who may make a call; one without a row there
/// does not compile.
macro_rules! register {
    ($($name:ident($request:ty) -> $response:ty,)*) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];

        impl<R: Runtime, S: Service> Frontend<R, S> {
            pub(crate) const METHODS: &[Method<Self, Call<()>>] = method::table! {
                methods::WORKFLOW_SERVICE,
                |frontend, call, request| $($name($request) -> $response = frontend.$name(call.with(request)),)*
            };
        }
    };
}

register! {
    count_activity_executions(CountActivityExecutionsRequest) -> CountActivityExecutionsResponse,
    count_nexus_operation_executions(CountNexusOperationExecutionsRequest) -> CountNexusOperationExecutionsResponse,
    count_schedules(CountSchedulesRequest) -> CountSchedulesResponse,
    count_workflow_executions(CountWorkflowExecutionsRequest) -> CountWorkflowExecutionsResponse,
    count_workers(CountWorkersRequest) -> CountWorkersResponse,
    create_schedule(CreateScheduleRequest) -> CreateScheduleResponse,
    create_worker_deployment(CreateWorkerDeploymentRequest) -> CreateWorkerDeploymentResponse,
    create_worker_deployment_version(CreateWorkerDeploymentVersionRequest) -> CreateWorkerDeploymentVersionResponse,
    create_workflow_rule(CreateWorkflowRuleRequest) -> CreateWorkflowRuleResponse,
    delete_activity_execution(DeleteActivityExecutionRequest) -> DeleteActivityExecutionResponse,
    delete_nexus_operation_execution(DeleteNexusOperationExecutionRequest) -> DeleteNexusOperationExecutionResponse,
    delete_schedule(DeleteScheduleRequest) -> DeleteScheduleResponse,
    delete_worker_deployment(DeleteWorkerDeploymentRequest) -> DeleteWorkerDeploymentResponse,
    delete_worker_deployment_version(DeleteWorkerDeploymentVersionRequest) -> DeleteWorkerDeploymentVersionResponse,
    delete_workflow_execution(DeleteWorkflowExecutionRequest) -> DeleteWorkflowExecutionResponse,
    delete_workflow_rule(DeleteWorkflowRuleRequest) -> DeleteWorkflowRuleResponse,
    deprecate_namespace(DeprecateNamespaceRequest) -> DeprecateNamespaceResponse,
    describe_activity_execution(DescribeActivityExecutionRequest) -> DescribeActivityExecutionResponse,
    describe_batch_operation(DescribeBatchOperationRequest) -> DescribeBatchOperationResponse,
    describe_deployment(DescribeDeploymentRequest) -> DescribeDeploymentResponse,
    describe_namespace(DescribeNamespaceRequest) -> DescribeNamespaceResponse,
    describe_nexus_operation_execution(DescribeNexusOperationExecutionRequest)
        -> DescribeNexusOperationExecutionResponse,
    describe_schedule(DescribeScheduleRequest) -> DescribeScheduleResponse,
    describe_task_queue(DescribeTaskQueueRequest) -> DescribeTaskQueueResponse,
    describe_worker(DescribeWorkerRequest) -> DescribeWorkerResponse,
    describe_worker_deployment(DescribeWorkerDeploymentRequest) -> DescribeWorkerDeploymentResponse,
    describe_worker_deployment_version(DescribeWorkerDeploymentVersionRequest)
        -> DescribeWorkerDeploymentVersionResponse,
    describe_workflow_execution(DescribeWorkflowExecutionRequest) -> DescribeWorkflowExecutionResponse,
    describe_workflow_rule(DescribeWorkflowRuleRequest) -> DescribeWorkflowRuleResponse,
    execute_multi_operation(ExecuteMultiOperationRequest) -> ExecuteMultiOperationResponse,
    get_cluster_info(GetClusterInfoRequest) -> GetClusterInfoResponse,
    get_current_deployment(GetCurrentDeploymentRequest) -> GetCurrentDeploymentResponse,
    get_deployment_reachability(GetDeploymentReachabilityRequest) -> GetDeploymentReachabilityResponse,
    get_search_attributes(GetSearchAttributesRequest) -> GetSearchAttributesResponse,
    get_system_info(GetSystemInfoRequest) -> GetSystemInfoResponse,
    get_worker_build_id_compatibility(GetWorkerBuildIdCompatibilityRequest) -> GetWorkerBuildIdCompatibilityResponse,
    get_worker_task_reachability(GetWorkerTaskReachabilityRequest) -> GetWorkerTaskReachabilityResponse,
    get_worker_versioning_rules(GetWorkerVersioningRulesRequest) -> GetWorkerVersioningRulesResponse,
    get_workflow_execution_history(GetWorkflowExecutionHistoryRequest) -> GetWorkflowExecutionHistoryResponse,
    get_workflow_execution_history_reverse(GetWorkflowExecutionHistoryReverseRequest)
        -> GetWorkflowExecutionHistoryReverseResponse,
    list_activity_executions(ListActivityExecutionsRequest) -> ListActivityExecutionsResponse,
    list_archived_workflow_executions(ListArchivedWorkflowExecutionsRequest) -> ListArchivedWorkflowExecutionsResponse,
    list_batch_operations(ListBatchOperationsRequest) -> ListBatchOperationsResponse,
    list_closed_workflow_executions(ListClosedWorkflowExecutionsRequest) -> ListClosedWorkflowExecutionsResponse,
    list_deployments(ListDeploymentsRequest) -> ListDeploymentsResponse,
    list_namespaces(ListNamespacesRequest) -> ListNamespacesResponse,
    list_nexus_operation_executions(ListNexusOperationExecutionsRequest) -> ListNexusOperationExecutionsResponse,
    list_open_workflow_executions(ListOpenWorkflowExecutionsRequest) -> ListOpenWorkflowExecutionsResponse,
    list_schedule_matching_times(ListScheduleMatchingTimesRequest) -> ListScheduleMatchingTimesResponse,
    list_schedules(ListSchedulesRequest) -> ListSchedulesResponse,
    list_task_queue_partitions(ListTaskQueuePartitionsRequest) -> ListTaskQueuePartitionsResponse,
    list_worker_deployments(ListWorkerDeploymentsRequest) -> ListWorkerDeploymentsResponse,
    list_workers(ListWorkersRequest) -> ListWorkersResponse,
    list_workflow_executions(ListWorkflowExecutionsRequest) -> ListWorkflowExecutionsResponse,
    list_workflow_rules(ListWorkflowRulesRequest) -> ListWorkflowRulesResponse,
    pause_activity(PauseActivityRequest) -> PauseActivityResponse,
    pause_activity_execution(PauseActivityExecutionRequest) -> PauseActivityExecutionResponse,
    pause_workflow_execution(PauseWorkflowExecutionRequest) -> PauseWorkflowExecutionResponse,
    patch_schedule(PatchScheduleRequest) -> PatchScheduleResponse,
    poll_activity_execution(PollActivityExecutionRequest) -> PollActivityExecutionResponse,
    poll_activity_task_queue(PollActivityTaskQueueRequest) -> PollActivityTaskQueueResponse,
    poll_nexus_operation_execution(PollNexusOperationExecutionRequest) -> PollNexusOperationExecutionResponse,
    poll_nexus_task_queue(PollNexusTaskQueueRequest) -> PollNexusTaskQueueResponse,
    poll_workflow_execution_time_skipping(PollWorkflowExecutionTimeSkippingRequest)
        -> PollWorkflowExecutionTimeSkippingResponse,
    poll_workflow_execution_update(PollWorkflowExecutionUpdateRequest) -> PollWorkflowExecutionUpdateResponse,
    poll_workflow_task_queue(PollWorkflowTaskQueueRequest) -> PollWorkflowTaskQueueResponse,
    query_workflow(QueryWorkflowRequest) -> QueryWorkflowResponse,
    record_activity_task_heartbeat(RecordActivityTaskHeartbeatRequest) -> RecordActivityTaskHeartbeatResponse,
    record_activity_task_heartbeat_by_id(RecordActivityTaskHeartbeatByIdRequest)
        -> RecordActivityTaskHeartbeatByIdResponse,
    record_worker_heartbeat(RecordWorkerHeartbeatRequest) -> RecordWorkerHeartbeatResponse,
    register_namespace(RegisterNamespaceRequest) -> RegisterNamespaceResponse,
    request_cancel_activity_execution(RequestCancelActivityExecutionRequest) -> RequestCancelActivityExecutionResponse,
    request_cancel_nexus_operation_execution(RequestCancelNexusOperationExecutionRequest)
        -> RequestCancelNexusOperationExecutionResponse,
    request_cancel_workflow_execution(RequestCancelWorkflowExecutionRequest) -> RequestCancelWorkflowExecutionResponse,
    reset_activity(ResetActivityRequest) -> ResetActivityResponse,
    reset_activity_execution(ResetActivityExecutionRequest) -> ResetActivityExecutionResponse,
    reset_sticky_task_queue(ResetStickyTaskQueueRequest) -> ResetStickyTaskQueueResponse,
    reset_workflow_execution(ResetWorkflowExecutionRequest) -> ResetWorkflowExecutionResponse,
    respond_activity_task_canceled(RespondActivityTaskCanceledRequest) -> RespondActivityTaskCanceledResponse,
    respond_activity_task_canceled_by_id(RespondActivityTaskCanceledByIdRequest)
        -> RespondActivityTaskCanceledByIdResponse,
    respond_activity_task_completed(RespondActivityTaskCompletedRequest) -> RespondActivityTaskCompletedResponse,
    respond_activity_task_completed_by_id(RespondActivityTaskCompletedByIdRequest)
        -> RespondActivityTaskCompletedByIdResponse,
    respond_activity_task_failed(RespondActivityTaskFailedRequest) -> RespondActivityTaskFailedResponse,
    respond_activity_task_failed_by_id(RespondActivityTaskFailedByIdRequest) -> RespondActivityTaskFailedByIdResponse,
    respond_nexus_task_completed(RespondNexusTaskCompletedRequest) -> RespondNexusTaskCompletedResponse,
    respond_nexus_task_failed(RespondNexusTaskFailedRequest) -> RespondNexusTaskFailedResponse,
    respond_query_task_completed(RespondQueryTaskCompletedRequest) -> RespondQueryTaskCompletedResponse,
    respond_workflow_task_completed(RespondWorkflowTaskCompletedRequest) -> RespondWorkflowTaskCompletedResponse,
    respond_workflow_task_failed(RespondWorkflowTaskFailedRequest) -> RespondWorkflowTaskFailedResponse,
    scan_workflow_executions(ScanWorkflowExecutionsRequest) -> ScanWorkflowExecutionsResponse,
    set_current_deployment(SetCurrentDeploymentRequest) -> SetCurrentDeploymentResponse,
    set_worker_deployment_current_version(SetWorkerDeploymentCurrentVersionRequest)
        -> SetWorkerDeploymentCurrentVersionResponse,
    set_worker_deployment_manager(SetWorkerDeploymentManagerRequest) -> SetWorkerDeploymentManagerResponse,
    set_worker_deployment_ramping_version(SetWorkerDeploymentRampingVersionRequest)
        -> SetWorkerDeploymentRampingVersionResponse,
    shutdown_worker(ShutdownWorkerRequest) -> ShutdownWorkerResponse,
    signal_with_start_workflow_execution(SignalWithStartWorkflowExecutionRequest)
        -> SignalWithStartWorkflowExecutionResponse,
    signal_workflow_execution(SignalWorkflowExecutionRequest) -> SignalWorkflowExecutionResponse,
    start_activity_execution(StartActivityExecutionRequest) -> StartActivityExecutionResponse,
    start_batch_operation(StartBatchOperationRequest) -> StartBatchOperationResponse,
    start_nexus_operation_execution(StartNexusOperationExecutionRequest) -> StartNexusOperationExecutionResponse,
    start_workflow_execution(StartWorkflowExecutionRequest) -> StartWorkflowExecutionResponse,
    stop_batch_operation(StopBatchOperationRequest) -> StopBatchOperationResponse,
    terminate_activity_execution(TerminateActivityExecutionRequest) -> TerminateActivityExecutionResponse,
    terminate_nexus_operation_execution(TerminateNexusOperationExecutionRequest)
        -> TerminateNexusOperationExecutionResponse,
    terminate_workflow_execution(TerminateWorkflowExecutionRequest) -> TerminateWorkflowExecutionResponse,
    unpause_activity(UnpauseActivityRequest) -> UnpauseActivityResponse,
    unpause_activity_execution(UnpauseActivityExecutionRequest) -> UnpauseActivityExecutionResponse,
    unpause_workflow_execution(UnpauseWorkflowExecutionRequest) -> UnpauseWorkflowExecutionResponse,
    update_activity_execution_options(UpdateActivityExecutionOptionsRequest)
        -> UpdateActivityExecutionOptionsResponse,
    update_activity_options(UpdateActivityOptionsRequest) -> UpdateActivityOptionsResponse,
    update_namespace(UpdateNamespaceRequest) -> UpdateNamespaceResponse,
    update_worker_build_id_compatibility(UpdateWorkerBuildIdCompatibilityRequest)
        -> UpdateWorkerBuildIdCompatibilityResponse,
    update_worker_deployment_version_metadata(UpdateWorkerDeploymentVersionMetadataRequest)
        -> UpdateWorkerDeploymentVersionMetadataResponse,
    update_worker_versioning_rules(UpdateWorkerVersioningRulesRequest) -> UpdateWorkerVersioningRulesResponse,
    update_workflow_execution(UpdateWorkflowExecutionRequest) -> UpdateWorkflowExecutionResponse,
    update_task_queue_config(UpdateTaskQueueConfigRequest) -> UpdateTaskQueueConfigResponse,
    update_workflow_execution_options(UpdateWorkflowExecutionOptionsRequest)
        -> UpdateWorkflowExecutionOptionsResponse,
    update_schedule(UpdateScheduleRequest) -> UpdateScheduleResponse,
}
