//! Connections: HTTP/1.1, and HTTP/2 for clients that begin with it. Every port of the server that speaks HTTP is served here.
//!
//! A connection is *idle* while it has no request in progress: before the first, between two, and while a request's head is incomplete. When
//! the limit is reached, the longest idle connection is closed for a new one. So clients that open connections and send nothing keep
//! nobody out, and idle connections can stay open for long.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::error::Error;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use mainstay_base::sync::lock;
use mainstay_tls::{Port, Stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Config;
use crate::call::Backend;
use crate::handler::Handler;

/// A connection that was idle for so long is closed. It is longer than any proxy keeps one (60 s are common, some have 600 s): the proxy must be the
/// first to close, else it sends a request into a connection that is gone, and its client sees an error.
const REST_MAX: Duration = Duration::from_secs(620);
/// How long a connection may take to close in order.
const PARTING: Duration = Duration::from_millis(500);
/// How long to wait after a failed accept, as with too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// While the limit is reached, how often an idle connection is looked for.
const ROOM_PAUSE: Duration = Duration::from_millis(20);
const STREAMS_MAX: u32 = 256;
/// How many requests of one connection may be cancelled before the server has seen them. After a pause in reading they come all at
/// once, and beyond the limit the whole connection is closed. The library's default, 20, is soon reached.
const CANCELLED_MAX: usize = 16 << 10;
const HEADER_LIST_SIZE_MAX: u32 = 64 << 10;

/// The limits of a port.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Connections that are open at a time.
    pub connections: usize,
    /// How long open requests may take after the stop signal.
    pub shutdown_timeout: Duration,
}

/// A socket that listens, and what it expects of its clients.
pub struct Socket {
    listener: TcpListener,
    port: Port,
}

impl From<TcpListener> for Socket {
    fn from(listener: TcpListener) -> Self {
        Self {
            listener,
            port: Port::Plain,
        }
    }
}

impl Socket {
    /// Listens.
    ///
    /// # Errors
    /// If the address cannot be used.
    pub async fn bind(address: SocketAddr, port: Port) -> io::Result<Self> {
        Ok(Self {
            listener: TcpListener::bind(address).await?,
            port,
        })
    }

    /// Where it listens.
    ///
    /// # Errors
    /// If the system does not answer.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Serves the API until `stop` is ready; then what is open may end within `Config::shutdown_timeout`.
pub async fn serve<B: Backend>(
    socket: impl Into<Socket>,
    backend: B,
    config: Config,
    stop: impl Future<Output = ()>,
) {
    let bounds = Bounds {
        connections: config.connections_max,
        shutdown_timeout: config.shutdown_timeout,
    };
    let handler = Handler::new(backend, config);
    let answer = move |request| {
        let handler = handler.clone();
        async move { handler.handle(request).await }
    };
    serve_with(socket, answer, bounds, stop).await;
}

/// Serves whatever `answer` answers, until `stop` is ready. If a client showed a certificate, its requests have it, an `Arc<Certificate>`, among
/// their extensions; all have the client's `SocketAddr`.
pub async fn serve_with<F, A, T>(
    socket: impl Into<Socket>,
    answer: F,
    bounds: Bounds,
    stop: impl Future<Output = ()>,
) where
    F: Fn(Request<Incoming>) -> A + Clone + Send + 'static,
    A: Future<Output = Response<T>> + Send + 'static,
    T: Body<Data = Bytes> + Send + Unpin + 'static,
    T::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let Socket { listener, port } = socket.into();
    let (stopping, stopped) = watch::channel(false);
    let (open, mut all_closed) = mpsc::channel::<Infallible>(1);
    let room = Arc::new(Semaphore::new(
        bounds.connections.clamp(1, Semaphore::MAX_PERMITS),
    ));
    let resting = Arc::<IdleConnections>::default();
    let accept = async {
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let place = place(&room, &resting).await;
            let (answer, stopped, open) = (answer.clone(), stopped.clone(), open.clone());
            let presence = Presence::new(resting.clone());
            // Answers are small and wanted at once.
            let _ = stream.set_nodelay(true);
            let stream = port.accept(stream, from);
            tokio::spawn(async move {
                converse(stream, from, answer, presence, stopped).await;
                drop((place, open));
            });
        }
    };
    tokio::select! {
        biased;
        () = stop => {}
        () = accept => {}
    }
    drop((listener, open));
    let _ = stopping.send(true);
    let _ = timeout(bounds.shutdown_timeout, all_closed.recv()).await;
}

