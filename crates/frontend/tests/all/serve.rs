//! The frontend over a real socket, in front of a node that does nothing.

#[allow(dead_code, reason = "other tests use more of it")]
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::fake::{Fake, RUN};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper_util::rt::TokioIo;
use mainstay_api::admin::GetClusterStatusRequest;
use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_api::log::command::Op;
use mainstay_api::pb::grpc::health::v1::health_client::HealthClient;
use mainstay_api::pb::grpc::health::v1::{
    HealthCheckRequest, health_check_response::ServingStatus,
};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::{Payload, Payloads, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::namespace::v1::UpdateNamespaceInfo;
use mainstay_api::temporal::operatorservice::v1::operator_service_client::OperatorServiceClient;
use mainstay_api::temporal::operatorservice::v1::{
    AddSearchAttributesRequest, DeleteNamespaceRequest, ListSearchAttributesRequest,
};
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::schedule::v1::{Schedule, ScheduleSpec};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::features;
use mainstay_frontend::{Config, serve};
use mainstay_node::Service;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::{Code, Request};

type Sender = hyper::client::conn::http2::SendRequest<Body>;

/// A connection as tonic's clients want it.
#[derive(Clone)]
struct Connection(Sender);

impl tower_service::Service<http::Request<Body>> for Connection {
    type Response = http::Response<hyper::body::Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let path = request.uri().path().to_string();
        *request.uri_mut() = format!("http://localhost{path}").parse().unwrap();
        Box::pin(self.0.send_request(request))
    }
}

#[derive(Clone)]
struct Spawn;

impl<F> hyper::rt::Executor<F> for Spawn
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    fn execute(&self, task: F) {
        tokio::spawn(task);
    }
}

struct Server {
    node: Fake,
    address: SocketAddr,
    stop: oneshot::Sender<()>,
    ended: tokio::task::JoinHandle<()>,
}

impl Server {
    async fn start() -> Self {
        Self::with(Config::default()).await
    }

    async fn with(config: Config) -> Self {
        let node = Fake::new();
        let listener = TokioRuntime::bind("127.0.0.1:0".parse().unwrap())
            .await
            .unwrap();
        let address = TokioRuntime::local_address(&listener).unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async move {
            let _ = stopped.await;
        };
        let ended = tokio::spawn(serve::<TokioRuntime, _>(
            listener,
            node.clone(),
            config,
            stopped,
        ));
        Self {
            node,
            address,
            stop,
            ended,
        }
    }

    async fn connect(&self) -> Connection {
        let stream = TcpStream::connect(self.address).await.unwrap();
        let (sender, connection) = hyper::client::conn::http2::Builder::new(Spawn)
            .handshake(TokioIo::new(stream))
            .await
            .unwrap();
        tokio::spawn(connection);
        Connection(sender)
    }

    async fn client(&self) -> WorkflowServiceClient<Connection> {
        WorkflowServiceClient::new(self.connect().await)
    }

    async fn until_waiting(&self, count: usize) {
        let begun = Instant::now();
        while self.node.waiting() != count {
            assert!(
                begun.elapsed() < Duration::from_secs(10),
                "{} calls wait, not {count}",
                self.node.waiting()
            );
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

fn start_request() -> StartWorkflowExecutionRequest {
    StartWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_id: "wf".into(),
        workflow_type: Some(WorkflowType { name: "T".into() }),
        task_queue: queue("tq"),
        ..Default::default()
    }
}

fn queue(name: &str) -> Option<TaskQueue> {
    Some(TaskQueue {
        name: name.into(),
        ..TaskQueue::default()
    })
}

fn payload(size: usize) -> Option<Payloads> {
    let payload = Payload {
        data: vec![b'x'; size].into(),
        ..Payload::default()
    };
    Some(Payloads {
        payloads: vec![payload],
    })
}

fn poll(queue_name: &str) -> Request<PollWorkflowTaskQueueRequest> {
    patient(PollWorkflowTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue(queue_name),
        ..PollWorkflowTaskQueueRequest::default()
    })
}

/// A request whose caller waits as long as SDKs do.
fn patient<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(70));
    request
}

