//! A type-erased gRPC transport.

use std::error::Error;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, poll_fn};
use http::{Request, Response};
use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use tonic::body::Body;
use tonic::client::GrpcService;

type BoxError = Box<dyn Error + Send + Sync>;
type ResponseFuture = BoxFuture<'static, Result<Response<Body>, BoxError>>;

/// A gRPC transport to a server: a network connection, or a direct call into a server in this process.
#[derive(Clone)]
pub struct Channel(Arc<dyn Fn(Request<Body>) -> ResponseFuture + Send + Sync>);

impl Channel {
    /// Hides the type of a transport.
    pub fn new<T>(transport: T) -> Self
    where
        T: GrpcService<Body, Future: Send, Error: Send> + Clone + Send + Sync + 'static,
        T::ResponseBody:
            tonic::codegen::Body<Data = bytes::Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self(Arc::new(move |request| {
            let mut transport = transport.clone();
            let response = async move {
                poll_fn(|context| transport.poll_ready(context))
                    .await
                    .map_err(Into::<BoxError>::into)?;
                let response = transport
                    .call(request)
                    .await
                    .map_err(Into::<BoxError>::into)?;
                Ok(response.map(Body::new))
            };
            response.boxed()
        }))
    }

    /// A client of the workflow service that accepts responses of any size.
    #[must_use]
    pub fn workflows(&self) -> WorkflowServiceClient<Self> {
        WorkflowServiceClient::new(self.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn admin(&self) -> AdminServiceClient<Self> {
        AdminServiceClient::new(self.clone())
    }
}

impl tower_service::Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = tonic::Status;
    type Future = BoxFuture<'static, Result<Response<Body>, tonic::Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin((self.0)(request).map(status_of))
    }
}

fn status_of(result: Result<Response<Body>, BoxError>) -> Result<Response<Body>, tonic::Status> {
    result.map_err(tonic::Status::from_error)
}
