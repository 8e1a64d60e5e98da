//! Workers that report about themselves, and who looks at them.

use mainstay_api::temporal::worker::v1::WorkerHeartbeat;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkersRequest, CountWorkersResponse, DescribeWorkerRequest, DescribeWorkerResponse, ListWorkersRequest,
    ListWorkersResponse, RecordWorkerHeartbeatRequest, RecordWorkerHeartbeatResponse, ShutdownWorkerRequest,
    ShutdownWorkerResponse,
};
use mainstay_base::limits::WORKER_HEARTBEAT_SIZE_MAX;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use prost::Message;

use super::{Call, Frontend};
use crate::status::Answer;
use crate::validate;

impl<R: Runtime, S: Service> Frontend<R, S> {
    pub(super) async fn shutdown_worker(&self, call: Call<ShutdownWorkerRequest>) -> Answer<ShutdownWorkerResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        if let Some(heartbeat) = &call.request.worker_heartbeat {
            validate::at_most("worker_heartbeat", heartbeat.encoded_len(), "bytes", WORKER_HEARTBEAT_SIZE_MAX)?;
        }
        Ok(self.service.shutdown_worker(namespace, call.request).await?)
    }

    pub(super) async fn record_worker_heartbeat(
        &self,
        call: Call<RecordWorkerHeartbeatRequest>,
    ) -> Answer<RecordWorkerHeartbeatResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        self.record_heartbeats(&namespace, call.request.worker_heartbeat).await?;
        Ok(RecordWorkerHeartbeatResponse::default())
    }

    pub(super) async fn record_heartbeats(
        &self,
        namespace: &Namespace,
        heartbeats: Vec<WorkerHeartbeat>,
    ) -> Answer<()> {
        for heartbeat in &heartbeats {
            validate::at_most("worker_heartbeat", heartbeat.encoded_len(), "bytes", WORKER_HEARTBEAT_SIZE_MAX)?;
        }
        Ok(self.service.record_workers(namespace.clone(), heartbeats).await?)
    }

    pub(super) async fn describe_worker(&self, call: Call<DescribeWorkerRequest>) -> Answer<DescribeWorkerResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        let info = self.service.describe_worker(namespace, call.request.worker_instance_key).await?;
        Ok(DescribeWorkerResponse { worker_info: Some(info) })
    }

    pub(super) async fn list_workers(&self, call: Call<ListWorkersRequest>) -> Answer<ListWorkersResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        Ok(self.service.list_workers(namespace, call.request).await?)
    }

    pub(super) async fn count_workers(&self, call: Call<CountWorkersRequest>) -> Answer<CountWorkersResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        let count = self.service.count_workers(namespace, call.request).await?;
        Ok(CountWorkersResponse { count })
    }
}
