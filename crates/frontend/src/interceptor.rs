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
    /// The service's name, with its package.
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

    /// Decodes the request.
    ///
    /// # Errors
    /// If it is not of this type, or exceeds a limit.
    pub fn request<Q: NamedMessage>(&self) -> Result<Q, Status> {
        Ok(decode_request(self.message.clone())?)
    }
}

/// The frontend behind the last interceptor.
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
    /// Passes a call to the next interceptor, or to the frontend if there is none.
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
    /// If the call is refused, or its answer does not decode.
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

    /// A copy whose calls each have this timeout instead of that of the intercepted call.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        let mut head = Parts::clone(&self.head);
        if let Ok(value) = format!("{}m", timeout.as_millis()).parse::<HeaderValue>() {
            head.headers.insert(TIMEOUT, value);
        }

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

    /// For how long a long poll may be held: `longest`, or less if the caller's deadline requires that.
    #[must_use]
    pub fn poll_timeout(&self, longest: Duration) -> Duration {
        Budget::of(&self.head.headers).within(longest)
    }

    /// Sends a call to the frontend as an HTTP request, and returns the message or the status of the response.
    async fn serve(self, call: RawCall) -> Result<Bytes, Status> {
        let RawCall {
            service,
            method,
            message,
        } = call;
        let mut head = Parts::clone(&self.head);
        head.uri = format!("/{service}/{method}")
            .parse()
            .map_err(|_| Status::unimplemented("malformed method name"))?;
        let framed = Frame::of_encoded(&message).into_bytes()?;
        let request = Request::from_parts(head, Body::new(Full::new(framed)));

        let (head, body) = (self.server)(request).await.into_parts();
        let body = body.collect().await?;

        // A response without a message has its status in the headers.
        if let Some(status) = Status::from_header_map(body.trailers().unwrap_or(&head.headers))
            && status.code() != Code::Ok
        {
            return Err(Status::with_details(
                status.code(),
                status.message(),
                Bytes::copy_from_slice(status.details()),
            ));
        }

        // The message is copied. Otherwise an interceptor that keeps a part of it, such as a task token, would keep the
        // whole response and its reservation of memory.
        let framed = body.to_bytes();
        Ok(Bytes::copy_from_slice(
            framed.get(HEADER_BYTES..).unwrap_or_default(),
        ))
    }
}

const TIMEOUT: http::HeaderName = http::HeaderName::from_static("grpc-timeout");

/// Sends a request through the interceptors. One that is not a whole message goes straight to the server, which has the error text for it.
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
    // The message is decompressed by now.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_replaces_that_of_the_intercepted_call() {
        let request = Request::builder().header(TIMEOUT, "1S").body(());
        let next = Next {
            interceptors: Vec::new(),
            head: Arc::new(request.expect("is valid").into_parts().0),
            server: Arc::new(|_| std::future::pending().boxed()),
        };

        let longest = Duration::from_secs(20);
        assert_eq!(next.poll_timeout(longest), Duration::from_millis(500));
        let patient = next.with_timeout(Duration::from_secs(60));
        assert_eq!(patient.poll_timeout(longest), longest);
    }
}
