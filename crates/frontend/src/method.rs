//! The table of a service's methods. Only decoding, the handler and encoding know a method's types, so the rest of a call
//! is compiled once.

use std::any::Any;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_api::NamespaceRequest;
use mainstay_api::grpc::{Frame, RpcMessage};
use mainstay_engine::Error;
use tonic::Status;

use crate::auth::Policy;
use crate::status::{CallResult, Refusal};

/// A decoded request of any method.
pub(crate) trait AnyRequest: NamespaceRequest + RpcMessage + Any {}

impl<T: NamespaceRequest + RpcMessage> AnyRequest for T {}

type Decoder = fn(Bytes) -> Result<Box<dyn AnyRequest>, Status>;
type Handler<T, C> = for<'a> fn(&'a T, C, Box<dyn AnyRequest>) -> BoxFuture<'a, CallResult<Frame>>;

/// A unary method of the service `T`, whose handlers get the context `C` with their request.
pub(crate) struct Method<T, C> {
    /// Its name in snake case, such as `start_workflow_execution`.
    pub(crate) name: &'static str,
    /// Its place in the table.
    pub(crate) number: usize,
    pub(crate) policy: Policy,
    pub(crate) decode: Decoder,
    pub(crate) handle: Handler<T, C>,
}

/// Finds a method by its name in a request's path, such as `StartWorkflowExecution`.
pub(crate) fn find<'a, T, C>(table: &'a [Method<T, C>], name: &str) -> Option<&'a Method<T, C>> {
    table.iter().find(|method| method.policy.method == name)
}

/// The [`Decoder`] of the methods whose request is a `Q`.
pub(crate) fn decode<Q: AnyRequest>(message: Bytes) -> Result<Box<dyn AnyRequest>, Status> {
    match Q::from_bytes(message) {
        Ok(request) => Ok(Box::new(request)),
        Err(error) => Err(error.into()),
    }
}

/// Encodes a handler's response.
pub(crate) fn encode<A: RpcMessage>(answer: CallResult<A>) -> CallResult<Frame> {
    match answer {
        Ok(response) => Ok(Frame::of(&response)),
        Err(refusal) => Err(refusal),
    }
}

/// The error for a request whose type is not that of the handler. Only a bug can cause it.
pub(crate) fn wrong_request() -> Refusal {
    Error::Internal("a handler got the request of another method".into()).into()
}

/// A table of [`Method`]s. A method without a row in its table of `access::methods` does not compile.
macro_rules! table {
    ($rights:expr, |$service:ident, $context:pat_param, $argument:ident| $($name:ident($request:ty) -> $response:ty = $call:expr,)*) => {{
        #[allow(non_camel_case_types)]
        enum Number {
            $($name,)*
        }
        &[$($crate::method::Method {
            name: stringify!($name),
            number: Number::$name as usize,
            policy: {
                const POLICY: $crate::auth::Policy = $crate::auth::Policy::of($rights, stringify!($name));
                POLICY
            },
            decode: $crate::method::decode::<$request>,
            handle: |$service, $context, request| {
                let request: Box<dyn std::any::Any + Send> = request;
                Box::pin(async move {
                    // In a block, so that the box is freed before a long poll waits.
                    let handler = match request.downcast::<$request>() {
                        Ok(request) => {
                            let $argument = *request;
                            $call
                        }
                        Err(_) => return Err($crate::method::wrong_request()),
                    };
                    $crate::method::encode::<$response>(handler.await)
                })
            },
        },)*]
    }};
}
pub(crate) use table;
