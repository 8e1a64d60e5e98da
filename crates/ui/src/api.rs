//! The pages' access to the server: generated gRPC clients over an in-process channel.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::{HeaderValue, Request, Response};
use mainstay_access::Caller;
use mainstay_access::audit::Denial;
use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_api::temporal::operatorservice::v1::operator_service_client::OperatorServiceClient;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use tonic::Status;
use tonic::body::Body;

use crate::auth::AuthBackend;
use crate::problem::Problem;
use crate::user;

/// How long a page waits for an API call. Queries and updates can take that long, since they depend on workers.
const CALL_TIMEOUT: Duration = Duration::from_secs(12);
/// How long a page waits for a call that it can do without. The node that must answer may be down.
const OPTIONAL_CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// For clients of this name, the server leaves events that are not persisted yet out of a history.
const CLIENT_NAME: HeaderValue = HeaderValue::from_static("temporal-ui");
/// A little shorter than [`CALL_TIMEOUT`], so that the server's more specific error arrives first.
const GRPC_TIMEOUT: HeaderValue = HeaderValue::from_static("11S");

/// A gRPC call as an HTTP request.
pub type Call = Request<Body>;

/// The future of a call's response.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response<Body>> + Send>>;

/// The server as the web interface sees it.
pub trait Server: Send + Sync + 'static {
    /// Answers one call. Dropping the future cancels it.
    fn call(&self, request: Call) -> ResponseFuture;

    /// The backend for logins. Without one, the pages are open to everyone.
    fn auth(&self) -> Option<&dyn AuthBackend> {
        None
    }

    /// Whether the cluster was restored from a backup and is not released yet. Every page says so, also to users who
    /// may not ask for the cluster's status.
    fn is_held(&self) -> bool {
        false
    }

    /// Why the cluster is fenced, if it is. Every page shows this too.
    fn fence(&self) -> Option<String> {
        None
    }
}

/// Clients of a server's services.
pub(crate) struct Api {
    channel: Channel,
}

impl Api {
    pub fn new(server: Arc<dyn Server>) -> Self {
        Self {
            channel: Channel(server),
        }
    }

    /// The auth backend, if authentication is required.
    pub fn auth(&self) -> Option<&dyn AuthBackend> {
        self.channel.0.auth().filter(|auth| auth.requires_auth())
    }

    /// Whether other machines can reach the server while authentication is off.
    pub fn is_exposed(&self) -> bool {
        self.channel
            .0
            .auth()
            .is_some_and(|auth| !auth.requires_auth() && auth.is_reachable())
    }

    /// Writes an audit line for a request that the pages deny by themselves. The API audits its own denials.
    pub fn audit_denial(&self, caller: Option<&Caller>, method: &str, subject: &str, reason: &str) {
        let Some(auth) = self.channel.0.auth() else {
            return;
        };

        let denial = Denial {
            method,
            subject,
            reason,
            address: user::address(),
            ..Denial::default()
        };
        auth.request_denied(caller, denial);
    }

    /// Whether the cluster is held after a restore.
    pub fn is_held(&self) -> bool {
        self.channel.0.is_held()
    }

    /// Why the cluster is fenced, if it is.
    pub fn fence(&self) -> Option<String> {
        self.channel.0.fence()
    }

    pub fn workflows(&self) -> WorkflowServiceClient<Channel> {
        WorkflowServiceClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    /// The channel for the functions of `mainstay_histories`, such as forking a run.
    pub fn histories(&self) -> mainstay_histories::Channel {
        mainstay_histories::Channel::new(self.channel.clone())
    }

    pub fn operator(&self) -> OperatorServiceClient<Channel> {
        OperatorServiceClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    pub fn admin(&self) -> AdminServiceClient<Channel> {
        AdminServiceClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }
}

/// Awaits an API call for at most [`CALL_TIMEOUT`], and converts its error to a [`Problem`].
pub(crate) async fn with_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Problem> {
    match tokio::time::timeout(CALL_TIMEOUT, call).await {
        Ok(response) => Ok(response?.into_inner()),
        Err(_) => Err(Status::deadline_exceeded("the server did not respond in time").into()),
    }
}

/// Awaits a call that a page can do without; `None` if it fails or takes longer than [`OPTIONAL_CALL_TIMEOUT`].
pub(crate) async fn if_answered<T>(call: impl Future<Output = Result<T, Problem>>) -> Option<T> {
    tokio::time::timeout(OPTIONAL_CALL_TIMEOUT, call)
        .await
        .ok()?
        .ok()
}

/// The in-process transport. It attaches the current user and the browser's address to each call.
#[derive(Clone)]
pub(crate) struct Channel(Arc<dyn Server>);

impl tower_service::Service<Request<Body>> for Channel {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let headers = request.headers_mut();
        headers.insert("client-name", CLIENT_NAME);
        headers.entry("grpc-timeout").or_insert(GRPC_TIMEOUT);

        // Clients cannot set extensions, so the frontend trusts this caller.
        if let Some(caller) = user::caller() {
            request.extensions_mut().insert::<Arc<Caller>>(caller);
        }
        if let Some(address) = user::address() {
            request.extensions_mut().insert(address);
        }

        let response = self.0.call(request);
        Box::pin(async move { Ok(response.await) })
    }
}
