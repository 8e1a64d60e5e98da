//! Receives the calls of other nodes, and refuses those for slots that another group serves.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::peer::Call;
use mainstay_api::wire::decode_stored;
use mainstay_base::features;
use mainstay_consensus::Handler;
use mainstay_consensus::peer::EARLIER_BODY_BYTES_MAX;
use mainstay_engine::Error;
use mainstay_runtime::{Quota, Runtime};
use prost::Message;

use crate::calls::{self, ResponseFuture};
use crate::node::{Node, WeakNode};
use crate::peer_messages;
use crate::resources::Resources;
use crate::routing::leader_calls::Attempt;

/// The handler of other nodes' calls. It does not keep the node alive.
pub(crate) struct PeerServer<R: Runtime>(pub(crate) WeakNode<R>);

impl<R: Runtime> Handler for PeerServer<R> {
    /// Decodes a call, answers it, and counts the answer against the node's memory for responses.
    fn handle(
        &self,
        from: u64,
        body: Bytes,
    ) -> Pin<Box<dyn Future<Output = Result<Bytes, String>> + Send>> {
        let node = self.0.upgrade();
        Box::pin(async move {
            let node = node
                .filter(|node| !node.is_stopped())
                .ok_or("the node is stopping")?;
            let call = decode_stored::<Call>(body)
                .map_err(|error| format!("a call that cannot be read: {error}"))?;

            let has_earlier_limit = node.level().now() < features::LARGE_PAYLOADS;
            let is_read = call.call.as_ref().is_some_and(calls::is_read);
            let answer = answer(node.clone(), call).await.encode_to_vec();

            // Below that feature level, the caller may run a release that accepts only smaller bodies.
            if has_earlier_limit && answer.len() > EARLIER_BODY_BYTES_MAX {
                return Err("the answer is too large".into());
            }

            // Only large answers count against the memory. If there is no room for the answer to a read, a refusal is
            // sent instead.
            if !Quota::counts(answer.len()) {
                return Ok(answer.into());
            }
            let shed = || {
                peer_messages::answer::<()>(Err(Resources::refusal("responses")), None)
                    .encode_to_vec()
                    .into()
            };
            Ok(node
                .resources()
                .responses
                .count(&format!("/{from}"), answer.into(), is_read)
                .unwrap_or_else(shed))
        })
    }
}

/// Carries out a decoded call on behalf of its principal, unless its slot has moved or the call is unknown.
fn answer<R: Runtime>(node: Node<R>, call: Call) -> ResponseFuture {
    let Call {
        group,
        within_ms,
        slot_and_one,
        principal,
        call,
    } = call;
    let node = match &principal {
        Some(principal) => node.for_principal(principal),
        None => node,
    };

    // The slot is sent plus one, so that 0 means a call without a slot.
    let slot = slot_and_one
        .checked_sub(1)
        .and_then(|slot| u16::try_from(slot).ok());
    // If another group serves the slot, or will soon, the caller must route the call again.
    if slot
        .is_some_and(|slot| node.state().leads(group) && !node.state().serving(group).serves(slot))
    {
        return refuse(Error::Moved);
    }

    // The caller may have sent this call to another leader before, so it may be a repetition.
    let attempt = Attempt {
        group,
        time_left: Duration::from_millis(within_ms),
        may_repeat: true,
    };
    match call.filter(|call| calls::is_known_at(node.level().newest(), call)) {
        Some(call) => calls::answer(node, attempt, call),
        None => refuse(Error::Unimplemented("a call of a newer version".into())),
    }
}

/// An answer that carries only this error.
fn refuse(error: Error) -> ResponseFuture {
    Box::pin(async { peer_messages::answer::<()>(Err(error), None) })
}
