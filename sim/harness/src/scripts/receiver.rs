//! A foreign HTTP server for callbacks and external Nexus endpoints. A script sets its response, and reads what it was sent.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::TokioIo;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_node::RECEIVER;
use mainstay_sim_runtime::{HyperExecutor, SimRuntime};
use serde_json::{Value, json};

use super::{Mistake, number, raw};

/// Their values differ from run to run.
const UNSTEADY_HEADERS: [&str; 3] = ["token", "timeout", "time"];

#[derive(Default)]
struct Receiver {
    response: Response<Bytes>,
    delay: Duration,
    unread: VecDeque<Value>,
}

thread_local! {
    static SERVER: RefCell<Option<Receiver>> = const { RefCell::new(None) };
}

/// `line`: the status, the seconds before it is sent, and the body. The first call starts the server.
pub(super) async fn respond_with(
    line: &str,
    headers: &BTreeMap<String, String>,
) -> Result<(), Mistake> {
    let mut words = line.splitn(3, ' ');
    let [status, seconds, body] = ["", "0", ""].map(|absent| words.next().unwrap_or(absent));
    let status = StatusCode::from_u16(number(status)?).map_err(|error| error.to_string())?;
    let response = headers
        .iter()
        .fold(Response::builder().status(status), |all, (name, value)| {
            all.header(name, value)
        });
    let response = response
        .body(raw::bytes(body))
        .map_err(|error| error.to_string())?;
    let (delay, before) = (Duration::from_secs(number(seconds)?), SERVER.take());
    let is_running = before.is_some();
    SERVER.set(Some(Receiver {
        response,
        delay,
        ..before.unwrap_or_default()
    }));
    if !is_running {
        let mut listener = SimRuntime::bind(RECEIVER)
            .await
            .map_err(|error| error.to_string())?;
        drop(SimRuntime::spawn(async move {
            while let Ok((stream, _)) = SimRuntime::accept(&mut listener).await {
                let service = hyper::service::service_fn(handle);
                drop(SimRuntime::spawn(
                    http2::Builder::new(HyperExecutor)
                        .serve_connection(TokioIo::new(stream), service),
                ));
            }
        }));
    }
    Ok(())
}

async fn handle(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body
        .collect()
        .await
        .map(http_body_util::Collected::to_bytes)
        .unwrap_or_default();
    let headers = head.headers.iter().map(|(name, value)| {
        let is_unsteady = UNSTEADY_HEADERS
            .iter()
            .any(|end| name.as_str().ends_with(end));
        (
            name.to_string(),
            json!(if is_unsteady {
                "*"
            } else {
                value.to_str().unwrap_or_default()
            }),
        )
    });
    let received = json!({"path": head.uri.path(), "headers": Value::from_iter(headers), "body": raw::shown(&body)});
    let (response, delay) = SERVER.with_borrow_mut(|server| {
        let server = server.get_or_insert_default();
        server.unread.push_back(received);
        (server.response.clone(), server.delay)
    });
    SimRuntime::sleep(delay).await;
    Ok(response.map(Full::new))
}

/// The first request since the last call, and as `value` how many there were.
pub(super) fn received() -> Value {
    let mut unread = SERVER
        .with_borrow_mut(|server| server.as_mut().map(|it| std::mem::take(&mut it.unread)))
        .unwrap_or_default();
    let count = unread.len();
    let mut first = unread.pop_front().unwrap_or_else(|| json!({}));
    first["value"] = count.into();
    first
}
