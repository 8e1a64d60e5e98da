//! How the load generator connects to the measured server. Addresses, TLS and credentials are the business of the caller,
//! which implements [`Reach`].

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

/// A connection that is being opened. The error is a sentence for the user.
pub type ConnectFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + Send + 'a>>;

/// Makes connections to a server.
pub trait Reach: Send + Sync + 'static {
    /// Opens a new connection for gRPC calls.
    fn connect(&self) -> ConnectFuture<'_, Connection>;
    /// Opens a connection for HTTP/1 to another port of the server, such as that of its metrics.
    fn open<'a>(&'a self, address: &'a str) -> ConnectFuture<'a, mainstay_tls::Stream<TcpStream>>;
    /// The `Authorization` header for requests over [`Reach::open`], if they need one.
    fn authorization(&self) -> Option<String>;
}

/// Builds a GET request for a connection of [`Reach::open`].
pub(crate) fn get(
    reach: &dyn Reach,
    address: &str,
    path: &str,
) -> Result<hyper::Request<Empty<Bytes>>, String> {
    let request = hyper::Request::get(path).header(header::HOST, address);
    let request = match reach.authorization() {
        Some(value) => request.header(header::AUTHORIZATION, value),
        None => request,
    };
    request
        .body(Empty::new())
        .map_err(|error| format!("{address}{path} cannot be asked for: {error}"))
}

/// Fetches the text of a page, such as `/metrics`, over a new connection.
///
/// # Errors
/// A sentence for the user, if the request fails or its status is not 200.
pub async fn page(reach: &dyn Reach, address: &str, path: &str) -> Result<String, String> {
    let failed = |error: &dyn fmt::Display| format!("{path} at {address}: {error}");

    let stream = reach.open(address).await.map_err(|error| failed(&error))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .map_err(|error| failed(&error))?;
    let connection_task = tokio::spawn(connection);

    let response = sender
        .send_request(get(reach, address, path)?)
        .await
        .map_err(|error| failed(&error))?;
    let status = response.status();
    let body = response
        .into_body()
        .collect()
        .await
        .map_err(|error| failed(&error))?;
    connection_task.abort();

    if status != StatusCode::OK {
        return Err(failed(&status));
    }
    Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
}

/// Headers that each call carries, such as an API key.
#[derive(Clone, Default)]
pub struct Headers(Vec<(AsciiMetadataKey, AsciiMetadataValue)>);

impl Headers {
    /// Adds a header. It replaces a call's own header of the same name.
    pub fn add(&mut self, name: AsciiMetadataKey, value: AsciiMetadataValue) {
        self.0.push((name, value));
    }
}

/// Omits the values, which may be secret.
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