#[tokio::test]
async fn a_start_reaches_the_node_complete() {
    let server = Server::start().await;
    let response = server
        .client()
        .await
        .start_workflow_execution(start_request())
        .await
        .unwrap()
        .into_inner();
    assert_eq!((response.run_id.as_str(), response.started), (RUN, true));
    let commands = server.node.commands();
    assert_eq!(
        (
            commands[0].namespace_id.as_str(),
            commands[0].workflow_id.as_str()
        ),
        ("id-default", "wf")
    );
    let Some(Op::StartWorkflow(start)) = &commands[0].op else {
        panic!("{commands:?}")
    };
    assert_eq!(
        start.request.as_ref().unwrap().request_id.len(),
        36,
        "a request id was made"
    );
}

#[tokio::test]
async fn starts_that_wait_undecoded_leave_the_connection_to_others() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let start = |bytes| {
        let mut request = Request::new(StartWorkflowExecutionRequest {
            input: payload(bytes),
            ..start_request()
        });
        request
            .metadata_mut()
            .insert("temporal-namespace", "default".parse().unwrap());
        request
    };
    server.node.set_crowded(true);
    let mut hasty = start(10);
    hasty.set_timeout(Duration::from_secs(1));
    assert_eq!(
        client
            .start_workflow_execution(hasty)
            .await
            .unwrap_err()
            .code(),
        Code::ResourceExhausted
    );
    // Together more than the connection's window.
    let mut calls = Vec::new();
    for number in 1..=1_300 {
        let (mut client, request) = (client.clone(), start(3_800));
        calls.push(tokio::spawn(async move {
            client.start_workflow_execution(request).await
        }));
        if number % 100 == 0 {
            server.until_waiting(number).await;
        }
    }
    assert!(server.node.commands().is_empty());
    client
        .start_workflow_execution(start(100_000))
        .await
        .expect("a large one goes on to the node");
    client
        .start_workflow_execution(start_request())
        .await
        .expect("so does one without the header");
    assert_eq!(server.node.commands().len(), 2);
    server.node.set_crowded(false);
    for call in calls {
        assert!(call.await.unwrap().unwrap().into_inner().started);
    }
}

#[tokio::test]
async fn the_node_is_told_how_long_the_caller_of_a_start_waits() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client
        .start_workflow_execution(start_request())
        .await
        .expect("this one waits for ever");
    let mut hasty = Request::new(start_request());
    hasty.set_timeout(Duration::from_secs(30));
    client
        .start_workflow_execution(hasty)
        .await
        .expect("starts");
    assert_eq!(server.node.timeouts(), [Duration::from_secs(30)]);
}

#[tokio::test]
async fn refusals_carry_their_details() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let unknown = StartWorkflowExecutionRequest {
        namespace: "nope".into(),
        ..start_request()
    };
    let status = client.start_workflow_execution(unknown).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::NotFound, "Namespace nope is not found.")
    );
    assert!(!status.details().is_empty());
    let unnamed = StartWorkflowExecutionRequest {
        workflow_type: None,
        ..start_request()
    };
    let status = client.start_workflow_execution(unnamed).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::InvalidArgument, "WorkflowType is not set on request.")
    );
    let status = client
        .fetch_worker_config(FetchWorkerConfigRequest::default())
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::Unimplemented);
    assert!(status.message().starts_with(
        "method FetchWorkerConfig is not implemented: nor does Temporal serve it. Configure"
    ));
}

/// The first release takes the 30th of February, and cannot read so many digits.
#[tokio::test]
async fn times_are_read_as_the_level_in_force_reads_them() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (level, takes_no_day, reads_digits) in [
        (features::FIRST, true, false),
        (features::NEWEST, false, true),
    ] {
        server.node.be_at_level(level);
        let never = StartWorkflowExecutionRequest {
            cron_schedule: "0 0 30 2 *".into(),
            ..start_request()
        };
        let answer = client.start_workflow_execution(never).await;
        assert_eq!(answer.is_ok(), takes_no_day, "{answer:?}");
        let every = ScheduleSpec {
            cron_string: vec!["@every 1.0000000000000000000000000s".into()],
            ..ScheduleSpec::default()
        };
        let answer = client.create_schedule(CreateScheduleRequest {
            namespace: "default".into(),
            schedule_id: "s".into(),
            request_id: "r".into(),
            schedule: Some(Schedule {
                spec: Some(every),
                ..Schedule::default()
            }),
            ..CreateScheduleRequest::default()
        });
        let refused = answer
            .await
            .unwrap_err()
            .message()
            .contains("invalid duration");
        assert_eq!(!refused, reads_digits);
    }
}

