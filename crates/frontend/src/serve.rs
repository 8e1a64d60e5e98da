//! Connections: accepting them, serving HTTP/2 on each, and draining them. Each request carries the connection's mTLS
//! client certificate.

use std::convert::Infallible;
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::TokioIo;
use mainstay_base::{Certificate, Knob};
use mainstay_node::Service;
use mainstay_runtime::{Runtime, Select2, select2};
use tokio::sync::mpsc;
use tonic::body::Body;

use crate::Config;
use crate::closing::{ShutdownSignal, either};
use crate::cork::CorkedStream;
use crate::router::Router;
use crate::timer::Host;
use crate::transport::expect_http2;

/// A client that does not finish HTTP/2's preface in this time is dropped.
const PREFACE_TIMEOUT: Knob<Duration> =
    Knob::near("frontend serve: preface timeout", Duration::from_secs(20));
/// A connection of about this age is asked to end, as in Temporal: the client opens another one and chooses its node anew. Otherwise all
/// clients would stay where they went while other nodes were restarted.
const AGE_DEFAULT: Knob<Duration> =
    Knob::near("frontend serve: age default", Duration::from_secs(300));
/// The age that stands for no limit.
const AGE_MAX: Duration = Duration::from_secs(365 * 86_400);
/// How long calls may go on after their connection was asked to end for its age. It is longer than any poll.
const AGE_GRACE: Knob<Duration> = Knob::near("frontend serve: age grace", Duration::from_secs(70));
/// How many calls on one connection may be cancelled before the server has accepted them. After a moment in which nothing was read (a busy machine) they
/// come all at once; beyond the limit the connection is closed, with all other calls on it. The library's own limit is 20.
const CANCELLED_MAX: usize = 64 << 10;
/// After a failed accept (too many open files) the loop rests this long.
const ACCEPT_PAUSE: Knob<Duration> =
    Knob::near("frontend serve: accept pause", Duration::from_millis(50));
const KEEP_ALIVE_INTERVAL: Knob<Duration> = Knob::new(
    "frontend serve: keep alive interval",
    Duration::from_secs(60),
    &[Duration::from_secs(10)],
);
const KEEP_ALIVE_TIMEOUT: Knob<Duration> = Knob::near(
    "frontend serve: keep alive timeout",
    Duration::from_secs(20),
);
const HEADER_LIST_SIZE_MAX: u32 = 64 << 10;
const STREAM_WINDOW: Knob<u32> = Knob::new(
    "frontend: bytes of the window of a stream",
    1 << 20,
    &[4 << 10, 16 << 10],
);
const CONNECTION_WINDOW: Knob<u32> = Knob::new(
    "frontend: bytes of the window of a connection",
    4 << 20,
    &[64 << 10],
);

/// Serves until `stop` is ready. Then long polls answer empty, clients get a GOAWAY, and what is left is dropped after
/// `Config::shutdown_timeout`.
pub async fn serve<R, S>(
    listener: R::Listener,
    service: S,
    config: Config,
    stop: impl Future<Output = ()> + Send,
) where
    R: Runtime,
    S: Service,
{
    serve_router::<R, S>(listener, Router::new(service, config), stop).await;
}

/// Serves gRPC on `listener` until `stop` resolves, like [`serve`], but with a router that the caller may also use
/// elsewhere. Open connections then have the shutdown timeout to drain, and are aborted after it.
pub async fn serve_router<R, S>(
    listener: R::Listener,
    router: Router<R, S>,
    stop: impl Future<Output = ()> + Send,
) where
    R: Runtime,
    S: Service,
{
    let Config {
        shutdown_timeout,
        streams_max,
        ..
    } = *router.config();
    let closing = router.closing().clone();
    let aborting = ShutdownSignal::default();
    // Nothing is ever sent on the channel. Each connection holds a clone of `open`, so `all_closed` resolves when the
    // last one has ended.
    let (open, mut all_closed) = mpsc::channel::<Infallible>(1);
    let connections = Connections {
        router,
        closing: closing.clone(),
        aborting: aborting.clone(),
        streams_max,
        open,
    };

    let _ = either(accept_all(listener, connections), stop).await;

    closing.begin();
    let _ = either(all_closed.recv(), R::sleep(shutdown_timeout)).await;
    aborting.begin();
}

/// What every connection needs. Each has a clone.
struct Connections<R: Runtime, S: Service> {
    router: Router<R, S>,
    /// Tells a connection to finish its open calls and end.
    closing: ShutdownSignal,
    /// Tells a connection to drop its open calls.
    aborting: ShutdownSignal,
    streams_max: u32,
    /// Nothing is ever sent. The channel closes when the last connection has dropped its sender.
    open: mpsc::Sender<Infallible>,
}

