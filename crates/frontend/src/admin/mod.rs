//! AdminService: cluster operations and access control.

mod access;
mod backups;
mod callable_endpoints;
mod copied_deployments;
mod departure;
mod import;
mod imported_tokens;
mod keys;
mod login_links;
mod migration;
mod retention;
mod suspensions;
mod task_queue_limits;

use std::sync::Arc;

use mainstay_access::{Caller, methods};
use mainstay_api::admin::*;
use mainstay_api::grpc::Frame;
use mainstay_api::log::{self, command::Op};
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_runtime::Runtime;
use tonic::Status;

use crate::auth::{CallOrigin, caller_of};
use crate::exchange::EncodedRequest;
use crate::method::{self, Method};
use crate::status::{CallResult, Refusal, status_of};
use crate::validate;
use crate::workflow_service::Frontend;

/// The handlers of AdminService, which operators and their tools call.
pub(crate) struct Admin<R, S>(pub(crate) Arc<Frontend<R, S>>);

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Serves one unary call: decodes and authorizes the request, runs its handler, and audits the
    /// outcome.
    pub(crate) async fn call(
        &self,
        method: &Method<Self, Arc<Caller>>,
        request: EncodedRequest,
    ) -> Result<Frame, Status> {
        let origin = CallOrigin::of(request.extensions());
        let caller = caller_of(request.extensions());
        let request = (method.decode)(request.into_inner())?;

        let about = self.0.about(&*request);
        let mut audit = self.0.begin_audit(&method.policy, &origin, &about);
        let answer = match self.0.authorize(&method.policy, &origin, &*request) {
            Ok(()) => {
                // If the audit event has a subject, the handler gets a frontend through which it can add to the event.
                let audited = self
                    .0
                    .with_audit(&about)
                    .map(|frontend| Self(Arc::new(frontend)));
                (method.handle)(audited.as_ref().unwrap_or(self), caller, request).await
            }
            Err(refusal) => Err(refusal),
        };

        // This node's copy of the namespaces may lag, so a missing one is confirmed before it is
        // reported.
        let answer = match answer {
            Err(Refusal::Error(Error::NamespaceNotFound(named))) => {
                Err(self.0.confirm_unknown(named).await)
            }
            answer => answer,
        };

        audit.finish(answer.as_ref().err());
        answer.map_err(|refusal| status_of(&refusal))
    }

    /// Returns the cluster's status as this node sees it.
    async fn get_cluster_status(
        &self,
        _: &Caller,
        _: GetClusterStatusRequest,
    ) -> CallResult<GetClusterStatusResponse> {
        let mut status = self.0.service.cluster_status().await;
        let this_node = status.asked_node;

        for node in &mut status.nodes {
            let Some(member) = &mut node.member else {
                continue;
            };

            // Programs expect only a release here, as in the first release. Whatever else nodes
            // report to each other has a field of its own.
            member.version = features::release_of(&member.version).to_owned();

            // The member record of a single node lacks the address at which clients reach it.
            if member.node_id == this_node && member.address.is_empty() {
                member.address.clone_from(&self.0.config.address);
            }
        }

        Ok(status)
    }

    /// Explains how a list filter would be executed, for a list and for a count.
    async fn explain_query(
        &self,
        _: &Caller,
        request: ExplainQueryRequest,
    ) -> CallResult<ExplainQueryResponse> {
        let ExplainQueryRequest {
            namespace: name,
            query,
        } = request;
        let namespace = self
            .0
            .service
            .namespace(&name)
            .ok_or_else(|| self.0.service.no_namespace(&name))?;

        let (list, count) = self.0.service.explain(namespace, query).await?;
        Ok(ExplainQueryResponse { list, count })
    }

    /// Resumes a workflow, a schedule or a batch job that was set aside.
    async fn resume_workflow(
        &self,
        _: &Caller,
        request: ResumeWorkflowRequest,
    ) -> CallResult<ResumeWorkflowResponse> {
        let namespace = self.0.namespace(&request.namespace)?;
        // Not `validate::workflow_id`: schedules and batch jobs are set aside, too, and their ids are reserved.
        let length_max = self.0.blobs(&namespace).existing_id_length();
        validate::required_name("WorkflowId", &request.workflow_id, length_max)?;

        self.0
            .execute(
                &namespace,
                &request.workflow_id,
                Op::ResumeWorkflow(log::Empty {}),
            )
            .await?;
        Ok(ResumeWorkflowResponse {})
    }

    async fn repair_workflow(
        &self,
        _: &Caller,
        request: RepairWorkflowRequest,
    ) -> CallResult<RepairWorkflowResponse> {
        let namespace = self.0.namespace(&request.namespace)?;
        // Not `validate::workflow_id`: schedules are repaired, too, and their ids are reserved.
        let length_max = self.0.blobs(&namespace).existing_id_length();
        validate::required_name("WorkflowId", &request.workflow_id, length_max)?;

        let repair = Op::RepairRelation(request.repair.unwrap_or_default());
        self.0
            .execute(&namespace, &request.workflow_id, repair)
            .await?;
        Ok(RepairWorkflowResponse {})
    }

    async fn get_nexus_callers(
        &self,
        _: &Caller,
        request: GetNexusCallersRequest,
    ) -> CallResult<GetNexusCallersResponse> {
        self.0.endpoint_callers(request).await
    }

    async fn set_nexus_callers(
        &self,
        _: &Caller,
        request: SetNexusCallersRequest,
    ) -> CallResult<SetNexusCallersResponse> {
        self.0
            .set_endpoint_callers(request)
            .await
            .map(|()| SetNexusCallersResponse {})
    }

    async fn change_member(
        &self,
        _: &Caller,
        request: ChangeMemberRequest,
    ) -> CallResult<ChangeMemberResponse> {
        Ok(self.0.service.change_member(request).await?)
    }

    async fn split_shard(
        &self,
        _: &Caller,
        request: SplitShardRequest,
    ) -> CallResult<SplitShardResponse> {
        Ok(self.0.service.split_shard(request).await?)
    }

    async fn abort_split(
        &self,
        _: &Caller,
        request: AbortSplitRequest,
    ) -> CallResult<AbortSplitResponse> {
        Ok(self.0.service.abort_split(request).await?)
    }

    async fn move_shard(
        &self,
        _: &Caller,
        request: MoveShardRequest,
    ) -> CallResult<MoveShardResponse> {
        Ok(self.0.service.move_shard(request).await?)
    }

    async fn upgrade_cluster(
        &self,
        _: &Caller,
        request: UpgradeClusterRequest,
    ) -> CallResult<UpgradeClusterResponse> {
        let old_level = self.0.service.feature_level();
        let level = self.0.service.upgrade_cluster(request.action()).await?;
        self.0.audit_setting("feature_level", old_level, level);

        Ok(UpgradeClusterResponse { level })
    }

    async fn clear_alarm(
        &self,
        _: &Caller,
        request: ClearAlarmRequest,
    ) -> CallResult<ClearAlarmResponse> {
        validate::required("Id", &request.id)?;
        self.0.service.clear_alarm(request.id).await?;
        Ok(ClearAlarmResponse {})
    }

    async fn check_cluster(
        &self,
        _: &Caller,
        _: CheckClusterRequest,
    ) -> CallResult<CheckClusterResponse> {
        Ok(CheckClusterResponse {
            problems: self.0.service.check_cluster().await,
        })
    }
}

