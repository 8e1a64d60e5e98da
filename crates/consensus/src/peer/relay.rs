//! Relaying: while the link to a peer is lost, calls to it go through a third node that reaches both.
//!
//! Without it a partial partition stops work everywhere: both ends stay alive for the third node and keep their shards
//! and task queues, and neither can use the other's. A relay whose own link is lost uses its own relay, so nodes reach
//! each other as long as the working links connect them.
//!
//! A relayed call has the bit [`RELAYED`] in its service number, and a [`Header`] before its body. A release that does
//! not know it refuses the call as one of an unknown service, and is not chosen.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Runtime, join_all};

use super::link::Link;
use super::{GREETING_SERVICE, Inner, PeerError, ResponseFuture, WeakPeers, lock};

/// Set in the service number of a call that is relayed.
pub(super) const RELAYED: u16 = 1 << 15;
/// The service of a call that only asks whether the route works.
const PROBE: u16 = 0;

/// How many relays a call may pass. It also ends a call that circles while routes change.
const RELAYS_MAX: u8 = 3;

const PROBE_EVERY: Knob<Duration> = Knob::near(
    "consensus peer relay: probe every",
    Duration::from_millis(300),
);
const PROBE_TIMEOUT: Knob<Duration> =
    Knob::near("consensus peer relay: probe within", Duration::from_secs(1));

/// The first byte of a relay's answer is the outcome of its own call. The answer or the reason follows.
const ANSWERED: u8 = 0;
const NOT_SENT: u8 = 1;
const UNKNOWN: u8 = 2;
const REFUSED: u8 = 3;

/// What precedes the body of a relayed call.
struct Header {
    /// The node that has made the call.
    from: u64,
    /// The node that it is for.
    to: u64,
    /// The timeout for each hop.
    timeout: Duration,
    /// How many relays it has passed.
    relays: u8,
}

impl Header {
    /// Encodes the header, followed by the call's body.
    fn before(&self, body: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(25 + body.len());
        out.put_u64(self.from);
        out.put_u64(self.to);
        out.put_u64(u64::try_from(self.timeout.as_millis()).unwrap_or(u64::MAX));
        out.put_u8(self.relays);
        out.put_slice(body);
        out.freeze()
    }

    /// Takes the header off a relayed call, and leaves its body. None if the call is too short.
    fn take(body: &mut Bytes) -> Option<Self> {
        Some(Self {
            from: body.try_get_u64().ok()?,
            to: body.try_get_u64().ok()?,
            timeout: Duration::from_millis(body.try_get_u64().ok()?),
            relays: body.try_get_u8().ok()?,
        })
    }
}

/// Calls node `to` through the node at the other end of a link. The first byte of the relay's answer says what became
/// of the call.
pub(super) async fn call<R: Runtime>(
    inner: &Inner<R>,
    relay: &Link<R>,
    to: u64,
    service: u16,
    body: &[u8],
    timeout: Duration,
) -> Result<Bytes, PeerError> {
    let message = Header {
        from: inner.me,
        to,
        timeout,
        relays: 0,
    }
    .before(body);

    // A refusal by the relay itself means that the call has not reached its destination.
    let mut answer = match relay.call(service | RELAYED, message, timeout).await {
        Err(PeerError::Refused(reason)) => Err(PeerError::Unreachable(reason)),
        answer => answer,
    }?;

    let outcome = answer.try_get_u8().unwrap_or(UNKNOWN);
    let reason = || String::from_utf8_lossy(&answer).into_owned();
    match outcome {
        NOT_SENT => Err(PeerError::Unreachable(reason())),
        REFUSED => Err(PeerError::Refused(reason())),
        ANSWERED => {
            inner.answered(to);
            Ok(answer)
        }
        _ => Err(PeerError::Lost(reason())),
    }
}

/// Answers a relayed call that node `sender` has sent: as its relay, or as the node that it is for.
pub(super) fn handle<R: Runtime>(
    inner: &Arc<Inner<R>>,
    sender: u64,
    service: u16,
    mut body: Bytes,
) -> ResponseFuture {
    // A greeting is answered on the strength of its connection's certificate, which a relay cannot pass on.
    let Some(header) = Header::take(&mut body).filter(|_| service != GREETING_SERVICE) else {
        return refuse("a call that cannot be relayed".into());
    };

    if header.to == inner.me {
        deliver(inner, header.from, service, body)
    } else {
        forward(inner, sender, header, service, &body)
    }
}

