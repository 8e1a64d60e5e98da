//! The routes: `/metrics`, `/livez`, `/readyz`, `/readyz/shards`, `/healthz`, `/version`.
//!
//! `/livez` succeeds as long as the process responds. `/readyz` tells whether the node can serve requests, and
//! `/healthz` is an alias of it. `/readyz/shards` also requires that every shard is available.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Bytes, HttpBody};
use axum::extract::{RawQuery, State};
use axum::http::{HeaderMap, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use tower_service::Service;

use crate::process;
use crate::recorder::Recorder;

/// How often samples are sorted into histograms, whether or not there are scrapes.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// What the routes need from the server.
pub trait Host: Send + Sync + 'static {
    /// Sets the gauges that are only set for a scrape. May block for some milliseconds.
    fn measure(&self);

    /// Whether the server can do its work now.
    fn readiness(&self) -> Pin<Box<dyn Future<Output = Readiness> + Send + '_>>;

    /// Whether each Raft group can be used through this server. Only `/readyz/shards` fails if one cannot.
    fn groups(&self) -> Vec<Check> {
        Vec::new()
    }

    /// The versions that `/version` reports.
    fn version(&self) -> Version;

    /// Authorizes a scrape by its request headers. Probes need no authorization.
    fn admit<'a>(&'a self, _: &'a HeaderMap) -> Admission<'a> {
        Box::pin(async { Ok(()) })
    }
}

/// The future of an authorization. A denial has the HTTP status and the reason.
pub type Admission<'a> =
    Pin<Box<dyn Future<Output = Result<(), (StatusCode, String)>> + Send + 'a>>;

/// Whether a server can do its work, and why not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// All checks, passed or not. The server is ready if none has a problem.
    pub checks: Vec<Check>,
}

/// The result of one readiness check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// What was checked.
    pub name: String,
    /// Why the check failed; `None` if it passed.
    pub problem: Option<String>,
}

/// The versions of the running server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// Mainstay's version.
    pub version: &'static str,
    /// The version of the Temporal server whose API Mainstay implements.
    pub server_version: &'static str,
}

/// The state that all handlers share.
#[derive(Clone)]
struct Ops {
    recorder: Recorder,
    host: Arc<dyn Host>,
}

/// The future of a response to a scrape or a probe.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

/// Returns the handler of scrapes and probes, and records the start of the process. The caller serves the connections,
/// and runs [`keep_up`] beside them.
pub fn answers<B>(
    recorder: Recorder,
    host: Arc<dyn Host>,
) -> impl Fn(Request<B>) -> ResponseFuture + Clone + Send + 'static
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    let version = host.version();
    process::record_start(recorder.style, version.version, version.server_version);

    let router = routes()
        .into_iter()
        .fold(Router::new(), |router, (path, handler)| {
            router.route(path, handler)
        });
    let router = router.with_state(Ops { recorder, host });

    move |request| {
        let response = router.clone().call(request);
        Box::pin(async { response.await.unwrap_or_else(|never| match never {}) })
    }
}

fn routes() -> [(&'static str, MethodRouter<Ops>); 6] {
    [
        ("/metrics", get(metrics)),
        ("/livez", get(|| async { text(StatusCode::OK, "ok\n") })),
        ("/readyz", get(ready)),
        ("/readyz/shards", get(shards_available)),
        ("/healthz", get(ready)),
        ("/version", get(version_of)),
    ]
}

/// The paths of all routes.
#[must_use]
pub fn paths() -> Vec<&'static str> {
    routes().into_iter().map(|(path, _)| path).collect()
}

/// Sorts samples into histograms for as long as the process runs.
pub async fn keep_up(recorder: Recorder) {
    loop {
        tokio::time::sleep(UPKEEP_INTERVAL).await;
        let recorder = recorder.clone();
        // This may take long, so it must not block an async worker thread.
        let _ = tokio::task::spawn_blocking(move || recorder.upkeep()).await;
    }
}

