//! Counts large requests against the node's memory before they are read, and sheds them beyond its share.
//!
//! They cannot wait unread: their bytes would exhaust the flow-control window of the connection, and block the requests that they wait for.

use http::HeaderMap;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_engine::Error;
use mainstay_runtime::{Quota, Reservation};

use crate::auth::named_namespace;

/// Such a request is about as large as the state of its call. And callers without credentials must not be able to use up the share.
const UNCOUNTED_BYTES_MAX: usize = mainstay_base::limits::ANONYMOUS_MESSAGE_SIZE_MAX;

/// The memory of one request.
pub(crate) struct RequestMemory {
    quota: Quota,
    /// A worker's result is never shed, or its task might run again.
    is_result: bool,
    reservation: Option<Reservation>,
}

impl RequestMemory {
    pub(crate) fn new(quota: &Quota, method: &str) -> Self {
        let is_result = method.starts_with("Respond") || method.starts_with("RecordActivityTaskHeartbeat");
        Self { quota: quota.clone(), is_result, reservation: None }
    }

    /// To be called before a buffer is allocated that replaces the last one.
    pub(crate) fn reserve(&mut self, headers: &HeaderMap, bytes: usize) -> Result<(), Error> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Ok(());
        }
        let namespace = named_namespace(headers);
        self.reservation = None;
        self.reservation = if self.is_result {
            Some(self.quota.force(namespace, bytes))
        } else {
            self.quota.try_reserve(namespace, bytes)
        };
        self.reservation.as_ref().map(drop).ok_or_else(|| Error::ResourceExhausted {
            cause: ResourceExhaustedCause::SystemOverloaded,
            message:
                "the server is overloaded: large requests have used their share of --memory-budget; try again later"
                    .into(),
        })
    }
}
