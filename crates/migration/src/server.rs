//! Calls to one namespace of one cluster: paced, retried and paged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use mainstay_api::SKIP_ARCHIVAL_HEADER;
use mainstay_api::grpc::Frame;
use mainstay_base::sync::lock;
use mainstay_base::{Backoff, Knob};
use prost::Message;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status};

use crate::methods::{Method, PagedMethod};
use crate::raw_history::AttributeNames;
use crate::switches::is_switched_off;
use crate::{Error, Host, Result, Side};

const CALL_TIMEOUT: Knob<Duration> = Knob::near("migration: call timeout", Duration::from_secs(20));
/// How long a failing call is retried: long enough for a failover or a restart.
const RETRY_TIMEOUT: Knob<Duration> = Knob::near("migration: retry for", Duration::from_secs(60));
/// How long a call of the fence is retried while a rate limit lets no call of its method through.
const FENCE_RETRY_TIMEOUT: Knob<Duration> =
    Knob::near("migration: retry the fence for", Duration::from_secs(300));
const FIRST_BACKOFF: Knob<Duration> =
    Knob::near("migration: first backoff", Duration::from_millis(100));
pub(crate) const CONCURRENCY: Knob<usize> = Knob::new("migration: concurrent runs", 32, &[1, 2]);
/// The status codes after which a call is retried.
pub(crate) const RETRIED: [Code; 5] = [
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

/// How long transient failures are retried.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Retries {
    None,
    Usual,
    Patient,
}

