//! Counts large requests and responses against the node's memory, and sheds them beyond their shares.
//!
//! Requests cannot wait unread: their bytes would exhaust the flow-control window of the connection, and block the requests that they wait for.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use mainstay_base::Timestamp;
use mainstay_node::Resources;
use mainstay_runtime::{Quota, Reservation};
use tonic::Status;

use crate::auth::{MethodKind, Policy};
use crate::status::status_of;

/// Accounts for the memory of one call. The request's reservation ends when this is dropped.
pub(crate) struct CallMemory<'a> {
    resources: &'a Resources,
    /// The method's policy, if it is one of WorkflowService.
    policy: Option<&'a Policy>,
    namespace: Option<HeaderValue>,
    /// The memory that is reserved for the request's buffer, if that is large.
    request: Option<Reservation>,
    clock: fn() -> Timestamp,
}

impl<'a> CallMemory<'a> {
    pub(crate) fn new(
        resources: &'a Resources,
        policy: Option<&'a Policy>,
        headers: &HeaderMap,
        clock: fn() -> Timestamp,
    ) -> Self {
        Self {
            resources,
            policy,
            namespace: headers.get("temporal-namespace").cloned(),
            request: None,
            clock,
        }
    }

    /// The namespace that the call's header names, or an empty string. The quotas are divided by it.
    fn tenant(&self) -> &str {
        self.namespace
            .as_ref()
            .and_then(|name| str::from_utf8(name.as_bytes()).ok())
            .unwrap_or_default()
    }

    /// Whether the call brings a worker's result or heartbeat. Those have a share of their own, and no rate limit.
    fn is_result(&self) -> bool {
        self.policy.is_some_and(|policy| !policy.is_limited)
    }

    /// Reserves memory for a request's buffer, or sheds the call. Call it before the buffer is allocated. The reservation
    /// replaces the previous one.
    pub(crate) fn reserve_request(
        &mut self,
        bytes: usize,
        is_compressed: bool,
    ) -> Result<(), Status> {
        // Small requests are not counted.
        if !Quota::counts(bytes) {
            return Ok(());
        }

        let Resources {
            requests,
            results,
            shed_results,
            ..
        } = self.resources;
        // Give the previous reservation back first.
        self.request = None;
        // Results and heartbeats of workers have a share of their own.
        self.request = match (self.is_result(), is_compressed) {
            (false, _) => requests.try_reserve(self.tenant(), bytes),
            (true, false) => results.try_reserve(self.tenant(), bytes),
            // A compressed result waits for the share of results when it is decompressed, and would deadlock if it held
            // a part of that. So until then it counts among the requests, as a tenant of its own.
            (true, true) => requests.try_reserve(&format!("/results/{}", self.tenant()), bytes),
        };

        if self.request.is_some() {
            Ok(())
        } else if self.is_result() {
            shed_results.record(self.tenant(), (self.clock)());
            Err(refusal("results"))
        } else {
            Err(refusal("requests"))
        }
    }

    /// Reserves memory for the decompressed form of a request. The request has been read by now, so a result waits for
    /// memory and is not shed.
    pub(crate) async fn reserve_decompressed(&mut self, bytes: usize) -> Result<(), Status> {
        if !self.is_result() {
            return self.reserve_request(bytes, false);
        }

        // A small message needs no reservation, and then the previous one stays.
        let reserved = self
            .resources
            .results
            .reserve_if_large(self.tenant(), bytes)
            .await;
        self.request = reserved.or(self.request.take());
        Ok(())
    }

    /// Counts a large response until it is sent. Only the response of a read is shed; a task has waited for its memory
    /// before it was started.
    pub(crate) fn count_response(&self, response: Bytes) -> Result<Bytes, Status> {
        let is_read = self
            .policy
            .is_some_and(|policy| policy.kind == MethodKind::Read);
        self.resources
            .responses
            .count(self.tenant(), response, is_read)
            .ok_or_else(|| refusal("responses"))
    }
}

fn refusal(part: &str) -> Status {
    status_of(&Resources::refusal(part).into())
}
