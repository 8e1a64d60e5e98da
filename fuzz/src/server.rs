//! A whole server on stores in memory, the calls that give a request something to act on, and the checks of what it has logged.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use http::Request;
use http_body_util::{BodyExt, Full};
use mainstay_api::temporal::command::v1::{
    Command, ScheduleActivityTaskCommandAttributes, command::Attributes,
};
use mainstay_api::temporal::common::v1::{ActivityType, WorkflowType};
use mainstay_api::temporal::enums::v1::{CommandType, WorkflowIdConflictPolicy};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_frontend::Router;
use mainstay_node::{Config, DiscardLog, Node, Stores};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage::{MemoryLog, MemoryState};
use prost::Message;
use prost_reflect::MessageDescriptor;
use tokio::runtime::Runtime;
use tonic::body::Body;
use tonic::{Code, Status};

use crate::boundary::NAME;

/// A call that waits for more than this is given up, as its client would.
const DEADLINE: &str = "30m";
/// The same for calls that must be answered. Polls are refused with less than two seconds.
const PATIENT: &str = "20S";
/// A server that does not answer in this time counts as hanging.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
const SERVICE: &str = "/temporal.api.workflowservice.v1.WorkflowService/";

/// What routes calls to the services.
pub type Routes = Router<TokioRuntime, Node<TokioRuntime>>;

/// A server with one shard.
pub struct Server {
    /// What it runs on.
    pub runtime: Runtime,
    /// Its node.
    pub node: Node<TokioRuntime>,
    /// Its stores.
    pub stores: Stores,
    pub(crate) router: Routes,
    discards: DiscardLog,
}

impl Server {
    /// A new one.
    ///
    /// # Errors
    /// Why it does not start.
    pub fn start() -> Result<Self, String> {
        Self::on(Stores {
            log: Arc::new(MemoryLog::default()),
            state: Arc::new(MemoryState::default()),
        })
    }

