//! Peers' connections to this node: greeted, or refused in a sentence, and their calls answered.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use mainstay_base::{Certificate, sometimes};
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use tokio::io::ReadHalf;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::frame::{Frame, FrameReader};
use super::link::{Outbox, watch_silence, write_one, write_queued};
use super::relay::{self, RELAYED};
use super::{
    BODY_BYTES_MAX, CALLS_MAX, CONNECT_WITHIN, CONNECTIONS_MAX, GREETING_SERVICE, Gate, Hello,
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
        match accepted {
            // Too many: closed again.
            Ok((stream, _)) => {
                if let Ok(place) = room.clone().try_acquire_owned() {
                    drop(R::spawn_for_request(serve(peers.clone(), stream, place)));
                }
            }
            // The listener is gone; an adapter repeats what may pass by itself.
            Err(_) => return,
        }
    }
}

async fn serve<R: Runtime>(peers: Peers<R>, stream: R::Stream, _place: OwnedSemaphorePermit) {
    let mut reader = FrameReader::new(stream);
    let Ok(Ok(Frame::Hello(hello))) = R::timeout(CONNECT_WITHIN.get(), reader.next()).await else {
        return;
    };
    let certificate = R::certificate(reader.stream());
    let (mut reader, mut writer) = reader.split();
    let caller = Caller {
        hello,
        certificate,
        checked: peers.0.names.changes(),
    };
    let admitted = peers.0.admits(&caller.hello, caller.certificate.as_deref());
    if let Err(reason) = &admitted
        && admitted == caller.is_proven(&peers.0)
        && !caller.is_leaving(&peers.0)
    {
        peers.note(reason.clone());
    }
    let inner = peers.0;
    if let Err(reason) = admitted {
        let _gone = R::timeout(
            CONNECT_WITHIN.get(),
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
    if inner.is_member(&caller.hello) {
        reader.trust();
    }
    let heard = Mutex::new(R::Instant::now());
    let (outbox, mut queue) = Outbox::new();
    // A greeting has a connection of its own, which the caller closes.
    let link_of = (caller.hello.to != 0).then_some(caller.hello.from);
    let stopped = inner.stopped.clone();
    let read = answer_calls(&inner, caller, &mut reader, &heard, outbox);
    let talk = select2(read, write_queued(&mut writer, &mut queue, |_| true));
    let watch = select2(stopped.closed(), watch_silence::<R>(&heard, None));
    if let (Select2::Second(_), Some(node)) = (select2(watch, talk).await, link_of) {
        inner.was_reset(node);
    }
}

/// The node at the other end.
struct Caller {
    hello: Hello,
    certificate: Option<Arc<Certificate>>,
    /// The state of [`super::names::Names`] in which its certificate was last looked at.
    checked: u64,
}

impl Caller {
    /// A member that is being removed tries to connect for a moment, which is nothing that operators must know.
    fn is_leaving<R: Runtime>(&self, inner: &Inner<R>) -> bool {
        self.certificate
            .as_deref()
            .is_some_and(|certificate| inner.names.is_leaving(self.hello.from, certificate))
    }

    fn is_proven<R: Runtime>(&self, inner: &Inner<R>) -> Result<(), String> {
        self.certificate.as_deref().map_or(Ok(()), |certificate| {
            inner.names.check(self.hello.from, certificate)
        })
    }
}

async fn answer_calls<R: Runtime>(
    inner: &Arc<Inner<R>>,
    mut caller: Caller,
    reader: &mut FrameReader<ReadHalf<R::Stream>>,
    heard: &Mutex<R::Instant>,
    outbox: Outbox,
) -> io::Result<()> {
    let under_way = Arc::new(Semaphore::new(CALLS_MAX.get()));
    let (waits, calls) = (Arc::new(Semaphore::new(WAITS_MAX)), Calls::default());
    let mut ponged = R::Instant::now();
    loop {
        // The caller's pings and heartbeats wait behind a large frame, whose bytes stand in for them.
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
        if inner.is_banned(caller.hello.from) && inner.is_member(&caller.hello) {
            return Ok(());
        }
        let changes = inner.names.changes();
        if std::mem::replace(&mut caller.checked, changes) != changes
            && caller.is_proven(inner).is_err()
        {
            return Ok(());
        }
        let hello = &caller.hello;
        if hello.to != 0 {
            inner.called_by(hello.from);
        }
        match frame {
            Frame::Ping => outbox.offer(Frame::Pong),
            Frame::Cancel { id } => calls.cancel(id),
            Frame::Call { id, service, .. }
                if service != GREETING_SERVICE && !inner.is_member(hello) =>
            {
                let reason = inner.stranger(hello);
                let _gone = outbox.send(Frame::Refusal { id, reason }, 0).await;
            }
            Frame::Call { id, service, body } => {
                let limit = if is_wait(service) { &waits } else { &under_way };
                let Ok(permit) = limit.clone().acquire_owned().await else {
                    return Ok(());
                };
                let mut answer: ResponseFuture = match inner.handler(service) {
                    _ if service & RELAYED != 0 => {
                        relay::handle(inner, hello.from, service & !RELAYED, body)
                    }
                    Some(handler) => {
                        handler.handle_proven(hello.from, caller.certificate.as_ref(), body)
                    }
                    None => Box::pin(async move { Err(format!("there is no service {service}")) }),
                };
                // Polled once here, in the order of the calls; whoever polls it next is the one to be woken.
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
                    let frame = match answer {
                        Ok(body) if body.len() <= BODY_BYTES_MAX => Frame::Answer { id, body },
                        Ok(_) => Frame::Refusal {
                            id,
                            reason: "the answer is too large".into(),
                        },
                        Err(reason) => Frame::Refusal { id, reason },
                    };
                    let bytes = if let Frame::Answer { body, .. } = &frame {
                        body.len()
                    } else {
                        0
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

/// The calls of one connection that are under way. They are dropped when nobody waits for them any more, and with the
/// connection; but for Raft's, which must not stop half-way.
#[derive(Default)]
struct Calls(Arc<Mutex<BTreeMap<u64, Gate>>>);

/// One of them.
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
