//! One gRPC exchange, for any method: from the request's body to an encoded message, and from the answer to a response.
//!
//! A well-formed unary call needs no streams, and one buffer of the right size in each direction. tonic serves the others,
//! since it has the error texts for malformed calls, and it compresses responses.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, Stream, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use http_body_util::StreamBody;
use mainstay_api::grpc::{BytesCodec, Frame, HEADER_BYTES};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::codegen::BoxStream;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};
use tonic::server::{Grpc, ServerStreamingService, UnaryService};

use crate::call_memory::CallMemory;
use crate::compression;
use crate::message::{self, ReceivedRequest};

/// A request whose message is read, and not yet decoded.
pub(crate) type EncodedRequest = tonic::Request<Bytes>;

type Reply<'a, T> = BoxFuture<'a, Result<T, Status>>;
type Handler<'a, T> = &'a (dyn Fn(EncodedRequest) -> Reply<'a, T> + Sync);

/// A call whose body is not read yet.
pub(crate) struct Exchange<'a> {
    pub(crate) request: Request<Body>,
    /// The largest message that is read.
    pub(crate) size_max: usize,
    /// Whether a large response is compressed.
    pub(crate) compress: bool,
    pub(crate) memory: CallMemory<'a>,
}

impl<'a> Exchange<'a> {
    /// Reads the request, calls the handler, and answers with its one message.
    pub(crate) async fn unary(mut self, handler: Handler<'_, Frame>) -> Response<Body> {
        let mut tonic = self.tonic();

        let reply =
            match message::receive(self.request, self.size_max, Some(&mut self.memory)).await {
                ReceivedRequest::Whole(head, framed) if !self.compress => {
                    let metadata = MetadataMap::from_headers(head.headers);
                    let message = framed.slice(HEADER_BYTES..);
                    handler(tonic::Request::from_parts(
                        metadata,
                        head.extensions,
                        message,
                    ))
                }
                // tonic takes malformed requests and compressed responses. Its future is boxed, since it is rare and large.
                received => {
                    return tonic
                        .unary(Adapter(handler), received.into_request())
                        .boxed()
                        .await;
                }
            };

        // A large response counts against the node's memory until it is sent. Without room, that of a read is shed.
        reply
            .await
            .and_then(|message| self.memory.count_response(message.into_bytes()?))
            .map_or_else(Status::into_http, success)
    }

    /// Answers with a stream of messages.
    pub(crate) fn server_streaming(
        self,
        handler: Handler<'a, BoxStream<Frame>>,
    ) -> BoxFuture<'a, Response<Body>> {
        async move {
            self.tonic()
                .server_streaming(Adapter(handler), self.request)
                .await
        }
        .boxed()
    }

    /// tonic's server for one call, with this exchange's limit and compression.
    fn tonic(&self) -> Grpc<BytesCodec> {
        let tonic = Grpc::new(BytesCodec)
            .accept_compressed(Gzip)
            .max_decoding_message_size(self.size_max);
        if self.compress {
            tonic.send_compressed(Gzip)
        } else {
            tonic
        }
    }
}

/// The response with one uncompressed message, which has its gRPC header already, and the status OK.
pub(crate) fn success(framed: Bytes) -> Response<Body> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    let frames = [
        hyper::body::Frame::data(framed),
        hyper::body::Frame::trailers(trailers),
    ];
    let body = StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>)));

    let mut response = Response::new(Body::new(body));
    response
        .headers_mut()
        .insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    response
}

/// The reply of a handler that does not wait.
pub(crate) fn at_once<'a, T: Send + 'a>(result: Result<T, Status>) -> Reply<'a, T> {
    ready(result).boxed()
}

/// A handler as tonic calls it.
struct Adapter<'a, T>(Handler<'a, T>);

impl<'a> UnaryService<Bytes> for Adapter<'a, Frame> {
    type Response = Frame;
    type Future = Reply<'a, tonic::Response<Frame>>;

    fn call(&mut self, request: EncodedRequest) -> Self::Future {
        self.0(request)
            .map(|reply| reply.map(compression::answer))
            .boxed()
    }
}

impl<'a, S: Stream<Item = Result<Frame, Status>>> ServerStreamingService<Bytes> for Adapter<'a, S> {
    type Response = Frame;
    type ResponseStream = S;
    type Future = Reply<'a, tonic::Response<S>>;

    fn call(&mut self, request: EncodedRequest) -> Self::Future {
        self.0(request)
            .map(|reply| reply.map(tonic::Response::new))
            .boxed()
    }
}
