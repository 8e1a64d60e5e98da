//! Backups, and the release of clusters that were made of one.

use futures_util::TryStreamExt;
use mainstay_access::{Caller, methods};
use mainstay_api::admin::{
    BackupPart, CreateBackupRequest, PutArchiveRequest, PutArchiveResponse, ReleaseClusterRequest,
    ReleaseClusterResponse, ReportBackupRequest, ReportBackupResponse,
};
use mainstay_node::Service;
use mainstay_runtime::Runtime;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::Admin;
use crate::auth::{CallOrigin, Policy};
use crate::log::About;
use crate::status::{Answer, Refusal, status_of};

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Answers as soon as there is a moment to back up. Its rows follow for as long as the caller takes them.
    pub(super) async fn send_backup(
        &self,
        request: Request<CreateBackupRequest>,
    ) -> Result<Response<BoxStream<BackupPart>>, Status> {
        const POLICY: Policy = Policy::of(methods::ADMIN_SERVICE, "create_backup");
        let (origin, about) = (CallOrigin::of(request.extensions()), About::of(request.get_ref()));
        let begun = match self.0.authorize(&POLICY, &origin, request.get_ref()) {
            Ok(()) => self.0.service.back_up().await.map_err(Refusal::from),
            Err(refusal) => Err(refusal),
        };
        self.0.audit(&POLICY, &origin, &about, begun.as_ref().err());
        let parts = begun.map_err(|refusal| status_of(&refusal))?;
        Ok(Response::new(Box::pin(parts.map_err(|error| status_of(&error.into())))))
    }

    pub(super) async fn report_backup(&self, _: &Caller, request: ReportBackupRequest) -> Answer<ReportBackupResponse> {
        self.0.service.report_backup(request.backup.unwrap_or_default()).await?;
        Ok(ReportBackupResponse {})
    }

    pub(super) async fn put_archive(&self, _: &Caller, request: PutArchiveRequest) -> Answer<PutArchiveResponse> {
        Ok(PutArchiveResponse { archive: self.0.service.put_archive(request.archive.unwrap_or_default()).await? })
    }

    pub(super) async fn release_cluster(
        &self,
        _: &Caller,
        request: ReleaseClusterRequest,
    ) -> Answer<ReleaseClusterResponse> {
        Ok(self.0.service.release_cluster(request).await?)
    }
}
