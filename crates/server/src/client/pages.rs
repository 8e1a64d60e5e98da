//! Plain HTTP requests to a server: they fetch the metrics from the admin socket, and recognize a port that the user
//! has mistaken for the gRPC port.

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

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// What tonic's error messages say before the HTTP status of a response that is not gRPC. tonic reports that status in
/// no other way.
const NOT_GRPC: [&str; 2] = [
    "while receiving response with status: ",
    "mapped from HTTP status code ",
];

/// The HTTP status of the response behind `status`, if that response was not gRPC.
pub(super) fn http_status(status: &Status) -> Option<&str> {
    let text = status.message();
    let is_from_tonic =
        text.starts_with("protocol error: ") || text.starts_with("grpc-status header missing");

    NOT_GRPC
        .iter()
        .find_map(|words| Some(text.split_once(words)?.1))
        .filter(|_| is_from_tonic)
}

impl Target {
    /// Fetches the page of metrics. Returns `None` unless the target is an admin socket whose server records metrics.
    pub async fn local_metrics(&self) -> Option<String> {
        let Way::Socket(_) = self.way else {
            return None;
        };

        let mut body = self
            .get(socket::METRICS)
            .await
            .filter(|response| response.status() == StatusCode::OK)?
            .into_body();

        let read = async {
            let mut page = Vec::new();
            while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
            {
                page.extend_from_slice(&frame.ok()?.into_data().unwrap_or_default());
            }
            String::from_utf8(page).ok()
        };
        timeout(RESPONSE_TIMEOUT, read).await.ok()?
    }

    /// Recognizes the server's other ports by their front pages. Returns `None` if the target looks like none of them.
    pub(super) async fn wrong_port(&self) -> Option<Diagnosis> {
        let front_page = self
            .get("/")
            .await
            .filter(|response| !response.status().is_server_error())?;
        let content_type = front_page
            .headers()
            .get(CONTENT_TYPE)
            .and_then(|content_type| content_type.to_str().ok())
            .unwrap_or_default();

        let service = if content_type.starts_with("application/json") {
            "the HTTP API"
        } else if front_page.headers().contains_key(CONTENT_SECURITY_POLICY) {
            "the web interface"
        } else if self.get("/livez").await?.status() == StatusCode::OK {
            "metrics and probes"
        } else {
            return None;
        };

        Some(Diagnosis::WrongPort {
            server: self.to_string(),
            service,
        })
    }

    /// Sends a GET request over a new connection, without credentials.
    async fn get(&self, path: &'static str) -> Option<Response<Body>> {
        let mut channel = self.channel(Some(RESPONSE_TIMEOUT)).await.ok()?;
        let request = Request::get(path).body(Body::empty()).ok()?;
        poll_fn(|context| channel.poll_ready(context)).await.ok()?;
        channel.call(request).await.ok()
    }
}
