//! The workflows of the migration tenant. Their input is a plan, with a letter for each step.
//!
//! | step | what it waits for |
//! |---|---|
//! | `a` | an activity whose first attempt fails |
//! | `o` | an activity that is completed from outside, by its token |
//! | `t` | a timer |
//! | `c` | a child |
//! | `x` | a child without a worker, which times out twice |
//! | `n` | nothing: it continues as new |
//! | `s` | the signal "end" |

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, join, select};
use mainstay_api::temporal::command::v1::{
    Command, ContinueAsNewWorkflowExecutionCommandAttributes as Continue,
    ScheduleActivityTaskCommandAttributes as Schedule,
    StartChildWorkflowExecutionCommandAttributes as StartChild, command::Attributes,
};
use mainstay_api::temporal::common::v1::{
    ActivityType, RetryPolicy, WorkflowExecution, WorkflowType,
};
use mainstay_api::temporal::enums::v1::{CommandType, EventType as E};
use mainstay_api::temporal::failure::v1::{Failure, failure::FailureInfo};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as Event};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use tonic::{Code, Status};

use crate::client::namespace::{Namespace, named_queue, retry, succeed};
use crate::client::{TASK_QUEUE, WORKFLOW_TYPE, task_queue};
use crate::conventions::{payloads, text};
use crate::violation::{Invariant, ensure};
use crate::worker::commands;

pub(super) const OUTSIDE_TIMEOUT: Duration = Duration::from_secs(25);

/// What the workers of both namespaces know. Activities are named by run and id.
#[derive(Default)]
pub(super) struct Ledger {
    completed: Mutex<BTreeSet<String>>,
    failed: Mutex<BTreeSet<String>>,
    /// Tasks that are to be completed after the cutover.
    pub(super) outside: Mutex<Vec<api::PollActivityTaskQueueResponse>>,
}

impl Ledger {
    /// The attempts that have failed so far may be made again. What was completed may not.
    pub(super) fn forget_attempts(&self) {
        lock(&self.failed).clear();
    }
}

/// A workflow worker and an activity worker.
pub(super) struct Workers<'a> {
    namespace: &'a Namespace,
    ledger: &'a Ledger,
    pub(super) is_held: AtomicBool,
    pub(super) keeps_tokens: AtomicBool,
    is_stopping: AtomicBool,
}

impl<'a> Workers<'a> {
    pub(super) fn new(namespace: &'a Namespace, ledger: &'a Ledger) -> Self {
        Self {
            namespace,
            ledger,
            is_held: false.into(),
            keeps_tokens: false.into(),
            is_stopping: false.into(),
        }
    }

    /// Works beside `other`, and then stops gracefully.
    pub(super) async fn during<T>(&self, other: impl Future<Output = T>) -> T {
        self.is_stopping.store(false, Ordering::Relaxed);
        let other = async {
            let output = Box::pin(other).await;
            self.is_stopping.store(true, Ordering::Relaxed);
            output
        };
        join(other, Box::pin(join(self.decide(), self.run_activities())))
            .await
            .0
    }

    async fn unless_stopped<T>(&self, poll: impl Future<Output = T>) -> Option<T> {
        let stopped = async {
            while !self.is_stopping.load(Ordering::Relaxed) {
                SimRuntime::sleep(Duration::from_millis(200)).await;
            }
        };
        if let Either::Right((task, _)) = select(pin!(stopped), pin!(poll)).await {
            Some(task)
        } else {
            None
        }
    }

    fn note_task(&self, run: &WorkflowExecution) {
        ensure(
            !self.is_held.load(Ordering::Relaxed),
            Invariant::CopiesFollowOriginals,
            || format!("a held namespace gave out a task of {run:?}"),
        );
    }

    /// The task may have timed out, or an earlier try may have ended it.
    fn is_accepted<T>(&self, response: Result<T, Status>) -> bool {
        match response {
            Err(status)
                if status.code() != Code::NotFound
                    && !status.message().contains("UnhandledCommand") =>
            {
                self.namespace.refused("the answer to a task", &status)
            }
            response => response.is_ok(),
        }
    }

    async fn decide(&self) {
        let namespace = self.namespace;
        let poll = || async {
            succeed!(
                namespace,
                stub.poll_workflow_task_queue,
                namespace.poll_request(TASK_QUEUE)
            )
        };
        while let Some(task) = self.unless_stopped(poll()).await {
            let Some(run) = &task.workflow_execution else {
                continue;
            };
            self.note_task(run);
            let request = api::RespondWorkflowTaskCompletedRequest {
                namespace: namespace.name.into(),
                commands: Vec::from_iter(next_command(run, &namespace.history(run).await)),
                task_token: task.task_token,
                ..Default::default()
            };
            self.is_accepted(retry!(
                namespace,
                stub.respond_workflow_task_completed,
                request
            ));
        }
    }