/// Waits until there is room for another connection. At the limit, an idle one is closed; if none is idle, the first that ends makes room.
async fn place(room: &Arc<Semaphore>, resting: &IdleConnections) -> Option<OwnedSemaphorePermit> {
    loop {
        if let Ok(place) = room.clone().try_acquire_owned() {
            return Some(place);
        }
        resting.send_off();
        if let Ok(place) = timeout(ROOM_PAUSE, room.clone().acquire_owned()).await {
            return place.ok();
        }
    }
}

async fn converse<F, A, T>(
    mut stream: Stream<TcpStream>,
    client: SocketAddr,
    answer: F,
    presence: Arc<Presence>,
    mut stopped: watch::Receiver<bool>,
) where
    F: Fn(Request<Incoming>) -> A + Clone + Send + 'static,
    A: Future<Output = Response<T>> + Send + 'static,
    T: Body<Data = Bytes> + Send + Unpin + 'static,
    T::Error: Into<Box<dyn Error + Send + Sync>>,
{
    // With TLS, the client is known after the handshake.
    tokio::select! {
        biased;
        () = asked(&mut stopped) => return,
        () = presence.over(REST_MAX) => return,
        shaken = stream.handshake() => if shaken.is_err() { return },
    }
    let certificate = stream.certificate();
    let mut builder = Builder::new(TokioExecutor::new());
    // `presence` measures idle time, since the library's timeouts begin only with the first bytes.
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(None::<Duration>);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        .max_header_list_size(HEADER_LIST_SIZE_MAX);
    let busy = presence.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client);
        if let Some(certificate) = &certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        let (busy, answered) = (busy.begin(), answer(request));
        async move { Ok::<_, Infallible>(answered.await.map(|body| CountedBody { body, _busy: busy })) }
    });
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    // A broken connection is the client's problem, and not logged.
    tokio::select! {
        biased;
        () = asked(&mut stopped) => {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
        }
        () = presence.over(REST_MAX) => {
            connection.as_mut().graceful_shutdown();
            // A request may have come at this very moment; it is answered.
            while timeout(PARTING, connection.as_mut()).await.is_err() && presence.is_busy() {}
        }
        _ = connection.as_mut() => {}
    }
}

