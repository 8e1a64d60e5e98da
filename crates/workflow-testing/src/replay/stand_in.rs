//! Stands in for a server towards a worker: its polls for workflow tasks get probes, and no poll gets real work.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use mainstay_api::RawHistory;
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::common::v1::Payloads;
use mainstay_api::temporal::enums::v1::{QueryResultType, TaskQueueKind, WorkerVersioningMode};
use mainstay_api::temporal::failure::v1::{Failure, failure::FailureInfo};
use mainstay_api::temporal::sdk::v1::WorkflowTaskCompletedMetadata;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_base::Backoff;
use mainstay_base::sync::lock;
use mainstay_frontend::interceptor::{Interceptor, Next, RawCall, ReplyFuture};
use prost::Message;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::activities::Registry;
use super::{Run, probes};

/// The task tokens of probes begin with this, which tells them from the server's.
const TOKEN_PREFIX: &str = "replay check ";
const POLL_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// How long a probe may be unanswered before it is offered again; the wait doubles each time. A worker may give up a
/// poll just as it is answered, and counts on a server to send the task again.
const REDELIVER_AFTER: Duration = Duration::from_secs(1);

/// A worker's response to a probe.
#[derive(Debug)]
pub(super) enum ProbeResponse {
    /// The result of a query.
    Result(Option<Payloads>),
    /// The commands of a completed task, with the SDK's flags that it has used for the first time in the run.
    Commands(Vec<Command>, WorkflowTaskCompletedMetadata),
    /// The message of a failed query or task.
    Failed(String),
}

/// The worker did not take a probe, or did not answer it, in time.
#[derive(Debug)]
pub struct NoAnswer;

/// The interceptor of a replay check.
#[derive(Debug)]
pub struct StandIn {
    answer_timeout: Duration,
    state: Mutex<State>,
    pub(super) activities: Registry,
}

#[derive(Debug, Default)]
struct State {
    /// By the name of the task queue.
    queues: BTreeMap<String, Queue>,
    /// The unanswered probes, by their task token.
    probes: BTreeMap<Bytes, Probe>,
    last_token: u64,
}

#[derive(Debug)]
struct Queue {
    /// The tokens of the probes that wait for a poll, the oldest last.
    waiting: Vec<Bytes>,
    /// One permit for each waiting probe.
    permits: Arc<Semaphore>,
    /// The worker's namespace, once it has polled.
    namespace: Option<String>,
    /// The worker's deployment and build, if it is versioned.
    version: Option<(String, String)>,
}

#[derive(Debug)]
struct Probe {
    task: PollWorkflowTaskQueueResponse,
    answer: oneshot::Sender<ProbeResponse>,
}

impl Queue {
    /// Lets a probe wait for the next poll, unless it waits already.
    fn offer(&mut self, token: &Bytes) {
        if !self.waiting.contains(token) {
            self.waiting.insert(0, token.clone());
            self.permits.add_permits(1);
        }
    }
}

impl State {
    /// The queue of this name, which is created at its first use.
    fn queue(&mut self, name: &str) -> &mut Queue {
        let new = || Queue {
            waiting: Vec::new(),
            permits: Arc::new(Semaphore::new(0)),
            namespace: None,
            version: None,
        };
        self.queues.entry(name.into()).or_insert_with(new)
    }
}

impl StandIn {
    /// A probe that the worker has not answered after `answer_timeout` is given up.
    #[must_use]
    pub fn new(answer_timeout: Duration) -> Self {
        Self {
            answer_timeout,
            state: Mutex::default(),
            activities: Registry::default(),
        }
    }

