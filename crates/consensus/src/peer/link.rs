//! The outbound connection to one peer, for this node's calls. It reconnects with a backoff whenever it breaks.
//!
//! While the first attempt runs, or the one after a connection broke, calls wait for it; once an attempt has failed
//! they are refused at once until one succeeds. A call is *sent* when its frame was handed to the connection.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use mainstay_base::{Backoff, Certificate, sometimes};
use mainstay_runtime::{Instant, Runtime, Select2, YieldPolicy, select2};
use tokio::io::{AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::frame::{self, Frame, FrameReader};
use super::{
    BACKOFF_FIRST, BACKOFF_LAST, BODY_BYTES_MAX, CONNECT_TIMEOUT, Gate, Inner, PING_EVERY,
    PeerError, PeerResponse, Peers, QUEUE_FRAMES, QUEUE_UNIT, QUEUE_UNITS, SILENCE_MAX,
    SILENT_AFTER, WAITS_MAX, WRITE_BYTES, calls_max, is_wait, lock,
};
use crate::metrics::PeerMeter;
use crate::scheduling::let_others_run;

/// A frame that waits to be written, with its share of the bytes that the queue may hold.
pub(crate) struct QueuedFrame {
    pub frame: Frame,
    pub room: Option<OwnedSemaphorePermit>,
}

/// The sending end of a connection's queue, bounded in frames and bytes.
#[derive(Clone)]
pub(crate) struct Outbox {
    sender: mpsc::Sender<QueuedFrame>,
    room: Arc<Semaphore>,
}

impl Outbox {
    pub fn new() -> (Self, mpsc::Receiver<QueuedFrame>) {
        let (sender, receiver) = mpsc::channel(QUEUE_FRAMES.get());
        let room = Arc::new(Semaphore::new(QUEUE_UNITS.get() as usize));

        (Self { sender, room }, receiver)
    }

    /// Queues a frame: at the first poll if there is room, else when there is. Returns false if the writer has ended.
    pub async fn send(&self, frame: Frame, bytes: usize) -> bool {
        // A frame that is larger than the whole queue takes all of it.
        let units = u32::try_from(bytes / QUEUE_UNIT)
            .unwrap_or(QUEUE_UNITS.get())
            .min(QUEUE_UNITS.get());
        let room = match self.room.clone().try_acquire_many_owned(units) {
            Ok(room) => Some(room),
            Err(_) => self.room.clone().acquire_many_owned(units).await.ok(),
        };

        // A `try_` method does not yield to other tasks, so calls that are made one after the other keep their order.
        match self.sender.try_send(QueuedFrame { frame, room }) {
            Ok(()) => true,
            Err(TrySendError::Full(queued)) => {
                sometimes!("peer: queue of frames is full");
                self.sender.send(queued).await.is_ok()
            }
            Err(TrySendError::Closed(_)) => false,
        }
    }

    /// Queues a small frame if there is room now, and drops it otherwise.
    pub fn offer(&self, frame: Frame) {
        let _full = self.sender.try_send(QueuedFrame { frame, room: None });
    }
}

/// Writes what is queued, small frames together, until the queue or the stream ends. `is_wanted` is asked about each
/// frame before it is written.
pub(crate) async fn write_queued<W: AsyncWrite + Unpin>(
    stream: &mut W,
    queue: &mut mpsc::Receiver<QueuedFrame>,
    mut is_wanted: impl FnMut(&Frame) -> bool,
) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    let meter = PeerMeter::new();
    let mut policy = YieldPolicy::default();

    while let Some(first) = queue.recv().await {
        // Other tasks that are ready to run may be about to queue frames, which can share this write.
        if policy.should_yield() {
            let_others_run().await;
        }

        // Encode what is queued already. The frames count against the queue's bytes until they are written.
        let mut next = Some(first);
        let mut rooms = Vec::new();
        let mut frames = 0;
        while let Some(QueuedFrame { frame, room }) = next {
            if is_wanted(&frame) {
                frame::encode(&frame, &mut buffer);
                frames += 1;
            }
            rooms.extend(room);
            next = if buffer.len() < WRITE_BYTES.get() {
                queue.try_recv().ok()
            } else {
                None
            };
        }

        stream.write_all(&buffer).await?;
        stream.flush().await?;
        policy.record(frames > 1);
        meter.written(frames, buffer.len());

        // An idle connection must not keep the buffer of a large frame.
        buffer.clear();
        if buffer.capacity() > 4 * WRITE_BYTES.get() {
            buffer = BytesMut::new();
        }
    }
    Ok(())
}

