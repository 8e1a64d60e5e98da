//! Model-based test of one workflow. Its only client is also its only worker, so after each random step the signals
//! of the run, its deadline and its pending work are known exactly, whatever faults strike.

use std::time::Duration;

use bytes::Bytes;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{
    Command, ContinueAsNewWorkflowExecutionCommandAttributes, ScheduleActivityTaskCommandAttributes,
};
use mainstay_api::temporal::common::v1::{ActivityType, RetryPolicy, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{CommandType, EventType, TimeoutType};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use tonic::{Code, Status};

use crate::client::namespace::{Namespace, nanos, once, retry, succeed};
use crate::client::{TASK_QUEUE, task_queue};
use crate::coverage;
use crate::violation::{Invariant, ensure, violated};
use crate::worker::commands::ACTIVITY_TYPE;

/// Longer than a clock is ever wrong.
const NEVER: Duration = Duration::from_hours(300 * 24);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1_500);
const HEARTBEAT_EVERY: Duration = Duration::from_millis(600);

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ChainModel {
    /// What it does, in order.
    pub steps: Vec<Step>,
}

/// One thing that happens to the workflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Step {
    /// An earlier signal is sent again, with its request id.
    RepeatSignal,
    /// The run continues as new.
    ContinueAsNew,
    /// One of the runs since the last reset is reset to its first workflow task.
    Reset,
    /// A signal arrives during a pause.
    Pause,
    /// An activity fails until its last attempt, which sends heartbeats.
    Activity {
        /// The most that its retry policy allows.
        attempts: i32,
        /// Of the last attempt.
        heartbeats: u32,
    },
}

impl ChainModel {
    pub(crate) fn draw(prng: &mut Prng) -> Self {
        let steps = (0..4 + prng.below(6)).map(|_| match prng.below(6) {
            0 => Step::RepeatSignal,
            1 | 2 => Step::ContinueAsNew,
            3 => Step::Reset,
            4 => Step::Pause,
            _ => Step::Activity {
                attempts: 1 + prng.below(2) as i32,
                heartbeats: prng.below(6) as u32,
            },
        });
        Self {
            steps: steps.collect(),
        }
    }

    pub(crate) async fn work(&self, namespace: &Namespace) {
        let mut request = namespace.start_request("chain");
        request.workflow_execution_timeout = NEVER.try_into().ok();
        let current = ModelRun {
            execution: namespace.start(request).await,
            signals: Vec::new(),
        };
        let mut chain = Chain {
            namespace,
            earlier: Vec::new(),
            current,
            requests: 0,
            is_certain: true,
        };
        chain.decide(None).await;
        for step in &self.steps {
            coverage::met("chain-model-step");
            match *step {
                Step::RepeatSignal => chain.repeat_signal().await,
                Step::ContinueAsNew => chain.continue_as_new().await,
                Step::Reset => chain.reset().await,
                Step::Pause => chain.pause().await,
                Step::Activity {
                    attempts,
                    heartbeats,
                } => chain.activity(attempts, heartbeats).await,
            }
            if !chain.is_certain {
                break;
            }
            chain.decide(None).await;
        }
        namespace.terminate(&chain.current.execution).await;
    }
}

/// A run, and the signals that its history must have, in order.
struct ModelRun {
    execution: WorkflowExecution,
    signals: Vec<String>,
}

struct Chain<'a> {
    namespace: &'a Namespace,
    /// The runs that continued as new since the last reset.
    earlier: Vec<ModelRun>,
    current: ModelRun,
    /// Numbers the request ids.
    requests: u64,
    /// False once a call that is not idempotent got no answer: it may take effect at any later time.
    is_certain: bool,
}

