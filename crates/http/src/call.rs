//! One gRPC call without a network: a request with the call's path, one framed message, the answer's message and status.

use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, TE, USER_AGENT};
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, Full};
use mainstay_access::Caller;
use mainstay_access::audit::Denial;
use mainstay_base::Certificate;
use mainstay_base::limits::GRPC_MESSAGE_SIZE_MAX;
use mainstay_frontend::LazyBody;
use mainstay_frontend::{Router, SERVER_VERSION};
use mainstay_nexus::failure::{NOT_FOUND, handler_error};
use mainstay_nexus::server::{Route, write_refusal};
use mainstay_node::{Resources, Service};
use mainstay_runtime::Runtime;
use prost::Message;
use prost_reflect::MethodDescriptor;
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;

use crate::BODY_SIZE_MAX;

const GRPC: &str = "application/grpc";
/// The bytes before a gRPC message: whether it is compressed, and its length.
const FRAME_HEADER_BYTES: usize = 5;
/// Headers of a request that the services see.
const FORWARDED: [&str; 10] = [
    "authorization",
    "authorization-extras",
    "client-name",
    "client-version",
    "grpc-timeout",
    "supported-server-versions",
    "temporal-namespace",
    "traceparent",
    "tracestate",
    "x-forwarded-for",
];
/// A header whose name has this prefix is forwarded without the prefix.
const METADATA_PREFIX: &str = "grpc-metadata-";
const CLIENT_NAME: &str = "client-name";
const CLIENT_VERSION: &str = "client-version";
/// The `client-name` of calls whose HTTP request has none.
const OWN_NAME: &str = "temporal-server-http";

/// The gRPC services behind the HTTP API. In a server it is the frontend's router.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Answers one call. Dropping the future cancels the call.
    fn call(&self, request: Request<Body>) -> impl Future<Output = Response<Body>> + Send;

    /// Answers a request on one of the routes of Nexus.
    fn nexus(
        &self,
        _: Route,
        _: Parts,
        _: impl LazyBody,
    ) -> impl Future<Output = Response<Bytes>> + Send {
        async { write_refusal(&handler_error(NOT_FOUND, "not found")) }
    }

    /// Reports a request that was denied before it became a call, for the audit log.
    fn audit_denial(&self, _: Denial<'_>) {}

    /// The memory quotas against which large bodies are counted.
    fn resources(&self) -> Option<&Resources> {
        None
    }

    /// The most bytes that the body of a request may have.
    fn body_size_max(&self) -> usize {
        BODY_SIZE_MAX
    }
}

impl<R: Runtime, S: Service> Backend for Router<R, S> {
    async fn call(&self, request: Request<Body>) -> Response<Body> {
        self.handle(request).await
    }

    async fn nexus(&self, route: Route, head: Parts, body: impl LazyBody) -> Response<Bytes> {
        self.handle_nexus(route, head, body).await
    }

    fn audit_denial(&self, denial: Denial<'_>) {
        Self::audit_denial(self, denial);
    }

    fn resources(&self) -> Option<&Resources> {
        Some(Self::resources(self))
    }

    fn body_size_max(&self) -> usize {
        match self.request_size_max() {
            ..=GRPC_MESSAGE_SIZE_MAX => BODY_SIZE_MAX,
            // JSON has payloads in base64, which takes four bytes for three.
            raised => raised / 3 * 4,
        }
    }
}

/// A backend that adds the HTTP client's address, certificate and identity to each call.
#[derive(Clone)]
pub(crate) struct OnBehalf<B> {
    backend: B,
    client: Extensions,
}

impl<B> OnBehalf<B> {
    /// `extensions` are those of the HTTP request.
    pub(crate) fn new(backend: B, extensions: &Extensions) -> Self {
        let mut client = Extensions::new();
        copy::<SocketAddr>(extensions, &mut client);
        copy::<Arc<Certificate>>(extensions, &mut client);
        copy::<Arc<Caller>>(extensions, &mut client);
        Self { backend, client }
    }
}

fn copy<T: Clone + Send + Sync + 'static>(from: &Extensions, to: &mut Extensions) {
    if let Some(value) = from.get::<T>() {
        to.insert(value.clone());
    }
}

impl<B: Backend> Backend for OnBehalf<B> {
    async fn call(&self, mut request: Request<Body>) -> Response<Body> {
        request.extensions_mut().extend(self.client.clone());
        self.backend.call(request).await
    }
}

/// Calls an RPC with a message, and returns the encoded response.
///
/// # Errors
/// The status with which the services refuse.
pub(crate) async fn call<B: Backend>(
    backend: &B,
    rpc: &MethodDescriptor,
    message: &impl Message,
    headers: HeaderMap,
) -> Result<Bytes, Status> {
    send(backend, rpc, Body::new(Full::new(framed(message))), headers).await
}