/// Writes one frame at once, on a connection that has no queue yet.
pub(crate) async fn write_one<W: AsyncWrite + Unpin>(
    stream: &mut W,
    frame: &Frame,
) -> io::Result<()> {
    let mut buffer = BytesMut::new();
    frame::encode(frame, &mut buffer);
    stream.write_all(&buffer).await?;
    stream.flush().await
}

/// Returns when nothing was heard on a connection for too long. Meanwhile it sends pings, if it is given an outbox.
pub(crate) async fn watch_silence<R: Runtime>(heard: &Mutex<R::Instant>, outbox: Option<&Outbox>) {
    loop {
        R::sleep(PING_EVERY.get()).await;
        if R::Instant::now() - *lock(heard) > SILENCE_MAX.get() {
            sometimes!("peer: silent connection closed");
            return;
        }

        if let Some(outbox) = outbox {
            outbox.offer(Frame::Ping);
        }
    }
}

/// The state of a [`Link`].
enum State {
    /// The first attempt, or the first after a break, is under way.
    Connecting,
    Connected,
    /// The last attempt has failed, for this reason.
    Down(String),
}

/// A call that waits for its answer.
struct PendingCall {
    /// Whether its frame was handed to the connection. From then on a failure leaves its outcome unknown.
    sent: bool,
    answer: oneshot::Sender<Result<Bytes, PeerError>>,
}

/// The outbound connection to one peer.
pub(crate) struct Link<R: Runtime> {
    node: u64,
    address: String,
    closed: Gate,
    outbox: Outbox,
    state: Mutex<State>,
    /// The calls that wait for an answer, by their ids.
    waiting: Mutex<BTreeMap<u64, PendingCall>>,
    calls_under_way: AtomicUsize,
    long_polls_under_way: AtomicUsize,
    last_id: AtomicU64,
    /// When anything last arrived from the peer.
    heard: Mutex<R::Instant>,
}

/// Counts a call as under way. If it is dropped before the answer, it forgets the call and cancels it at the peer.
struct CallGuard<'a, R: Runtime> {
    link: &'a Link<R>,
    id: u64,
    under_way: &'a AtomicUsize,
}

impl<R: Runtime> Drop for CallGuard<'_, R> {
    fn drop(&mut self) {
        self.under_way.fetch_sub(1, Ordering::Relaxed);

        let unanswered = lock(&self.link.waiting).remove(&self.id);
        if unanswered.is_some() {
            self.link.outbox.offer(Frame::Cancel { id: self.id });
        }
    }
}

