//! The target of the tenant's notices: an HTTP server or a Nexus handler. It checks each notice as it arrives.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::TokioIo;
use mainstay_api::close_rules::{TASK_QUEUE, URL};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::nexus::v1::start_operation_response::{self, Variant as Started};
use mainstay_api::temporal::nexus::v1::{self as nexus, StartOperationResponse};
use mainstay_api::temporal::notificationservice::v1::OnCompleteRequest;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_nexus::failure::{NOT_FOUND, handler_error};
use mainstay_nexus::notice_secret::Secrets;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_node::{NOTICE_HOST, NOTICE_RECEIVER};
use mainstay_sim_runtime::{HyperExecutor, SimRuntime, draw, trace};
use prost::Message;
use serde_json::Value;

use super::NAMESPACE;
use super::closes::{Ending, REFUSED};
use crate::client::namespace::{Namespace, named_queue, once, succeed};
use crate::fault::recent;
use crate::violation::{Invariant, ensure};

/// The task queue of the handler.
const QUEUE: &str = "notices";

/// How notices travel.
#[derive(Clone, Copy)]
pub(super) enum Transport {
    Http,
    Handler,
}

/// What the target does with a notice.
enum Verdict {
    Accept,
    /// It fails in a way that would be final for a callback, and must not be for a notice.
    Fail,
    Refuse,
}

/// What the target expects, and what it has got.
pub(super) struct Inbox {
    /// The statuses that get a notice, separated by commas.
    wanted: &'static str,
    secret: String,
    /// Until this time of the run it accepts nothing.
    back_at: Duration,
    /// The first JSON of each notice, by its id.
    received: Mutex<BTreeMap<String, Value>>,
    /// The ids of the runs whose notices it has accepted or refused.
    heard_of: Mutex<BTreeSet<String>>,
}

impl Inbox {
    pub(super) fn new(wanted: &'static str, secret: String, back_at: Duration) -> Self {
        Self {
            wanted,
            secret,
            back_at,
            received: Mutex::default(),
            heard_of: Mutex::default(),
        }
    }

    pub(super) fn wants(&self, status: &str) -> bool {
        self.wanted.split(',').any(|wanted| wanted == status)
    }

    pub(super) fn has_heard_of(&self, run: &WorkflowExecution) -> bool {
        lock(&self.heard_of).contains(&run.run_id)
    }

    /// Checks the JSON of a notice, and decides on it. `id` is what its transport calls it.
    fn receive(&self, id: &str, json: &[u8]) -> Verdict {
        let notice: Value = serde_json::from_slice(json).unwrap_or_default();
        let text = |key: &str| notice[key].as_str().unwrap_or_default();
        let ending = Ending::of(text("workflowId"), text("workflowType"));

        let is_due = text("namespace") == NAMESPACE && self.wants(text("status"));
        let is_true = ending.map(Ending::status) == Some(text("status"))
            && text("nextRunId").is_empty() != (ending == Some(Ending::Continue));
        let has_its_id = text("id") == id && id.starts_with(text("runId"));
        let first = lock(&self.received)
            .entry(id.to_owned())
            .or_insert_with(|| notice.clone())
            .clone();
        // A standby that has lost the close of a run times it out again, later.
        let is_repetition =
            first == notice || recent::any_since(Duration::ZERO, |fault| fault == "restore");
        ensure(
            is_due && is_true && has_its_id && is_repetition,
            Invariant::NoticesAreTrue,
            || {
                format!(
                    "notices are for {}, and {id} is {notice}; at first it was {first}",
                    self.wanted
                )
            },
        );

        if trace::now() < self.back_at {
            return Verdict::Fail;
        }
        lock(&self.heard_of).insert(text("runId").to_owned());

        let is_refused = text("workflowId").ends_with(REFUSED);
        if is_refused {
            Verdict::Refuse
        } else {
            Verdict::Accept
        }
    }
}