/// A client for one namespace of the source or the target.
pub(crate) struct Server {
    host: Arc<dyn Host>,
    side: Side,
    pub(crate) namespace: String,
    pub(crate) call_timeout: Duration,
    /// Whether a run that only the cluster's archival has counts as missing.
    pub(crate) skips_archival: bool,
    /// The least time between two calls.
    interval: Duration,
    /// The earliest uptime at which the next call may be sent.
    next_call: Mutex<Duration>,
    calls: AtomicU64,
    /// Since when each method has answered only RESOURCE_EXHAUSTED.
    limited_since: Mutex<BTreeMap<&'static str, Duration>>,
    /// A cache, for raw histories.
    pub(crate) attribute_names: Mutex<Option<Arc<AttributeNames>>>,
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
            call_timeout: CALL_TIMEOUT.get(),
            skips_archival: true,
            interval,
            next_call: Mutex::default(),
            calls: AtomicU64::new(0),
            limited_since: Mutex::default(),
            attribute_names: Mutex::default(),
        }
    }

    /// A client for another namespace of the same cluster.
    pub(crate) fn for_namespace(&self, namespace: String) -> Self {
        Self::new(Arc::clone(&self.host), self.side, namespace, self.interval)
    }

    /// How many calls were made so far. Retries do not count.
    pub(crate) fn calls(&self) -> u64 {
        self.calls.load(Ordering::Relaxed)
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.host.uptime()
    }

    /// A command of Temporal's CLI for this namespace, such as "workflow delete", for a remedy to suggest.
    pub(crate) fn command(&self, words: &str) -> String {
        let command = self.cluster_command(words);
        format!("{command} --namespace {}", self.namespace)
    }

    /// As [`Server::command`], for what belongs to no namespace.
    ///
    /// Both sides have the same names and ids. Without an address the command would go where the operator's environment
    /// says, and might delete the live original of a copy.
    pub(crate) fn cluster_command(&self, words: &str) -> String {
        let placeholder = match self.side {
            Side::Source => "ADDRESS_OF_SOURCE",
            Side::Target => "ADDRESS_OF_TARGET",
        };
        let address = self.host.address(self.side);
        let address = address.as_deref().unwrap_or(placeholder);
        format!("temporal {words} --address {address}")
    }

    /// The error of a call of this server.
    pub(crate) fn error<Q: Method>(&self, status: Status) -> Error {
        Error::Call {
            side: self.side,
            method: Q::name(),
            status,
        }
    }

    /// Sends a request and decodes the response. Transient failures are retried, so the request must be
    /// idempotent.
    pub(crate) fn call<Q: Method + 'static>(
        &self,
        request: &Q,
    ) -> BoxFuture<'_, Result<Q::Response>> {
        self.call_with(request, Retries::Usual)
    }

    /// As [`Server::call`], without retries.
    pub(crate) fn call_once<Q: Method + 'static>(
        &self,
        request: &Q,
    ) -> BoxFuture<'_, Result<Q::Response>> {
        self.call_with(request, Retries::None)
    }

    /// As [`Server::call`], for a call that sets or lifts a part of the fence. It waits longer for a rate limit, since
    /// giving up leaves the other parts as they are.
    pub(crate) fn call_patiently<Q: Method + 'static>(
        &self,
        request: &Q,
    ) -> BoxFuture<'_, Result<Q::Response>> {
        self.call_with(request, Retries::Patient)
    }

    fn call_with<Q: Method + 'static>(
        &self,
        request: &Q,
        retries: Retries,
    ) -> BoxFuture<'_, Result<Q::Response>> {
        let encoded = request.encode_to_vec();
        Box::pin(async move {
            let sent = self.send(Q::SERVICE, Q::name(), encoded, retries).await;
            let bytes = sent.map_err(|status| self.error::<Q>(status))?;
            let response = Message::decode(bytes)
                .map_err(|error| self.error::<Q>(Status::data_loss(error.to_string())))?;
            Q::normalize(self, response).await
        })
    }

    /// Sends an encoded request, with backoff between attempts, until it succeeds, fails for good, or its retries are
    /// used up.
    async fn send(
        &self,
        service: &str,
        method: &'static str,
        encoded: Vec<u8>,
        retries: Retries,
    ) -> std::result::Result<Bytes, Status> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let path = format!("/{service}/{method}");
        let mut backoff = Backoff::new(FIRST_BACKOFF.get(), 20 * FIRST_BACKOFF.get());
        let mut deadline = None;

        loop {
            self.await_turn().await;

            // The wait for the first turn does not count against the timeout.
            let deadline = *deadline.get_or_insert(self.host.uptime() + RETRY_TIMEOUT.get());
            let request = self.grpc_request(&encoded);
            let status = match self.host.send(self.side, path.clone(), request).await {
                Err(status) if RETRIED.contains(&status.code()) => status,
                response => {
                    lock(&self.limited_since).remove(method);
                    return response;
                }
            };

            // Calls compete for a rate limit, and an unlucky one can lose for long. It goes on while others get through.
            let now = self.host.uptime();
            let mut may_retry = now < deadline;
            if status.code() == Code::ResourceExhausted {
                let limited_since = *lock(&self.limited_since).entry(method).or_insert(now);
                let timeout = match retries {
                    Retries::Patient => FENCE_RETRY_TIMEOUT.get(),
                    _ => RETRY_TIMEOUT.get(),
                };
                may_retry |= now < limited_since + timeout;
            }

            if retries == Retries::None || !may_retry {
                return Err(status);
            }
            self.host.sleep(backoff.advance()).await;
        }
    }

    fn grpc_request(&self, encoded: &[u8]) -> Request<Frame> {
        let mut request = Request::new(Frame::of_encoded(encoded));
        request.set_timeout(self.call_timeout);

        // Proxies route by this header.
        if let Ok(namespace) = self.namespace.parse() {
            request
                .metadata_mut()
                .insert("temporal-namespace", namespace);
        }

        // A migration copies only what a cluster holds. The target would search its archival for each run that it lacks.
        if self.skips_archival {
            request
                .metadata_mut()
                .insert(SKIP_ARCHIVAL_HEADER, MetadataValue::from_static("true"));
        }
        request
    }

    /// Waits until the rate limit allows a call.
    async fn await_turn(&self) {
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
            .filter(|item| std::future::ready(!item.as_ref().is_err_and(is_unsupported)))
            .boxed()
    }
}

pub(crate) type Items<'a, T> = BoxStream<'a, Result<T>>;

/// Whether a call has failed because the server lacks its feature, or has turned it off.
pub(crate) fn is_unsupported(error: &Error) -> bool {
    error.is(&[Code::Unimplemented]) || is_switched_off(error)
}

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
