//! The code behind the generated clients.

use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{Body, StdError};
use tonic::{Request, Response, Status, Streaming};

use super::{BytesCodec, Frame, RpcMessage};
use crate::wire::{Codec, NamedMessage};

/// What carries the calls of a client.
pub trait Transport:
    GrpcService<
        tonic::body::Body,
        Future: Send,
        ResponseBody: Body<Data = Bytes, Error: Into<StdError>> + Send + 'static,
    > + Send
{
}

impl<T> Transport for T where
    T: GrpcService<
            tonic::body::Body,
            Future: Send,
            ResponseBody: Body<Data = Bytes, Error: Into<StdError>> + Send + 'static,
        > + Send
{
}

type Call<'a, T> = Pin<Box<dyn Future<Output = Result<Response<T>, Status>> + Send + 'a>>;

/// A call that is answered with a stream of `A`.
pub type StreamingCall<'a, A> = Call<'a, Streaming<A>>;

/// A call that is answered with one `A`.
#[must_use = "a call is sent when it is awaited"]
pub struct UnaryCall<'a, A>(Call<'a, Bytes>, PhantomData<fn() -> A>);

impl<A: RpcMessage> Future for UnaryCall<'_, A> {
    type Output = Result<Response<A>, Status>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let (metadata, message, extensions) =
            ready!(self.get_mut().0.as_mut().poll(context))?.into_parts();
        Poll::Ready(Ok(Response::from_parts(
            metadata,
            A::from_bytes(message)?,
            extensions,
        )))
    }
}

/// Encodes a request, and returns the call that sends it to the method at `path`.
pub(crate) fn unary<'a, A>(
    grpc: &'a mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<impl RpcMessage>,
) -> UnaryCall<'a, A> {
    let (metadata, extensions, message) = request.into_parts();
    let request = Request::from_parts(metadata, extensions, Frame::of(&message));
    UnaryCall(send(grpc, path, request), PhantomData)
}

fn send<'a>(
    grpc: &'a mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<Frame>,
) -> Call<'a, Bytes> {
    Box::pin(async move {
        grpc.ready().await.map_err(not_ready)?;
        grpc.unary(request, PathAndQuery::from_static(path), BytesCodec)
            .await
    })
}

pub(crate) fn server_streaming<'a, A: NamedMessage + 'static>(
    grpc: &'a mut Grpc<impl Transport>,
    path: &'static str,
    request: Request<impl RpcMessage>,
) -> StreamingCall<'a, A> {
    Box::pin(async move {
        grpc.ready().await.map_err(not_ready)?;
        grpc.server_streaming(request, PathAndQuery::from_static(path), Codec::default())
            .await
    })
}

fn not_ready(error: impl Into<StdError>) -> Status {
    Status::unknown(format!("Service was not ready: {}", error.into()))
}

/// Defines the type of a client, with the settings of [`Grpc`].
macro_rules! client {
    ($client:ident) => {
        #[derive(Clone, Debug)]
        pub struct $client<T>(tonic::client::Grpc<T>);

        impl<T> $client<T> {
            pub fn new(transport: T) -> Self {
                Self(tonic::client::Grpc::new(transport))
            }

            pub fn with_origin(transport: T, origin: tonic::codegen::http::Uri) -> Self {
                Self(tonic::client::Grpc::with_origin(transport, origin))
            }

            #[must_use]
            pub fn send_compressed(self, encoding: tonic::codec::CompressionEncoding) -> Self {
                Self(self.0.send_compressed(encoding))
            }

            #[must_use]
            pub fn accept_compressed(self, encoding: tonic::codec::CompressionEncoding) -> Self {
                Self(self.0.accept_compressed(encoding))
            }

            #[must_use]
            pub fn max_decoding_message_size(self, limit: usize) -> Self {
                Self(self.0.max_decoding_message_size(limit))
            }
        }
    };
}
pub(crate) use client;
