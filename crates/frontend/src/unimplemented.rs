//! Why a method of Temporal's API is not served, and what to use instead.

use bytes::Bytes;
use mainstay_api::temporal::operatorservice::v1::{
    AddOrUpdateRemoteClusterRequest, DescribeNamespaceRestoreRequest, RestoreNamespaceRequest,
    SoftDeleteNamespaceRequest,
};
use mainstay_api::temporal::workflowservice::v1::{
    FetchWorkerConfigRequest, TriggerWorkflowRuleRequest, UpdateWorkerConfigRequest,
    UpdateWorkerDeploymentVersionComputeConfigRequest,
    ValidateWorkerDeploymentVersionComputeConfigRequest,
};
use tonic::Status;

use crate::method::decode;

const RULES: &str =
    "nor does Temporal serve it. Use CreateWorkflowRule, or PauseActivity for one workflow";
const WORKER_CONFIG: &str = "nor does Temporal serve it. Configure workers in their own code; DescribeWorker shows what they report";
const COMPUTE: &str = "this server starts no workers. Run them yourself, and scale them by the backlog in DescribeTaskQueue";
const REPLICATION: &str = "there is no replication between clusters. Use one cluster over several zones, and `mainstay backup` for a copy elsewhere";
const SOFT_DELETION: &str = "nor does Temporal serve it. Use DeprecateNamespace to stop new work, and `mainstay backup` before a deletion that you may regret";

/// The status for a method without a handler. A request that is malformed or exceeds a limit is refused as by any method.
pub(crate) fn status(method: &str, request: Bytes) -> Status {
    let (decoded, why) = match method {
        "TriggerWorkflowRule" => (decode::<TriggerWorkflowRuleRequest>(request), RULES),
        "FetchWorkerConfig" => (decode::<FetchWorkerConfigRequest>(request), WORKER_CONFIG),
        "UpdateWorkerConfig" => (decode::<UpdateWorkerConfigRequest>(request), WORKER_CONFIG),
        "UpdateWorkerDeploymentVersionComputeConfig" => (
            decode::<UpdateWorkerDeploymentVersionComputeConfigRequest>(request),
            COMPUTE,
        ),
        "ValidateWorkerDeploymentVersionComputeConfig" => (
            decode::<ValidateWorkerDeploymentVersionComputeConfigRequest>(request),
            COMPUTE,
        ),
        "AddOrUpdateRemoteCluster" => (
            decode::<AddOrUpdateRemoteClusterRequest>(request),
            REPLICATION,
        ),
        "SoftDeleteNamespace" => (decode::<SoftDeleteNamespaceRequest>(request), SOFT_DELETION),
        "RestoreNamespace" => (decode::<RestoreNamespaceRequest>(request), SOFT_DELETION),
        "DescribeNamespaceRestore" => (
            decode::<DescribeNamespaceRestoreRequest>(request),
            SOFT_DELETION,
        ),
        _ => return Status::unimplemented(format!("method {method} is not implemented")),
    };

    match decoded {
        Ok(_) => Status::unimplemented(format!("method {method} is not implemented: {why}")),
        Err(status) => status,
    }
}