impl Chain<'_> {
    fn request_id(&mut self) -> String {
        self.requests += 1;
        format!("request-{}", self.requests)
    }

    /// To the workflow, not to a run.
    async fn send(&self, signal: &str) {
        let workflow = WorkflowExecution {
            run_id: String::new(),
            ..self.current.execution.clone()
        };
        succeed!(
            self.namespace,
            stub.signal_workflow_execution,
            self.namespace.signal_request(&workflow, signal)
        );
    }

    async fn signal(&mut self) {
        let signal = self.request_id();
        self.send(&signal).await;
        self.current.signals.push(signal);
    }

    async fn repeat_signal(&self) {
        let sent: Vec<&String> = self
            .earlier
            .iter()
            .chain([&self.current])
            .flat_map(|run| &run.signals)
            .collect();
        self.send(sent[draw(0..sent.len() as u64) as usize]).await;
    }

    /// Causes a workflow task, completes it, and compares the history with the model.
    async fn decide(&mut self, command: Option<(CommandType, Attributes)>) -> Vec<HistoryEvent> {
        self.signal().await;
        let (namespace, run) = (self.namespace, &self.current);
        let commands = Vec::from_iter(command.map(|(kind, attributes)| Command {
            command_type: kind as i32,
            attributes: Some(attributes),
            ..Command::default()
        }));
        let events = loop {
            let task = succeed!(
                namespace,
                stub.poll_workflow_task_queue,
                namespace.poll_request(TASK_QUEUE)
            );
            if task.task_token.is_empty() {
                continue;
            }
            let request = api::RespondWorkflowTaskCompletedRequest {
                namespace: namespace.name.into(),
                task_token: task.task_token,
                commands: commands.clone(),
                ..Default::default()
            };
            self.is_in_time(retry!(
                namespace,
                stub.respond_workflow_task_completed,
                request
            ));
            let events = namespace.history(&run.execution).await;
            if completed_tasks(&events).any(|event_id| event_id > task.started_event_id) {
                break events;
            }
        };
        let signals = events.iter().filter_map(|event| match &event.attributes {
            Some(Event::WorkflowExecutionSignaledEventAttributes(it)) => Some(&it.signal_name),
            _ => None,
        });
        let signals: Vec<&String> = signals.collect();
        ensure(
            signals.iter().copied().eq(&run.signals),
            Invariant::AcknowledgedEffects,
            || {
                format!(
                    "{:?} has the signals {signals:?}, and should have {:?}",
                    run.execution, run.signals
                )
            },
        );
        events
    }

    /// False if the task had timed out, or an earlier try had ended it.
    fn is_in_time<T>(&self, answer: Result<T, Status>) -> bool {
        match answer {
            Ok(_) => true,
            Err(status) if status.code() == Code::NotFound => false,
            Err(status) => self.namespace.refused("the answer to a task", &status),
        }
    }

    async fn describe(&self) -> api::DescribeWorkflowExecutionResponse {
        let (namespace, execution) = (
            self.namespace.name.into(),
            Some(self.current.execution.clone()),
        );
        let request = api::DescribeWorkflowExecutionRequest {
            namespace,
            execution,
        };
        succeed!(self.namespace, stub.describe_workflow_execution, request)
    }

    async fn deadline(&self) -> Option<prost_types::Timestamp> {
        self.describe()
            .await
            .workflow_extended_info?
            .execution_expiration_time
    }

    async fn continue_as_new(&mut self) {
        let before = self.deadline().await;
        let attributes = ContinueAsNewWorkflowExecutionCommandAttributes::default();
        let attributes = Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(attributes);
        let last = self
            .decide(Some((
                CommandType::ContinueAsNewWorkflowExecution,
                attributes,
            )))
            .await
            .pop();
        let Some(Event::WorkflowExecutionContinuedAsNewEventAttributes(it)) =
            last.and_then(|last| last.attributes)
        else {
            violated(
                Invariant::AcknowledgedEffects,
                format!("{:?} did not continue as new", self.current.execution),
            )
        };
        let execution = WorkflowExecution {
            run_id: it.new_execution_run_id,
            ..self.current.execution.clone()
        };
        self.earlier.push(std::mem::replace(
            &mut self.current,
            ModelRun {
                execution,
                signals: Vec::new(),
            },
        ));
        let after = self.deadline().await;
        ensure(
            before.is_some() && after == before,
            Invariant::ChainsFollowPolicies,
            || {
                format!(
                    "the workflow was to time out at {before:?}, and after it continued as new at {after:?}"
                )
            },
        );
    }

    /// The new run has the signals of its base and of all runs that followed that.
    async fn reset(&mut self) {
        let base = draw(0..1 + self.earlier.len() as u64) as usize;
        let request_id = self.request_id();
        let replaced: Vec<&ModelRun> = self.earlier[base..].iter().chain([&self.current]).collect();
        let events = self.namespace.history(&replaced[0].execution).await;
        let request = api::ResetWorkflowExecutionRequest {
            namespace: self.namespace.name.into(),
            workflow_execution: Some(replaced[0].execution.clone()),
            workflow_task_finish_event_id: completed_tasks(&events)
                .next()
                .expect("each step completes a task"),
            request_id,
            ..Default::default()
        };
        let run_id = succeed!(self.namespace, stub.reset_workflow_execution, request).run_id;
        let signals = replaced
            .iter()
            .flat_map(|run| run.signals.clone())
            .collect();
        self.current = ModelRun {
            execution: WorkflowExecution {
                run_id,
                ..self.current.execution.clone()
            },
            signals,
        };
        self.earlier.clear();
    }

    async fn pause(&mut self) {
        let (
            namespace,
            WorkflowExecution {
                workflow_id,
                run_id,
            },
        ) = (self.namespace, self.current.execution.clone());
        let pause = api::PauseWorkflowExecutionRequest {
            namespace: namespace.name.into(),
            workflow_id: workflow_id.clone(),
            run_id: run_id.clone(),
            request_id: self.request_id(),
            ..Default::default()
        };
        let unpause = api::UnpauseWorkflowExecutionRequest {
            namespace: namespace.name.into(),
            workflow_id,
            run_id,
            request_id: self.request_id(),
            ..Default::default()
        };
        let paused = once!(namespace, stub.pause_workflow_execution, pause).map(drop);
        self.note("pause_workflow_execution", paused);
        if self.is_certain {
            self.signal().await;
            let unpaused = once!(namespace, stub.unpause_workflow_execution, unpause).map(drop);
            self.note("unpause_workflow_execution", unpaused);
        }
        if self.is_certain {
            ensure(
                self.describe().await.pending_workflow_task.is_some(),
                Invariant::EverythingCompletes,
                || {
                    format!(
                        "{:?} got a signal during its pause, and has no task after it",
                        self.current.execution
                    )
                },
            );
        }
    }

    fn note(&mut self, method: &str, answer: Result<(), Status>) {
        match answer {
            Ok(()) => {}
            Err(status) if self.namespace.may_retry(method, &status) => self.is_certain = false,
            Err(status) => self.namespace.refused(method, &status),
        }
    }

    async fn activity(&mut self, attempts: i32, heartbeats: u32) {
        let attributes = ScheduleActivityTaskCommandAttributes {
            activity_id: self.request_id(),
            activity_type: Some(ActivityType {
                name: ACTIVITY_TYPE.into(),
            }),
            task_queue: task_queue(),
            start_to_close_timeout: NEVER.try_into().ok(),
            heartbeat_timeout: HEARTBEAT_TIMEOUT.try_into().ok(),
            retry_policy: Some(RetryPolicy {
                maximum_attempts: attempts,
                ..RetryPolicy::default()
            }),
            ..Default::default()
        };
        let attributes = Attributes::ScheduleActivityTaskCommandAttributes(attributes);
        let known = self
            .decide(Some((CommandType::ScheduleActivityTask, attributes)))
            .await
            .len();
        let (namespace, mut stale, mut last_heartbeat_ns) = (self.namespace, None, 0);
        while let Some(task) = self.next_attempt().await {
            ensure(
                task.attempt <= attempts,
                Invariant::ChainsFollowPolicies,
                || {
                    format!(
                        "an activity with {attempts} attempts has attempt {}",
                        task.attempt
                    )
                },
            );
            if let Some(token) = stale.replace(task.task_token.clone()) {
                ensure(
                    !self.complete(token).await,
                    Invariant::StaleTokensRefused,
                    || {
                        format!(
                            "the token of the attempt before {} has completed the activity",
                            task.attempt
                        )
                    },
                );
            }
            if task.attempt < attempts {
                let request = api::RespondActivityTaskFailedRequest {
                    namespace: namespace.name.into(),
                    task_token: task.task_token,
                    failure: Some(retryable_failure()),
                    ..Default::default()
                };
                self.is_in_time(retry!(
                    namespace,
                    stub.respond_activity_task_failed,
                    request
                ));
            } else {
                last_heartbeat_ns = self.send_heartbeats(&task.task_token, heartbeats).await;
                self.complete(task.task_token).await;
            }
        }
        let events = namespace.history(&self.current.execution).await;
        for timed_out in events
            .iter()
            .skip(known)
            .filter(|event| is_heartbeat_timeout(event))
        {
            let silence_ns = nanos(timed_out.event_time) - last_heartbeat_ns;
            ensure(
                silence_ns >= HEARTBEAT_TIMEOUT.as_nanos() as i64,
                Invariant::TimeoutsAreDue,
                || format!("an activity timed out {silence_ns} ns after its last heartbeat"),
            );
        }
    }

    /// None once the activity has closed. An attempt whose poll was lost times out for want of heartbeats.
    async fn next_attempt(&self) -> Option<api::PollActivityTaskQueueResponse> {
        while !self.describe().await.pending_activities.is_empty() {
            let request = api::PollActivityTaskQueueRequest {
                namespace: self.namespace.name.into(),
                task_queue: task_queue(),
                ..Default::default()
            };
            match once!(self.namespace, stub.poll_activity_task_queue, request) {
                Ok(task) if !task.task_token.is_empty() => return Some(task),
                Err(status)
                    if !self
                        .namespace
                        .may_retry("poll_activity_task_queue", &status) =>
                {
                    self.namespace.refused("poll_activity_task_queue", &status)
                }
                _ => SimRuntime::sleep(HEARTBEAT_EVERY).await,
            }
        }
        None
    }

    /// Returns the time of the last one that the server showed, by its clock; 0 without one.
    async fn send_heartbeats(&self, token: &Bytes, count: u32) -> i64 {
        let mut last_ns = 0;
        for _ in 0..count {
            SimRuntime::sleep(HEARTBEAT_EVERY).await;
            let request = api::RecordActivityTaskHeartbeatRequest {
                namespace: self.namespace.name.into(),
                task_token: token.clone(),
                ..Default::default()
            };
            if !self.is_in_time(retry!(
                self.namespace,
                stub.record_activity_task_heartbeat,
                request
            )) {
                break;
            }
            let pending = self.describe().await.pending_activities.pop();
            last_ns = last_ns.max(nanos(
                pending.and_then(|activity| activity.last_heartbeat_time),
            ));
        }
        last_ns
    }

    async fn complete(&self, task_token: Bytes) -> bool {
        let namespace = self.namespace.name.into();
        let request = api::RespondActivityTaskCompletedRequest {
            namespace,
            task_token,
            ..Default::default()
        };
        self.is_in_time(retry!(
            self.namespace,
            stub.respond_activity_task_completed,
            request
        ))
    }
}

/// The event ids of the completions of workflow tasks.
fn completed_tasks(events: &[HistoryEvent]) -> impl Iterator<Item = i64> {
    events
        .iter()
        .filter(|event| event.event_type() == EventType::WorkflowTaskCompleted)
        .map(|event| event.event_id)
}

fn retryable_failure() -> Failure {
    let info = mainstay_api::temporal::failure::v1::ApplicationFailureInfo::default();
    Failure {
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Failure::default()
    }
}

fn is_heartbeat_timeout(event: &HistoryEvent) -> bool {
    let Some(Event::ActivityTaskTimedOutEventAttributes(it)) = &event.attributes else {
        return false;
    };
    let info = it
        .failure
        .as_ref()
        .and_then(|failure| failure.failure_info.as_ref());
    matches!(info, Some(FailureInfo::TimeoutFailureInfo(it)) if it.timeout_type() == TimeoutType::Heartbeat)
}