    /// The task queues that a worker has polled for workflow tasks.
    #[must_use]
    pub fn polled_queues(&self) -> Vec<String> {
        lock(&self.state)
            .queues
            .iter()
            .filter(|(_, queue)| queue.namespace.is_some())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// The deployment and build of a queue's worker, if it is versioned.
    pub(super) fn version_of(&self, queue: &str) -> Option<(String, String)> {
        lock(&self.state).queue(queue).version.clone()
    }

    /// Gives a probe, a task made from a recorded history, to the worker of the run's task queue, and waits for its
    /// response. The probe is offered again with backoff until the response comes or the timeout has passed.
    pub(super) async fn ask(
        &self,
        run: &Run,
        mut task: PollWorkflowTaskQueueResponse,
    ) -> Result<ProbeResponse, NoAnswer> {
        let queue = run.task_queue();
        let namespace = lock(&self.state).queue(queue).namespace.clone();
        if let Some(namespace) = namespace {
            probes::move_to_namespace(&mut task, run, &namespace);
        }

        let (answer, mut answered) = oneshot::channel();
        let token = {
            let mut state = lock(&self.state);
            state.last_token += 1;
            let token = Bytes::from(format!("{TOKEN_PREFIX}{}", state.last_token));
            task.task_token = token.clone();
            state.probes.insert(token.clone(), Probe { task, answer });
            token
        };

        let delivering = async {
            let mut backoff = Backoff::new(REDELIVER_AFTER, Duration::MAX);
            loop {
                lock(&self.state).queue(queue).offer(&token);
                if let Ok(answer) = timeout(backoff.advance(), &mut answered).await {
                    return answer;
                }
            }
        };
        timeout(self.answer_timeout, delivering)
            .await
            .map_err(|_| NoAnswer)?
            .map_err(|_| NoAnswer)
    }

    /// Handles a worker's call in place of the server. Polls get only probes, the tasks that the replay check makes up,
    /// and the response to a probe goes to [`Self::ask`]. An activity's completion or failure is taken as the response
    /// to an activity probe. Other calls that are no poll and concern no probe go on to the server.
    async fn answer(self: Arc<Self>, call: RawCall, next: Next) -> Result<Bytes, Status> {
        let (token, answer) = match call.workflow_method().unwrap_or_default() {
            "PollWorkflowTaskQueue" => {
                let task = self.poll(call.request()?, &next).await;
                return Ok(task.encode_to_vec().into());
            }
            "PollActivityTaskQueue" => {
                let task = self.activities.poll(call.request()?, next.client_name());
                let task = timeout(next.poll_timeout(POLL_TIMEOUT_MAX), task)
                    .await
                    .unwrap_or_default();
                return Ok(task.encode_to_vec().into());
            }
            "RespondActivityTaskFailed" => {
                let request: RespondActivityTaskFailedRequest = call.request()?;
                self.activities.answered(
                    &request.task_token,
                    &request.failure.unwrap_or_default().message,
                );
                return Ok(Bytes::new());
            }
            "RespondActivityTaskCompleted" => {
                let request: RespondActivityTaskCompletedRequest = call.request()?;
                self.activities.answered(&request.task_token, "");
                return Ok(Bytes::new());
            }
            "PollNexusTaskQueue" => {
                sleep(next.poll_timeout(POLL_TIMEOUT_MAX)).await;
                return Ok(Bytes::new());
            }
            // `history` is `None` if the request concerns no probe.
            "GetWorkflowExecutionHistory" => match self.history(&call.request()?) {
                Some(history) => {
                    let response = GetWorkflowExecutionHistoryResponse {
                        history: Some(history),
                        ..Default::default()
                    };
                    return Ok(response.encode_to_vec().into());
                }
                None => return next.forward(call).await,
            },
            _ => match response_of(&call)? {
                Some(response) => response,
                None => return next.forward(call).await,
            },
        };

        if !token.starts_with(TOKEN_PREFIX.as_bytes()) {
            return next.forward(call).await;
        }

        if let Some(probe) = lock(&self.state).probes.remove(&token) {
            let _given_up = probe.answer.send(answer);
        }

        // This makes SDKs drop the run from their cache, so that they replay it for the next probe.
        Err(Status::not_found("Workflow task not found."))
    }

    /// Answers a poll for workflow tasks with the oldest waiting probe, a task made from a recorded history, or with no
    /// task when the poll's time is up. A sticky queue gets none. It also records the worker's namespace and version.
    pub(super) async fn poll(
        &self,
        request: PollWorkflowTaskQueueRequest,
        next: &Next,
    ) -> PollWorkflowTaskQueueResponse {
        let queue = request.task_queue.unwrap_or_default();
        let wait = next.poll_timeout(POLL_TIMEOUT_MAX);
        if queue.kind() == TaskQueueKind::Sticky {
            sleep(wait).await;
            return PollWorkflowTaskQueueResponse::default();
        }

        let permits = {
            let mut state = lock(&self.state);
            let polled = state.queue(&queue.name);
            polled.namespace = Some(request.namespace);
            polled.version = request
                .deployment_options
                .filter(|options| {
                    options.worker_versioning_mode() == WorkerVersioningMode::Versioned
                })
                .map(|options| (options.deployment_name, options.build_id));
            Arc::clone(&polled.permits)
        };

        // There is one permit for each waiting probe. This poll takes a probe, so its permit is not given back.
        let Ok(Ok(permit)) = timeout(wait, permits.acquire()).await else {
            return PollWorkflowTaskQueueResponse::default();
        };
        permit.forget();

        let mut state = lock(&self.state);
        let token = state.queue(&queue.name).waiting.pop().unwrap_or_default();
        state
            .probes
            .get(&token)
            .map(|probe| probe.task.clone())
            .unwrap_or_default()
    }

    /// The history of an unanswered probe, which a worker may ask for again.
    fn history(&self, request: &GetWorkflowExecutionHistoryRequest) -> Option<RawHistory> {
        let state = lock(&self.state);
        state
            .probes
            .values()
            .find(|probe| probe.task.workflow_execution == request.execution)?
            .task
            .history
            .clone()
    }
}

/// The task token and the content of a response to a workflow task or a query. `None` for any other call.
fn response_of(call: &RawCall) -> Result<Option<(Bytes, ProbeResponse)>, Status> {
    Ok(Some(match call.workflow_method().unwrap_or_default() {
        "RespondQueryTaskCompleted" => {
            let request: RespondQueryTaskCompletedRequest = call.request()?;
            let response = match (request.completed_type(), &request.failure) {
                (QueryResultType::Answered, _) => ProbeResponse::Result(request.query_result),
                (_, Some(failure)) if failure.message == request.error_message => {
                    ProbeResponse::Failed(with_causes(failure))
                }
                _ => ProbeResponse::Failed(request.error_message),
            };
            (request.task_token, response)
        }
        "RespondWorkflowTaskCompleted" => {
            let request: RespondWorkflowTaskCompletedRequest = call.request()?;
            (
                request.task_token,
                ProbeResponse::Commands(request.commands, request.sdk_metadata.unwrap_or_default()),
            )
        }
        "RespondWorkflowTaskFailed" => {
            let request: RespondWorkflowTaskFailedRequest = call.request()?;
            (
                request.task_token,
                ProbeResponse::Failed(with_causes(&request.failure.unwrap_or_default())),
            )
        }
        _ => return Ok(None),
    }))
}

/// A failure's message, followed by those of its causes.
fn with_causes(failure: &Failure) -> String {
    let causes =
        std::iter::successors(failure.cause.as_deref(), |failure| failure.cause.as_deref());
    causes.fold(failure.message.clone(), |text, cause| {
        match &cause.failure_info {
            Some(FailureInfo::ApplicationFailureInfo(info)) if !info.r#type.is_empty() => {
                format!("{text}: {}: {}", info.r#type, cause.message)
            }
            _ => format!("{text}: {}", cause.message),
        }
    })
}

impl Interceptor for StandIn {
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture {
        self.answer(call, next).boxed()
    }
}