async fn asked(stopped: &mut watch::Receiver<bool>) {
    // An error means that the sender is gone, and with it the server.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

/// The idle connections, the longest idle first.
#[derive(Default)]
struct IdleConnections(Mutex<Rests>);

#[derive(Default)]
struct Rests {
    last: u64,
    by_age: BTreeMap<u64, Arc<Notify>>,
}

impl IdleConnections {
    fn add(&self, leave: &Arc<Notify>) -> u64 {
        let mut rests = lock(&self.0);
        rests.last += 1;
        let rest = rests.last;
        rests.by_age.insert(rest, leave.clone());
        rest
    }

    fn remove(&self, rest: u64) {
        lock(&self.0).by_age.remove(&rest);
    }

    /// Tells the longest idle connection to close, if there is one.
    fn send_off(&self) {
        if let Some((_, leave)) = lock(&self.0).by_age.pop_first() {
            leave.notify_one();
        }
    }
}

/// Whether one connection is idle, and since when.
struct Presence {
    resting: Arc<IdleConnections>,
    leave: Arc<Notify>,
    now: Mutex<Now>,
}

struct Now {
    /// Requests in progress.
    requests: usize,
    /// Its number among the idle ones, if it is idle.
    rest: Option<u64>,
    /// When it last changed.
    since: Instant,
}

impl Presence {
    fn new(resting: Arc<IdleConnections>) -> Arc<Self> {
        let leave = Arc::<Notify>::default();
        let rest = Some(resting.add(&leave));
        Arc::new(Self {
            resting,
            leave,
            now: Mutex::new(Now {
                requests: 0,
                rest,
                since: Instant::now(),
            }),
        })
    }

    /// A request begins; it ends when what is returned is dropped.
    fn begin(self: &Arc<Self>) -> Busy {
        let mut now = lock(&self.now);
        now.requests += 1;
        if let Some(rest) = now.rest.take() {
            self.resting.remove(rest);
        }
        Busy(self.clone())
    }

    fn is_busy(&self) -> bool {
        lock(&self.now).requests > 0
    }

    /// Resolves when the connection was idle for longer than this, or must make room.
    async fn over(&self, rest_max: Duration) {
        let rested = async {
            loop {
                let until = {
                    let now = lock(&self.now);
                    if now.requests == 0 {
                        now.since + rest_max
                    } else {
                        Instant::now() + rest_max
                    }
                };
                if until <= Instant::now() {
                    return;
                }
                sleep_until(until).await;
            }
        };
        tokio::select! {
            biased;
            () = self.leave.notified() => {}
            () = rested => {}
        }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        if let Some(rest) = lock(&self.now).rest {
            self.resting.remove(rest);
        }
    }
}

/// A request in progress.
struct Busy(Arc<Presence>);

impl Drop for Busy {
    fn drop(&mut self) {
        let mut now = lock(&self.0.now);
        now.requests -= 1;
        if now.requests == 0 {
            now.rest = Some(self.0.resting.add(&self.0.leave));
            now.since = Instant::now();
        }
    }
}

/// The body of an answer. The request counts as in progress until the body is sent.
struct CountedBody<T> {
    body: T,
    _busy: Busy,
}

impl<T: Body + Unpin> Body for CountedBody<T> {
    type Data = T::Data;
    type Error = T::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Self::Data>, Self::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// A port that answers every request with its path, after a while if that is `/slow`.
    async fn port(connections: usize) -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let answer = |request: Request<Incoming>| async move {
            if request.uri().path() == "/slow" {
                sleep(Duration::from_millis(700)).await;
            }
            Response::new(Full::new(Bytes::from(request.uri().path().to_owned())))
        };
        let bounds = Bounds {
            connections,
            shutdown_timeout: Duration::ZERO,
        };
        tokio::spawn(serve_with(listener, answer, bounds, std::future::pending()));
        address
    }

    async fn ask(stream: &mut TcpStream, path: &str) -> String {
        stream
            .write_all(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let mut answer = vec![0; 4096];
        let read = timeout(Duration::from_secs(5), stream.read(&mut answer))
            .await
            .expect("it answers")
            .unwrap();
        String::from_utf8_lossy(&answer[..read]).into_owned()
    }

    #[tokio::test]
    async fn silent_connections_keep_nobody_out() {
        let address = port(8).await;
        let mut silent = Vec::new();
        for _ in 0..40 {
            silent.push(TcpStream::connect(address).await.unwrap());
        }
        // A connection that sent half a head and nothing more is idle, too.
        silent[39].write_all(b"GET / HT").await.unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        let answer = ask(&mut client, "/a").await;
        assert!(
            answer.contains("content-length: 2") && answer.ends_with("/a"),
            "{answer}"
        );
        assert!(
            ask(&mut client, "/b").await.ends_with("/b"),
            "the connection is kept"
        );
    }

    #[tokio::test]
    async fn whoever_waits_for_an_answer_is_not_sent_off() {
        let address = port(2).await;
        let (mut one, mut other) = (
            TcpStream::connect(address).await.unwrap(),
            TcpStream::connect(address).await.unwrap(),
        );
        let third = async {
            sleep(Duration::from_millis(200)).await;
            ask(&mut TcpStream::connect(address).await.unwrap(), "/c").await
        };
        let (one, other, third) =
            tokio::join!(ask(&mut one, "/slow"), ask(&mut other, "/slow"), third);
        assert!(
            one.ends_with("/slow") && other.ends_with("/slow") && third.ends_with("/c"),
            "{one} {other} {third}"
        );
    }

    #[tokio::test]
    async fn a_connection_rests_for_longer_than_proxies_keep_it_and_not_for_ever() {
        assert!(REST_MAX > Duration::from_secs(600));
        let rest_max = Duration::from_millis(100);
        let (presence, begun) = (Presence::new(Arc::default()), Instant::now());
        presence.over(rest_max).await;
        assert!(begun.elapsed() >= rest_max);
        let busy = presence.begin();
        assert!(
            timeout(3 * rest_max, presence.over(rest_max))
                .await
                .is_err(),
            "a request is under way"
        );
        drop(busy);
        timeout(Duration::from_secs(5), presence.over(rest_max))
            .await
            .expect("it rests again");
    }
}