impl<R: Runtime> Link<R> {
    /// Starts a link, which connects at once. It ends with the peers that own it.
    pub fn start(peers: Weak<Inner<R>>, node: u64, address: String) -> Arc<Self> {
        let (outbox, queue) = Outbox::new();
        let link = Arc::new(Self {
            node,
            address,
            closed: Gate::new(),
            outbox,
            state: Mutex::new(State::Connecting),
            waiting: Mutex::default(),
            calls_under_way: AtomicUsize::new(0),
            long_polls_under_way: AtomicUsize::new(0),
            last_id: AtomicU64::new(0),
            heard: Mutex::new(R::Instant::now()),
        });

        R::spawn_supervised("peer link", link.clone().run(peers, queue));
        link
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    pub fn close(&self) {
        self.closed.close();
    }

    /// Whether the last attempt to connect failed.
    pub fn is_down(&self) -> bool {
        matches!(&*lock(&self.state), State::Down(_))
    }

    /// Whether the link works, or is still connecting and has not taken long.
    pub fn may_work(&self) -> bool {
        !self.is_down() && lock(&self.heard).elapsed() <= SILENT_AFTER.get()
    }

    /// Whether a call would probably get no answer.
    pub fn is_silent(&self) -> bool {
        !matches!(&*lock(&self.state), State::Connected)
            || lock(&self.heard).elapsed() > SILENT_AFTER.get()
    }

    /// The number of calls in flight, without long polls, which have a limit of their own.
    pub fn calls_under_way(&self) -> usize {
        self.calls_under_way.load(Ordering::Relaxed)
    }

    /// Sends a call and waits for its answer, for at most `timeout`. The error says whether the call was sent.
    pub async fn call(
        &self,
        service: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        if body.len() > BODY_BYTES_MAX {
            let reason = format!(
                "a call must be at most {BODY_BYTES_MAX} bytes, got {}",
                body.len()
            );
            return Err(PeerError::Unreachable(reason));
        }
        if let State::Down(reason) = &*lock(&self.state) {
            return Err(PeerError::Unreachable(reason.clone()));
        }

        let id = self.last_id.fetch_add(1, Ordering::Relaxed);
        let (under_way, most) = if is_wait(service) {
            (&self.long_polls_under_way, WAITS_MAX)
        } else {
            (&self.calls_under_way, calls_max(service))
        };
        // The call is counted even if it is refused. The guard takes the count back in either case.
        let is_full = under_way.fetch_add(1, Ordering::Relaxed) >= most;
        let (answer, receiver) = oneshot::channel();
        let _guard = CallGuard {
            link: self,
            id,
            under_way,
        };
        if is_full {
            sometimes!("peer: too many calls under way");
            return Err(PeerError::Unreachable(format!(
                "{most} calls of it are under way"
            )));
        }

        let other = lock(&self.waiting).insert(
            id,
            PendingCall {
                sent: false,
                answer,
            },
        );
        assert!(
            other.is_none(),
            "two calls have the number {id}, and one would get the answer of the other"
        );

        let bytes = body.len();
        let answered = async {
            // If the writer has ended, the answer says why.
            let _queued = self
                .outbox
                .send(Frame::Call { id, service, body }, bytes)
                .await;
            receiver.await
        };
        match R::timeout(timeout, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(PeerError::Unreachable("the connection was closed".into())),
            Err(_) => Err(self.time_out(id)),
        }
    }

    /// Gives a call up at its timeout, and returns the error that says whether it was sent.
    fn time_out(&self, id: u64) -> PeerError {
        // The call is removed and checked in one step, so it cannot be written after its caller was told that it was not.
        let sent = lock(&self.waiting)
            .remove(&id)
            .is_none_or(|waiting| waiting.sent);
        sometimes!(sent, "peer: call timed out after it was sent");

        if sent {
            self.outbox.offer(Frame::Cancel { id });
            PeerError::TimedOut
        } else {
            PeerError::Unreachable("the call could not be sent in time".into())
        }
    }

    /// Connects, serves the connection, and connects again, until the link is closed or the peers are gone.
    async fn run(self: Arc<Self>, peers: Weak<Inner<R>>, mut queue: mpsc::Receiver<QueuedFrame>) {
        let mut backoff = Backoff::new(BACKOFF_FIRST.get(), BACKOFF_LAST.get());

        while !self.closed.is_closed() {
            let attempt = connect(&peers, &self.address, self.node);
            let connected = match select2(self.closed.closed(), attempt).await {
                Select2::First(()) => break,
                Select2::Second(connected) => connected,
            };

            match connected {
                Ok(PeerConnection { reader, writer, .. }) => {
                    *lock(&self.heard) = R::Instant::now();
                    *lock(&self.state) = State::Connected;
                    let reason = self.converse(&peers, reader, writer, &mut queue).await;

                    // New calls wait for the next attempt, and are refused only if that fails too.
                    *lock(&self.state) = State::Connecting;

                    self.fail(&reason, &mut queue);
                    backoff = Backoff::new(BACKOFF_FIRST.get(), BACKOFF_LAST.get());
                }
                Err(error) => {
                    let reason = error.to_string();
                    *lock(&self.state) = State::Down(reason.clone());
                    if let Some(peers) = peers.upgrade() {
                        peers.broken.notify_one();
                        if let PeerError::Refused(reason) = &error {
                            peers.refused(reason);
                        }
                    }
                    self.fail(&reason, &mut queue);
                    backoff.advance();
                }
            }

            if peers.strong_count() == 0 {
                break;
            }
            let _closed = select2(self.closed.closed(), R::sleep(backoff.delay())).await;
        }

        let reason = "the node was forgotten, or this one stops".to_owned();
        *lock(&self.state) = State::Down(reason.clone());
        queue.close();
        self.fail(&reason, &mut queue);
    }

    /// Writes calls and reads answers until the connection ends. Returns the reason.
    async fn converse(
        &self,
        peers: &Weak<Inner<R>>,
        mut reader: FrameReader<ReadHalf<R::Stream>>,
        mut writer: WriteHalf<R::Stream>,
        queue: &mut mpsc::Receiver<QueuedFrame>,
    ) -> String {
        // A caller that has gone may have been told that its call was not sent, so it must not be.
        let mark_sent = |frame: &Frame| match frame {
            Frame::Call { id, .. } => self.mark_sent(*id),
            _ => true,
        };
        let write = write_queued(&mut writer, queue, mark_sent);
        let read = self.read_answers(peers, &mut reader);
        let talk = select2(write, read);
        let watch = select2(
            self.closed.closed(),
            watch_silence::<R>(&self.heard, Some(&self.outbox)),
        );
        let ended = select2(watch, talk).await;

        // Only an end of the stream is counted as a broken connection. Silence, and a close by this node, are not.
        if let (Select2::Second(_), Some(peers)) = (&ended, peers.upgrade()) {
            peers.was_reset(self.node);
        }

        match ended {
            Select2::First(Select2::First(())) => "the connection was closed".into(),
            Select2::First(Select2::Second(())) => {
                format!("nothing was heard for {:?}", SILENCE_MAX.get())
            }
            Select2::Second(Select2::First(Ok(()))) => "the connection was closed".into(),
            Select2::Second(Select2::First(Err(error)) | Select2::Second(Err(error))) => {
                error.to_string()
            }
            Select2::Second(Select2::Second(Ok(()))) => "the connection ended".into(),
        }
    }

    /// Records that a call is about to be written. Returns false if its caller has gone.
    fn mark_sent(&self, id: u64) -> bool {
        let mut waiting = lock(&self.waiting);
        let Some(call) = waiting.get_mut(&id) else {
            return false;
        };

        call.sent = true;
        true
    }

    /// Hands each answer to its call. It returns only with an error.
    async fn read_answers(
        &self,
        peers: &Weak<Inner<R>>,
        reader: &mut FrameReader<ReadHalf<R::Stream>>,
    ) -> io::Result<()> {
        let hear = || {
            *lock(&self.heard) = R::Instant::now();
            if let Some(peers) = peers.upgrade() {
                peers.answered(self.node);
            }
        };

        loop {
            // A large answer holds up the pongs, so its parts count as signs of life too.
            let frame = reader.next_with_progress(&hear).await?;
            hear();

            match frame {
                Frame::Answer { id, body } => self.answer(id, Ok(body)),
                Frame::Refusal { id, reason } => self.answer(id, Err(PeerError::Refused(reason))),
                Frame::Pong => {}
                _ => {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "a frame that is no answer",
                    ));
                }
            }
        }
    }

    fn answer(&self, id: u64, answer: Result<Bytes, PeerError>) {
        // The call may have timed out or been cancelled.
        if let Some(waiting) = lock(&self.waiting).remove(&id) {
            let _gone = waiting.answer.send(answer);
        }
    }

    /// Fails all calls that wait, and empties the queue.
    fn fail(&self, reason: &str, queue: &mut mpsc::Receiver<QueuedFrame>) {
        while queue.try_recv().is_ok() {}

        for (_, PendingCall { sent, answer }) in std::mem::take(&mut *lock(&self.waiting)) {
            sometimes!(sent, "peer: call lost with its connection");
            let error = if sent {
                PeerError::Lost(reason.into())
            } else {
                PeerError::Unreachable(reason.into())
            };
            let _gone = answer.send(Err(error));
        }
    }
}

