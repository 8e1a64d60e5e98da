//! Starts and signals wait before they are decoded, while the node has enough new work of their namespace.
//!
//! SDKs name the namespace in a header. Nothing relies on that: a call without it, or with a wrong one, meets the node's gate all the same.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use mainstay_node::Service;
use mainstay_node::service::Admitted;
use tonic::body::Body;

use crate::callers::named_namespace;
use crate::deadline::Budget;
use crate::framing::one_message;
use crate::status::Answer;
use crate::unpacking::with_first_piece;

/// The new work of which clients send much.
const METHODS: [&str; 3] = ["StartWorkflowExecution", "SignalWithStartWorkflowExecution", "SignalWorkflowExecution"];
/// Larger messages wait at the gate, which counts their bytes.
const MESSAGE_MAX: usize = 4 << 10;
/// What SDKs give a call with all its attempts. Who is more patient is told after this time, and comes again.
const PATIENCE_MAX: Duration = Duration::from_secs(10);

/// The node that tells the caller of new work in time if it has no turn. None for other calls, and for a caller without a deadline.
pub(crate) fn in_time<S: Service>(service: &S, method: &str, Budget(patience): Budget) -> Option<S> {
    patience.filter(|_| METHODS.contains(&method)).map(|patience| service.with_patience(patience))
}

/// What a call has to wait for, if it has to.
pub(crate) fn wait_of<'a>(
    service: &'a impl Service,
    method: &str,
    request: &Request<Body>,
    Budget(patience): Budget,
) -> Option<Admitted<'a>> {
    if !METHODS.contains(&method) {
        return None;
    }
    let namespace = service.namespace(named_namespace(request.headers()))?;
    service.lobby(namespace, patience.map_or(PATIENCE_MAX, |given| given.min(PATIENCE_MAX)))
}

/// Gives the request back when its turn has come.
///
/// Its message is taken off the connection first. Bytes that stayed there would use up the connection's window, and the answers of workers that
/// share it could not be sent.
pub(crate) async fn wait(admitted: Admitted<'_>, request: Request<Body>) -> Answer<Request<Body>> {
    let mut may_wait = false;
    let keep = |piece: Bytes| {
        may_wait = one_message(&piece).is_some_and(|(_, message)| message.len() <= MESSAGE_MAX);
        // The piece is part of the connection's buffer, all of which it would keep.
        if may_wait { Bytes::copy_from_slice(&piece) } else { piece }
    };
    let request = with_first_piece(request, keep).await;
    if may_wait {
        admitted.await?;
    }
    Ok(request)
}
