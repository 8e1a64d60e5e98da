//! Plain HTTP on the way to a server: the metrics of the admin socket, and which of a server's ports was taken for that
//! of gRPC.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use hyper::body::Body as _;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use tonic::codegen::http::{Request, Response, StatusCode};
use tower_service::Service;

use super::error::Diagnosis;
use super::socket;
use super::target::{Target, Way};

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// What the gRPC library says before the status of an answer that is not gRPC. It has no other way to tell.
const NOT_GRPC: [&str; 2] = [
    "while receiving response with status: ",
    "mapped from HTTP status code ",
];

/// The HTTP status of an answer that was not gRPC.
pub(super) fn http_status(status: &Status) -> Option<&str> {
    let text = status.message();
    let is_of_library =
        text.starts_with("protocol error: ") || text.starts_with("grpc-status header missing");
    NOT_GRPC
        .iter()
        .find_map(|words| Some(text.split_once(words)?.1))
        .filter(|_| is_of_library)
}

impl Target {
    /// The metrics, if the way is the admin socket and the server records some.
    pub async fn local_metrics(&self) -> Option<String> {
        let Way::Socket(_) = self.way else {
            return None;
        };
        let mut body = self
            .get(socket::METRICS)
            .await
            .filter(|answer| answer.status() == StatusCode::OK)?
            .into_body();
        let read = async {
            let mut page = Vec::new();
            while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
            {
                page.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
            }
            String::from_utf8(page).ok()
        };
        timeout(ANSWER_WITHIN, read).await.ok()?
    }

    /// A sentence if what answers there looks like another port of a server.
    pub(super) async fn wrong_port(&self) -> Option<Diagnosis> {
        let front = self
            .get("/")
            .await
            .filter(|answer| !answer.status().is_server_error())?;
        let kind = front
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|kind| kind.to_str().ok())
            .unwrap_or_default();
        let port = if kind.starts_with("application/json") {
            "the HTTP API"
        } else if front.headers().contains_key(CONTENT_SECURITY_POLICY) {
            "the web interface"
        } else if self.get("/livez").await?.status() == StatusCode::OK {
            "metrics and probes"
        } else {
            return None;
        };
        Some(Diagnosis::WrongPort {
            server: self.to_string(),
            service: port,
        })
    }

    async fn get(&self, path: &'static str) -> Option<Response<Body>> {
        let mut channel = self.channel(Some(ANSWER_WITHIN)).await.ok()?;
        let request = Request::get(path).body(Body::empty()).ok()?;
        poll_fn(|context| channel.poll_ready(context)).await.ok()?;
        channel.call(request).await.ok()
    }
}
