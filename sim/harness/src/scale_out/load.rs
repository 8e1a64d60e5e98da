//! The load of the scale-out benchmark: workflows with three activities in a row, and workers that make the same calls
//! as an SDK's, with sticky queues and eager activities.

use std::time::Duration;

use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{Command, ScheduleActivityTaskCommandAttributes};
use mainstay_api::temporal::common::v1::{ActivityType, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    CommandType, EventType, HistoryEventFilterType, TaskQueueKind,
};
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::taskqueue::v1::{StickyExecutionAttributes, TaskQueue};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;

use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, POLL_TIMEOUT, WORKFLOW_TYPE, decode, insist};
use crate::conventions::payloads;
use crate::worker::commands;

const ACTIVITIES: u32 = 3;
/// Polls that a worker keeps open in each of its queues.
const POLLERS: usize = 4;
const STICKY_TIMEOUT: Duration = Duration::from_secs(5);

/// Which task queues the workflows use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    /// One task queue for each worker, with eager activities.
    ManyQueues,
    /// One task queue for all, with eager activities.
    OneQueue,
    /// One task queue for all, through which every activity goes too.
    OneQueueNotEager,
}

impl Load {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::ManyQueues, Self::OneQueue, Self::OneQueueNotEager];

    /// Its name in tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ManyQueues => "many queues",
            Self::OneQueue => "one queue",
            Self::OneQueueNotEager => "one queue, not eager",
        }
    }
}

/// An application beside one node: it starts workflows, and is a worker.
#[derive(Clone)]
pub(super) struct Application {
    client: Client,
    queue: TaskQueue,
    sticky: TaskQueue,
    is_eager: bool,
}

impl Application {
    pub(super) fn new(client: Client, load: Load) -> Self {
        let own = format!("{load:?}-{}", client.identity);
        let name = if load == Load::ManyQueues {
            own.clone()
        } else {
            format!("{load:?}")
        };
        let sticky = TaskQueue {
            name: format!("sticky-{own}"),
            kind: TaskQueueKind::Sticky as i32,
            normal_name: name.clone(),
        };
        let queue = TaskQueue {
            name,
            kind: TaskQueueKind::Normal as i32,
            ..TaskQueue::default()
        };
        Self {
            client,
            queue,
            sticky,
            is_eager: load != Load::OneQueueNotEager,
        }
    }

    /// Polls until its machine is killed.
    pub(super) fn start_worker(&self) {
        for _ in 0..POLLERS {
            drop(SimRuntime::spawn(
                self.clone().poll_workflow_tasks(self.queue.clone()),
            ));
            drop(SimRuntime::spawn(
                self.clone().poll_workflow_tasks(self.sticky.clone()),
            ));
            drop(SimRuntime::spawn(self.clone().poll_activity_tasks()));
        }
    }

    /// Starts a workflow and waits for its result.
    pub(super) async fn execute(self, number: u64) {
        let workflow_id = format!("{}-{number}", self.sticky.name);
        let request = api::StartWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_id: workflow_id.clone(),
            request_id: workflow_id.clone(),
            workflow_type: Some(WorkflowType {
                name: WORKFLOW_TYPE.into(),
            }),
            task_queue: Some(self.queue.clone()),
            identity: self.client.identity.clone(),
            ..Default::default()
        };
        let started = insist!(
            self.client.stub,
            CALL_TIMEOUT,
            start_workflow_execution,
            request
        );
        let request = api::GetWorkflowExecutionHistoryRequest {
            namespace: NAMESPACE.into(),
            execution: Some(WorkflowExecution {
                workflow_id,
                run_id: started.expect("the start is valid").run_id,
            }),
            wait_new_event: true,
            history_event_filter_type: HistoryEventFilterType::CloseEvent as i32,
            ..Default::default()
        };
        let closed = insist!(
            self.client.stub,
            POLL_TIMEOUT,
            get_workflow_execution_history,
            request
        );
        let last = decode(closed.expect("the workflow exists").history.as_ref()).pop();
        assert_eq!(
            last.map(|event| event.event_type()),
            Some(EventType::WorkflowExecutionCompleted)
        );
    }

    async fn poll_workflow_tasks(self, queue: TaskQueue) {
        let request = api::PollWorkflowTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: Some(queue),
            identity: self.client.identity.clone(),
            ..Default::default()
        };
        loop {
            let task = insist!(
                self.client.stub,
                POLL_TIMEOUT,
                poll_workflow_task_queue,
                request.clone()
            );
            let task = task.expect("the poll is valid");
            if !task.task_token.is_empty() {
                drop(SimRuntime::spawn(self.clone().complete_workflow_task(task)));
            }
        }
    }

    async fn poll_activity_tasks(self) {
        let request = api::PollActivityTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: Some(self.queue.clone()),
            identity: self.client.identity.clone(),
            ..Default::default()
        };
        loop {
            let task = insist!(
                self.client.stub,
                POLL_TIMEOUT,
                poll_activity_task_queue,
                request.clone()
            );
            let task = task.expect("the poll is valid");
            if !task.task_token.is_empty() {
                drop(SimRuntime::spawn(self.clone().complete_activity(task)));
            }
        }
    }

    async fn complete_workflow_task(self, task: api::PollWorkflowTaskQueueResponse) {
        // An activity's id is its number, so the worker needs no cache: a sticky task has the last one too.
        let number_of = |event: Event| match event {
            Event::ActivityTaskScheduledEventAttributes(scheduled) => {
                scheduled.activity_id.parse().ok()
            }
            _ => None,
        };
        let events = decode(task.history.as_ref()).into_iter().rev();
        let done: u32 = events
            .filter_map(|event| event.attributes)
            .find_map(number_of)
            .unwrap_or_default();
        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token: task.task_token,
            identity: self.client.identity.clone(),
            commands: vec![if done < ACTIVITIES {
                self.schedule(done + 1)
            } else {
                commands::complete("done")
            }],
            sticky_attributes: Some(StickyExecutionAttributes {
                worker_task_queue: Some(self.sticky.clone()),
                schedule_to_start_timeout: STICKY_TIMEOUT.try_into().ok(),
            }),
            ..Default::default()
        };
        let completed = insist!(
            self.client.stub,
            CALL_TIMEOUT,
            respond_workflow_task_completed,
            request
        );
        for eager in completed.expect("the task is open").activity_tasks {
            self.clone().complete_activity(eager).await;
        }
    }

    async fn complete_activity(self, task: api::PollActivityTaskQueueResponse) {
        let request = api::RespondActivityTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token: task.task_token,
            identity: self.client.identity.clone(),
            result: payloads("done"),
            ..Default::default()
        };
        insist!(
            self.client.stub,
            CALL_TIMEOUT,
            respond_activity_task_completed,
            request
        )
        .expect("the task is open");
    }

    fn schedule(&self, number: u32) -> Command {
        let attributes = ScheduleActivityTaskCommandAttributes {
            activity_id: number.to_string(),
            activity_type: Some(ActivityType {
                name: commands::ACTIVITY_TYPE.into(),
            }),
            task_queue: Some(self.queue.clone()),
            start_to_close_timeout: commands::START_TO_CLOSE.try_into().ok(),
            request_eager_execution: self.is_eager,
            ..Default::default()
        };
        commands::command(
            CommandType::ScheduleActivityTask,
            Attributes::ScheduleActivityTaskCommandAttributes(attributes),
        )
    }
}
