//! The trait through which a server calls other servers over HTTP. `mainstay-http-client` implements it, and so does the simulator.

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;

use bytes::Bytes;
use http::{Request, Response};

/// Why a request has no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    /// No connection, or it broke. The server may have got the request.
    #[error("{0}")]
    Transport(String),
    /// The body is larger than the caller allows.
    #[error("http: response body too large")]
    TooLarge,
}

/// The future of a response, with its whole body.
pub type ResponseFuture<'a> =
    Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'a>>;

/// An extension of a request: it may carry the credentials that the operator has configured for its origin. Users choose the URLs of other
/// requests, and must not act with those credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WithCredentials {
    /// A call to a Nexus endpoint.
    Endpoint,
    /// A callback to the completion route of another server.
    Completion,
}

/// An extension of a request: the sending node's limits on memory and connections.
#[derive(Clone, Debug)]
pub struct CallShares {
    /// A large response waits unread until its origin has a reservation here.
    pub responses: crate::Quota,
    /// How many connections the client may keep between calls. Without this extension it keeps none.
    pub idle_connections: usize,
}

/// An HTTP client.
pub trait HttpClient: Debug + Send + Sync + 'static {
    /// Sends a request once, and reads the response whatever its status. Redirects are not followed. There is no timeout: the caller drops
    /// the future.
    fn send(&self, request: Request<Bytes>, body_size_max: usize) -> ResponseFuture<'_>;
}
