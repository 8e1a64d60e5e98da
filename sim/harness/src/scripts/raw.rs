//! Requests that no generated client makes: gRPC with any path, headers and bytes, and the HTTP of Nexus.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime::http_client::HttpClient;
use mainstay_sim_node::{NexusClient, http_origin};
use mainstay_sim_runtime::SimRuntime;
use serde_json::{Value, json};
use tonic::body::Body;
use tonic::{Code, Status};

use super::{Mistake, refusal};
use crate::client::Client;
use crate::conventions::seed_of;

/// A stream that is silent for so long is left.
const SILENCE_MAX: Duration = Duration::from_secs(5);
const BODY_SHOWN_MAX: usize = 2_000;

/// A header without a value is left out.
fn request(method: &str, url: &str, headers: &BTreeMap<String, String>) -> http::request::Builder {
    let headers = headers.iter().filter(|(_, value)| !value.is_empty());
    headers.fold(
        http::Request::builder().method(method).uri(url),
        |request, (name, value)| request.header(name, value),
    )
}

/// `%` and two hexadecimal digits are a byte.
pub(super) fn bytes(text: &str) -> Bytes {
    let mut parts = text.split('%');
    let first = parts.next().unwrap_or_default().bytes();
    let escaped = parts.flat_map(|part| {
        let (digits, rest) = part.split_at_checked(2).unwrap_or((part, ""));
        u8::from_str_radix(digits, 16)
            .into_iter()
            .chain(rest.bytes())
    });
    first.chain(escaped).collect()
}

pub(super) fn shown(body: &[u8]) -> String {
    let text = body.escape_ascii().to_string();
    if body.len() > BODY_SHOWN_MAX {
        format!("{} bytes with the digest {}", body.len(), seed_of(&text))
    } else {
        text
    }
}

pub(super) async fn grpc(
    client: &Client,
    path: &str,
    headers: &BTreeMap<String, String>,
    body: &str,
) -> Result<Value, Mistake> {
    let mut all = BTreeMap::from([("content-type".into(), "application/grpc".into())]);
    all.extend(headers.clone());
    let request = request("POST", &format!("http://mainstay{path}"), &all)
        .body(Body::new(Full::new(bytes(body))));
    let response = client
        .send_http(request.map_err(|error| error.to_string())?)
        .await;
    let (head, mut body) = response.map_err(|status| status.to_string())?.into_parts();
    let (mut status, mut received) = (Status::from_header_map(&head.headers), Vec::new());
    while let Ok(Some(Ok(frame))) = SimRuntime::timeout(SILENCE_MAX, body.frame()).await {
        received.extend(frame.data_ref().into_iter().flatten());
        status = frame
            .trailers_ref()
            .and_then(Status::from_header_map)
            .or(status);
    }
    let encoding = head
        .headers
        .get("grpc-encoding")
        .and_then(|it| it.to_str().ok());
    Ok(match status {
        Some(status) if status.code() != Code::Ok => refusal(&status),
        _ => {
            json!({"status": head.status.as_u16(), "is_open": status.is_none(), "encoding": encoding, "body": shown(&received)})
        }
    })
}

/// `target`: the path and the body. It goes to the first node.
pub(super) async fn nexus(
    method: &str,
    headers: &BTreeMap<String, String>,
    target: &str,
) -> Result<Value, Mistake> {
    let (path, body) = target.split_once(' ').unwrap_or((target, ""));
    let request = request(method, &(http_origin(&(1..=1)) + path), headers).body(bytes(body));
    let response = NexusClient
        .send(request.map_err(|error| error.to_string())?, usize::MAX)
        .await;
    let (head, body) = response.map_err(|error| format!("{error:?}"))?.into_parts();
    let headers = head
        .headers
        .iter()
        .filter(|(name, _)| *name != "date")
        .map(|(name, value)| format!("{name}: {value:?}"));
    Ok(
        json!({"status": head.status.as_u16(), "headers": Vec::from_iter(headers), "body": shown(&body)}),
    )
}
