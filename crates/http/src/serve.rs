//! Connections: HTTP/1.1, and HTTP/2 for clients that begin with it. Every port of the server that speaks HTTP is served here.
//!
//! A connection is *idle* while it has no request in progress: before the first, between two, and while a request's head is incomplete. When
//! the limit is reached, the longest idle connection is closed for a new one. So clients that open connections and send nothing keep
//! no other client out, and idle connections can stay open for long.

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
use mainstay_frontend::read_preface;
use mainstay_tls::{Port, Stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::Config;
use crate::call::Backend;
use crate::handler::Handler;
use crate::request_line::Escaping;

/// A connection that was idle for so long is closed. It is longer than any proxy keeps one (60 s are common, some have 600 s): the proxy must be the
/// first to close, else it sends a request into a connection that is gone, and its client sees an error.
const IDLE_TIMEOUT: Duration = Duration::from_secs(620);
/// How long a connection may take to close gracefully.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long to wait after a failed accept, as with too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// While the limit is reached, how often the server tries to close an idle connection.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);
/// The most concurrent requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 256;
/// How many requests of one connection may be cancelled before the server has seen them. After a pause in reading they come all at
/// once, and beyond the limit the whole connection is closed. The library's default, 20, is soon reached.
const CANCELLED_MAX: usize = 16 << 10;
const HEADER_LIST_SIZE_MAX: u32 = 64 << 10;

/// The limits of a port.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The most connections that are open at a time.
    pub connections: usize,
    /// How long open requests may take after the stop signal.
    pub shutdown_timeout: Duration,
}

/// A listening socket, with its TLS configuration.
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
    /// Binds `address` and listens on it.
    ///
    /// # Errors
    /// If the address cannot be used.
    pub async fn bind(address: SocketAddr, port: Port) -> io::Result<Self> {
        Ok(Self {
            listener: TcpListener::bind(address).await?,
            port,
        })
    }

    /// The bound address, with the port that the system chose.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Serves the API until `stop` resolves. Open requests then have `Config::shutdown_timeout` to end.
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

/// Serves each request with `answer`, until `stop` resolves. Open requests then have `Bounds::shutdown_timeout` to end.
///
/// A request's extensions hold the client's `SocketAddr`, and an `Arc<Certificate>` if the client presented one.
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
    // Each connection holds a clone of `open`, so `all_closed` resolves when the last one has ended.
    let (open, mut all_closed) = mpsc::channel::<Infallible>(1);
    let permits = Arc::new(Semaphore::new(
        bounds.connections.clamp(1, Semaphore::MAX_PERMITS),
    ));
    let idle = Arc::<IdleConnections>::default();

    let accept = async {
        loop {
            let Ok((stream, client)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            // At the limit of connections this closes an idle one, or else waits for one to end.
            let permit = acquire_permit(&permits, &idle).await;

            let answer = answer.clone();
            let stopped = stopped.clone();
            let open = open.clone();
            let activity = Activity::new(idle.clone());
            // Answers are small, and Nagle's algorithm would delay them.
            let _ = stream.set_nodelay(true);
            let stream = port.accept(stream, client);

            tokio::spawn(async move {
                serve_connection(stream, client, answer, activity, stopped).await;
                drop((permit, open));
            });
        }
    };

    tokio::select! {
        biased;
        () = stop => {}
        () = accept => {}
    }

    // Refuse new connections, and let the open ones finish their requests.
    drop((listener, open));
    let _ = stopping.send(true);
    let _ = timeout(bounds.shutdown_timeout, all_closed.recv()).await;
}

/// Waits until there is room for another connection. At the limit, an idle one is closed; if none is idle, the first that ends makes room.
async fn acquire_permit(
    permits: &Arc<Semaphore>,
    idle: &IdleConnections,
) -> Option<OwnedSemaphorePermit> {
    loop {
        if let Ok(permit) = permits.clone().try_acquire_owned() {
            return Some(permit);
        }

        idle.evict_oldest();
        if let Ok(permit) = timeout(EVICTION_INTERVAL, permits.clone().acquire_owned()).await {
            return permit.ok();
        }
    }
}

/// Serves one connection until it ends, times out while idle, is evicted, or the server stops.
async fn serve_connection<F, A, T>(
    mut stream: Stream<TcpStream>,
    client: SocketAddr,
    answer: F,
    activity: Arc<Activity>,
    mut stopped: watch::Receiver<bool>,
) where
    F: Fn(Request<Incoming>) -> A + Clone + Send + 'static,
    A: Future<Output = Response<T>> + Send + 'static,
    T: Body<Data = Bytes> + Send + Unpin + 'static,
    T::Error: Into<Box<dyn Error + Send + Sync>>,
{
    let opening = async {
        // The client's certificate is known only after the TLS handshake.
        stream.handshake().await.ok()?;
        // hyper takes the first line of HTTP/2's preface for a bad request, unless the rest comes in the same read.
        read_preface(stream).await.ok()
    };
    let opened = tokio::select! {
        biased;
        () = stop_requested(&mut stopped) => None,
        () = activity.idle_or_evicted(IDLE_TIMEOUT) => None,
        opened = opening => opened,
    };
    let Some(stream) = opened else { return };

    let certificate = stream.get_ref().certificate();

    let mut builder = Builder::new(TokioExecutor::new());
    // `activity` measures idle time, since the library's timeouts begin only with the first bytes.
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

    let connection_activity = activity.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(client);
        if let Some(certificate) = &certificate {
            request.extensions_mut().insert(certificate.clone());
        }

        // The connection counts as busy, and not as idle, until the body of the response is dropped.
        let busy = connection_activity.begin();
        let response = answer(request);
        async move { Ok::<_, Infallible>(response.await.map(|body| CountedBody { body, _busy: busy })) }
    });

    let stream = TokioIo::new(Escaping::new(stream));
    let mut connection = pin!(builder.serve_connection(stream, service));
    // A broken connection is the client's problem, and not logged.
    tokio::select! {
        biased;
        () = stop_requested(&mut stopped) => {
            connection.as_mut().graceful_shutdown();
            let _ = connection.await;
        }
        () = activity.idle_or_evicted(IDLE_TIMEOUT) => {
            connection.as_mut().graceful_shutdown();
            // A request may have come at this very moment; it is answered.
            while timeout(CLOSE_TIMEOUT, connection.as_mut()).await.is_err() && activity.is_busy() {}
        }
        _ = connection.as_mut() => {}
    }
}

