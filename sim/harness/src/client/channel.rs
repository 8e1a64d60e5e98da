//! A gRPC channel over the simulated network: one HTTP/2 connection, opened when needed, to the next node when one does
//! not answer.
//!
//! Every failure of the wire is UNAVAILABLE, whichever layer noticed it: a caller can tell what the server said from
//! what happened on the way.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Frame;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use mainstay_api::grpc::HEADER_BYTES;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{HyperExecutor, HyperTimer, SimRuntime, trace};
use tokio::sync::Mutex;
use tonic::body::Body;
use tonic::{Code, Status};

use super::credentials::MayBeDenied;
use super::{Bearer, balancer, errors, tally};
use crate::usage::{self, Use};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// One connection to a frontend; clones share it.
#[derive(Clone)]
pub struct Channel {
    addresses: Arc<[SocketAddr]>,
    /// Which of them is tried next.
    turn: Arc<AtomicUsize>,
    connection: Arc<Mutex<Option<SendRequest<Body>>>>,
    bearer: Bearer,
}

fn unavailable(what: &str, error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("{what}: {error}"))
}

impl Channel {
    /// Connects on the first call.
    #[must_use]
    pub(crate) fn new(bearer: Bearer, addresses: &[SocketAddr], first: usize) -> Self {
        let turn = Arc::new(AtomicUsize::new(first));
        Self {
            addresses: addresses.into(),
            turn,
            connection: Arc::default(),
            bearer,
        }
    }

    async fn sender(&self) -> Result<SendRequest<Body>, Status> {
        let mut connection = self.connection.lock().await;
        if let Some(sender) = connection.as_ref().filter(|sender| !sender.is_closed()) {
            return Ok(sender.clone());
        }
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let address = balancer::choose(&self.addresses, turn)
            .ok_or_else(|| unavailable("connect", "the load balancer has no ready node"))?;
        let connecting = SimRuntime::timeout(CONNECT_TIMEOUT, SimRuntime::connect(address)).await;
        let stream = connecting
            .map_err(|e| unavailable("connect", e))?
            .map_err(|e| unavailable("connect", e))?;
        let mut http = Builder::new(HyperExecutor);
        http.timer(HyperTimer)
            .keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
        let handshake = http
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream))
            .await;
        let (sender, driver) = handshake.map_err(|e| unavailable("handshake", e))?;
        drop(SimRuntime::spawn(async move {
            let ended = driver.await;
            trace::event(format!("connection ended: {ended:?}"));
        }));
        *connection = Some(sender.clone());
        Ok(sender)
    }
}

impl Channel {
    /// Sends one request.
    pub(crate) async fn send(
        self,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        self.bearer.sign(request.headers_mut());
        let path = request.uri().path().to_string();
        let may_be_denied = request.extensions().get::<MayBeDenied>().is_some();
        let mut sender = self.sender().await?;
        sender
            .ready()
            .await
            .map_err(|e| unavailable("connection", e))?;
        let framed = Arc::new(OnceLock::new());
        let seen = Arc::clone(&framed);
        // tonic puts a whole message into one frame.
        let keep = move |frame: Frame<Bytes>| {
            frame.data_ref().map(|data| seen.set(data.clone()));
            frame
        };
        let request = request.map(|body| Body::new(body.map_frame(keep)));
        let began = trace::now();
        let response = sender
            .send_request(request)
            .await
            .map_err(|e| unavailable("call", e))?;
        let method = path.rsplit('/').next().unwrap_or_default();
        let refusal =
            Status::from_header_map(response.headers()).filter(|status| status.code() != Code::Ok);
        let uncompressed = framed.get().filter(|framed| framed.first() == Some(&0));
        let message = uncompressed
            .and_then(|framed| framed.get(HEADER_BYTES..))
            .unwrap_or_default();
        tracing::trace!(
            "{began:?}..{:?} {method} {:.200}: {refusal:?}",
            trace::now(),
            message.escape_ascii().to_string()
        );
        tally::count(&path, refusal.as_ref().map_or(Code::Ok, Status::code));
        usage::record(
            method,
            message,
            if refusal.is_some() {
                Use::Refused
            } else {
                Use::Accepted
            },
        );
        refusal
            .iter()
            .for_each(|status| errors::check_retryable(method, message, status, began));
        if !may_be_denied {
            self.bearer.check(&path, response.headers());
        }
        Ok(response.map(|body| Body::new(body.map_err(|e| unavailable("answer", e)))))
    }
}

impl tower_service::Service<http::Request<Body>> for Channel {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(self.clone().send(request))
    }
}
