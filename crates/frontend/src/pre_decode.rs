//! Pre-decode queue: starts and signals wait undecoded while the node is at its concurrency limit for their namespace.
//!
//! SDKs name the namespace in a header. Nothing relies on that: a call with a missing or wrong header still passes the
//! node's limiter.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use mainstay_base::Knob;
use mainstay_node::Service;
use mainstay_node::service::PreDecodeWait;
use tonic::body::Body;

use crate::auth::named_namespace;
use crate::deadline::Budget;
use crate::framing::one_message;
use crate::message::with_first_piece;
use crate::status::CallResult;

/// The kinds of new work that clients send in bulk.
const METHODS: [&str; 3] = [
    "StartWorkflowExecution",
    "SignalWithStartWorkflowExecution",
    "SignalWorkflowExecution",
];
/// Larger messages queue at the limiter, which accounts for their bytes.
const MESSAGE_MAX: Knob<usize> = Knob::new(
    "admission: bytes of a call that waits undecoded",
    4 << 10,
    &[256],
);
/// The SDKs' deadline for a call including its retries. A call with a longer one is rejected after this time, and
/// retried.
const TIMEOUT_MAX: Knob<Duration> =
    Knob::near("frontend pre decode: timeout max", Duration::from_secs(10));

/// A handle to the node that sheds new work before the caller's deadline. `None` for other methods and for calls
/// without a deadline.
pub(crate) fn with_deadline<S: Service>(
    service: &S,
    method: &str,
    Budget(timeout): Budget,
) -> Option<S> {
    if !METHODS.contains(&method) {
        return None;
    }
    Some(service.with_deadline(timeout?))
}

/// The call's place in the queue, if it has to wait.
pub(crate) fn wait_of<'a>(
    service: &'a impl Service,
    method: &str,
    request: &Request<Body>,
    Budget(timeout): Budget,
) -> Option<PreDecodeWait<'a>> {
    if !METHODS.contains(&method) {
        return None;
    }

    let namespace = service.namespace(named_namespace(request.headers()))?;
    let timeout = timeout.unwrap_or(Duration::MAX).min(TIMEOUT_MAX.get());
    service.pre_decode_wait(namespace, timeout)
}

/// Returns the request once `turn`, its place in the node's queue, admits it. Only a small message that has arrived in
/// one piece waits here; any other goes on at once.
///
/// The message is read off the connection first. Unread bytes would exhaust the HTTP/2 flow-control window and block
/// the responses of workers on the same connection.
pub(crate) async fn wait(
    turn: PreDecodeWait<'_>,
    request: Request<Body>,
) -> CallResult<Request<Body>> {
    let mut may_wait = false;
    let keep = |piece: Bytes| {
        may_wait =
            one_message(&piece).is_some_and(|(_, message)| message.len() <= MESSAGE_MAX.get());
        // A piece that waits is copied, since it would keep all of the connection's buffer alive.
        if may_wait {
            Bytes::copy_from_slice(&piece)
        } else {
            piece
        }
    };
    let request = with_first_piece(request, keep).await;

    if may_wait {
        turn.await?;
    }
    Ok(request)
}