    /// One on these stores.
    ///
    /// # Errors
    /// Why it does not start.
    pub fn on(stores: Stores) -> Result<Self, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|e| e.to_string())?;
        // The whole log is kept, for `restart`.
        let config = Config {
            cluster_id: "fuzz".into(),
            shards: 1,
            keep_entries: u64::from(u32::MAX),
            ..Config::default()
        };
        let discards = config.discards.clone();
        let node = runtime
            .block_on(mainstay_node_tokio::start(config, stores.clone()))
            .map_err(|error| error.to_string())?;
        let settings = mainstay_frontend::Config {
            poll_timeout: Duration::from_millis(20),
            history_timeout: Duration::from_millis(20),
            update_timeout: Duration::from_millis(20),
            query_timeout: Duration::from_millis(20),
            workflow_pause: true.into(),
            ..mainstay_frontend::Config::default()
        };
        let router = Router::new(node.clone(), settings);
        Ok(Self {
            runtime,
            node,
            stores,
            router,
            discards,
        })
    }

    /// Starts again as after a crash that lost the whole state: every entry of the log is read and applied again.
    ///
    /// # Errors
    /// If an entry fails, now or before.
    pub fn restart(self) -> Result<Self, String> {
        self.check_entries()?;
        let log = Arc::clone(&self.stores.log);
        drop(self);
        let again = Self::on(Stores {
            log,
            state: Arc::new(MemoryState::default()),
        })?;
        again.check_entries().map(|()| again)
    }

    /// A server survives an entry that fails, so it must be asked.
    ///
    /// # Errors
    /// Why one was discarded.
    pub fn check_entries(&self) -> Result<(), String> {
        self.discards
            .reasons()
            .first()
            .map_or(Ok(()), |(reason, _)| {
                Err(format!("an entry was discarded: {reason}"))
            })
    }

    /// Makes a call, and returns its status and its response. `is_patient`: the call is not cut short.
    ///
    /// # Errors
    /// If the answer tells of a fault in the server, or there is none.
    pub fn call(
        &self,
        path: &str,
        request: &[u8],
        is_patient: bool,
    ) -> Result<(Status, Bytes), String> {
        let mut framed = vec![0];
        framed.put_u32(request.len() as u32);
        framed.extend_from_slice(request);
        let request = Request::post(path)
            .header("content-type", "application/grpc")
            .header(
                "grpc-timeout",
                if is_patient && !path.ends_with("/QueryWorkflow") {
                    PATIENT
                } else {
                    DEADLINE
                },
            )
            .body(Body::new(Full::new(Bytes::from(framed))))
            .map_err(|error| error.to_string())?;
        let work = async {
            let answer = self.router.handle(request).await;
            let head = Status::from_header_map(answer.headers());
            let body = answer
                .into_body()
                .collect()
                .await
                .map_err(|status| status.to_string())?;
            let status = head
                .or(body.trailers().and_then(Status::from_header_map))
                .unwrap_or_else(|| Status::ok(""));
            let framed = body.to_bytes();
            Ok::<_, String>((status, framed.slice(framed.len().min(5)..)))
        };
        let answered = self
            .runtime
            .block_on(async { tokio::time::timeout(ANSWERS_WITHIN, work).await });
        let (status, response) =
            answered.unwrap_or_else(|_| Err(format!("{path} is not answered")))?;
        let unreadable = status
            .message()
            .starts_with("grpc: error unmarshalling request");
        let is_too_deep = status.message().contains("recursion limit");
        if matches!(
            status.code(),
            Code::Internal | Code::Unknown | Code::DataLoss
        ) && (!unreadable || is_too_deep)
        {
            return Err(format!(
                "{path} answers {:?}: {}",
                status.code(),
                status.message()
            ));
        }
        Ok((status, response))
    }

    /// Calls a method of the workflow service. The response is empty if it is refused.
    ///
    /// # Errors
    /// As [`Server::call`], and if a client could not decode the response.
    pub fn ask<A: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<A, String> {
        let (_, response) = self.call(
            &format!("{SERVICE}{method}"),
            &request.encode_to_vec(),
            true,
        )?;
        A::decode(response)
            .map_err(|error| format!("the response of {method} cannot be read: {error}"))
    }

    /// Starts a workflow, and takes it to where a request of this type can act on it. Returns the request's field with the task token.
    ///
    /// # Errors
    /// As [`Server::ask`].
    pub fn prepare(&self, request: &MessageDescriptor, request_id: u64) -> Result<Vec<u8>, String> {
        let (namespace, name) = ("default".to_owned(), NAME.to_owned());
        let task_queue = Some(TaskQueue {
            name: format!("q{request_id}"),
            ..TaskQueue::default()
        });
        let start = api::StartWorkflowExecutionRequest {
            namespace: namespace.clone(),
            workflow_id: name.clone(),
            workflow_type: Some(WorkflowType { name: name.clone() }),
            task_queue: task_queue.clone(),
            request_id: request_id.to_string(),
            workflow_id_conflict_policy: WorkflowIdConflictPolicy::TerminateExisting as i32,
            ..Default::default()
        };
        if request.name().starts_with("StartWorkflow") {
            let execution = mainstay_api::temporal::common::v1::WorkflowExecution {
                workflow_id: name,
                run_id: String::new(),
            };
            let end = api::DeleteWorkflowExecutionRequest {
                namespace,
                workflow_execution: Some(execution),
            };
            return self
                .ask("DeleteWorkflowExecution", &end)
                .map(|()| Vec::new());
        }
        self.ask::<()>("StartWorkflowExecution", &start)?;
        let poll = api::PollWorkflowTaskQueueRequest {
            namespace: namespace.clone(),
            task_queue: task_queue.clone(),
            ..Default::default()
        };
        let mut task_token = self
            .ask::<api::PollWorkflowTaskQueueResponse>("PollWorkflowTaskQueue", &poll)?
            .task_token;
        if request.name().contains("Activity") {
            let schedule = ScheduleActivityTaskCommandAttributes {
                activity_id: name.clone(),
                activity_type: Some(ActivityType { name }),
                task_queue: task_queue.clone(),
                start_to_close_timeout: Some(
                    Duration::from_secs(600).try_into().unwrap_or_default(),
                ),
                ..Default::default()
            };
            let attributes = Some(Attributes::ScheduleActivityTaskCommandAttributes(schedule));
            let commands = vec![Command {
                command_type: CommandType::ScheduleActivityTask as i32,
                attributes,
                ..Default::default()
            }];
            let done = api::RespondWorkflowTaskCompletedRequest {
                namespace: namespace.clone(),
                task_token,
                commands,
                ..Default::default()
            };
            self.ask::<()>("RespondWorkflowTaskCompleted", &done)?;
            let poll = api::PollActivityTaskQueueRequest {
                namespace,
                task_queue,
                ..Default::default()
            };
            task_token = self
                .ask::<api::PollActivityTaskQueueResponse>("PollActivityTaskQueue", &poll)?
                .task_token;
        }
        let mut field = Vec::new();
        if let Some(token) = request.get_field_by_name("task_token") {
            prost::encoding::bytes::encode(token.number(), &task_token, &mut field);
        }
        Ok(field)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.runtime.block_on(self.node.stop());
    }
}