async fn metrics(State(ops): State<Ops>, headers: HeaderMap) -> Response {
    if let Err((status, reason)) = ops.host.admit(&headers).await {
        return text(status, &format!("{reason}\n"));
    }

    match scrape(ops.recorder, ops.host).await {
        Some(body) => ([(header::CONTENT_TYPE, PROMETHEUS)], body).into_response(),
        None => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the metrics could not be rendered\n",
        ),
    }
}

/// Measures and renders the metrics; `None` if that panicked. The caller must have authorized the scrape.
pub async fn scrape(recorder: Recorder, host: Arc<dyn Host>) -> Option<String> {
    let rendered = tokio::task::spawn_blocking(move || {
        host.measure();
        process::measure();
        recorder.render()
    });
    rendered.await.ok()
}

/// The handler of `/readyz` and `/healthz`.
async fn ready(State(ops): State<Ops>, RawQuery(query): RawQuery) -> Response {
    let required = ops.host.readiness().await.checks;
    let is_verbose = is_verbose(query);

    // A verbose response also lists the Raft groups, although they do not decide its status.
    let mut informative = if is_verbose {
        ops.host.groups()
    } else {
        Vec::new()
    };
    informative.retain(|group| required.iter().all(|check| check.name != group.name));
    probe_response(&required, &informative, is_verbose)
}

/// The handler of `/readyz/shards`. A group that is also a readiness check gets one line, which fails if either does.
async fn shards_available(State(ops): State<Ops>, RawQuery(query): RawQuery) -> Response {
    let mut required = ops.host.readiness().await.checks;
    for group in ops.host.groups() {
        match required.iter_mut().find(|check| check.name == group.name) {
            Some(check) => check.problem = check.problem.take().or(group.problem),
            None => required.push(group),
        }
    }
    probe_response(&required, &[], is_verbose(query))
}

/// Whether the query string has the parameter `verbose`, with or without a value.
fn is_verbose(query: Option<String>) -> bool {
    query.is_some_and(|query| {
        query
            .split('&')
            .any(|part| part.split('=').next() == Some("verbose"))
    })
}

/// The response of a probe. Only the `required` checks decide its status.
fn probe_response(required: &[Check], informative: &[Check], is_verbose: bool) -> Response {
    let is_ready = required.iter().all(|check| check.problem.is_none());
    let (status, summary) = if is_ready {
        (StatusCode::OK, "ready\n")
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready\n")
    };

    let body = lines(required, '-', is_verbose) + &lines(informative, '!', is_verbose) + summary;
    text(status, &body)
}

/// A line for each check that has failed, with this sign. If `is_verbose`, also one for each that has passed.
fn lines(checks: &[Check], sign: char, is_verbose: bool) -> String {
    let mut lines = String::new();
    for check in checks {
        match &check.problem {
            None if is_verbose => lines += &format!("[+] {} ok\n", check.name),
            None => {}
            Some(problem) => lines += &format!("[{sign}] {}: {problem}\n", check.name),
        }
    }
    lines
}

async fn version_of(State(ops): State<Ops>) -> Response {
    (
        [(header::CONTENT_TYPE, "application/json")],
        ops.host.version().json(),
    )
        .into_response()
}

impl Version {
    /// The body of the response to `/version`.
    #[must_use]
    pub fn json(&self) -> String {
        let Self {
            version,
            server_version,
        } = self;
        format!(
            "{{\"name\":\"mainstay\",\"version\":\"{version}\",\"serverVersion\":\"{server_version}\"}}\n"
        )
    }
}

/// A plain-text response that must not be cached.
fn text(status: StatusCode, body: &str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, TEXT),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (status, headers, body.to_owned()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wrong_is_told_always_and_the_rest_when_asked() {
        let check = |name: &str, problem: Option<&str>| Check {
            name: name.into(),
            problem: problem.map(Into::into),
        };
        let checks = [check("a", None), check("b", Some("no leader"))];

        assert_eq!(lines(&checks, '-', false), "[-] b: no leader\n");
        assert_eq!(lines(&checks, '-', true), "[+] a ok\n[-] b: no leader\n");

        let status = |required, informative| probe_response(required, informative, true).status();
        assert_eq!(status(&checks, &[]), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status(&[], &checks), StatusCode::OK);
    }
}
