//! The routes: `/metrics`, `/livez`, `/readyz`, `/readyz/shards`, `/healthz`, `/version`.
//!
//! `/livez` says ok as long as the process answers; `/readyz` says whether the node can do its work. `/healthz` is an older name of it.
//! `/readyz/shards` also demands that every shard is available.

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

/// How often samples are sorted into histograms, also if nobody scrapes.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);
const TEXT: &str = "text/plain; charset=utf-8";
const PROMETHEUS: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The node behind the routes, as far as they need it.
pub trait Host: Send + Sync + 'static {
    /// Sets the gauges that are only set for a scrape. May block for some milliseconds.
    fn measure(&self);

    /// Whether the server can do its work now.
    fn readiness(&self) -> Pin<Box<dyn Future<Output = Readiness> + Send + '_>>;

    /// Whether each Raft group can be used through this server. That has no part in its readiness.
    fn groups(&self) -> Vec<Check> {
        Vec::new()
    }

    /// What runs.
    fn version(&self) -> Version;

    /// Whether whoever sent these headers may see the metrics. Probes are for everybody.
    fn admit<'a>(&'a self, _: &'a HeaderMap) -> Admission<'a> {
        Box::pin(async { Ok(()) })
    }
}

/// Nothing, or a refusal with its reason, on its way.
pub type Admission<'a> =
    Pin<Box<dyn Future<Output = Result<(), (StatusCode, String)>> + Send + 'a>>;

/// Whether a server can do its work, and why not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// Everything that was checked.
    pub checks: Vec<Check>,
}

/// One thing that was checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// What.
    pub name: String,
    /// What is wrong with it; none if nothing is.
    pub problem: Option<String>,
}

/// What runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// Mainstay's own.
    pub version: &'static str,
    /// Of the Temporal server whose API it speaks.
    pub server_version: &'static str,
}

#[derive(Clone)]
struct Ops {
    recorder: Recorder,
    host: Arc<dyn Host>,
}

/// An answer on its way.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Response> + Send>>;

/// The function that answers scrapes and probes; the caller serves the connections, and runs [`keep_up`] beside it.
pub fn answers<B>(
    recorder: Recorder,
    host: Arc<dyn Host>,
) -> impl Fn(Request<B>) -> ResponseFuture + Clone + Send + 'static
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    let version = host.version();
    process::started(version.version, version.server_version);
    let router = routes()
        .into_iter()
        .fold(Router::new(), |router, (path, answer)| {
            router.route(path, answer)
        });
    let router = router.with_state(Ops { recorder, host });
    move |request| {
        let answered = router.clone().call(request);
        Box::pin(async { answered.await.unwrap_or_else(|never| match never {}) })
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
        tokio::time::sleep(UPKEEP_EVERY).await;
        let recorder = recorder.clone();
        // Not on an async worker, since it may take long.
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

/// The metrics as they are now, for a caller who may see them; none if measuring panicked.
pub async fn scrape(recorder: Recorder, host: Arc<dyn Host>) -> Option<String> {
    let rendered = tokio::task::spawn_blocking(move || {
        host.measure();
        process::measure();
        recorder.render()
    });
    rendered.await.ok()
}

async fn ready(State(ops): State<Ops>, RawQuery(query): RawQuery) -> Response {
    let required = ops.host.readiness().await.checks;
    let is_verbose = is_verbose(query);

    // Whoever asks for the details is also told of the shards.
    let mut informative = if is_verbose {
        ops.host.groups()
    } else {
        Vec::new()
    };
    informative.retain(|group| required.iter().all(|check| check.name != group.name));
    verdict(&required, &informative, is_verbose)
}

async fn shards_available(State(ops): State<Ops>, RawQuery(query): RawQuery) -> Response {
    let mut required = ops.host.readiness().await.checks;
    for group in ops.host.groups() {
        match required.iter_mut().find(|check| check.name == group.name) {
            Some(check) => check.problem = check.problem.take().or(group.problem),
            None => required.push(group),
        }
    }
    verdict(&required, &[], is_verbose(query))
}

fn is_verbose(query: Option<String>) -> bool {
    query.is_some_and(|query| {
        query
            .split('&')
            .any(|part| part.split('=').next() == Some("verbose"))
    })
}

/// The response of a probe. Only the `required` checks decide its status.
fn verdict(required: &[Check], informative: &[Check], is_verbose: bool) -> Response {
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
    /// What `/version` answers.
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

        let status = |required, informative| verdict(required, informative, true).status();
        assert_eq!(status(&checks, &[]), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(status(&[], &checks), StatusCode::OK);
    }
}
