//! The way to the server that is measured. Whoever runs a load knows of addresses, encryption and credentials; the load does not.

use std::fmt;
use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper::{StatusCode, header};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

use crate::repeating::RetryChannel;

/// A connection whose calls all carry the same headers.
pub type Connection = InterceptedService<RetryChannel, Headers>;

/// What is on its way, or why it did not come, as a sentence.
pub type ConnectFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send + 'a>>;

/// Makes connections to a server.
pub trait Reach: Send + Sync + 'static {
    /// Another connection for gRPC calls.
    fn connect(&self) -> ConnectFuture<'_, Connection>;
    /// A connection for HTTP/1 to another port of the server, such as that of its metrics.
    fn open<'a>(&'a self, address: &'a str) -> ConnectFuture<'a, mainstay_tls::Stream<TcpStream>>;
    /// What requests over [`Reach::open`] say of who asks, if anything.
    fn authorization(&self) -> Option<String>;
}

/// A request for a page of such a port.
pub(crate) fn get(
    way: &dyn Reach,
    address: &str,
    path: &str,
) -> Result<hyper::Request<Empty<Bytes>>, String> {
    let request = hyper::Request::get(path).header(header::HOST, address);
    let request = match way.authorization() {
        Some(value) => request.header(header::AUTHORIZATION, value),
        None => request,
    };
    request
        .body(Empty::new())
        .map_err(|error| format!("{address}{path} cannot be asked for: {error}"))
}

/// The text of a page, as that of metrics.
///
/// # Errors
/// If it is not there, as a sentence.
pub async fn page(way: &dyn Reach, address: &str, path: &str) -> Result<String, String> {
    let failed = |error: &dyn fmt::Display| format!("{path} at {address}: {error}");
    let stream = way.open(address).await.map_err(|error| failed(&error))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| failed(&error))?;
    let driven = tokio::spawn(connection);
    let answer = sender
        .send_request(get(way, address, path)?)
        .await
        .map_err(|error| failed(&error))?;
    let status = answer.status();
    let body = answer
        .into_body()
        .collect()
        .await
        .map_err(|error| failed(&error))?;
    driven.abort();
    if status != StatusCode::OK {
        return Err(failed(&status));
    }
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

/// Headers that each call carries, such as an API key.
#[derive(Clone, Default)]
pub struct Headers(Vec<(AsciiMetadataKey, AsciiMetadataValue)>);

impl Headers {
    /// Adds one.
    pub fn add(&mut self, name: AsciiMetadataKey, value: AsciiMetadataValue) {
        self.0.push((name, value));
    }
}

/// Without the values, which may be secret.
impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.0.iter().map(|(name, _)| name))
            .finish()
    }
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in &self.0 {
            request.metadata_mut().insert(name.clone(), value.clone());
        }
        Ok(request)
    }
}
