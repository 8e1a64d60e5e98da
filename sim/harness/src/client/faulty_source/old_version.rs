//! What an old Temporal lacks, by its minor version. All of these are from before activities could be fenced.

use bytes::Bytes;
use mainstay_api::temporal::workflowservice::v1 as api;
use tonic::Status;

use super::{changed, decoded};

/// Each method with the first minor version that has it on by default.
const METHODS_SINCE: [(&str, u32); 10] = [
    ("DescribeWorkerDeployment", 28),
    ("DescribeWorkerDeploymentVersion", 28),
    ("ListWorkerDeployments", 28),
    ("ListWorkflowRules", 29),
    ("UpdateTaskQueueConfig", 29),
    ("DescribeActivityExecution", 30),
    ("ListActivityExecutions", 30),
    ("CountActivityExecutions", 30),
    ("TerminateActivityExecution", 30),
    ("ListNexusOperationExecutions", 31),
];
/// The first minor version whose descriptions have `workflow_extended_info`.
pub(crate) const EXTENDED_INFO_SINCE: u32 = 27;

/// Fails if that version would refuse the call.
pub(crate) fn admit(minor: u32, path: &str, method: &str, request: &[u8]) -> Result<(), Status> {
    if minor == 27 && method.contains("WorkerDeployment") {
        return Err(Status::permission_denied(
            "Deployments are disabled on this namespace.",
        ));
    }

    let is_too_new = METHODS_SINCE
        .iter()
        .any(|(name, since)| *name == method && minor < *since);
    if is_too_new || path.starts_with("/mainstay.") {
        return Err(Status::unimplemented(format!("unknown method {method}")));
    }

    if method == "ListWorkflowExecutions" {
        let list: api::ListWorkflowExecutionsRequest = decoded(request);
        if list.query.contains("'Paused'") {
            return Err(Status::invalid_argument(
                "invalid query: invalid ExecutionStatus value 'Paused'",
            ));
        }
    }
    Ok(())
}

/// A response as that version would give it.
pub(super) fn age(minor: u32, method: &str, response: Bytes) -> Bytes {
    let version = format!("1.{minor}.1");
    match method {
        "GetSystemInfo" => changed(&response, |info: &mut api::GetSystemInfoResponse| {
            info.server_version = version;
        }),
        "GetClusterInfo" => changed(&response, |info: &mut api::GetClusterInfoResponse| {
            info.server_version = version;
        }),
        "DescribeWorkflowExecution" if minor < EXTENDED_INFO_SINCE => changed(
            &response,
            |description: &mut api::DescribeWorkflowExecutionResponse| {
                description.workflow_extended_info = None;
            },
        ),
        _ => response,
    }
}
