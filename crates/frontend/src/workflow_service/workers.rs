//! Workers' heartbeats and shutdowns, and the calls that describe, list and count workers.

use mainstay_api::temporal::worker::v1::WorkerHeartbeat;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkersRequest, CountWorkersResponse, DescribeWorkerRequest, DescribeWorkerResponse,
    ListWorkersRequest, ListWorkersResponse, RecordWorkerHeartbeatRequest,
    RecordWorkerHeartbeatResponse, ShutdownWorkerRequest, ShutdownWorkerResponse,
};
use mainstay_base::limits::{ID_LENGTH_MAX, WORKER_HEARTBEAT_SIZE_MAX};
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use prost::Message;

use super::{Call, Frontend};
use crate::status::CallResult;
use crate::validate;

impl<R: Runtime, S: Service> Frontend<R, S> {
    pub(super) async fn shutdown_worker(
        &self,
        call: Call<ShutdownWorkerRequest>,
    ) -> CallResult<ShutdownWorkerResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;

        // A heartbeat that is too large is cut to what is needed, since a refusal would leave the worker's polls waiting.
        if let Some(heartbeat) = &mut request.worker_heartbeat
            && heartbeat.encoded_len() > WORKER_HEARTBEAT_SIZE_MAX
        {
            let worker_instance_key = std::mem::take(&mut heartbeat.worker_instance_key);
            *heartbeat = WorkerHeartbeat {
                worker_instance_key,
                status: heartbeat.status,
                ..WorkerHeartbeat::default()
            };
        }

        Ok(self.service.shutdown_worker(namespace, request).await?)
    }

    /// Checks the names of a worker that are stored with its attempts. Earlier releases take any instance key, so one that is too long to
    /// store counts as none.
    pub(super) fn normalise_worker(
        &self,
        namespace: &Namespace,
        instance_key: &mut String,
        control_queue: &mut String,
    ) -> CallResult<()> {
        if instance_key.len() > ID_LENGTH_MAX {
            instance_key.clear();
        }
        if !self.switches(namespace).worker_commands {
            control_queue.clear();
        }
        validate::length("WorkerControlTaskQueue", control_queue)
    }

    pub(super) async fn record_worker_heartbeat(
        &self,
        call: Call<RecordWorkerHeartbeatRequest>,
    ) -> CallResult<RecordWorkerHeartbeatResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        self.record_heartbeats(&namespace, call.request.worker_heartbeat)
            .await?;
        Ok(RecordWorkerHeartbeatResponse::default())
    }

    /// Records heartbeats of workers. If one is too large, all are refused.
    pub(super) async fn record_heartbeats(
        &self,
        namespace: &Namespace,
        heartbeats: Vec<WorkerHeartbeat>,
    ) -> CallResult<()> {
        for heartbeat in &heartbeats {
            validate::at_most(
                "worker_heartbeat",
                heartbeat.encoded_len(),
                "bytes",
                WORKER_HEARTBEAT_SIZE_MAX,
            )?;
        }

        Ok(self
            .service
            .record_workers(namespace.clone(), heartbeats)
            .await?)
    }

    pub(super) async fn describe_worker(
        &self,
        call: Call<DescribeWorkerRequest>,
    ) -> CallResult<DescribeWorkerResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        let info = self
            .service
            .describe_worker(namespace, call.request.worker_instance_key)
            .await?;
        Ok(DescribeWorkerResponse {
            worker_info: Some(info),
        })
    }

    pub(super) async fn list_workers(
        &self,
        call: Call<ListWorkersRequest>,
    ) -> CallResult<ListWorkersResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        Ok(self.service.list_workers(namespace, call.request).await?)
    }

    pub(super) async fn count_workers(
        &self,
        call: Call<CountWorkersRequest>,
    ) -> CallResult<CountWorkersResponse> {
        let namespace = self.namespace(&call.request.namespace)?;
        let count = self.service.count_workers(namespace, call.request).await?;
        Ok(CountWorkersResponse { count })
    }
}