    async fn run_activities(&self) {
        let (namespace, ledger) = (self.namespace, self.ledger);
        let request = api::PollActivityTaskQueueRequest {
            namespace: namespace.name.into(),
            task_queue: task_queue(),
            ..Default::default()
        };
        while let Some(task) = self
            .unless_stopped(async {
                succeed!(namespace, stub.poll_activity_task_queue, request.clone())
            })
            .await
        {
            let Some(run) = &task.workflow_execution else {
                continue;
            };
            self.note_task(run);
            let name = format!("{} {}", run.run_id, task.activity_id);
            let continues = task.attempt > 1 && text(task.heartbeat_details.as_ref()) == name;
            let is_due = !lock(&ledger.completed).contains(&name)
                && (continues || !lock(&ledger.failed).contains(&name));
            ensure(is_due, Invariant::CopiesFollowOriginals, || {
                format!("an activity has lost its progress: {task:?}")
            });
            if task.activity_id.starts_with('o') && self.keeps_tokens.load(Ordering::Relaxed) {
                lock(&ledger.outside).push(task);
            } else if task.attempt > 1 {
                let is_accepted = self.complete(task.task_token).await;
                lock(&ledger.completed).extend(is_accepted.then_some(name));
            } else {
                let failure_info = Some(FailureInfo::ApplicationFailureInfo(Default::default()));
                let request = api::RespondActivityTaskFailedRequest {
                    namespace: namespace.name.into(),
                    task_token: task.task_token,
                    failure: Some(Failure {
                        failure_info,
                        ..Failure::default()
                    }),
                    last_heartbeat_details: payloads(&name),
                    ..Default::default()
                };
                let is_accepted = self.is_accepted(retry!(
                    namespace,
                    stub.respond_activity_task_failed,
                    request
                ));
                lock(&ledger.failed).extend(is_accepted.then_some(name));
            }
        }
    }

    pub(super) async fn complete(&self, task_token: Bytes) -> bool {
        let request = api::RespondActivityTaskCompletedRequest {
            namespace: self.namespace.name.into(),
            task_token,
            ..Default::default()
        };
        self.is_accepted(retry!(
            self.namespace,
            stub.respond_activity_task_completed,
            request
        ))
    }
}

pub(super) fn signals(events: &[HistoryEvent]) -> Vec<String> {
    let name = |event: &HistoryEvent| match &event.attributes {
        Some(Event::WorkflowExecutionSignaledEventAttributes(it)) => Some(it.signal_name.clone()),
        _ => None,
    };
    events.iter().filter_map(name).collect()
}

fn next_command(run: &WorkflowExecution, events: &[HistoryEvent]) -> Option<Command> {
    let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = &events[0].attributes
    else {
        return None;
    };
    let plan = text(started.input.as_ref());
    let count = |kinds: &[E]| {
        events
            .iter()
            .filter(|event| kinds.contains(&event.event_type()))
            .count()
    };
    let done = count(&[
        E::ActivityTaskCompleted,
        E::TimerFired,
        E::ChildWorkflowExecutionCompleted,
        E::ChildWorkflowExecutionTimedOut,
    ]);
    if count(&[
        E::ActivityTaskScheduled,
        E::TimerStarted,
        E::StartChildWorkflowExecutionInitiated,
    ]) > done
    {
        return None;
    }
    let seconds = |seconds| Duration::from_secs(seconds).try_into().ok();
    let retry_policy = RetryPolicy {
        initial_interval: seconds(2),
        backoff_coefficient: 1.0,
        ..RetryPolicy::default()
    };
    Some(match plan.chars().nth(done) {
        Some(step @ ('a' | 'o')) => {
            let schedule = Schedule {
                activity_id: format!("{step}{done}"),
                activity_type: Some(ActivityType { name: "any".into() }),
                task_queue: task_queue(),
                start_to_close_timeout: seconds(if step == 'o' {
                    OUTSIDE_TIMEOUT.as_secs()
                } else {
                    5
                }),
                retry_policy: Some(retry_policy),
                ..Schedule::default()
            };
            commands::command(
                CommandType::ScheduleActivityTask,
                Attributes::ScheduleActivityTaskCommandAttributes(schedule),
            )
        }
        Some('t') => commands::start_timer(&done.to_string(), draw(500..3_000)),
        Some(step @ ('c' | 'x')) => {
            let start = StartChild {
                workflow_id: format!("{}/{}", run.workflow_id, plan.len() - done),
                workflow_type: Some(WorkflowType {
                    name: WORKFLOW_TYPE.into(),
                }),
                task_queue: if step == 'c' {
                    task_queue()
                } else {
                    named_queue("nobody")
                },
                input: payloads("ant"),
                workflow_run_timeout: seconds(draw(1..5)).filter(|_| step == 'x'),
                retry_policy: Some(RetryPolicy {
                    maximum_attempts: 2,
                    ..retry_policy
                }),
                ..StartChild::default()
            };
            commands::command(
                CommandType::StartChildWorkflowExecution,
                Attributes::StartChildWorkflowExecutionCommandAttributes(start),
            )
        }
        Some('n') => {
            let next = Continue {
                input: payloads(&plan[done + 1..]),
                ..Continue::default()
            };
            commands::command(
                CommandType::ContinueAsNewWorkflowExecution,
                Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(next),
            )
        }
        Some(_) if !signals(events).contains(&"end".into()) => return None,
        _ => commands::complete(""),
    })
}