/// Nodes tell each other more in that field. Programs read three numbers in it since the first release.
#[tokio::test]
async fn a_node_is_shown_with_its_release_alone() {
    let server = Server::start().await;
    let mut client = AdminServiceClient::new(server.connect().await);
    let status = client
        .get_cluster_status(GetClusterStatusRequest {})
        .await
        .unwrap()
        .into_inner();
    assert_eq!(status.nodes[0].member.as_ref().unwrap().version, "0.1.1");
}

#[tokio::test]
async fn older_ways_of_versioning_workers_are_off() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let asked = |namespace: &str| GetWorkerVersioningRulesRequest {
        namespace: namespace.into(),
        ..Default::default()
    };
    let status = client
        .get_worker_versioning_rules(asked("default"))
        .await
        .unwrap_err();
    let text = "Worker versioning v0.2 (Rules-based, deprecated) is disabled on this namespace.";
    assert_eq!(
        (status.code(), status.message()),
        (Code::PermissionDenied, text)
    );
    let status = client
        .get_worker_versioning_rules(asked("nope"))
        .await
        .unwrap_err();
    assert_eq!(status.code(), Code::NotFound);
}

#[tokio::test]
async fn messages_over_the_limit_are_refused_as_grpc_go_does() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let large = StartWorkflowExecutionRequest {
        input: payload(4 << 20),
        ..start_request()
    };
    let size = prost::Message::encoded_len(&large);
    let status = client.start_workflow_execution(large).await.unwrap_err();
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert_eq!(
        status.message(),
        format!("grpc: received message larger than max ({size} vs. 4194304)")
    );

    let mut zipped = server
        .client()
        .await
        .send_compressed(CompressionEncoding::Gzip);
    let large = StartWorkflowExecutionRequest {
        input: payload(5 << 20),
        ..start_request()
    };
    let status = zipped.start_workflow_execution(large).await.unwrap_err();
    assert_eq!(
        status.message(),
        "grpc: received message after decompression larger than max 4194304"
    );

    let blob = StartWorkflowExecutionRequest {
        input: payload((2 << 20) + 10),
        ..start_request()
    };
    let status = client.start_workflow_execution(blob).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::InvalidArgument, "Blob data size exceeds limit.")
    );
}

#[tokio::test]
async fn compressed_requests_get_compressed_answers_only_if_that_is_set() {
    for (config, encoding) in [
        (Config::default(), None),
        (
            Config {
                compress_responses: true,
                ..Config::default()
            },
            Some("gzip"),
        ),
    ] {
        let server = Server::with(config).await;
        let client = server.client().await;
        let mut client = client
            .send_compressed(CompressionEncoding::Gzip)
            .accept_compressed(CompressionEncoding::Gzip);
        let response = client
            .get_system_info(GetSystemInfoRequest {})
            .await
            .unwrap();
        assert_eq!(
            response
                .metadata()
                .get("grpc-encoding")
                .map(|it| it.to_str().unwrap()),
            encoding
        );
        assert_eq!(response.into_inner().server_version, "1.33.0");
    }
}

