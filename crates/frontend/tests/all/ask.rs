//! Calls without a connection.

use std::sync::Arc;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use mainstay_access::{Caller, CallerKind};
use mainstay_api::admin::WhoAmIResponse;
use mainstay_base::Certificate;
use mainstay_frontend::auth::AuthConfig;
use mainstay_frontend::{Config, Router};
use mainstay_runtime_tokio::TokioRuntime;
use prost::Message;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::fake::Fake;

pub const WORKFLOW: &str = "temporal.api.workflowservice.v1.WorkflowService";
pub const OPERATOR: &str = "temporal.api.operatorservice.v1.OperatorService";
pub const ADMIN: &str = "mainstay.admin.v1.AdminService";

pub type Server = Router<TokioRuntime, Fake>;

/// A server that requires authentication.
pub fn closed(node: &Fake) -> Server {
    with(
        node,
        AuthConfig {
            is_required: true,
            ..AuthConfig::default()
        },
    )
}

/// A server that does not.
pub fn open(node: &Fake) -> Server {
    with(node, AuthConfig::default())
}

pub fn with(node: &Fake, auth: AuthConfig) -> Server {
    Router::new(
        node.clone(),
        Config {
            auth,
            ..Config::default()
        },
    )
}

/// The credentials of a call.
#[derive(Clone)]
pub enum Who {
    Nobody,
    Key(String),
    Known(Caller),
    Shows(Arc<Certificate>),
}

impl Who {
    /// A pre-authenticated caller with these roles.
    pub fn with(grants: &[&str]) -> Self {
        let grants = grants.iter().map(|grant| grant.parse().unwrap()).collect();
        Self::Known(Caller {
            grants,
            ..Caller::admin(CallerKind::Local, "somebody")
        })
    }
}

/// Sends a message and answers what came back.
pub async fn ask<A: Message + Default>(
    server: &Server,
    who: &Who,
    service: &str,
    method: &str,
    message: &impl Message,
) -> Result<A, Status> {
    read(send(server, who, service, method, message.encode_to_vec()).await).await
}

/// The same with a deadline, which polls need.
pub async fn ask_patiently<A: Message + Default>(
    server: &Server,
    who: &Who,
    method: &str,
    message: &impl Message,
) -> Result<A, Status> {
    let request = from(who, WORKFLOW, method).header("grpc-timeout", "60S");
    read(
        server
            .handle(framed(request, message.encode_to_vec()))
            .await,
    )
    .await
}

/// Calls WhoAmI with two kinds of credentials.
pub async fn who_am_i(
    server: &Server,
    authorization: Option<&str>,
    certificate: Arc<Certificate>,
) -> Result<WhoAmIResponse, Status> {
    let mut request = from(&Who::Nobody, ADMIN, "WhoAmI").extension(certificate);
    if let Some(value) = authorization {
        request = request.header("authorization", value);
    }
    read(server.handle(framed(request, Vec::new())).await).await
}

pub async fn send(
    server: &Server,
    who: &Who,
    service: &str,
    method: &str,
    message: Vec<u8>,
) -> http::Response<Body> {
    server
        .handle(framed(from(who, service, method), message))
        .await
}

fn from(who: &Who, service: &str, method: &str) -> http::request::Builder {
    let request = http::Request::post(format!("/{service}/{method}"))
        .header("content-type", "application/grpc");
    match who {
        Who::Nobody => request,
        Who::Key(key) => request.header("authorization", format!("Bearer {key}")),
        Who::Known(caller) => request.extension(Arc::new(caller.clone())),
        Who::Shows(certificate) => request.extension(certificate.clone()),
    }
}

fn framed(request: http::request::Builder, message: Vec<u8>) -> http::Request<Body> {
    let mut frame = vec![0];
    frame.extend(u32::try_from(message.len()).unwrap().to_be_bytes());
    frame.extend(message);
    request
        .body(Body::new(Full::new(Bytes::from(frame))))
        .unwrap()
}

async fn read<A: Message + Default>(answer: http::Response<Body>) -> Result<A, Status> {
    if let Some(status) =
        Status::from_header_map(answer.headers()).filter(|status| status.code() != Code::Ok)
    {
        return Err(status);
    }
    let answer = answer.into_body().collect().await.unwrap().to_bytes();
    Ok(A::decode(answer.slice(5..)).unwrap())
}

/// Whether a call failed authentication or authorization.
pub fn is_unauthorized(status: &Status) -> bool {
    status.code() == Code::PermissionDenied && status.message().starts_with("Request unauthorized.")
}

/// Why a call was refused.
pub fn refusal<A: std::fmt::Debug>(answer: Result<A, Status>) -> (Code, String) {
    let status = answer.unwrap_err();
    (status.code(), status.message().to_owned())
}
