//! The serialization context that a Nexus handler sends with a start or an update is returned wherever a result is read.
//!
//! A workflow takes an update, continues as new, fails, completes in its retry, and is reset. Then a standalone activity
//! runs. The workflow, the update and the activity each have a context of their own, so that a mix-up shows.

use std::time::Duration;

use futures_util::future::join;
use mainstay_api::temporal::command::v1::{
    Command, ContinueAsNewWorkflowExecutionCommandAttributes,
    FailWorkflowExecutionCommandAttributes, command::Attributes as Order,
};
use mainstay_api::temporal::common::v1::{ActivityType, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{
    ActivityIdReusePolicy, CommandType, ContinueAsNewInitiator as Initiator, EventType,
    HistoryEventFilterType, UpdateWorkflowExecutionLifecycleStage as Stage,
};
use mainstay_api::temporal::failure::v1::{ApplicationFailureInfo, Failure, failure::FailureInfo};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as Event};
use mainstay_api::temporal::nexus::v1::PropagatedSerializationContext as Context;
use mainstay_api::temporal::update::v1::{Input, Meta, Request, WaitPolicy};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::select2;

use super::{NAMESPACE, START_TO_CLOSE, retry_policy};
use crate::client::decode;
use crate::client::namespace::{Namespace, back_off, named_queue, once, retry, succeed};
use crate::conventions::payloads;
use crate::violation::{Invariant, ensure};
use crate::worker::progress::Progress;
use crate::worker::updates::{Answers, Wish};

const QUEUE: &str = "nexus-contexts";
/// Each of these is an id, and the operation in the context of what has the id.
const WORKFLOW: &str = "backing-workflow";
const UPDATE: &str = "backing-update";
const ACTIVITY: &str = "backing-activity";
/// A task that a fault has swallowed is soon tried again.
const TASK_TIMEOUT: Duration = Duration::from_secs(3);

fn context_of(operation: &str) -> Context {
    Context {
        endpoint: "payments".into(),
        service: "billing".into(),
        operation: operation.into(),
    }
}

/// The oracle: what `place` shows must be the context that was sent with `operation`.
fn check(place: &str, shown: Option<&Context>, operation: &str) {
    let is_kept = shown == Some(&context_of(operation));
    ensure(is_kept, Invariant::AcknowledgedEffects, || {
        format!("{place} of {operation} has the Nexus context {shown:?}")
    });
}

pub(super) async fn run(namespace: &Namespace) {
    let client = async {
        follow_workflow(namespace).await;
        follow_activity(namespace).await;
    };
    let worker = namespace.reconnected();
    let workers = join(run_workflows(&worker), run_activities(&worker));
    select2(client, workers).await;
}

async fn follow_workflow(namespace: &Namespace) {
    let start = api::StartWorkflowExecutionRequest {
        task_queue: named_queue(QUEUE),
        workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
        propagated_nexus_serialization_context: Some(context_of(WORKFLOW)),
        ..namespace.start_request(WORKFLOW)
    };
    let mut run = namespace.start(start).await;
    follow_update(namespace, &run).await;

    let signal = namespace.signal_request(&run, "go-on");
    // NOT_FOUND means that an earlier try has had the run continue as new.
    let _signaled = retry!(namespace, stub.signal_workflow_execution, signal);
    while let Some(next_run_id) = await_close(namespace, &run).await {
        run.run_id = next_run_id;
    }

    let history = namespace.history(&run).await;
    let completed = history
        .iter()
        .find(|event| event.event_type() == EventType::WorkflowTaskCompleted)
        .expect("a task has completed the run");
    let reset = api::ResetWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_execution: Some(run.clone()),
        workflow_task_finish_event_id: completed.event_id,
        request_id: "reset".into(),
        ..Default::default()
    };
    run.run_id = succeed!(namespace, stub.reset_workflow_execution, reset).run_id;
    await_close(namespace, &run).await;
}

/// Sends an update until it has its outcome, and then asks for that again, which is answered from rows.
async fn follow_update(namespace: &Namespace, run: &WorkflowExecution) {
    let wait_policy = Some(WaitPolicy {
        lifecycle_stage: Stage::Completed as i32,
    });
    let update = api::UpdateWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_execution: Some(run.clone()),
        wait_policy,
        request: Some(Request {
            meta: Some(Meta {
                update_id: UPDATE.into(),
                ..Meta::default()
            }),
            input: Some(Input {
                name: "wish".into(),
                args: payloads(&Wish::Now.text()),
                ..Input::default()
            }),
            propagated_nexus_serialization_context: Some(context_of(UPDATE)),
            ..Request::default()
        }),
        ..Default::default()
    };

    let mut failures = 0;
    let updated = loop {
        match retry!(namespace, stub.update_workflow_execution, update.clone()) {
            Ok(response) if response.outcome.is_some() => break response,
            Ok(_) => {}
            // Faults have had the workflow's task time out again and again.
            Err(status) if status.message().contains("Workflow Task in failed state") => {
                back_off(&mut failures).await;
            }
            Err(status) => namespace.refused("update_workflow_execution", &status),
        }
    };
    let shown = updated.propagated_nexus_serialization_context;
    check("the response", shown.as_ref(), UPDATE);

    let poll = api::PollWorkflowExecutionUpdateRequest {
        namespace: NAMESPACE.into(),
        update_ref: updated.update_ref,
        wait_policy,
        ..Default::default()
    };
    // A node that shuts down answers without an outcome.
    let polled = succeed!(namespace, stub.poll_workflow_execution_update, poll);
    if polled.outcome.is_some() {
        let shown = polled.propagated_nexus_serialization_context;
        check("a poll", shown.as_ref(), UPDATE);
    }
}