#[tokio::test]
async fn garbage_is_refused_and_the_connection_lives() {
    let server = Server::start().await;
    let mut connection = server.connect().await;
    // A message whose only field claims more bytes than follow; then a frame that ends too early.
    for body in [
        &b"\0\0\0\0\x02\x0a\x09"[..],
        b"\0\0\0\0\x09\x0a",
        b"\x07\0\0\0\0",
    ] {
        let request = http::Request::post(
            "/temporal.api.workflowservice.v1.WorkflowService/StartWorkflowExecution",
        )
        .header("content-type", "application/grpc")
        .body(Body::new(Full::new(Bytes::copy_from_slice(body))))
        .unwrap();
        let response = tower_service::Service::call(&mut connection, request)
            .await
            .unwrap();
        assert_eq!(
            response.headers().get("grpc-status").unwrap(),
            "13",
            "{response:?}"
        );
    }
    let request = http::Request::get("/").body(Body::empty()).unwrap();
    let response = tower_service::Service::call(&mut connection, request)
        .await
        .unwrap();
    assert_eq!(response.status(), 415);
    let text = response.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(text, "This port speaks gRPC only\n");
    let mut client = WorkflowServiceClient::new(connection);
    client
        .get_system_info(GetSystemInfoRequest {})
        .await
        .unwrap();
}

#[tokio::test]
async fn http_1_is_told_so() {
    let server = Server::start().await;
    let mut stream = TcpStream::connect(server.address).await.unwrap();
    stream
        .write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
        .await
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    assert!(
        answer.starts_with("HTTP/1.1 400") && answer.contains("gRPC"),
        "{answer}"
    );
}

#[tokio::test]
async fn a_deadline_ends_the_call_and_frees_the_node() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let query = QueryWorkflowRequest {
        namespace: "default".into(),
        execution: Some(WorkflowExecution {
            workflow_id: "wf".into(),
            run_id: String::new(),
        }),
        query: Some(WorkflowQuery {
            query_type: "q".into(),
            ..WorkflowQuery::default()
        }),
        ..QueryWorkflowRequest::default()
    };
    let mut request = Request::new(query);
    request.set_timeout(Duration::from_millis(100));
    let status = client.query_workflow(request).await.unwrap_err();
    assert_eq!(status.code(), Code::DeadlineExceeded, "{status:?}");
    server.until_waiting(0).await;
}

#[tokio::test]
async fn polls_wait_are_cancelled_with_their_caller_and_refused_without_enough_time() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut hasty = poll("idle");
    hasty.set_timeout(Duration::from_millis(1500));
    let status = client.poll_workflow_task_queue(hasty).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::FailedPrecondition, "Context timeout is too short.")
    );

    let endless = Request::new(poll("idle").into_inner());
    let status = client.poll_workflow_task_queue(endless).await.unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::InvalidArgument, "Context timeout is not set.")
    );

    let mut other = client.clone();
    let waiting = tokio::spawn(async move { other.poll_workflow_task_queue(poll("idle")).await });
    server.until_waiting(1).await;
    waiting.abort();
    server.until_waiting(0).await;

    let mut short = poll("idle");
    short.set_timeout(Duration::from_secs(2));
    let begun = Instant::now();
    let response = client
        .poll_workflow_task_queue(short)
        .await
        .unwrap()
        .into_inner();
    assert!(response.task_token.is_empty());
    assert!(
        begun.elapsed() < Duration::from_millis(1900),
        "the answer comes before the caller's deadline"
    );
}

#[tokio::test]
async fn stopping_answers_polls_empty_and_ends() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let polled = tokio::spawn(async move { client.poll_workflow_task_queue(poll("idle")).await });
    server.until_waiting(1).await;
    let begun = Instant::now();
    server.stop.send(()).unwrap();
    let response = polled.await.unwrap().unwrap().into_inner();
    assert!(response.task_token.is_empty());
    server.ended.await.unwrap();
    assert!(begun.elapsed() < Duration::from_secs(5));
    assert!(
        TcpStream::connect(server.address).await.is_err(),
        "it listens no more"
    );
}

