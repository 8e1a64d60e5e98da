//! How large a request may be. Those that carry payloads grow with the blob size limit.
//!
//! A request's namespace is known only once it is decoded. So the router admits the largest request
//! that any namespace may send, and the service then applies the limit of the request's namespace.

use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::limits::GRPC_MESSAGE_SIZE_MAX;
use mainstay_base::{Limits, features};
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use crate::method::AnyRequest;
use crate::status::CallResult;
use crate::{Config, Router};

/// The methods of WorkflowService whose requests carry a payload.
const ONE_PAYLOAD: [&str; 22] = [
    "CreateSchedule",
    "ExecuteMultiOperation",
    "QueryWorkflow",
    "RecordActivityTaskHeartbeat",
    "RecordActivityTaskHeartbeatById",
    "RespondActivityTaskCanceled",
    "RespondActivityTaskCanceledById",
    "RespondActivityTaskCompleted",
    "RespondActivityTaskCompletedById",
    "RespondNexusTaskCompleted",
    "RespondNexusTaskFailed",
    "RespondQueryTaskCompleted",
    "RespondWorkflowTaskFailed",
    "SignalWithStartWorkflowExecution",
    "SignalWorkflowExecution",
    "StartActivityExecution",
    "StartBatchOperation",
    "StartNexusOperationExecution",
    "StartWorkflowExecution",
    "TerminateWorkflowExecution",
    "UpdateSchedule",
    "UpdateWorkflowExecution",
];
/// The methods in whose requests a worker cannot avoid sending two payloads.
const TWO_PAYLOADS: [&str; 3] = [
    "RespondActivityTaskFailed",
    "RespondActivityTaskFailedById",
    "RespondWorkflowTaskCompleted",
];

impl Config {
    /// The limits that are set for a namespace.
    pub(crate) fn limits_of(&self, namespace: &str) -> Limits {
        self.overrides
            .limits
            .get(namespace)
            .unwrap_or_else(|| self.limits.get())
    }

    /// The largest sizes that any namespace has.
    fn largest_limits(&self) -> Limits {
        let server = self.limits.get();
        self.overrides
            .limits
            .largest()
            .map_or(server, |largest| server.or_larger(&largest))
    }
}

impl<R: Runtime, S: Service> Router<R, S> {
    /// The largest request with a payload that a client of any namespace may send, in bytes.
    #[must_use]
    pub fn request_size_max(&self) -> usize {
        self.config().largest_limits().request_size_max()
    }
}

/// The size limit, in bytes, of a request to a method of WorkflowService under `limits`.
fn size_max(method: &str, limits: &Limits) -> usize {
    // Unless the limits are raised, all methods have the same one, and the lists need no search.
    if limits.worker_response_size_max() == GRPC_MESSAGE_SIZE_MAX {
        GRPC_MESSAGE_SIZE_MAX
    } else if ONE_PAYLOAD.contains(&method) {
        limits.request_size_max()
    } else if TWO_PAYLOADS.contains(&method) {
        limits.worker_response_size_max()
    } else {
        GRPC_MESSAGE_SIZE_MAX
    }
}

/// The largest request to `method` that any namespace may send at feature level `level`, in bytes.
pub(crate) fn largest(config: &Config, method: &str, level: u32) -> usize {
    size_max(method, &config.largest_limits().at_level(level))
}

/// The error text for a message over its limit. It is that of grpc-go, because SDKs match on it.
pub(crate) fn too_large(size: impl std::fmt::Display, limit: usize) -> String {
    format!("grpc: received message larger than max ({size} vs. {limit})")
}

/// The hint that is added to a refusal when the configured limit needs a higher feature level.
pub(crate) fn needs_level() -> String {
    needs_level_of(features::LARGE_PAYLOADS)
}

/// The same for a limit that can be set from the feature level `needed` on.
pub(crate) fn needs_level_of(needed: u32) -> String {
    format!(
        "The configured limit needs feature level {needed}; `mainstay cluster upgrade` tells what keeps it from rising."
    )
}

/// Checks a request that the router admitted against the size limit of its own namespace.
pub(crate) fn check(config: &Config, method: &str, request: &dyn AnyRequest) -> CallResult<()> {
    // If no namespace has limits of its own, the router has already applied the right one.
    if config.overrides.limits.largest().is_none() {
        return Ok(());
    }

    let size = request.encoded_len();
    if size <= GRPC_MESSAGE_SIZE_MAX {
        return Ok(());
    }

    let limit = size_max(method, &config.limits_of(request.namespace()));
    if size <= limit {
        return Ok(());
    }
    Err(Error::ResourceExhausted {
        cause: ResourceExhaustedCause::Unspecified,
        message: too_large(size, limit),
    }
    .into())
}