async fn stop_requested(stopped: &mut watch::Receiver<bool>) {
    // An error means that the sender is gone, and with it the server.
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

/// The idle connections, the longest idle first.
#[derive(Default)]
struct IdleConnections(Mutex<IdleQueue>);

#[derive(Default)]
struct IdleQueue {
    last_ticket: u64,
    /// The signal that evicts each idle connection, by its ticket. Tickets increase, so the first is the longest idle.
    by_age: BTreeMap<u64, Arc<Notify>>,
}

impl IdleConnections {
    /// Adds a connection that has become idle, and returns the ticket with which it is removed.
    fn add(&self, eviction: &Arc<Notify>) -> u64 {
        let mut queue = lock(&self.0);
        queue.last_ticket += 1;
        let ticket = queue.last_ticket;
        queue.by_age.insert(ticket, eviction.clone());
        ticket
    }

    fn remove(&self, ticket: u64) {
        lock(&self.0).by_age.remove(&ticket);
    }

    /// Tells the longest idle connection to close, if there is one.
    fn evict_oldest(&self) {
        if let Some((_, eviction)) = lock(&self.0).by_age.pop_first() {
            eviction.notify_one();
        }
    }
}

/// Whether one connection is idle, and since when.
struct Activity {
    idle: Arc<IdleConnections>,
    /// Notified when the connection must close to make room for a new one.
    eviction: Arc<Notify>,
    state: Mutex<ActivityState>,
}

struct ActivityState {
    /// Requests in progress.
    requests: usize,
    /// Its ticket among the idle connections, if it is idle.
    ticket: Option<u64>,
    /// When it last became idle.
    since: Instant,
}

impl Activity {
    /// Registers a new connection, which is idle until its first request.
    fn new(idle: Arc<IdleConnections>) -> Arc<Self> {
        let eviction = Arc::<Notify>::default();
        let ticket = Some(idle.add(&eviction));
        Arc::new(Self {
            idle,
            eviction,
            state: Mutex::new(ActivityState {
                requests: 0,
                ticket,
                since: Instant::now(),
            }),
        })
    }

    /// Counts a request as in progress until the returned guard is dropped.
    fn begin(self: &Arc<Self>) -> Busy {
        let mut state = lock(&self.state);
        state.requests += 1;
        if let Some(ticket) = state.ticket.take() {
            self.idle.remove(ticket);
        }
        Busy(self.clone())
    }

    fn is_busy(&self) -> bool {
        lock(&self.state).requests > 0
    }

    /// Resolves when the connection has been idle for `idle_timeout`, or is evicted.
    async fn idle_or_evicted(&self, idle_timeout: Duration) {
        let timed_out = async {
            loop {
                let until = {
                    let state = lock(&self.state);
                    if state.requests == 0 {
                        state.since + idle_timeout
                    } else {
                        Instant::now() + idle_timeout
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
            () = self.eviction.notified() => {}
            () = timed_out => {}
        }
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        if let Some(ticket) = lock(&self.state).ticket {
            self.idle.remove(ticket);
        }
    }
}

/// A request in progress.
struct Busy(Arc<Activity>);

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        state.requests -= 1;
        if state.requests == 0 {
            state.ticket = Some(self.0.idle.add(&self.0.eviction));
            state.since = Instant::now();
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
    async fn the_preface_of_http2_may_arrive_in_parts() {
        const SETTINGS_FRAME: u8 = 4;
        let opening = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let address = port(8).await;

        for cut in 1..=24 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.set_nodelay(true).unwrap();
            stream.write_all(&opening[..cut]).await.unwrap();
            sleep(Duration::from_millis(10)).await;
            stream.write_all(&opening[cut..]).await.unwrap();

            let mut frame_header = [0; 9];
            stream.read_exact(&mut frame_header).await.unwrap();
            assert_eq!(frame_header[3], SETTINGS_FRAME, "cut after {cut} bytes");
        }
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
        assert!(IDLE_TIMEOUT > Duration::from_secs(600));
        let idle_timeout = Duration::from_millis(100);
        let (activity, begun) = (Activity::new(Arc::default()), Instant::now());
        activity.idle_or_evicted(idle_timeout).await;
        assert!(begun.elapsed() >= idle_timeout);
        let busy = activity.begin();
        assert!(
            timeout(3 * idle_timeout, activity.idle_or_evicted(idle_timeout))
                .await
                .is_err(),
            "a request is under way"
        );
        drop(busy);
        timeout(
            Duration::from_secs(5),
            activity.idle_or_evicted(idle_timeout),
        )
        .await
        .expect("it rests again");
    }
}