/// Waits for a run's result as an SDK does, and checks its context there and in the description. Returns the next run's id.
async fn await_close(namespace: &Namespace, run: &WorkflowExecution) -> Option<String> {
    let mut wait = api::GetWorkflowExecutionHistoryRequest {
        namespace: NAMESPACE.into(),
        execution: Some(run.clone()),
        wait_new_event: true,
        history_event_filter_type: HistoryEventFilterType::CloseEvent as i32,
        ..Default::default()
    };
    let close = loop {
        let page = succeed!(namespace, stub.get_workflow_execution_history, wait.clone());
        if let Some(close) = decode(page.history.as_ref()).pop() {
            let shown = page.propagated_nexus_serialization_context;
            check("the result", shown.as_ref(), WORKFLOW);
            break close;
        }
        wait.next_page_token = page.next_page_token;
    };

    let describe = api::DescribeWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        execution: Some(run.clone()),
    };
    let described = succeed!(namespace, stub.describe_workflow_execution, describe);
    let extended = described.workflow_extended_info.unwrap_or_default();
    let shown = extended.propagated_nexus_serialization_context;
    check("the description", shown.as_ref(), WORKFLOW);

    match close.attributes? {
        Event::WorkflowExecutionContinuedAsNewEventAttributes(continued) => {
            Some(continued.new_execution_run_id)
        }
        Event::WorkflowExecutionFailedEventAttributes(failed) => Some(failed.new_execution_run_id),
        _ => None,
    }
}

async fn follow_activity(namespace: &Namespace) {
    let start = api::StartActivityExecutionRequest {
        namespace: NAMESPACE.into(),
        request_id: "start".into(),
        activity_id: ACTIVITY.into(),
        activity_type: Some(ActivityType {
            name: ACTIVITY.into(),
        }),
        task_queue: named_queue(QUEUE),
        start_to_close_timeout: START_TO_CLOSE.try_into().ok(),
        retry_policy: retry_policy(),
        id_reuse_policy: ActivityIdReusePolicy::RejectDuplicate as i32,
        propagated_nexus_serialization_context: Some(context_of(ACTIVITY)),
        ..Default::default()
    };
    succeed!(namespace, stub.start_activity_execution, start);

    let poll = api::PollActivityExecutionRequest {
        namespace: NAMESPACE.into(),
        activity_id: ACTIVITY.into(),
        run_id: String::new(),
    };
    loop {
        let polled = succeed!(namespace, stub.poll_activity_execution, poll.clone());
        if polled.outcome.is_some() {
            let shown = polled.propagated_nexus_serialization_context;
            return check("the result", shown.as_ref(), ACTIVITY);
        }
    }
}

/// Never returns. If a response is lost, the attempt times out.
async fn run_activities(namespace: &Namespace) {
    let poll = api::PollActivityTaskQueueRequest {
        namespace: NAMESPACE.into(),
        task_queue: named_queue(QUEUE),
        ..Default::default()
    };
    loop {
        let task = succeed!(namespace, stub.poll_activity_task_queue, poll.clone());
        if task.task_token.is_empty() {
            continue;
        }
        let shown = task.propagated_nexus_serialization_context;
        check("a task", shown.as_ref(), ACTIVITY);

        let completion = api::RespondActivityTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token: task.task_token,
            ..Default::default()
        };
        let _ended = retry!(namespace, stub.respond_activity_task_completed, completion);
    }
}

/// Never returns. If a response is lost, the task times out.
async fn run_workflows(namespace: &Namespace) {
    loop {
        let poll = namespace.poll_request(QUEUE);
        let task = succeed!(namespace, stub.poll_workflow_task_queue, poll);
        let Some(run) = task.workflow_execution else {
            continue;
        };
        let mut events = namespace.history(&run).await;
        events.truncate(task.started_event_id as usize);

        let Answers {
            mut commands,
            messages,
        } = Answers::of(&Progress::default(), &task.messages);
        commands.extend(close_command(&events));
        let completion = api::RespondWorkflowTaskCompletedRequest {
            namespace: NAMESPACE.into(),
            task_token: task.task_token,
            commands,
            messages,
            ..Default::default()
        };
        let _ended = once!(namespace, stub.respond_workflow_task_completed, completion);
    }
}

/// The first run continues as new once it is signaled, the second fails, and its retry completes.
fn close_command(events: &[HistoryEvent]) -> Option<Command> {
    let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = &events[0].attributes
    else {
        panic!("no start")
    };
    let shown = started.propagated_nexus_serialization_context.as_ref();
    check("the first event", shown, WORKFLOW);

    let is_signaled = events
        .iter()
        .any(|event| event.event_type() == EventType::WorkflowExecutionSignaled);
    let (kind, attributes) = match started.initiator() {
        Initiator::Unspecified if !is_signaled => return None,
        Initiator::Unspecified => (
            CommandType::ContinueAsNewWorkflowExecution,
            Order::ContinueAsNewWorkflowExecutionCommandAttributes(
                ContinueAsNewWorkflowExecutionCommandAttributes {
                    retry_policy: retry_policy(),
                    ..Default::default()
                },
            ),
        ),
        Initiator::Workflow => (
            CommandType::FailWorkflowExecution,
            Order::FailWorkflowExecutionCommandAttributes(FailWorkflowExecutionCommandAttributes {
                failure: Some(Failure {
                    failure_info: Some(FailureInfo::ApplicationFailureInfo(
                        ApplicationFailureInfo::default(),
                    )),
                    ..Failure::default()
                }),
            }),
        ),
        _ => (
            CommandType::CompleteWorkflowExecution,
            Order::CompleteWorkflowExecutionCommandAttributes(Default::default()),
        ),
    };

    Some(Command {
        command_type: kind as i32,
        attributes: Some(attributes),
        ..Command::default()
    })
}
