//! A client that repeats its calls until the server answers. Calls that must not take effect twice have a request id.
//! An answer that no server should give, such as INTERNAL, ends the run as a failure.

pub(crate) mod balancer;
mod channel;
pub(crate) mod credentials;
pub(crate) mod depart;
mod errors;
pub(crate) mod faulty_source;
pub(crate) mod migrate;
pub(crate) mod namespace;
pub(crate) mod tally;
pub(crate) mod temporal;

use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use mainstay_api::RawHistory;
use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_api::grpc::{BytesCodec, Frame};
use mainstay_api::pb::grpc::health::v1::health_client::HealthClient;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::operatorservice::v1::operator_service_client::OperatorServiceClient;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use prost::Message;
use prost_reflect::{DynamicMessage, MethodDescriptor};
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Request, Response, Status};

use channel::Channel;

pub(crate) use credentials::Bearer;
pub use errors::passing;
pub(crate) use errors::{expect_full_runs, is_calm_since};

/// The namespace of all scenarios.
pub const NAMESPACE: &str = "default";
/// The task queue of all scenarios.
pub const TASK_QUEUE: &str = "simulated";
/// The only workflow type.
pub const WORKFLOW_TYPE: &str = "planned";

/// Of ordinary calls.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Of polls: longer than the server lets them wait.
pub const POLL_TIMEOUT: Duration = Duration::from_secs(70);

/// The generated client over the simulated network.
pub type Stub = WorkflowServiceClient<Channel>;

/// A client of one frontend.
#[derive(Clone)]
pub struct Client {
    /// For calls of which each answer matters.
    pub stub: Stub,
    /// For what operators ask, over the same connection.
    pub admin: AdminServiceClient<Channel>,
    /// For load balancers' questions, over the same connection.
    pub health: HealthClient<Channel>,
    /// For search attributes and the deletion of namespaces, over the same connection.
    pub operator: OperatorServiceClient<Channel>,
    raw: Grpc<Channel>,
    channel: Channel,
    /// Its name in the server's eyes.
    pub identity: String,
}

/// The task queue of all scenarios, as messages name it.
#[must_use]
pub fn task_queue() -> Option<TaskQueue> {
    Some(TaskQueue {
        name: TASK_QUEUE.into(),
        ..TaskQueue::default()
    })
}

/// Events of a history.
///
/// # Panics
/// If one does not decode: no server may send that.
#[must_use]
pub fn decode(history: Option<&RawHistory>) -> Vec<HistoryEvent> {
    let events = history
        .map(|history| history.events.as_slice())
        .unwrap_or_default();
    events
        .iter()
        .map(|event| HistoryEvent::decode(event.clone()).expect("an event decodes"))
        .collect()
}

/// One call with a deadline on both sides.
///
/// # Errors
/// What the server said, or UNAVAILABLE for what happened on the way.
pub async fn call<Q, A, F>(
    deadline: Duration,
    message: Q,
    send: impl FnOnce(Request<Q>) -> F,
) -> Result<A, Status>
where
    F: Future<Output = Result<Response<A>, Status>> + Send,
{
    let mut request = Request::new(message);
    request.set_timeout(deadline);
    // The server answers first; if it cannot, nobody waits for ever.
    match SimRuntime::timeout(deadline + Duration::from_secs(1), send(request)).await {
        Ok(answer) => answer.map(Response::into_inner),
        Err(_) => Err(Status::unavailable("no answer")),
    }
}

/// Waits a random time, so that clients which failed together do not retry together.
pub async fn pause_before_retry() {
    let pause = mainstay_sim_runtime::jitter(20..400);
    SimRuntime::sleep(Duration::from_millis(pause)).await;
}

/// Repeats a call until the answer stands.
macro_rules! insist {
    ($stub:expr, $deadline:expr, $method:ident, $message:expr) => {{
        let message = $message;
        let mut tries = 0;
        loop {
            let mut stub = $stub.clone();
            let asked = $crate::client::call($deadline, message.clone(), |request| async move {
                stub.$method(request).await
            });
            match asked.await {
                Err(status) if $crate::client::passing(stringify!($method), &status) => {
                    tries += 1;
                    if tries % 10 == 0 {
                        let method = stringify!($method);
                        ::mainstay_sim_runtime::trace::event(format!(
                            "{method} was refused {tries} times: {status:?}"
                        ));
                    }
                    $crate::client::pause_before_retry().await;
                }
                answer => break answer,
            }
        }
    }};
}
pub(crate) use insist;

impl Client {
    /// A client with a connection of its own, to this node first.
    ///
    /// # Panics
    /// Never: the origin is a valid one.
    #[must_use]
    pub fn new(addresses: &[SocketAddr], first: usize, identity: &str) -> Self {
        Self::of(Bearer::Operator, addresses, first, identity)
    }