#[tokio::test]
async fn tokens_go_out_and_come_back() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let task = client
        .poll_workflow_task_queue(poll("busy"))
        .await
        .unwrap()
        .into_inner();
    let history = GetWorkflowExecutionHistoryRequest {
        namespace: "default".into(),
        execution: Some(WorkflowExecution {
            workflow_id: "wf".into(),
            run_id: RUN.into(),
        }),
        next_page_token: task.next_page_token,
        ..Default::default()
    };
    let page = client
        .get_workflow_execution_history(history)
        .await
        .unwrap()
        .into_inner();
    assert!(
        page.next_page_token.is_empty(),
        "the position in the poll's token was past the fake's last"
    );

    let complete = |task_token: Bytes| RespondWorkflowTaskCompletedRequest {
        task_token,
        ..Default::default()
    };
    let next = client
        .respond_workflow_task_completed(complete(task.task_token.clone()))
        .await
        .unwrap()
        .into_inner();
    assert!(!next.workflow_task.unwrap().task_token.is_empty());
    let status = client
        .respond_workflow_task_completed(complete(Bytes::new()))
        .await
        .unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::InvalidArgument, "Task token not set on request.")
    );
    let status = client
        .respond_workflow_task_completed(complete("x".into()))
        .await
        .unwrap_err();
    assert_eq!(status.message(), "Error deserializing task token.");

    let register = RegisterNamespaceRequest {
        namespace: "other".into(),
        workflow_execution_retention_period: Some(prost_types::Duration {
            seconds: 86_400,
            nanos: 0,
        }),
        ..Default::default()
    };
    client.register_namespace(register).await.unwrap();
    let foreign = RespondWorkflowTaskCompletedRequest {
        namespace: "other".into(),
        ..complete(task.task_token)
    };
    let status = client
        .respond_workflow_task_completed(foreign)
        .await
        .unwrap_err();
    assert_eq!(
        status.message(),
        "Operation requested with a token from a different namespace."
    );
}

#[tokio::test]
async fn what_a_worker_cannot_store_fails_its_activity() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let request = PollActivityTaskQueueRequest {
        namespace: "default".into(),
        task_queue: queue("tq"),
        ..PollActivityTaskQueueRequest::default()
    };
    let task = client
        .poll_activity_task_queue(patient(request))
        .await
        .unwrap()
        .into_inner();
    let completed = RespondActivityTaskCompletedRequest {
        task_token: task.task_token.clone(),
        result: payload((2 << 20) + 1),
        ..RespondActivityTaskCompletedRequest::default()
    };
    client
        .respond_activity_task_completed(completed)
        .await
        .unwrap();
    let heartbeat = RecordActivityTaskHeartbeatRequest {
        task_token: task.task_token,
        details: payload((2 << 20) + 1),
        ..RecordActivityTaskHeartbeatRequest::default()
    };
    let response = client
        .record_activity_task_heartbeat(heartbeat)
        .await
        .unwrap()
        .into_inner();
    assert!(response.cancel_requested);
    let messages: Vec<String> = server
        .node
        .commands()
        .into_iter()
        .filter_map(failure_message)
        .collect();
    assert_eq!(
        messages,
        [
            "Complete result exceeds size limit.",
            "Heartbeat details exceed size limit."
        ]
    );
}

fn failure_message(command: mainstay_api::log::Command) -> Option<String> {
    match command.op {
        Some(Op::FailActivity(fail)) => fail.failure.map(|failure| failure.message),
        _ => None,
    }
}

#[tokio::test]
async fn old_lists_are_queries() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let request = ListOpenWorkflowExecutionsRequest {
        namespace: "default".into(),
        filters: Some(list_open_workflow_executions_request::Filters::TypeFilter(
            mainstay_api::temporal::filter::v1::WorkflowTypeFilter {
                name: "it's".into(),
            },
        )),
        ..ListOpenWorkflowExecutionsRequest::default()
    };
    client.list_open_workflow_executions(request).await.unwrap();
    assert_eq!(
        server.node.filters(),
        [r"ExecutionStatus = 'Running' AND WorkflowType = 'it\'s'"]
    );
}

#[tokio::test]
async fn operators_add_search_attributes() {
    let server = Server::start().await;
    let mut client = OperatorServiceClient::new(server.connect().await);
    let request = AddSearchAttributesRequest {
        namespace: "default".into(),
        search_attributes: [("Mine".to_string(), 2)].into(),
    };
    client.add_search_attributes(request).await.unwrap();
    let request = ListSearchAttributesRequest {
        namespace: "default".into(),
    };
    let listed = client
        .list_search_attributes(request)
        .await
        .unwrap()
        .into_inner();
    assert_eq!(listed.custom_attributes, [("Mine".to_string(), 2)].into());
    assert_eq!(listed.system_attributes.len(), 33);
}

