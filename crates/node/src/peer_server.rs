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

/// Answers calls for as long as the node is there.
pub(crate) struct PeerServer<R: Runtime>(pub(crate) WeakNode<R>);

impl<R: Runtime> Handler for PeerServer<R> {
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
            let is_earlier = node.level().now() < features::LARGE_PAYLOADS;
            let is_read = call.call.as_ref().is_some_and(calls::is_read);
            let answer = answer(node.clone(), call).await.encode_to_vec();
            if is_earlier && answer.len() > EARLIER_BODY_BYTES_MAX {
                return Err("the answer is too large".into());
            }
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
    let slot = slot_and_one
        .checked_sub(1)
        .and_then(|slot| u16::try_from(slot).ok());
    // Another group serves the slot, or will soon: the caller looks again.
    if slot
        .is_some_and(|slot| node.state().leads(group) && !node.state().serving(group).serves(slot))
    {
        return refuse(Error::Moved);
    }
    // The caller may have asked another leader before.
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

fn refuse(error: Error) -> ResponseFuture {
    Box::pin(async { peer_messages::answer::<()>(Err(error), None) })
}