/// A connection whose hello was accepted.
struct PeerConnection<R: Runtime> {
    reader: FrameReader<ReadHalf<R::Stream>>,
    writer: WriteHalf<R::Stream>,
    node: u64,
    certificate: Option<Arc<Certificate>>,
}

/// Connects to an address and sends the hello. `node` is the node that must be there, or 0 for any.
async fn connect<R: Runtime>(
    peers: &Weak<Inner<R>>,
    address: &str,
    node: u64,
) -> Result<PeerConnection<R>, PeerError> {
    let stops = || PeerError::Unreachable("this node stops".into());
    let hello = peers
        .upgrade()
        .map(|peers| peers.hello(node))
        .ok_or_else(stops)?;

    // The inner error is a refusal by the other node; the outer one is a failure to reach it.
    let greeted = async {
        let mut reader = FrameReader::new(dial::<R>(address).await?);
        write_one(reader.stream(), &Frame::Hello(hello)).await?;
        match reader.next().await? {
            Frame::Welcome { node: found } if node == 0 || found == node => Ok(Ok((reader, found))),
            Frame::Welcome { node: found } => Err(io::Error::other(format!(
                "node {found} is there, not node {node}"
            ))),
            Frame::Unwelcome { reason } => Ok(Err(reason)),
            _ => Err(io::Error::other("it does not greet")),
        }
    };
    let (mut reader, node) = match R::timeout(CONNECT_TIMEOUT.get(), greeted).await {
        Ok(Ok(Ok(greeted))) => greeted,
        Ok(Ok(Err(reason))) => return Err(PeerError::Refused(reason)),
        Ok(Err(error)) => return Err(PeerError::Unreachable(format!("{address}: {error}"))),
        Err(_) => {
            sometimes!("peer: connecting timed out");
            return Err(PeerError::Unreachable(format!(
                "{address}: no answer within {:?}",
                CONNECT_TIMEOUT.get()
            )));
        }
    };

    // A wrong certificate is a mistake in the set-up, which operators must hear of.
    let certificate = R::certificate(reader.stream());
    if let Some(certificate) = &certificate {
        let peers = peers.upgrade().map(Peers).ok_or_else(stops)?;
        if let Err(reason) = peers.check_certificate(node, certificate) {
            peers.note(reason.clone());
            return Err(PeerError::Unreachable(reason));
        }
    }

    // The other side is known now, so its frames may have any valid size.
    reader.trust();
    let (reader, writer) = reader.split();
    Ok(PeerConnection {
        reader,
        writer,
        node,
        certificate,
    })
}

