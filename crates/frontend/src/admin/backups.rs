//! Backups, the settings of the archive and of archival, the fence, and the release of a cluster that
//! was restored from a backup.

use futures_util::TryStreamExt;
use mainstay_access::{Caller, methods};
use mainstay_api::admin::{
    CreateBackupRequest, FenceClusterRequest, FenceClusterResponse, PutArchivalRequest,
    PutArchivalResponse, PutArchiveRequest, PutArchiveResponse, ReleaseClusterRequest,
    ReleaseClusterResponse, ReportBackupRequest, ReportBackupResponse,
};
use mainstay_api::grpc::{Frame, RpcMessage};
use mainstay_node::Service;
use mainstay_runtime::Runtime;
use tonic::Status;
use tonic::codegen::BoxStream;

use super::Admin;
use crate::auth::{CallOrigin, Policy};
use crate::exchange::EncodedRequest;
use crate::status::{CallResult, Refusal, precondition, status_of};

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Serves CreateBackup, a streaming call. It answers as soon as the backup's point in time is
    /// chosen, and then streams the rows for as long as the caller reads them.
    pub(crate) async fn send_backup(
        &self,
        request: EncodedRequest,
    ) -> Result<BoxStream<Frame>, Status> {
        const POLICY: Policy = Policy::of(methods::ADMIN_SERVICE, "create_backup");

        let origin = CallOrigin::of(request.extensions());
        let request = CreateBackupRequest::from_bytes(request.into_inner())?;

        let about = self.0.about(&request);
        let mut audit = self.0.begin_audit(&POLICY, &origin, &about);
        let backup = match self.0.authorize(&POLICY, &origin, &request) {
            Ok(()) => self.0.service.back_up().await.map_err(Refusal::from),
            Err(refusal) => Err(refusal),
        };
        audit.finish(backup.as_ref().err());

        let parts = backup.map_err(|refusal| status_of(&refusal))?;
        Ok(Box::pin(
            parts
                .map_ok(|part| Frame::of(&part))
                .map_err(|error| status_of(&error.into())),
        ))
    }

    pub(super) async fn report_backup(
        &self,
        _: &Caller,
        request: ReportBackupRequest,
    ) -> CallResult<ReportBackupResponse> {
        self.0
            .service
            .report_backup(request.backup.unwrap_or_default())
            .await?;
        Ok(ReportBackupResponse {})
    }

    /// Changes the record of the archive, which is the continuous backup.
    pub(super) async fn put_archive(
        &self,
        _: &Caller,
        request: PutArchiveRequest,
    ) -> CallResult<PutArchiveResponse> {
        let archive = self
            .0
            .change_archive(request.archive.unwrap_or_default())
            .await?;
        Ok(PutArchiveResponse { archive })
    }

    /// Configures archival, Temporal's feature that keeps the histories of closed workflows.
    pub(super) async fn put_archival(
        &self,
        _: &Caller,
        request: PutArchivalRequest,
    ) -> CallResult<PutArchivalResponse> {
        let archival = self
            .0
            .config
            .archival
            .as_ref()
            .ok_or_else(|| precondition("a test server has no archival"))?;

        let new = request.archival.unwrap_or_default();
        let old = archival.configure(new.clone()).await?;
        self.0.audit_archival_change(old.as_ref(), &new);
        Ok(PutArchivalResponse {})
    }

    /// Stops this cluster, so that its standby can take over.
    pub(super) async fn fence_cluster(
        &self,
        _: &Caller,
        request: FenceClusterRequest,
    ) -> CallResult<FenceClusterResponse> {
        self.0.service.fence_cluster(request.drain_ms).await?;
        Ok(FenceClusterResponse {})
    }

    pub(super) async fn release_cluster(
        &self,
        _: &Caller,
        request: ReleaseClusterRequest,
    ) -> CallResult<ReleaseClusterResponse> {
        Ok(self.0.service.release_cluster(request).await?)
    }
}