    /// The same with the key of somebody else, if there are keys in this run.
    ///
    /// # Panics
    /// Never, as above.
    #[must_use]
    pub(crate) fn of(
        bearer: Bearer,
        addresses: &[SocketAddr],
        first: usize,
        identity: &str,
    ) -> Self {
        let origin: Uri = "http://mainstay".parse().expect("a valid origin");
        let channel = Channel::new(bearer, addresses, first);
        let admin = AdminServiceClient::with_origin(channel.clone(), origin.clone());
        let health = HealthClient::with_origin(channel.clone(), origin.clone());
        let operator = OperatorServiceClient::with_origin(channel.clone(), origin.clone());
        let raw = Grpc::with_origin(channel.clone(), origin.clone());
        Self {
            raw,
            stub: Stub::with_origin(channel.clone(), origin),
            channel,
            admin,
            health,
            operator,
            identity: identity.into(),
        }
    }

    /// The same connection, on which [`Self::send`] compresses.
    pub(crate) fn with_gzip(&self) -> Self {
        Self {
            raw: self.raw.clone().send_compressed(Gzip),
            ..self.clone()
        }
    }

    /// Sends an encoded request, which may be denied.
    pub(crate) async fn send(
        &self,
        path: &str,
        mut request: Request<Frame>,
    ) -> Result<Response<Bytes>, Status> {
        request.extensions_mut().insert(credentials::MayBeDenied);
        let mut grpc = self.raw.clone().max_decoding_message_size(usize::MAX);
        grpc.unary(request, path.parse().expect("a valid path"), BytesCodec)
            .await
    }

    /// The same with the usual deadline.
    pub(crate) async fn send_encoded(&self, path: &str, request: &[u8]) -> Result<Bytes, Status> {
        call(CALL_TIMEOUT, Frame::of_encoded(request), |request| {
            self.send(path, request)
        })
        .await
    }

    /// Sends any request, which may be denied.
    pub(crate) async fn send_http(
        &self,
        mut request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Status> {
        request.extensions_mut().insert(credentials::MayBeDenied);
        self.channel.clone().send(request).await
    }

    /// One call of any method.
    pub(crate) async fn call_encoded(
        &self,
        method: &MethodDescriptor,
        request: &[u8],
        deadline: Duration,
    ) -> Result<DynamicMessage, Status> {
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let response = call(deadline, Frame::of_encoded(request), |request| {
            self.send(&path, request)
        })
        .await?;
        Ok(DynamicMessage::decode(method.output(), response).expect("a response decodes"))
    }

    /// A run's whole history, encoded, in pages of a drawn size.
    ///
    /// # Errors
    /// What the server refused it with.
    pub async fn history(&self, execution: &WorkflowExecution) -> Result<Vec<Bytes>, Status> {
        let mut events = Vec::new();
        let mut token = Bytes::new();
        let page = draw(1..100) as i32;
        loop {
            let request = api::GetWorkflowExecutionHistoryRequest {
                namespace: NAMESPACE.into(),
                execution: Some(execution.clone()),
                maximum_page_size: page,
                next_page_token: token,
                ..Default::default()
            };
            let answer = insist!(
                self.stub,
                CALL_TIMEOUT,
                get_workflow_execution_history,
                request.clone()
            )?;
            events.extend(answer.history.unwrap_or_default().events);
            token = answer.next_page_token;
            if token.is_empty() {
                return Ok(events);
            }
        }
    }

    /// How many executions match a filter.
    ///
    /// # Errors
    /// What the server refused it with.
    pub async fn count(&self, query: &str) -> Result<i64, Status> {
        let request = api::CountWorkflowExecutionsRequest {
            namespace: NAMESPACE.into(),
            query: query.into(),
        };
        Ok(insist!(
            self.stub,
            CALL_TIMEOUT,
            count_workflow_executions,
            request.clone()
        )?
        .count)
    }

    /// The executions that match a filter, in pages of a drawn size.
    ///
    /// # Errors
    /// What the server refused it with.
    pub async fn list(&self, query: &str) -> Result<Vec<WorkflowExecutionInfo>, Status> {
        let (mut listed, mut token) = (Vec::new(), Bytes::new());
        loop {
            let request = api::ListWorkflowExecutionsRequest {
                namespace: NAMESPACE.into(),
                query: query.into(),
                page_size: draw(1..50) as i32,
                next_page_token: token,
            };
            let answer = insist!(
                self.stub,
                CALL_TIMEOUT,
                list_workflow_executions,
                request.clone()
            )?;
            listed.extend(answer.executions);
            token = answer.next_page_token;
            if token.is_empty() {
                return Ok(listed);
            }
        }
    }
}
