//! Calls to one namespace of one cluster: paced, retried and paged.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use mainstay_api::SKIP_ARCHIVAL_HEADER;
use mainstay_api::grpc::Frame;
use mainstay_base::sync::lock;
use mainstay_base::{Backoff, Knob};
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::methods::{Method, PagedMethod};
use crate::{Error, Host, Result, Side};

const CALL_TIMEOUT: Knob<Duration> = Knob::near("migration: call timeout", Duration::from_secs(20));
/// How long a failing call is retried: long enough for a failover or a restart.
const RETRY_TIMEOUT: Knob<Duration> = Knob::near("migration: retry for", Duration::from_secs(60));
const FIRST_BACKOFF: Knob<Duration> =
    Knob::near("migration: first backoff", Duration::from_millis(100));
const CONCURRENCY: Knob<usize> = Knob::new("migration: concurrent runs", 32, &[1, 2]);
/// The status codes after which a call is retried.
const RETRIED: [Code; 5] = [
    Code::Unavailable,
    Code::DeadlineExceeded,
    Code::ResourceExhausted,
    Code::Aborted,
    Code::Cancelled,
];

/// A request for a server's namespace, with defaults for the fields that are not given.
macro_rules! request {
    ($server:expr, $($name:ident)::+ { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(clippy::needless_update)]
        let request = $($name)::+ { namespace: $server.namespace.clone(), $($field $(: $value)?,)* ..Default::default() };
        request
    }};
}
pub(crate) use request;

/// Builds a request as [`request!`] does, and sends it to the server.
macro_rules! call {
    ($server:expr, $($request:tt)*) => { $server.call(&$crate::server::request!($server, $($request)*)) };
}
pub(crate) use call;

/// A client for one namespace of the source or the target.
pub(crate) struct Server {
    host: Arc<dyn Host>,
    side: Side,
    pub(crate) namespace: String,
    /// The least time between two calls.
    interval: Duration,
    /// The earliest uptime at which the next call may be sent.
    next_call: Mutex<Duration>,
    calls: AtomicU64,
}

impl Server {
    pub(crate) fn new(
        host: Arc<dyn Host>,
        side: Side,
        namespace: String,
        interval: Duration,
    ) -> Self {
        Self {
            host,
            side,
            namespace,
            interval,
            next_call: Mutex::default(),
            calls: AtomicU64::new(0),
        }
    }

    /// How many calls were sent so far, including retries.
    pub(crate) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    /// Sends a request and decodes the response. Transient failures are retried, so the request must be
    /// idempotent.
    pub(crate) fn call<Q: Method + 'static>(
        &self,
        request: &Q,
    ) -> BoxFuture<'_, Result<Q::Response>> {
        let side = self.side;
        let method = Q::REQUEST.trim_end_matches("Request");
        let decode = move |response: std::result::Result<Bytes, Status>| {
            let decoded = response.and_then(|bytes| {
                Message::decode(bytes).map_err(|error| Status::data_loss(error.to_string()))
            });
            decoded.map_err(|status| Error::Call {
                side,
                method,
                status,
            })
        };

        self.send(format!("/{}/{method}", Q::SERVICE), request.encode_to_vec())
            .map(decode)
            .boxed()
    }

    /// Sends an encoded request, with backoff between attempts, until it succeeds, fails for good, or
    /// [`RETRY_TIMEOUT`] has passed.
    async fn send(&self, path: String, encoded: Vec<u8>) -> std::result::Result<Bytes, Status> {
        let mut backoff = Backoff::new(FIRST_BACKOFF.get(), 20 * FIRST_BACKOFF.get());
        let mut deadline = None;

        loop {
            self.await_turn().await;

            let mut request = Request::new(Frame::of_encoded(&encoded));
            request.set_timeout(CALL_TIMEOUT.get());
            // Proxies route by this header.
            if let Ok(namespace) = self.namespace.parse() {
                request
                    .metadata_mut()
                    .insert("temporal-namespace", namespace);
            }

            // A migration copies only what a cluster holds. The target would search its archival for each run that it lacks.
            request
                .metadata_mut()
                .insert(SKIP_ARCHIVAL_HEADER, MetadataValue::from_static("true"));

            // The wait for the first turn does not count against the timeout.
            let deadline = *deadline.get_or_insert(self.host.uptime() + RETRY_TIMEOUT.get());
            match self.host.send(self.side, path.clone(), request).await {
                Err(status)
                    if RETRIED.contains(&status.code()) && self.host.uptime() < deadline =>
                {
                    self.host.sleep(backoff.advance()).await;
                }
                response => return response,
            }
        }
    }

    /// Counts a call, and waits until the rate limit allows it.
    async fn await_turn(&self) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let now = self.host.uptime();
        let turn = {
            let mut next = lock(&self.next_call);
            let turn = now.max(*next);
            *next = turn + self.interval;
            turn
        };

        if turn > now {
            self.host.sleep(turn - now).await;
        }
    }

    /// The items of all pages. One page is in memory at a time.
    pub(crate) fn list<Q: PagedMethod + 'static>(&self, request: Q) -> Items<'_, Q::Item> {
        let next_page = move |request: Option<Q>| async move {
            let Some(request) = request else {
                return Result::Ok(None);
            };
            let page = self.call(&request).await?;
            let (items, next) = request.advance(page);
            Ok(Some((stream::iter(items).map(Ok), next)))
        };
        stream::try_unfold(Some(request), next_page)
            .try_flatten()
            .boxed()
    }

    /// As [`Server::list`], for a feature that a server may lack or have turned off. Then the list is empty.
    pub(crate) fn list_if_supported<Q: PagedMethod + 'static>(
        &self,
        request: Q,
    ) -> Items<'_, Q::Item> {
        self.list(request)
            .filter_map(|item| async { unless(item, &[Code::Unimplemented]).transpose() })
            .boxed()
    }
}

pub(crate) type Items<'a, T> = BoxStream<'a, Result<T>>;

/// Turns an error with one of these status codes into `Ok(None)`.
pub(crate) fn unless<T>(result: Result<T>, codes: &[Code]) -> Result<Option<T>> {
    match result {
        Err(error) if error.is(codes) => Ok(None),
        other => other.map(Some),
    }
}

/// Turns NOT_FOUND for an entity into `Ok(None)`. A missing namespace has the same code, and stays an
/// error.
pub(crate) fn found<T>(result: Result<T>) -> Result<Option<T>> {
    match &result {
        Err(error) if error.is_namespace_not_found() => result.map(Some),
        _ => unless(result, &[Code::NotFound]),
    }
}

/// Works on several items at a time, until the first error.
pub(crate) async fn for_each<'a, T>(
    items: Items<'a, T>,
    work: &(dyn Fn(T) -> BoxFuture<'a, Result<()>> + Sync),
) -> Result<()> {
    items.try_for_each_concurrent(CONCURRENCY.get(), work).await
}
