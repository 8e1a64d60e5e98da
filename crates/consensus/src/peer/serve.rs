//! The inbound connections of peers: admits or refuses each, and answers its calls.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use mainstay_base::{Certificate, sometimes};
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use tokio::io::ReadHalf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::frame::{Frame, FrameReader};
use super::link::{Outbox, watch_silence, write_one, write_queued};
use super::relay::{self, RELAYED};
use super::{
    BODY_BYTES_MAX, CALLS_MAX, CONNECT_TIMEOUT, CONNECTIONS_MAX, GREETING_SERVICE, Gate, Hello,
    Inner, PING_EVERY, Peers, RAFT_SERVICE, ResponseFuture, WAITS_MAX, is_wait, lock,
};

/// Accepts connections until the peers are stopped.
pub(super) async fn accept<R: Runtime>(peers: Peers<R>, mut listener: R::Listener) {
    let stopped = peers.0.stopped.clone();
    let room = Arc::new(Semaphore::new(CONNECTIONS_MAX));

    loop {
        let accepted = match select2(stopped.closed(), R::accept(&mut listener)).await {
            Select2::First(()) => return,
            Select2::Second(accepted) => accepted,
        };

        // The runtime retries errors that may pass, so this one means that the listener is gone.
        let Ok((stream, _)) = accepted else {
            return;
        };

        // Beyond the limit, the connection is dropped, which closes it.
        if let Ok(place) = room.clone().try_acquire_owned() {
            drop(R::spawn_for_request(serve(peers.clone(), stream, place)));
        }
    }
}

/// Serves one connection, from its hello to its end.
async fn serve<R: Runtime>(peers: Peers<R>, stream: R::Stream, _place: OwnedSemaphorePermit) {
    let mut reader = FrameReader::new(stream);
    let Ok(Ok(Frame::Hello(hello))) = R::timeout(CONNECT_TIMEOUT.get(), reader.next()).await else {
        return;
    };
    let certificate = R::certificate(reader.stream());
    let (mut reader, mut writer) = reader.split();
    let caller = Caller {
        hello,
        certificate,
        checked: peers.0.names.changes(),
    };

    // A refusal that is due to the certificate is a mistake in the set-up, which operators must hear of. A member
    // that is being removed (`is_leaving`) is expected to be refused.
    let admitted = peers.0.admits(&caller.hello, caller.certificate.as_deref());
    if let Err(reason) = &admitted
        && admitted == caller.check_certificate(&peers.0)
        && !caller.is_leaving(&peers.0)
    {
        peers.note(reason.clone());
    }

    let inner = peers.0;
    if let Err(reason) = admitted {
        let _gone = R::timeout(
            CONNECT_TIMEOUT.get(),
            write_one(&mut writer, &Frame::Unwelcome { reason }),
        )
        .await;
        return;
    }
    if write_one(&mut writer, &Frame::Welcome { node: inner.me })
        .await
        .is_err()
    {
        return;
    }

    // A node of another cluster, or of none, may only greet, and gets no room for large frames.
    if inner.is_member(&caller.hello) {
        reader.trust();
    }

    let heard = Mutex::new(R::Instant::now());
    let (outbox, mut queue) = Outbox::new();
    // A hello to node 0 only asks which node is here. The caller closes that connection, which is no broken link.
    let link_of = (caller.hello.to != 0).then_some(caller.hello.from);
    let stopped = inner.stopped.clone();

    let read = answer_calls(&inner, caller, &mut reader, &heard, outbox);
    let talk = select2(read, write_queued(&mut writer, &mut queue, |_| true));
    let watch = select2(stopped.closed(), watch_silence::<R>(&heard, None));

    // Only an end of the stream is counted as a broken connection. Silence, and a stop of this node, are not.
    if let (Select2::Second(_), Some(node)) = (select2(watch, talk).await, link_of) {
        inner.was_reset(node);
    }
}

/// The node at the other end of an inbound connection.
struct Caller {
    hello: Hello,
    certificate: Option<Arc<Certificate>>,
    /// The value of [`super::names::Names::changes`] when its certificate was last checked.
    checked: u64,
}

impl Caller {
    /// Whether this is a member that is being removed. It tries to connect for a moment, which operators need not hear of.
    fn is_leaving<R: Runtime>(&self, inner: &Inner<R>) -> bool {
        self.certificate
            .as_deref()
            .is_some_and(|certificate| inner.names.is_leaving(self.hello.from, certificate))
    }

    /// Checks the caller's certificate, if it has one, against what is known of the nodes now.
    fn check_certificate<R: Runtime>(&self, inner: &Inner<R>) -> Result<(), String> {
        self.certificate.as_deref().map_or(Ok(()), |certificate| {
            inner.names.check(self.hello.from, certificate)
        })
    }

    /// Whether the node was banned, or its certificate refused, after it was admitted.
    fn has_lost_admission<R: Runtime>(&mut self, inner: &Inner<R>) -> bool {
        if inner.is_banned(self.hello.from) && inner.is_member(&self.hello) {
            return true;
        }

        // This runs for every frame, so the certificate is checked only after a change.
        let changes = inner.names.changes();
        let has_changed = std::mem::replace(&mut self.checked, changes) != changes;
        has_changed && self.check_certificate(inner).is_err()
    }