#[tokio::test]
async fn a_lagging_node_writes_an_update_that_equals_its_stale_record() {
    let server = Server::start().await;
    let record = || NamespaceRecord::clone(&server.node.namespace("default").unwrap());
    let mut client = server.client().await;
    let update_info = Some(UpdateNamespaceInfo {
        description: "mine".into(),
        ..Default::default()
    });
    let request = UpdateNamespaceRequest {
        namespace: "default".into(),
        update_info,
        ..Default::default()
    };
    client.update_namespace(request.clone()).await.unwrap();
    server.node.lag_behind(NamespaceRecord {
        description: "theirs".into(),
        ..record()
    });
    client.update_namespace(request).await.unwrap();
    server.node.catch_up_on_namespaces().await.unwrap();
    assert_eq!(record().description, "mine");
}

#[tokio::test]
async fn a_retried_deletion_spares_a_new_namespace_of_the_same_name() {
    let server = Server::start().await;
    let old = server.node.namespace("default").unwrap();
    let new = NamespaceRecord {
        id: "id-new".into(),
        ..NamespaceRecord::clone(&old)
    };
    server.node.lose_answer_and_register(new.clone());
    let request = DeleteNamespaceRequest {
        namespace: "default".into(),
        ..Default::default()
    };
    let answer = OperatorServiceClient::new(server.connect().await)
        .delete_namespace(request)
        .await
        .unwrap();
    assert_eq!(
        server.node.namespace_by_id(&old.id).unwrap().name,
        answer.into_inner().deleted_namespace
    );
    assert_eq!(*server.node.namespace("default").unwrap(), new);
}

#[tokio::test]
async fn health_knows_the_services() {
    let server = Server::start().await;
    let mut client = HealthClient::new(server.connect().await);
    for service in ["", "temporal.api.workflowservice.v1.WorkflowService"] {
        let request = HealthCheckRequest {
            service: service.into(),
        };
        let response = client.check(request).await.unwrap().into_inner();
        assert_eq!(response.status(), ServingStatus::Serving);
    }
    let status = client
        .check(HealthCheckRequest {
            service: "no".into(),
        })
        .await
        .unwrap_err();
    assert_eq!(
        (status.code(), status.message()),
        (Code::NotFound, "unknown service")
    );
    let mut watch = client
        .watch(HealthCheckRequest::default())
        .await
        .unwrap()
        .into_inner();
    assert_eq!(
        watch.message().await.unwrap().unwrap().status(),
        ServingStatus::Serving
    );
    server.stop.send(()).unwrap();
    assert_eq!(
        watch.message().await.unwrap().unwrap().status(),
        ServingStatus::NotServing
    );
}

#[tokio::test]
async fn a_feature_is_refused_for_good_only_while_the_level_is_not_rising() {
    let server = Server::start().await;
    let mut client = server.client().await;
    server.node.be_at_level(features::FIRST);

    for (agreed_level, expected) in [
        (
            features::FIRST,
            [Code::FailedPrecondition, Code::Unimplemented],
        ),
        (features::NEWEST, [Code::Unavailable; 2]),
    ] {
        server.node.agree_to_level(agreed_level);

        let with_new_setting = RegisterNamespaceRequest {
            namespace: "new".into(),
            workflow_execution_retention_period: Duration::from_hours(72).try_into().ok(),
            data: [("mainstay.lostWorkerTimeout".into(), "30s".into())].into(),
            ..Default::default()
        };
        let registered = client.register_namespace(with_new_setting).await;
        let operation = StartNexusOperationExecutionRequest {
            namespace: "default".into(),
            ..Default::default()
        };
        let operated = client.start_nexus_operation_execution(operation).await;
        let codes = [registered.unwrap_err().code(), operated.unwrap_err().code()];
        assert_eq!(codes, expected);

        // A mistake of the caller stays one.
        let nameless = StartWorkflowExecutionRequest {
            workflow_id: String::new(),
            ..start_request()
        };
        let refused = client.start_workflow_execution(nameless).await;
        assert_eq!(refused.unwrap_err().code(), Code::InvalidArgument);
    }
}
