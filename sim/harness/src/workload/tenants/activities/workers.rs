//! The workers of the limited queue, and of the workflows that schedule activities there.

use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::temporal::command::v1::{
    Command, ScheduleActivityTaskCommandAttributes, command::Attributes as Order,
};
use mainstay_api::temporal::common::v1::{ActivityType, Payloads};
use mainstay_api::temporal::enums::v1::{CommandType, EventType};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as Event};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use super::{Fate, Job, NAMESPACE, QUEUE, START_TO_CLOSE, retry_policy};
use crate::client::TASK_QUEUE;
use crate::client::namespace::{Namespace, json, named_queue, once, retry, succeed};
use crate::coverage;
use crate::oracle::attempts::Ledger;
use crate::violation::{Invariant, ensure};

/// Never returns.
pub(super) async fn run(namespace: &Namespace, ledger: &Ledger, pollers: usize) {
    let activities = (0..pollers).map(|_| run_activities(namespace.reconnected(), ledger));
    join(join_all(activities), run_workflows(namespace.reconnected())).await;
}

async fn run_activities(namespace: Namespace, ledger: &Ledger) {
    let poll = api::PollActivityTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue: named_queue(QUEUE),
        ..Default::default()
    };
    loop {
        // A poll that is given up may have been matched just then, and its permit is on its way.
        let patience = Duration::from_millis(if draw(0..2) == 0 {
            draw(1..300)
        } else {
            3_600_000
        });
        let polled = SimRuntime::timeout(patience, async {
            succeed!(namespace, stub.poll_activity_task_queue, poll.clone())
        })
        .await;
        if let Some(task) = polled.ok().filter(|task| !task.task_token.is_empty()) {
            attempt(&namespace, ledger, task).await;
        }
    }
}

/// A response is refused if the attempt has ended otherwise.
async fn attempt(namespace: &Namespace, ledger: &Ledger, task: api::PollActivityTaskQueueResponse) {
    ledger.given(&task);
    let (arrived, task_token) = (ledger.now(), task.task_token.clone());
    let is = |fate: Fate| {
        task.activity_type
            .as_ref()
            .is_some_and(|kind| kind.name == fate.name())
    };
    let heartbeat = api::RecordActivityTaskHeartbeatRequest {
        task_token: task_token.clone(),
        namespace: NAMESPACE.into(),
        ..Default::default()
    };
    let is_canceled = loop {
        SimRuntime::sleep(Duration::from_millis(draw(1..900))).await;
        let sent = ledger.now();
        let Ok(response) = retry!(
            namespace,
            stub.record_activity_task_heartbeat,
            heartbeat.clone()
        ) else {
            return;
        };
        ledger.was_live(&task, arrived, sent);
        if !is(Fate::Holds) || ledger.was_saturated() {
            break response.cancel_requested;
        }
    };
    let name = NAMESPACE.to_owned();
    if is_canceled {
        let request = api::RespondActivityTaskCanceledRequest {
            task_token,
            namespace: name,
            ..Default::default()
        };
        let _ended = retry!(namespace, stub.respond_activity_task_canceled, request);
    } else if is(Fate::FailsOnce) && task.attempt == 1 {
        let request = api::RespondActivityTaskFailedRequest {
            task_token,
            namespace: name,
            ..Default::default()
        };
        let _ended = retry!(namespace, stub.respond_activity_task_failed, request);
    } else if !is(Fate::TimesOutOnce) || task.attempt > 1 {
        let result = Payloads {
            payloads: vec![json(task.attempt.to_string())],
        };
        let request = api::RespondActivityTaskCompletedRequest {
            task_token,
            namespace: name,
            result: Some(result.clone()),
            ..Default::default()
        };
        if retry!(namespace, stub.respond_activity_task_completed, request).is_ok() {
            ledger.completed(&task.activity_id, result);
        }
    }
}

/// Each command is a page of its own. If a page fails, the task times out.
async fn run_workflows(namespace: Namespace) {
    'tasks: loop {
        let task = succeed!(
            namespace,
            stub.poll_workflow_task_queue,
            namespace.poll_request(TASK_QUEUE)
        );
        let Some(run) = task.workflow_execution else {
            continue;
        };
        let events = namespace.history(&run).await;
        let commands = decide(&events[..events.len().min(task.started_event_id as usize)]);
        let pages = commands.len().max(1);
        let mut commands = commands.into_iter();
        for number in 0..pages {
            let request = api::RespondWorkflowTaskCompletedRequest {
                namespace: NAMESPACE.into(),
                task_token: task.task_token.clone(),
                commands: commands.next().into_iter().collect(),
                page_number: number as i32,
                intermediate_page: number + 1 < pages,
                ..Default::default()
            };
            let Ok(response) = once!(namespace, stub.respond_workflow_task_completed, request)
            else {
                continue 'tasks;
            };
            ensure(
                response.activity_tasks.is_empty(),
                Invariant::ConcurrencyLimitsHold,
                || format!("{run:?} got an eager activity"),
            );
        }
        if pages > 1 {
            coverage::met("paged-completion");
        }
    }
}

fn decide(events: &[HistoryEvent]) -> Vec<Command> {
    let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = &events[0].attributes
    else {
        panic!("no start")
    };
    let plan = &started.input.as_ref().expect("a plan").payloads[0].data;
    let jobs: Vec<Job> = serde_json::from_slice(plan).expect("a plan is JSON");
    let count = |kind| {
        events
            .iter()
            .filter(|event| event.event_type() == kind)
            .count()
    };
    let scheduled = count(EventType::ActivityTaskScheduled);
    ensure(
        scheduled == 0 || scheduled == jobs.len(),
        Invariant::AcknowledgedEffects,
        || format!("a part of a completion was applied: {events:?}"),
    );
    let command = |kind: CommandType, attributes| Command {
        command_type: kind as i32,
        attributes: Some(attributes),
        ..Command::default()
    };
    if count(EventType::ActivityTaskCompleted) == jobs.len() {
        let attributes = Order::CompleteWorkflowExecutionCommandAttributes(Default::default());
        return vec![command(CommandType::CompleteWorkflowExecution, attributes)];
    }
    let schedule = |job: &Job| {
        let attributes = ScheduleActivityTaskCommandAttributes {
            activity_id: job.id.clone(),
            activity_type: Some(ActivityType {
                name: job.fate.name(),
            }),
            task_queue: named_queue(QUEUE),
            start_to_close_timeout: START_TO_CLOSE.try_into().ok(),
            retry_policy: retry_policy(),
            priority: job.priority(),
            request_eager_execution: true,
            ..Default::default()
        };
        command(
            CommandType::ScheduleActivityTask,
            Order::ScheduleActivityTaskCommandAttributes(attributes),
        )
    };
    jobs.iter().skip(scheduled).map(schedule).collect()
}