    /// Hands a call to the handler of its service.
    fn dispatch<R: Runtime>(
        &self,
        inner: &Arc<Inner<R>>,
        service: u16,
        body: Bytes,
    ) -> ResponseFuture {
        let from = self.hello.from;

        match inner.handler(service) {
            _ if service & RELAYED != 0 => relay::handle(inner, from, service & !RELAYED, body),
            Some(handler) => handler.handle_proven(from, self.certificate.as_ref(), body),
            None => Box::pin(async move { Err(format!("there is no service {service}")) }),
        }
    }
}

/// Reads frames and starts a task for each call, until the connection fails or its node has lost its admission.
async fn answer_calls<R: Runtime>(
    inner: &Arc<Inner<R>>,
    mut caller: Caller,
    reader: &mut FrameReader<ReadHalf<R::Stream>>,
    heard: &Mutex<R::Instant>,
    outbox: Outbox,
) -> io::Result<()> {
    let under_way = Arc::new(Semaphore::new(CALLS_MAX.get()));
    let waits = Arc::new(Semaphore::new(WAITS_MAX));
    let calls = Calls::default();
    let mut ponged = R::Instant::now();

    loop {
        // While a large frame arrives, the caller's pings and heartbeats wait behind it. So its bytes count as signs of
        // life, and are answered with pongs.
        let from = caller.hello.from;
        let progress = || {
            let now = R::Instant::now();
            *lock(heard) = now;
            inner.called_by(from);
            lock(&inner.large_calls).insert(from, now);
            if now - ponged >= PING_EVERY.get() {
                ponged = now;
                outbox.offer(Frame::Pong);
            }
        };
        let frame = reader.next_with_progress(progress).await?;
        *lock(heard) = R::Instant::now();

        // The node may have been banned, or its certificate refused, since it connected.
        if caller.has_lost_admission(inner) {
            return Ok(());
        }
        let hello = &caller.hello;
        // A hello to node 0 only asks which node is here, and is no sign of a working link.
        if hello.to != 0 {
            inner.called_by(hello.from);
        }

        match frame {
            Frame::Ping => outbox.offer(Frame::Pong),
            Frame::Cancel { id } => calls.cancel(id),
            // A node that is not of this cluster may only call the greeting service.
            Frame::Call { id, service, .. }
                if service != GREETING_SERVICE && !inner.is_member(hello) =>
            {
                let reason = inner.stranger(hello);
                let _gone = outbox.send(Frame::Refusal { id, reason }, 0).await;
            }
            Frame::Call { id, service, body } => {
                // Long polls have a limit of their own. At a limit nothing more is read, which pushes back on the
                // caller.
                let limit = if is_wait(service) { &waits } else { &under_way };
                let Ok(permit) = limit.clone().acquire_owned().await else {
                    return Ok(());
                };

                // The first poll is here, so that handlers see the calls in their order. It needs no waker, since the task polls again.
                let mut answer = caller.dispatch(inner, service, body);
                let first = answer
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()));

                let outbox = outbox.clone();
                let call = calls.begin(id, service);
                drop(R::spawn_for_request(async move {
                    let answer = match first {
                        Poll::Ready(answer) => answer,
                        Poll::Pending => match select2(call.gate.closed(), answer).await {
                            Select2::First(()) => {
                                sometimes!("peer: call cancelled by its caller");
                                return;
                            }
                            Select2::Second(answer) => answer,
                        },
                    };

                    let frame = answer_frame(id, answer);
                    let bytes = match &frame {
                        Frame::Answer { body, .. } => body.len(),
                        _ => 0,
                    };
                    let _gone = outbox.send(frame, bytes).await;
                    drop((permit, call));
                }));
            }
            _ => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "a frame that is no call",
                ));
            }
        }
    }
}

/// The frame that carries a handler's result back.
fn answer_frame(id: u64, answer: Result<Bytes, String>) -> Frame {
    match answer {
        Ok(body) if body.len() <= BODY_BYTES_MAX => Frame::Answer { id, body },
        Ok(_) => Frame::Refusal {
            id,
            reason: "the answer is too large".into(),
        },
        Err(reason) => Frame::Refusal { id, reason },
    }
}

/// The calls of one connection that can be cancelled: by their caller, or by the end of the connection. Raft's calls
/// are not among them, since they must not stop half-way.
#[derive(Default)]
struct Calls(Arc<Mutex<BTreeMap<u64, Gate>>>);

/// Keeps a call among the [`Calls`] until it is dropped. Its latch closes when the call is cancelled.
struct CallGuard {
    calls: Arc<Mutex<BTreeMap<u64, Gate>>>,
    id: u64,
    gate: Gate,
}

impl Calls {
    fn begin(&self, id: u64, service: u16) -> CallGuard {
        let gate = Gate::new();
        if service & !RELAYED != RAFT_SERVICE {
            lock(&self.0).insert(id, gate.clone());
        }
        CallGuard {
            calls: self.0.clone(),
            id,
            gate,
        }
    }

    fn cancel(&self, id: u64) {
        if let Some(gate) = lock(&self.0).remove(&id) {
            gate.close();
        }
    }
}

impl Drop for Calls {
    fn drop(&mut self) {
        lock(&self.0).values().for_each(Gate::close);
    }
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        lock(&self.calls).remove(&self.id);
    }
}
