//! Retries calls that a closing connection did not deliver.
//!
//! Servers close a connection after some minutes, so that clients spread over all nodes. A call that begins just then is
//! not processed. It is retried on the next connection, as other gRPC clients do.

use std::error::Error;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use http_body_util::{BodyExt, Full};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::Channel;

type BoxError = Box<dyn Error + Send + Sync>;
type HttpResult = Result<http::Response<Body>, BoxError>;

/// Bounds the attempts of a call, in case a server closes every connection.
const ATTEMPTS_MAX: u32 = 5;

/// A channel that retries a call which the server has certainly not processed.
#[derive(Clone, Debug)]
pub struct RetryChannel(Channel);

impl From<Channel> for RetryChannel {
    fn from(channel: Channel) -> Self {
        Self(channel)
    }
}

impl Service<http::Request<Body>> for RetryChannel {
    type Response = http::Response<Body>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = HttpResult> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.0.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let next = self.0.clone();
        // The call must use the channel that `poll_ready` has made ready; a clone is not.
        let channel = std::mem::replace(&mut self.0, next);
        Box::pin(send(channel, request))
    }
}

/// Sends a request over a ready channel. The body is buffered, so that it can be sent again.
async fn send(mut channel: Channel, request: http::Request<Body>) -> HttpResult {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();

    let mut attempts = 1;
    loop {
        let request = http::Request::from_parts(head.clone(), Body::new(Full::new(body.clone())));
        match channel.call(request).await {
            Err(error) if attempts < ATTEMPTS_MAX && was_not_sent(&error) => {
                poll_fn(|context| channel.poll_ready(context)).await?
            }
            result => return Ok(result?),
        }
        attempts += 1;
    }
}

/// Whether a call is safe to retry: it was canceled before it was sent, or the server's graceful GOAWAY frame excludes it.
fn was_not_sent(error: &(dyn Error + 'static)) -> bool {
    let is_canceled = error.downcast_ref().is_some_and(hyper::Error::is_canceled);
    let is_graceful_go_away = error.downcast_ref::<h2::Error>().is_some_and(|error| {
        error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
    });
    is_canceled || is_graceful_go_away || error.source().is_some_and(was_not_sent)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::net::SocketAddr;
    use std::time::{Duration, Instant};

    use hyper::service::service_fn;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::net::TcpListener;
    use tonic::transport::Endpoint;

    use super::*;

    /// Answers everything, and closes each connection after some milliseconds.
    async fn restless_server() -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("is bound");
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let result = service_fn(async |_| {
                    Ok::<_, Infallible>(http::Response::new(Full::new(bytes::Bytes::new())))
                });
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                let mut connection =
                    Box::pin(server.serve_connection(TokioIo::new(stream), result));
                tokio::spawn(async move {
                    if tokio::time::timeout(Duration::from_millis(5), &mut connection)
                        .await
                        .is_err()
                    {
                        connection.as_mut().graceful_shutdown();
                        let _closed = connection.await;
                    }
                });
            }
        });
        address
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_connection_that_closes_costs_no_call() {
        let endpoint = Endpoint::from_shared(format!("http://{}", restless_server().await))
            .expect("an address");
        let connection = RetryChannel::from(endpoint.connect().await.expect("connects"));
        let callers = (0..8).map(|_| {
            let mut connection = connection.clone();
            tokio::spawn(async move {
                let begun = Instant::now();
                while begun.elapsed() < Duration::from_secs(1) {
                    poll_fn(|context| connection.poll_ready(context))
                        .await
                        .expect("is ready");
                    connection
                        .call(http::Request::new(Body::empty()))
                        .await
                        .expect("is answered");
                }
            })
        });
        for caller in callers.collect::<Vec<_>>() {
            caller.await.expect("no call failed");
        }
    }
}