fn refuse(reason: String) -> ResponseFuture {
    Box::pin(async { Err(reason) })
}

/// Answers a relayed call that has reached its destination, as if node `from` had sent it directly.
fn deliver<R: Runtime>(inner: &Inner<R>, from: u64, service: u16, body: Bytes) -> ResponseFuture {
    if inner.is_banned(from) {
        return refuse(format!("node {from} was removed"));
    }
    inner.called_by(from);

    match inner.handler(service) {
        _ if service == PROBE => Box::pin(async { Ok(Bytes::new()) }),
        Some(handler) => handler.handle(from, body),
        None => refuse(format!("there is no service {service}")),
    }
}

/// Relays a call that came from the node `sender`: passes it on to its destination, or to this node's own relay for
/// that. The answer begins with a byte that says what became of the call.
fn forward<R: Runtime>(
    inner: &Inner<R>,
    sender: u64,
    header: Header,
    service: u16,
    body: &[u8],
) -> ResponseFuture {
    let Header {
        from,
        to,
        timeout,
        relays,
    } = header;
    let working_link = |next: u64| {
        let link = lock(&inner.links)
            .get(&next)
            .filter(|link| !link.is_silent())?
            .clone();
        Some((next, link))
    };

    // A call is never sent back to where it came from.
    let own_relay = lock(&inner.relays)
        .get(&to)
        .copied()
        .filter(|next| ![from, sender].contains(next));
    let route = working_link(to)
        .or_else(|| working_link(own_relay?))
        .filter(|_| relays < RELAYS_MAX);
    let Some((next, link)) = route else {
        return refuse(format!("node {} does not reach node {to} either", inner.me));
    };

    let message = Header {
        relays: relays + 1,
        ..header
    }
    .before(body);
    Box::pin(async move {
        let (outcome, rest) = match link.call(service | RELAYED, message, timeout).await {
            Ok(answer) if next != to => {
                sometimes!("peer: call passed two relays");
                // The next relay's answer begins with the outcome already.
                return Ok(answer);
            }
            Err(PeerError::Refused(reason)) if next != to => (NOT_SENT, reason.into()),
            Ok(answer) => (ANSWERED, answer),
            Err(PeerError::Unreachable(reason)) => (NOT_SENT, reason.into()),
            Err(PeerError::Refused(reason)) => (REFUSED, reason.into()),
            Err(unknown) => (UNKNOWN, unknown.to_string().into()),
        };
        Ok([&[outcome], &rest[..]].concat().into())
    })
}

/// Keeps a relay for each silent link that has one, until the peers are stopped.
pub(crate) async fn run<R: Runtime>(peers: WeakPeers<R>) {
    loop {
        R::sleep(PROBE_EVERY.get()).await;
        let Some(peers) = peers.upgrade() else { return };

        let links = lock(&peers.0.links).clone();
        let (silent, working): (Vec<_>, Vec<_>) =
            links.into_iter().partition(|(_, link)| link.is_silent());
        let routes = join_all(silent.iter().map(|(to, _)| find(&peers.0, *to, &working))).await;
        sometimes!(
            routes.iter().any(Option::is_some),
            "peer: calls relayed around a lost link"
        );

        *lock(&peers.0.relays) = routes.into_iter().flatten().collect();
    }
}

/// Probes all candidates, and returns the node `to` with its relay: the first candidate that reaches it.
async fn find<R: Runtime>(
    inner: &Inner<R>,
    to: u64,
    candidates: &[(u64, Arc<Link<R>>)],
) -> Option<(u64, u64)> {
    let probes = candidates
        .iter()
        .map(|(_, link)| call(inner, link, to, PROBE, &[], PROBE_TIMEOUT.get()));
    let first_working = join_all(probes).await.iter().position(Result::is_ok)?;

    candidates.get(first_working).map(|(relay, _)| (to, *relay))
}
