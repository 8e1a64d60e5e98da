//! A backlog of activities in one task queue, and the worker that takes them.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{Command, ScheduleActivityTaskCommandAttributes};
use mainstay_api::temporal::common::v1::{ActivityType, Priority, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{CommandType, TaskQueueType};
use mainstay_api::temporal::taskqueue::v1::TaskQueueMetadata;
use mainstay_api::temporal::workflowservice::v1 as api;
use tonic::Code;

use crate::client::TASK_QUEUE;
use crate::client::namespace::{Namespace, back_off, named_queue, once, retry, succeed};
use crate::conventions::workflow_id;
use crate::coverage;
use crate::violation::{Invariant, ensure};
use crate::worker::commands::{ACTIVITY_TYPE, START_TO_CLOSE};

/// Activities are spread over so many workflows, so that they come from several shards.
const WORKFLOWS: usize = 3;

/// An activity's id is its number.
pub(super) struct Backlog<'a> {
    namespace: &'a Namespace,
    pub(super) queue: String,
    number: usize,
    runs: Vec<WorkflowExecution>,
    size: usize,
    /// Activity and attempt.
    delivered: BTreeSet<(usize, i32)>,
    polls: usize,
    failures: u32,
    /// Whether a poll has failed or stayed empty, or an attempt was lost.
    pub(super) is_disturbed: bool,
}

/// A task that a poll got.
pub(super) struct Delivery {
    pub(super) activity: usize,
    /// Each poll has its own.
    pub(super) identity: String,
    task: api::PollActivityTaskQueueResponse,
}

impl<'a> Backlog<'a> {
    /// The tenant's queue of this number. The first has the queue name and the workflow ids of the main workload, and
    /// all tenants use the same names, so a task that strays finds a poll.
    pub(super) fn new(namespace: &'a Namespace, number: usize) -> Self {
        let queue = if number == 0 {
            TASK_QUEUE.into()
        } else {
            format!("{TASK_QUEUE}-{number}")
        };
        let (runs, delivered) = (Vec::new(), BTreeSet::new());
        Self {
            namespace,
            queue,
            number,
            runs,
            size: 0,
            delivered,
            polls: 0,
            failures: 0,
            is_disturbed: false,
        }
    }

    /// Schedules an activity for each of these priorities.
    pub(super) async fn fill(&mut self, priorities: &[Option<Priority>]) {
        let mut runs = Vec::new();
        for workflow in 0..WORKFLOWS {
            let id = workflow_id((self.number * WORKFLOWS + workflow) as u64);
            let mut request = self.namespace.start_request(&id);
            request.task_queue = named_queue(&self.queue);
            let own = priorities
                .iter()
                .enumerate()
                .filter(|(activity, _)| activity % WORKFLOWS == workflow);
            let commands: Vec<_> = own
                .map(|(activity, priority)| self.schedule(activity, priority.clone(), false))
                .collect();
            runs.push((self.namespace.start(request).await, commands));
        }
        self.runs = runs.iter().map(|(run, _)| run.clone()).collect();
        self.size = priorities.len();
        self.namespace.complete_first_tasks(&self.queue, runs).await;
    }

    /// Another workflow asks to run an activity of this queue at once. Returns whether it may.
    pub(super) async fn gets_eager_activity(&self) -> bool {
        coverage::met("eager-activity");
        let own_queue = format!("{}-eager", self.queue);
        let mut request = self.namespace.start_request(&own_queue);
        request.task_queue = named_queue(&own_queue);
        let (run, command) = (
            self.namespace.start(request).await,
            self.schedule(0, None, true),
        );
        let eager = self
            .namespace
            .complete_first_tasks(&own_queue, vec![(run.clone(), vec![command])])
            .await;
        self.namespace.terminate(&run).await;
        eager > 0
    }

    fn schedule(
        &self,
        activity: usize,
        priority: Option<Priority>,
        request_eager_execution: bool,
    ) -> Command {
        let attributes = ScheduleActivityTaskCommandAttributes {
            activity_id: activity.to_string(),
            activity_type: Some(ActivityType {
                name: ACTIVITY_TYPE.into(),
            }),
            task_queue: named_queue(&self.queue),
            start_to_close_timeout: START_TO_CLOSE.try_into().ok(),
            priority,
            request_eager_execution,
            ..Default::default()
        };
        let attributes = Some(Attributes::ScheduleActivityTaskCommandAttributes(
            attributes,
        ));
        Command {
            command_type: CommandType::ScheduleActivityTask as i32,
            attributes,
            ..Command::default()
        }
    }

