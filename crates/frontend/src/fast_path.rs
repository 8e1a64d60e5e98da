//! The calls that every workflow makes, without tonic's generated server: no streams, and one buffer of the right size for the response.
//! They reach the same handlers as all other calls.

use std::convert::Infallible;

use bytes::{BufMut, Bytes};
use futures_util::future::{BoxFuture, ready};
use futures_util::{FutureExt, stream};
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use mainstay_api::temporal::workflowservice::v1::workflow_service_server::WorkflowService;
use mainstay_api::wire::{Known, decode_request};
use prost::Message;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataMap};

use crate::framing::HEADER_BYTES;

type Responding<'a> = BoxFuture<'a, Response<Body>>;

/// Begins a call of its head and its uncompressed message with the gRPC header.
pub(crate) type Handler<T> = for<'a> fn(&'a T, Parts, Bytes) -> Responding<'a>;

/// The handler of a method, if it has a fast path.
pub(crate) fn handler<T: WorkflowService>(method: &str) -> Option<Handler<T>> {
    macro_rules! of {
        ($name:ident) => {
            Some(|service, head, framed| call(head, &framed, |request| service.$name(request)))
        };
    }
    match method {
        "GetWorkflowExecutionHistory" => of!(get_workflow_execution_history),
        "PollActivityTaskQueue" => of!(poll_activity_task_queue),
        "PollWorkflowTaskQueue" => of!(poll_workflow_task_queue),
        "RespondActivityTaskCompleted" => of!(respond_activity_task_completed),
        "RespondWorkflowTaskCompleted" => of!(respond_workflow_task_completed),
        "StartWorkflowExecution" => of!(start_workflow_execution),
        _ => None,
    }
}

fn call<'a, Q: Known, A: Message + 'a>(
    head: Parts,
    framed: &Bytes,
    handle: impl FnOnce(tonic::Request<Q>) -> BoxFuture<'a, Result<tonic::Response<A>, Status>>,
) -> Responding<'a> {
    match decode_request(framed.slice(HEADER_BYTES..)) {
        Ok(message) => {
            let request = tonic::Request::from_parts(MetadataMap::from_headers(head.headers), head.extensions, message);
            handle(request).map(|answer| answer.and_then(response).unwrap_or_else(Status::into_http)).boxed()
        }
        Err(error) => ready(Status::from(error).into_http()).boxed(),
    }
}

fn response(answer: tonic::Response<impl Message>) -> Result<Response<Body>, Status> {
    let (metadata, message, _) = answer.into_parts();
    let length = message.encoded_len();
    let mut framed = Vec::with_capacity(HEADER_BYTES + length);
    framed.put_u8(0);
    framed.put_u32(u32::try_from(length).map_err(|_| Status::resource_exhausted("the response exceeds 4 GiB"))?);
    message.encode(&mut framed).map_err(|error| Status::internal(error.to_string()))?;
    Ok(succeeded(metadata.into_headers(), framed.into()))
}

fn succeeded(mut headers: HeaderMap, framed: Bytes) -> Response<Body> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    let frames = [Frame::data(framed), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
    let mut response = Response::new(Body::new(StreamBody::new(stream::iter(frames))));
    headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    *response.headers_mut() = headers;
    response
}
