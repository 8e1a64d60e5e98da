//! Why a method of Temporal's API is not served, and what to use instead.

/// The message for a method without a handler.
pub(crate) fn message(method: &str) -> String {
    let why = match method {
        "TriggerWorkflowRule" => {
            "nor does Temporal serve it. Use CreateWorkflowRule, or PauseActivity for one workflow"
        }
        "FetchWorkerConfig" | "UpdateWorkerConfig" => {
            "nor does Temporal serve it. Configure workers in their own code; DescribeWorker shows what they report"
        }
        "UpdateWorkerDeploymentVersionComputeConfig" | "ValidateWorkerDeploymentVersionComputeConfig" => {
            "this server starts no workers. Run them yourself, and scale them by the backlog in DescribeTaskQueue"
        }
        "AddOrUpdateRemoteCluster" => {
            "there is no replication between clusters. Use one cluster over several zones, and `mainstay backup` for a copy elsewhere"
        }
        _ => return format!("method {method} is not implemented"),
    };
    format!("method {method} is not implemented: {why}")
}