    /// How many activities no poll has got yet.
    pub(super) fn left(&self) -> usize {
        self.size
            - self
                .delivered
                .iter()
                .map(|(activity, _)| activity)
                .collect::<BTreeSet<_>>()
                .len()
    }

    /// The queue as its owner sees it.
    pub(super) async fn describe(&self) -> api::DescribeTaskQueueResponse {
        let request = api::DescribeTaskQueueRequest {
            namespace: self.namespace.name.into(),
            task_queue: named_queue(&self.queue),
            task_queue_type: TaskQueueType::Activity as i32,
            report_stats: true,
            ..Default::default()
        };
        succeed!(self.namespace, stub.describe_task_queue, request)
    }

    /// Sends so many polls at once, and waits for all of them.
    pub(super) async fn poll(
        &mut self,
        polls: usize,
        max_tasks_per_second: Option<f64>,
    ) -> Vec<Delivery> {
        let namespace = self.namespace;
        let mut sent = Vec::new();
        for _ in 0..polls {
            self.polls += 1;
            let identity = format!("poll-{}", self.polls);
            let request = api::PollActivityTaskQueueRequest {
                namespace: namespace.name.into(),
                task_queue: named_queue(&self.queue),
                identity: identity.clone(),
                task_queue_metadata: Some(TaskQueueMetadata {
                    max_tasks_per_second,
                }),
                ..Default::default()
            };
            sent.push(async move {
                (
                    identity,
                    once!(namespace, stub.poll_activity_task_queue, request),
                )
            });
        }
        let mut deliveries = Vec::new();
        for (identity, answer) in join_all(sent).await {
            match answer {
                Ok(task) if task.task_token.is_empty() => {}
                Ok(task) => deliveries.push(self.accept(identity, task)),
                Err(status) if namespace.may_retry("poll_activity_task_queue", &status) => {}
                Err(status) => namespace.refused("poll_activity_task_queue", &status),
            }
        }
        self.is_disturbed |= deliveries.len() < polls;
        if deliveries.is_empty() {
            back_off(&mut self.failures).await;
        } else {
            self.failures = 0;
        }
        deliveries
    }

    fn accept(&mut self, identity: String, task: api::PollActivityTaskQueueResponse) -> Delivery {
        let (name, run) = (self.namespace.name, task.workflow_execution.as_ref());
        let activity: usize = task.activity_id.parse().unwrap_or(usize::MAX);
        let is_own = activity < self.size && run == self.runs.get(activity % WORKFLOWS);
        ensure(
            is_own && task.workflow_namespace == name,
            Invariant::TasksStayInTheirQueue,
            || {
                format!(
                    "{} of {name} has activity {} of {run:?} in {}",
                    self.queue, task.activity_id, task.workflow_namespace
                )
            },
        );
        ensure(
            self.delivered.insert((activity, task.attempt)),
            Invariant::SingleStart,
            || {
                format!(
                    "attempt {} of activity {activity} of {run:?} in {name} was handed out again",
                    task.attempt
                )
            },
        );
        self.is_disturbed |= task.attempt > 1;
        Delivery {
            activity,
            identity,
            task,
        }
    }

    pub(super) async fn complete(&self, delivery: &Delivery) {
        let request = api::RespondActivityTaskCompletedRequest {
            namespace: self.namespace.name.into(),
            task_token: delivery.task.task_token.clone(),
            ..Default::default()
        };
        match retry!(
            self.namespace,
            stub.respond_activity_task_completed,
            request
        ) {
            // The attempt may have timed out, or an earlier try has ended it.
            Err(status) if status.code() != Code::NotFound => self
                .namespace
                .refused("respond_activity_task_completed", &status),
            _ => {}
        }
    }

    pub(super) async fn terminate(&self) {
        join_all(self.runs.iter().map(|run| self.namespace.terminate(run))).await;
    }
}
