//! HTTP between clusters, over the simulated network: a node's Nexus routes, and the client with which it calls those
//! of others.
//!
//! A host name such as `machines-1-3` stands for these machines, as a DNS name with several addresses does.

use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use mainstay_frontend::Router;
use mainstay_nexus::server::Route;
use mainstay_node::Node;
use mainstay_runtime::http_client::{HttpClient, HttpError, ResponseFuture};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{HyperExecutor, Listener, SimRuntime, jitter};

use crate::cluster::address;

pub(crate) const HTTP_PORT: u16 = 7243;
/// Where the host `receiver` is: on the clients' machine.
pub const RECEIVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 1, 2)), HTTP_PORT);
/// The host that every cluster may send close notices to.
pub const NOTICE_HOST: &str = "notices";
/// Where that host is: on the clients' machine, too.
pub const NOTICE_RECEIVER: SocketAddr = SocketAddr::new(RECEIVER.ip(), HTTP_PORT + 1);
/// How long the client waits for one address before it tries the next.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How other clusters reach the machines with these numbers.
#[must_use]
pub fn http_origin(machines: &RangeInclusive<u8>) -> String {
    format!(
        "http://machines-{}-{}:{HTTP_PORT}",
        machines.start(),
        machines.end()
    )
}

/// Resolves a host name to its addresses.
fn resolve(host: &str) -> Option<Vec<SocketAddr>> {
    if host == "receiver" {
        return Some(vec![RECEIVER]);
    }
    if host == NOTICE_HOST {
        return Some(vec![NOTICE_RECEIVER]);
    }
    let (first, last) = host.strip_prefix("machines-")?.split_once('-')?;
    Some(
        (first.parse().ok()?..=last.parse().ok()?)
            .map(|number| address(number, HTTP_PORT))
            .collect(),
    )
}

fn transport_error(error: impl ToString) -> HttpError {
    HttpError::Transport(error.to_string())
}

/// The HTTP client of nodes. It opens a connection for each request.
#[derive(Debug)]
pub struct Client;

impl HttpClient for Client {
    fn send(&self, request: Request<Bytes>, body_size_max: usize) -> ResponseFuture<'_> {
        Box::pin(async move {
            let mut addresses = request
                .uri()
                .host()
                .and_then(resolve)
                .ok_or_else(|| transport_error("no such host"))?;

            // The addresses are tried in turn, from a random one on.
            let first = jitter(0..addresses.len() as u64) as usize;
            addresses.rotate_left(first);
            for address in addresses {
                let connecting = SimRuntime::timeout(CONNECT_TIMEOUT, SimRuntime::connect(address));
                let Ok(Ok(stream)) = connecting.await else {
                    continue;
                };

                let handshake =
                    hyper::client::conn::http2::handshake(HyperExecutor, TokioIo::new(stream));
                let (mut sender, connection) = handshake.await.map_err(transport_error)?;
                drop(SimRuntime::spawn(connection));

                let response = sender
                    .send_request(request.map(Full::new))
                    .await
                    .map_err(transport_error)?;
                let (head, body) = response.into_parts();
                let body = body.collect().await.map_err(transport_error)?.to_bytes();
                return if body.len() > body_size_max {
                    Err(HttpError::TooLarge)
                } else {
                    Ok(Response::from_parts(head, body))
                };
            }

            Err(transport_error("connection refused"))
        })
    }
}

/// A request's body as the frontend reads it.
struct Body(Incoming);

impl mainstay_frontend::LazyBody for Body {
    async fn read(self, size_max: usize) -> Result<Option<Bytes>, String> {
        let body = self
            .0
            .collect()
            .await
            .map_err(|error| error.to_string())?
            .to_bytes();
        Ok(Some(body).filter(|body| body.len() <= size_max))
    }
}

/// Serves the routes of Nexus for ever.
pub(crate) async fn serve(mut listener: Listener, router: Router<SimRuntime, Node<SimRuntime>>) {
    loop {
        let Ok((stream, _)) = SimRuntime::accept(&mut listener).await else {
            continue;
        };

        let router = router.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let router = router.clone();
            let (head, body) = request.into_parts();
            let route = Route::of(head.uri.path()).expect("clusters call only the routes of Nexus");
            async move {
                Ok::<_, Infallible>(
                    router
                        .handle_nexus(route, head, Body(body))
                        .await
                        .map(Full::new),
                )
            }
        });

        drop(SimRuntime::spawn(
            hyper::server::conn::http2::Builder::new(HyperExecutor)
                .serve_connection(TokioIo::new(stream), service),
        ));
    }
}
