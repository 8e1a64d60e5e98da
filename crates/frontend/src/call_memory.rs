//! Counts large requests and responses against the node's memory, and sheds them beyond their shares.
//!
//! Requests cannot wait unread: their bytes would exhaust the flow-control window of the connection, and block the requests that they wait for.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use mainstay_node::Resources;
use mainstay_runtime::{Quota, Reservation};
use tonic::Status;

use crate::auth::{MethodKind, Policy};
use crate::status::status_of;

/// The memory of one call.
pub(crate) struct CallMemory<'a> {
    resources: &'a Resources,
    /// Of a method of WorkflowService.
    policy: Option<&'a Policy>,
    namespace: Option<HeaderValue>,
    request: Option<Reservation>,
}

impl<'a> CallMemory<'a> {
    pub(crate) fn new(resources: &'a Resources, policy: Option<&'a Policy>, headers: &HeaderMap) -> Self {
        Self { resources, policy, namespace: headers.get("temporal-namespace").cloned(), request: None }
    }

    fn tenant(&self) -> &str {
        self.namespace.as_ref().and_then(|name| str::from_utf8(name.as_bytes()).ok()).unwrap_or_default()
    }

    /// To be called before a buffer is allocated that replaces the last one.
    pub(crate) fn reserve_request(&mut self, bytes: usize) -> Result<(), Status> {
        if Quota::counts(bytes) {
            let is_result = self.policy.is_some_and(|policy| !policy.is_limited);
            let (part, quota) =
                if is_result { ("results", &self.resources.results) } else { ("requests", &self.resources.requests) };
            self.request = None;
            self.request = Some(quota.try_reserve(self.tenant(), bytes).ok_or_else(|| refusal(part))?);
        }
        Ok(())
    }

    /// Only the response of a read is shed. A task has waited for its memory before it was started.
    pub(crate) fn count_response(&self, response: Bytes) -> Result<Bytes, Status> {
        let is_read = self.policy.is_some_and(|policy| policy.kind == MethodKind::Read);
        self.resources.responses.count(self.tenant(), response, is_read).ok_or_else(|| refusal("responses"))
    }
}

fn refusal(part: &str) -> Status {
    status_of(&Resources::refusal(part).into())
}
