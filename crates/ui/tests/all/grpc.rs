//! Serves the few methods that a fake server has.

use mainstay_api::wire::{Codec, NamedMessage};
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::{Grpc, UnaryService};
use tonic::{Request, Response, Status};

struct Handler<F>(F);

impl<Q, A, F: FnMut(Request<Q>) -> R, R: Future<Output = Result<Response<A>, Status>>>
    UnaryService<Q> for Handler<F>
{
    type Response = A;
    type Future = R;

    fn call(&mut self, request: Request<Q>) -> R {
        self.0(request)
    }
}

pub async fn unary<
    Q: NamedMessage + 'static,
    A: NamedMessage + 'static,
    R: Future<Output = Result<Response<A>, Status>>,
>(
    request: http::Request<Body>,
    handler: impl FnMut(Request<Q>) -> R,
) -> http::Response<Body> {
    Grpc::new(Codec::default())
        .unary(Handler(handler), request)
        .await
}

/// Answers a request by the method of `$fake` that has its name, or with UNIMPLEMENTED.
macro_rules! serve {
    ($fake:expr, $request:ident, [$($method:ident),* $(,)?]) => {
        match $request.uri().path().rsplit('/').next().unwrap().to_owned() {
            $(name if name == mainstay_api::camel(stringify!($method)) => {
                $crate::grpc::unary($request, |request| $fake.$method(request)).await
            })*
            _ => tonic::Status::unimplemented("Not yet implemented").into_http(),
        }
    };
}
pub(crate) use serve;
