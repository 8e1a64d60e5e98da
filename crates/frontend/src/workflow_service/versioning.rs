//! The two ways of versioning workers that came before deployments. Temporal has them switched off by default. Here they
//! are always off.

use mainstay_api::temporal::workflowservice::v1::{
    GetWorkerBuildIdCompatibilityRequest, GetWorkerBuildIdCompatibilityResponse,
    GetWorkerTaskReachabilityRequest, GetWorkerTaskReachabilityResponse,
    GetWorkerVersioningRulesRequest, GetWorkerVersioningRulesResponse,
    UpdateWorkerBuildIdCompatibilityRequest, UpdateWorkerBuildIdCompatibilityResponse,
    UpdateWorkerVersioningRulesRequest, UpdateWorkerVersioningRulesResponse,
};
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::{Call, Frontend};
use crate::status::{CallResult, Refusal};

const SETS: &str = "v0.1 (Version Set-based, deprecated)";
const RULES: &str = "v0.2 (Rules-based, deprecated)";

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Refuses a call of one of the two, with the error that Temporal gives when it is off.
    fn versioning_is_off<T>(&self, namespace: &str, which: &str) -> CallResult<T> {
        self.namespace(namespace)?;
        Err(Refusal::PermissionDenied(format!(
            "Worker versioning {which} is disabled on this namespace."
        )))
    }

    pub(super) async fn get_worker_build_id_compatibility(
        &self,
        call: Call<GetWorkerBuildIdCompatibilityRequest>,
    ) -> CallResult<GetWorkerBuildIdCompatibilityResponse> {
        self.versioning_is_off(&call.request.namespace, SETS)
    }

    pub(super) async fn update_worker_build_id_compatibility(
        &self,
        call: Call<UpdateWorkerBuildIdCompatibilityRequest>,
    ) -> CallResult<UpdateWorkerBuildIdCompatibilityResponse> {
        self.versioning_is_off(&call.request.namespace, SETS)
    }

    pub(super) async fn get_worker_task_reachability(
        &self,
        call: Call<GetWorkerTaskReachabilityRequest>,
    ) -> CallResult<GetWorkerTaskReachabilityResponse> {
        self.versioning_is_off(&call.request.namespace, RULES)
    }

    pub(super) async fn get_worker_versioning_rules(
        &self,
        call: Call<GetWorkerVersioningRulesRequest>,
    ) -> CallResult<GetWorkerVersioningRulesResponse> {
        self.versioning_is_off(&call.request.namespace, RULES)
    }

    pub(super) async fn update_worker_versioning_rules(
        &self,
        call: Call<UpdateWorkerVersioningRulesRequest>,
    ) -> CallResult<UpdateWorkerVersioningRulesResponse> {
        self.versioning_is_off(&call.request.namespace, RULES)
    }
}