impl Transport {
    /// The entry of the namespace's data that names this target.
    pub(super) fn rule(self) -> (String, String) {
        match self {
            Self::Http => (URL.into(), format!("http://{NOTICE_HOST}/closed")),
            Self::Handler => (TASK_QUEUE.into(), QUEUE.into()),
        }
    }

    /// Plays the target. While it is away it fails each notice, or is not there at all. Never returns.
    pub(super) async fn serve(self, namespace: &Namespace, inbox: &Arc<Inbox>) {
        if draw(0..2) == 0 {
            SimRuntime::sleep(inbox.back_at.saturating_sub(trace::now())).await;
        }

        match self {
            Self::Http => serve_http(inbox).await,
            Self::Handler => handle_tasks(namespace, inbox).await,
        }
    }
}

async fn serve_http(inbox: &Arc<Inbox>) {
    let mut listener = SimRuntime::bind(NOTICE_RECEIVER)
        .await
        .expect("the port is free");
    loop {
        let Ok((stream, _)) = SimRuntime::accept(&mut listener).await else {
            continue;
        };

        let inbox = Arc::clone(inbox);
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            respond(Arc::clone(&inbox), request)
        });
        drop(SimRuntime::spawn(
            http2::Builder::new(HyperExecutor).serve_connection(TokioIo::new(stream), service),
        ));
    }
}

async fn respond(
    inbox: Arc<Inbox>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let mut response = Response::new(Full::default());
    let Ok(body) = body.collect().await else {
        // The sender has died.
        *response.status_mut() = StatusCode::BAD_REQUEST;
        return Ok(response);
    };
    let body = body.to_bytes();

    let header = |name: &str| {
        let value = head.headers.get(name).and_then(|value| value.to_str().ok());
        value.unwrap_or_default().to_owned()
    };
    let id = header("webhook-id");
    let sent_s: i64 = header("webhook-timestamp").parse().unwrap_or_default();
    let signature = Secrets::parse(&inbox.secret).map(|secrets| secrets.sign(&id, sent_s, &body));
    ensure(
        signature == Some(header("webhook-signature")),
        Invariant::NoticesAreTrue,
        || format!("notice {id} is not signed with its namespace's secret"),
    );

    *response.status_mut() = match inbox.receive(&id, &body) {
        Verdict::Accept => StatusCode::NO_CONTENT,
        Verdict::Fail => StatusCode::NOT_FOUND,
        Verdict::Refuse => StatusCode::GONE,
    };
    Ok(response)
}

async fn handle_tasks(namespace: &Namespace, inbox: &Inbox) {
    let poll = api::PollNexusTaskQueueRequest {
        namespace: namespace.name.into(),
        task_queue: named_queue(QUEUE),
        ..Default::default()
    };
    loop {
        let task = succeed!(namespace, stub.poll_nexus_task_queue, poll.clone());
        let variant = task.request.and_then(|request| request.variant);
        let Some(nexus::request::Variant::StartOperation(start)) = variant else {
            continue;
        };

        let input = OnCompleteRequest::decode(start.payload.unwrap_or_default().data);
        let context = input.unwrap_or_default().source_context.unwrap_or_default();
        let started = match inbox.receive(&start.request_id, &context.data) {
            Verdict::Accept => Started::SyncSuccess(start_operation_response::Sync::default()),
            Verdict::Refuse => Started::Failure(Failure {
                message: "refused".into(),
                ..Failure::default()
            }),
            Verdict::Fail => {
                let request = api::RespondNexusTaskFailedRequest {
                    namespace: namespace.name.into(),
                    task_token: task.task_token,
                    failure: Some(handler_error(NOT_FOUND, "no such service")),
                    ..Default::default()
                };
                let _late = once!(namespace, stub.respond_nexus_task_failed, request);
                continue;
            }
        };

        let response = nexus::response::Variant::StartOperation(StartOperationResponse {
            variant: Some(started),
        });
        let request = api::RespondNexusTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token: task.task_token,
            response: Some(nexus::Response {
                variant: Some(response),
            }),
            ..Default::default()
        };
        let _late = once!(namespace, stub.respond_nexus_task_completed, request);
    }
}
