//! Interceptors: code between clients and the frontend, which sees each call as an encoded message and may change it, answer it, or make
//! other calls instead. Only servers for tests have any.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use mainstay_api::grpc::{Frame, HEADER_BYTES};
use mainstay_api::wire::{NamedMessage, decode_request};

use prost::Message;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::deadline::Budget;
use crate::exchange::success;
use crate::message::{self, ReceivedRequest};
use crate::status::response;
use crate::workflow_service::SERVICE;

/// An encoded answer, or a refusal, that is yet to come.
pub type ReplyFuture = BoxFuture<'static, Result<Bytes, Status>>;

/// Sees the calls of Temporal's services before callers are authenticated.
pub trait Interceptor: Debug + Send + Sync {
    /// Answers a call.
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture;
}

/// A unary call.
#[derive(Clone, Debug)]
pub struct RawCall {
    /// With its package.
    pub service: String,
    /// Such as `StartWorkflowExecution`.
    pub method: String,
    /// The encoded request.
    pub message: Bytes,
}

impl RawCall {
    /// The method, if it is one of WorkflowService.
    #[must_use]
    pub fn workflow_method(&self) -> Option<&str> {
        (self.service == SERVICE).then_some(&self.method)
    }

    /// The request.
    ///
    /// # Errors
    /// If it is none of this type, or exceeds a limit.
    pub fn request<Q: NamedMessage>(&self) -> Result<Q, Status> {
        Ok(decode_request(self.message.clone())?)
    }
}

pub(crate) type Server =
    Arc<dyn Fn(Request<Body>) -> BoxFuture<'static, Response<Body>> + Send + Sync>;

/// The further interceptors and the frontend. Calls through it have the headers and credentials of the intercepted one.
#[derive(Clone)]
pub struct Next {
    interceptors: Vec<Arc<dyn Interceptor>>,
    head: Arc<Parts>,
    server: Server,
}

impl Next {
    /// Passes a call on.
    #[must_use]
    pub fn forward(&self, call: RawCall) -> ReplyFuture {
        let mut next = self.clone();
        if next.interceptors.is_empty() {
            return next.serve(call).boxed();
        }
        next.interceptors.remove(0).intercept(call, next)
    }

    /// Calls a method of WorkflowService.
    ///
    /// # Errors
    /// Its refusal.
    pub async fn call<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, Status> {
        let call = RawCall {
            service: SERVICE.into(),
            method: method.into(),
            message: request.encode_to_vec().into(),
        };
        A::decode(self.forward(call).await?)
            .map_err(|error| Status::internal(format!("the answer to {method}: {error}")))
    }

    /// The same with another deadline for each call.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let mut head = Parts::clone(&self.head);
        head.headers.extend(
            format!("{}m", timeout.as_millis())
                .parse::<HeaderValue>()
                .map(|value| (TIMEOUT, value)),
        );
        Self {
            head: Arc::new(head),
            ..self.clone()
        }
    }

    /// The caller's SDK, such as `temporal-python`.
    #[must_use]
    pub fn client_name(&self) -> &str {
        self.head
            .headers
            .get("client-name")
            .and_then(|name| name.to_str().ok())
            .unwrap_or_default()
    }

    /// For how long a long poll may be held, if not for `longest`.
    #[must_use]
    pub fn poll_timeout(&self, longest: Duration) -> Duration {
        Budget::of(&self.head.headers).within(longest)
    }

    async fn serve(
        self,
        RawCall {
            service,
            method,
            message,
        }: RawCall,
    ) -> Result<Bytes, Status> {
        let mut head = Parts::clone(&self.head);
        head.uri = format!("/{service}/{method}")
            .parse()
            .map_err(|_| Status::unimplemented("malformed method name"))?;
        let framed = Frame::of_encoded(&message).into_bytes()?;
        let (head, body) = (self.server)(Request::from_parts(head, Body::new(Full::new(framed))))
            .await
            .into_parts();
        let body = body.collect().await?;
        match Status::from_header_map(body.trailers().unwrap_or(&head.headers)) {
            Some(status) if status.code() != Code::Ok => Err(Status::with_details(
                status.code(),
                status.message(),
                Bytes::copy_from_slice(status.details()),
            )),
            _ => {
                // A copy, since an interceptor that keeps a token would otherwise keep the response's share of memory.
                Ok(Bytes::copy_from_slice(
                    body.to_bytes().get(HEADER_BYTES..).unwrap_or_default(),
                ))
            }
        }
    }
}

const TIMEOUT: http::HeaderName = http::HeaderName::from_static("grpc-timeout");

/// Sends a request through the interceptors. One that is not a whole message goes to the server, which has the words for it.
pub(crate) async fn intercept(
    interceptors: Vec<Arc<dyn Interceptor>>,
    server: Server,
    (service, method): (String, String),
    request: Request<Body>,
    size_max: usize,
) -> Response<Body> {
    let (mut head, message) = match message::receive(request, size_max, None).await {
        ReceivedRequest::Whole(head, framed) => (head, framed.slice(HEADER_BYTES..)),
        ReceivedRequest::Odd(request) => return server(request).await,
    };
    head.headers.remove("grpc-encoding");
    let next = Next {
        interceptors,
        head: Arc::new(head),
        server,
    };
    let answer = next
        .forward(RawCall {
            service,
            method,
            message,
        })
        .await;
    answer
        .and_then(|message| Frame::of_encoded(&message).into_bytes())
        .map_or_else(response, success)
}