/// Registers the calls: the name is that of the method on [`Admin`], which gets the caller and the request.
macro_rules! register {
    ($($name:ident($request:ty) -> $response:ty,)*) => {
        impl<R: Runtime, S: Service> Admin<R, S> {
            pub(crate) const METHODS: &[Method<Self, Arc<Caller>>] = method::table! {
                methods::ADMIN_SERVICE,
                |admin, caller, request| $($name($request) -> $response = admin.$name(&caller, request),)*
            };
        }
    };
}

register! {
    change_member(ChangeMemberRequest) -> ChangeMemberResponse,
    check_cluster(CheckClusterRequest) -> CheckClusterResponse,
    clear_alarm(ClearAlarmRequest) -> ClearAlarmResponse,
    create_key(CreateKeyRequest) -> CreateKeyResponse,
    create_login_link(CreateLoginLinkRequest) -> CreateLoginLinkResponse,
    end_sessions(EndSessionsRequest) -> EndSessionsResponse,
    enforce_access(EnforceAccessRequest) -> EnforceAccessResponse,
    explain_query(ExplainQueryRequest) -> ExplainQueryResponse,
    fence_cluster(FenceClusterRequest) -> FenceClusterResponse,
    get_cluster_status(GetClusterStatusRequest) -> GetClusterStatusResponse,
    get_migration(GetMigrationRequest) -> GetMigrationResponse,
    get_nexus_callers(GetNexusCallersRequest) -> GetNexusCallersResponse,
    get_run_retention(GetRunRetentionRequest) -> RunRetention,
    get_suspensions(GetSuspensionsRequest) -> GetSuspensionsResponse,
    get_task_queue_limits(GetTaskQueueLimitsRequest) -> TaskQueueLimits,
    list_task_queue_limits(ListTaskQueueLimitsRequest) -> ListTaskQueueLimitsResponse,
    import_copy(ImportCopyRequest) -> ImportCopyResponse,
    import_workflow(ImportWorkflowRequest) -> ImportWorkflowResponse,
    keep_run(KeepRunRequest) -> KeepRunResponse,
    list_callable_nexus_endpoints(ListCallableNexusEndpointsRequest) -> ListCallableNexusEndpointsResponse,
    list_keys(ListKeysRequest) -> ListKeysResponse,
    move_shard(MoveShardRequest) -> MoveShardResponse,
    put_archival(PutArchivalRequest) -> PutArchivalResponse,
    put_archive(PutArchiveRequest) -> PutArchiveResponse,
    put_migration(PutMigrationRequest) -> PutMigrationResponse,
    release_cluster(ReleaseClusterRequest) -> ReleaseClusterResponse,
    repair_workflow(RepairWorkflowRequest) -> RepairWorkflowResponse,
    report_backup(ReportBackupRequest) -> ReportBackupResponse,
    resume_workflow(ResumeWorkflowRequest) -> ResumeWorkflowResponse,
    revoke_key(RevokeKeyRequest) -> RevokeKeyResponse,
    rotate_key(RotateKeyRequest) -> RotateKeyResponse,
    set_nexus_callers(SetNexusCallersRequest) -> SetNexusCallersResponse,
    set_task_queue_limits(SetTaskQueueLimitsRequest) -> TaskQueueLimits,
    split_shard(SplitShardRequest) -> SplitShardResponse,
    abort_split(AbortSplitRequest) -> AbortSplitResponse,
    upgrade_cluster(UpgradeClusterRequest) -> UpgradeClusterResponse,
    who_am_i(WhoAmIRequest) -> WhoAmIResponse,
}