/// Like [`call`], for a message that is costly to make. It is made only when the services ask for it, which is after they have authenticated
/// the caller.
///
/// # Errors
/// The status with which the services refuse, or why there is no message.
pub(crate) async fn call_lazily<B: Backend, M: Message, E: From<Status>>(
    backend: &B,
    rpc: &MethodDescriptor,
    message: impl Future<Output = Result<M, E>>,
    headers: HeaderMap,
) -> Result<Bytes, E> {
    let (demand_sender, demand) = oneshot::channel();
    let (frame_sender, frame) = oneshot::channel();
    let body = Body::new(LazyFrame {
        demand: Some(demand_sender),
        frame: Some(frame),
    });
    let mut answer = pin!(send(backend, rpc, body, headers));

    // Run the call until it either ends or reads its body.
    tokio::select! {
        biased;
        answer = &mut answer => return Ok(answer?),
        Ok(()) = demand => {}
    }

    // If the call has ended meanwhile, its answer says why.
    let _sent = frame_sender.send(framed(&message.await?));
    Ok(answer.await?)
}

/// A body that asks for its one frame when it is first read.
struct LazyFrame {
    /// Signals the first read.
    demand: Option<oneshot::Sender<()>>,
    /// Delivers the frame; `None` once it has been read.
    frame: Option<oneshot::Receiver<Bytes>>,
}

impl http_body::Body for LazyFrame {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(demand) = self.demand.take() {
            let _sent = demand.send(());
        }

        let Some(receiver) = &mut self.frame else {
            return Poll::Ready(None);
        };
        let frame = ready!(Pin::new(receiver).poll(context));
        self.frame = None;

        Poll::Ready(Some(
            frame
                .map(Frame::data)
                .map_err(|_| Status::cancelled("the request has no message")),
        ))
    }
}

/// Makes the gRPC call, and returns the message of its response without the frame.
async fn send<B: Backend>(
    backend: &B,
    rpc: &MethodDescriptor,
    body: Body,
    headers: HeaderMap,
) -> Result<Bytes, Status> {
    let path = format!("/{}/{}", rpc.parent_service().full_name(), rpc.name());
    let mut request = Request::new(body);
    *request.uri_mut() = path
        .parse()
        .map_err(|_| Status::internal("the RPC has no path"))?;
    *request.method_mut() = http::Method::POST;
    *request.headers_mut() = headers;

    // A call that fails at once has its status in the headers, and any other in the trailers.
    let answer = backend.call(request).await;
    if let Some(status) = error_status(answer.headers()) {
        return Err(status);
    }
    let answer = answer.into_body().collect().await?;
    if let Some(status) = answer.trailers().and_then(error_status) {
        return Err(status);
    }

    unframed(answer.to_bytes())
        .ok_or_else(|| Status::internal("the response is not a valid message"))
}

/// The gRPC status in headers or trailers, unless it is missing or OK.
fn error_status(headers: &HeaderMap) -> Option<Status> {
    Status::from_header_map(headers).filter(|status| status.code() != tonic::Code::Ok)
}

/// The headers of a call, from those of an HTTP request.
pub(crate) fn headers(http_headers: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
    headers.insert(TE, HeaderValue::from_static("trailers"));
    headers.insert(CLIENT_NAME, HeaderValue::from_static(OWN_NAME));
    headers.insert(CLIENT_VERSION, HeaderValue::from_static(SERVER_VERSION));

    for (name, value) in http_headers {
        let forwarded = match name.as_str().strip_prefix(METADATA_PREFIX) {
            Some(name) => HeaderName::from_bytes(name.as_bytes())
                .ok()
                .filter(is_metadata),
            None if FORWARDED.contains(&name.as_str()) || *name == USER_AGENT => Some(name.clone()),
            None => None,
        };
        if let Some(name) = forwarded {
            headers.insert(name, value.clone());
        }
    }

    headers
}

/// Whether a client may set this header through the metadata prefix: not one of gRPC's own, nor `Authorization`.
fn is_metadata(name: &HeaderName) -> bool {
    !name.as_str().starts_with("grpc-") && ![CONTENT_TYPE, TE, AUTHORIZATION].contains(name)
}

/// Encodes a message as an uncompressed gRPC frame.
fn framed(message: &impl Message) -> Bytes {
    let mut out = Vec::with_capacity(FRAME_HEADER_BYTES + message.encoded_len());
    out.extend([0; FRAME_HEADER_BYTES]);
    // Encoding into a vector does not fail.
    let _ = message.encode(&mut out);

    let length = u32::try_from(out.len() - FRAME_HEADER_BYTES).unwrap_or(u32::MAX);
    out[1..FRAME_HEADER_BYTES].copy_from_slice(&length.to_be_bytes());
    out.into()
}

/// The message in a gRPC frame. `None` unless `answer` is exactly one uncompressed frame.
fn unframed(mut answer: Bytes) -> Option<Bytes> {
    if answer.remaining() < FRAME_HEADER_BYTES || answer.get_u8() != 0 {
        return None;
    }

    let length = usize::try_from(answer.get_u32()).ok()?;
    (answer.len() == length).then_some(answer)
}
