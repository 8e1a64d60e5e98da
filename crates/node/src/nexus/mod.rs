//! Nexus: the calls that a shard's leader makes for operations and callbacks, and the requests that wait for handlers' workers.
//! (Design: docs/internals/nexus.md.)

mod callbacks;
pub(crate) mod completions;
mod handler_callbacks;
mod notices;
mod operations;
pub(crate) mod outbound;
mod system_endpoint;
pub(crate) mod tasks;

use std::time::Duration;

use bytes::Bytes;
use mainstay_access::audit::Denial;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::record::TaskRow;
use mainstay_base::Knob;
use mainstay_runtime::Runtime;
use mainstay_runtime::http_client::{CallShares, HttpError};
use prost::Message;

use crate::node::Node;
use crate::resources::Resources;
use crate::routing::limits;
use crate::service::Namespace;

/// The timeout of one call.
const CALL_TIMEOUT: Knob<Duration> = Knob::near("nexus: call timeout", Duration::from_secs(10));
/// The memory of a call besides its message: a connection, and a task.
const CALL_OVERHEAD_BYTES: usize = 16 << 10;

/// The workflow, activity or standalone operation for which the leader makes a call. The call has only the rights of its
/// namespace.
#[derive(Clone, Copy)]
struct CallOwner<'a> {
    namespace: &'a Namespace,
    row: &'a TaskRow,
}

impl CallOwner<'_> {
    /// Writes the audit line of a call that is not made. `subject` is the endpoint, or the callback's origin.
    fn audit_denial<R: Runtime>(self, node: &Node<R>, method: &str, subject: &str, reason: &str) {
        node.audit_denial(Denial {
            method,
            namespace: &self.namespace.name,
            workflow_id: &self.row.workflow_id,
            run_id: &self.row.run_id,
            subject,
            reason,
            address: None,
        });
    }
}

/// The largest result or failure that a namespace's operations may get.
fn result_size_max<R: Runtime>(node: &Node<R>, namespace_id: &str) -> usize {
    usize::try_from(limits::of_namespace(node, namespace_id, node.level().now()).blob_size)
        .unwrap_or(usize::MAX)
}

/// The encoded size of an outcome's result or failure. 0 if it has neither.
fn size_of(outcome: Option<&Outcome>) -> usize {
    match outcome {
        Some(Outcome::Completed(payload)) => payload.encoded_len(),
        Some(
            Outcome::Failed(failure) | Outcome::Canceled(failure) | Outcome::Retryable(failure),
        ) => failure.encoded_len(),
        Some(Outcome::Started(_) | Outcome::Accepted(_) | Outcome::TimedOut(_)) | None => 0,
    }
}

/// Brings an outcome within `max` bytes: a failure is truncated, and a result is replaced by what `too_large` makes of its size.
fn limit_size(outcome: &mut Option<Outcome>, max: usize, too_large: impl FnOnce(usize) -> Outcome) {
    let size = size_of(outcome.as_ref());
    match outcome {
        _ if size <= max => {}
        Some(
            Outcome::Failed(failure) | Outcome::Canceled(failure) | Outcome::Retryable(failure),
        ) => {
            *failure = mainstay_engine::failures::truncated(failure);
        }
        _ => *outcome = Some(too_large(size)),
    }
}

/// Sends a request to another server.
async fn send<R: Runtime>(
    node: &Node<R>,
    mut request: http::Request<Bytes>,
    body_size_max: usize,
    timeout: Duration,
) -> Result<http::Response<Bytes>, HttpError> {
    let Some(client) = &node.config().nexus.http_client else {
        return Err(HttpError::Transport("this node has no HTTP client".into()));
    };

    // The client counts the response and its idle connections against the node's shares.
    let Resources {
        results,
        outbound_connections,
        ..
    } = node.resources();
    request.extensions_mut().insert(CallShares {
        responses: results.clone(),
        idle_connections: outbound_connections.capacity(),
    });

    let sent = R::timeout(timeout, client.send(request, body_size_max)).await;
    sent.unwrap_or_else(|_| Err(HttpError::Transport("request timed out".into())))
}