/// Tries the addresses that a name stands for, one after the other.
async fn dial<R: Runtime>(address: &str) -> io::Result<R::Stream> {
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    let addresses: Vec<SocketAddr> = R::resolve(address).await?;

    for address in addresses {
        match R::connect(address).await {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Makes one call on a connection of its own, to whatever node is at the address.
pub(super) async fn call_once<R: Runtime>(
    peers: &Arc<Inner<R>>,
    address: &str,
    service: u16,
    body: Bytes,
    timeout: Duration,
) -> Result<PeerResponse, PeerError> {
    let deadline = R::Instant::now() + timeout;
    // The node id 0 accepts any node.
    let connected = R::timeout_at(deadline, connect(&Arc::downgrade(peers), address, 0)).await;
    let late = || PeerError::Unreachable(format!("{address}: not connected in time"));
    let PeerConnection {
        mut reader,
        mut writer,
        node,
        certificate,
    } = connected.unwrap_or_else(|_| Err(late()))?;

    let answered = async {
        let call = Frame::Call {
            id: 0,
            service,
            body,
        };
        write_one(&mut writer, &call).await?;

        loop {
            match reader.next().await? {
                Frame::Answer { body, .. } => {
                    return Ok(Ok(PeerResponse {
                        node,
                        certificate,
                        body,
                    }));
                }
                Frame::Refusal { reason, .. } => return Ok(Err(PeerError::Refused(reason))),
                _ => {}
            }
        }
    };

    match R::timeout_at(deadline, answered).await {
        Ok(Ok(answer)) => answer,
        Ok(Err::<_, io::Error>(error)) => Err(PeerError::Lost(error.to_string())),
        Err(_) => Err(PeerError::TimedOut),
    }
}