impl<R: Runtime, S: Service> Clone for Connections<R, S> {
    fn clone(&self) -> Self {
        Self {
            router: self.router.clone(),
            closing: self.closing.clone(),
            aborting: self.aborting.clone(),
            streams_max: self.streams_max,
            open: self.open.clone(),
        }
    }
}

/// Accepts connections for ever, and serves each in a task of its own.
async fn accept_all<R: Runtime, S: Service>(
    mut listener: R::Listener,
    connections: Connections<R, S>,
) {
    loop {
        let Ok((stream, client)) = R::accept(&mut listener).await else {
            R::sleep(ACCEPT_PAUSE.get()).await;
            continue;
        };

        let mut connections = connections.clone();
        connections.router = connections.router.of_connection(client);
        drop(R::spawn_for_request(async move {
            let aborting = connections.aborting.clone();
            aborting.unless(serve_connection(stream, connections)).await;
        }));
    }
}

/// Serves HTTP/2 on one connection, until the client ends it, it reaches its maximum age, or the server stops.
async fn serve_connection<R: Runtime, S: Service>(
    stream: R::Stream,
    connections: Connections<R, S>,
) {
    let Connections {
        router,
        closing,
        streams_max,
        open,
        ..
    } = connections;

    // The connection is dropped on a shutdown, a timeout, an error, or a client that does not speak HTTP/2.
    let preface = either(expect_http2(stream), R::sleep(PREFACE_TIMEOUT.get()));
    let Some(Some(Ok(Some(stream)))) = closing.unless(preface).await else {
        return;
    };

    let certificate = R::certificate(stream.get_ref());
    let age = age_max::<R>(router.config().connection_age.get(), certificate.as_deref());
    let host = Host::<R>::new();
    // A corked stream buffers what is written. `drive`, below, runs the connection and flushes that buffer.
    let stream = CorkedStream::new(stream);
    let connection = http2::Builder::new(host.clone())
        .timer(host)
        .auto_date_header(false)
        .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL.get()))
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT.get())
        .max_concurrent_streams(streams_max)
        .max_pending_accept_reset_streams(CANCELLED_MAX)
        .max_header_list_size(HEADER_LIST_SIZE_MAX)
        .initial_stream_window_size(STREAM_WINDOW.get())
        .initial_connection_window_size(CONNECTION_WINDOW.get())
        .serve_connection(
            TokioIo::new(stream.clone()),
            ConnectionService {
                router,
                certificate,
            },
        );
    let mut connection = pin!(connection);

    // Errors of a connection are the client's affair: it went away, or does not speak HTTP/2.
    match select2(
        stream.drive(connection.as_mut()),
        select2(closing.begun(), R::sleep(age)),
    )
    .await
    {
        Select2::First(_) => {}
        // The server stops. The signal `aborting` limits how long this takes.
        Select2::Second(Select2::First(())) => {
            connection.as_mut().graceful_shutdown();
            stream.drive(connection).await;
        }
        // The connection has reached its age.
        Select2::Second(Select2::Second(())) => {
            connection.as_mut().graceful_shutdown();
            let _ = either(stream.drive(connection), R::sleep(AGE_GRACE.get())).await;
        }
    }
    drop(open);
}

/// The maximum age of a connection. With a client certificate it is short enough for calls to drain before the
/// certificate expires.
fn age_max<R: Runtime>(
    configured: Option<Duration>,
    certificate: Option<&Certificate>,
) -> Duration {
    let mean = match configured.unwrap_or(AGE_DEFAULT.get()) {
        Duration::ZERO => AGE_MAX,
        age => age.min(AGE_MAX),
    };

    // The age varies by a tenth to either side, so that connections which began together do not end together.
    let spread_ns = (mean / 5).as_nanos().max(1);
    let age = mean / 10 * 9 + Duration::from_nanos((R::random() % spread_ns) as u64);
    let Some(certificate) = certificate else {
        return age;
    };

    let valid_for_ns = certificate
        .not_after
        .as_nanos()
        .saturating_sub(R::wall_clock().as_nanos());
    let valid_for = Duration::from_nanos(u64::try_from(valid_for_ns).unwrap_or_default());
    // A certificate that is about to expire still gets half of its time, or its client would reconnect in a loop.
    let age_for_certificate = valid_for.saturating_sub(AGE_GRACE.get()).max(valid_for / 2);
    age.min(age_for_certificate)
}

/// Answers the requests of one connection, and attaches its client certificate to each.
struct ConnectionService<R: Runtime, S: Service> {
    router: Router<R, S>,
    certificate: Option<Arc<Certificate>>,
}

impl<R: Runtime, S: Service> hyper::service::Service<http::Request<Incoming>>
    for ConnectionService<R, S>
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn call(&self, mut request: http::Request<Incoming>) -> Self::Future {
        let router = self.router.clone();
        if let Some(certificate) = &self.certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        Box::pin(async move { Ok(router.handle(request.map(Body::new)).await) })
    }
}
