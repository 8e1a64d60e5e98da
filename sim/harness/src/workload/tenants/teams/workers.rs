//! A team's workers. Its Nexus handler trusts the server as those of SDKs do: it cancels whichever workflow a token names.

use futures_util::future::join;
use mainstay_api::temporal::command::v1::{self as command, Command, command::Attributes as Order};
use mainstay_api::temporal::common::v1::{Callback, Payloads, callback};
use mainstay_api::temporal::enums::v1::{CommandType, EventType};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as Event};
use mainstay_api::temporal::nexus::v1::start_operation_response::{Async, Variant as Started};
use mainstay_api::temporal::nexus::v1::{
    Response, StartOperationRequest, StartOperationResponse, request, response,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_nexus::header;
use tonic::Code;

use super::team::{Team, current};
use crate::client::namespace::{json, once, retry, succeed};
use crate::client::{TASK_QUEUE, decode, task_queue};
use crate::conventions::nexus::{ended, text};
use crate::conventions::teams::handler_id;

/// A workflow type: it waits for [`END_SIGNAL`] and completes with its input, or obeys a request to cancel.
pub(super) const WAITS: &str = "waits";
/// A workflow type: it calls the endpoint that is its input, and cancels the operation at [`CANCEL_SIGNAL`].
pub(super) const CALLS: &str = "calls";
/// A workflow type: it completes with its input at once.
pub(super) const COMPLETES: &str = "completes";

pub(super) const END_SIGNAL: &str = "end";
pub(super) const CANCEL_SIGNAL: &str = "cancel";

/// The only Nexus service, and its only operation.
pub(super) const SERVICE: &str = "service";
pub(super) const OPERATION: &str = "operation";

/// Never returns.
pub(super) async fn run(team: &Team) {
    join(run_workflows(team), run_handler(team)).await;
}

async fn run_workflows(team: &Team) {
    let worker = &team.worker;
    loop {
        let poll = worker.poll_request(TASK_QUEUE);
        let task = succeed!(worker, stub.poll_workflow_task_queue, poll);
        let Some(run) = task.workflow_execution else {
            continue;
        };
        let events = if task.next_page_token.is_empty() {
            decode(task.history.as_ref())
        } else {
            worker.history(&run).await
        };

        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: team.name.into(),
            task_token: task.task_token,
            commands: Vec::from_iter(decide(team.name, &run.workflow_id, &events)),
            ..Default::default()
        };
        if let Err(status) = retry!(worker, stub.respond_workflow_task_completed, request) {
            // The task has ended otherwise, or an event came while it ran.
            let is_outdated =
                status.code() == Code::NotFound || status.message().contains("UnhandledCommand");
            if !is_outdated {
                worker.refused("respond_workflow_task_completed", &status);
            }
        }
    }
}

fn decide(team: &str, workflow_id: &str, events: &[HistoryEvent]) -> Option<Command> {
    let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = &events[0].attributes
    else {
        panic!("a history begins with its start")
    };
    let input = text(started.input.as_ref()?.payloads.first());
    let is_signaled = find(events, EventType::WorkflowExecutionSignaled).is_some();

    match started.workflow_type.as_ref()?.name.as_str() {
        CALLS => decide_caller(handler_id(team, workflow_id), input, events),
        WAITS if find(events, EventType::WorkflowExecutionCancelRequested).is_some() => {
            Some(command_of(
                CommandType::CancelWorkflowExecution,
                Order::CancelWorkflowExecutionCommandAttributes(Default::default()),
            ))
        }
        WAITS if !is_signaled => None,
        _ => Some(complete(input)),
    }
}

fn decide_caller(handler_id: String, endpoint: String, events: &[HistoryEvent]) -> Option<Command> {
    let Some(scheduled) = find(events, EventType::NexusOperationScheduled) else {
        let schedule = command::ScheduleNexusOperationCommandAttributes {
            endpoint,
            service: SERVICE.into(),
            operation: OPERATION.into(),
            input: Some(json(handler_id)),
            ..Default::default()
        };
        return Some(command_of(
            CommandType::ScheduleNexusOperation,
            Order::ScheduleNexusOperationCommandAttributes(schedule),
        ));
    };
    if events.iter().any(|event| ended(event).is_some()) {
        return Some(complete(String::new()));
    }

    let is_signaled = find(events, EventType::WorkflowExecutionSignaled).is_some();
    let has_canceled = find(events, EventType::NexusOperationCancelRequested).is_some();
    if !is_signaled || has_canceled {
        return None;
    }
    let cancel = command::RequestCancelNexusOperationCommandAttributes {
        scheduled_event_id: scheduled.event_id,
    };
    Some(command_of(
        CommandType::RequestCancelNexusOperation,
        Order::RequestCancelNexusOperationCommandAttributes(cancel),
    ))
}

pub(super) fn find(events: &[HistoryEvent], event_type: EventType) -> Option<&HistoryEvent> {
    events.iter().find(|event| event.event_type() == event_type)
}

fn complete(result: String) -> Command {
    let result = Some(Payloads {
        payloads: vec![json(result)],
    });
    command_of(
        CommandType::CompleteWorkflowExecution,
        Order::CompleteWorkflowExecutionCommandAttributes(
            command::CompleteWorkflowExecutionCommandAttributes { result },
        ),
    )
}

fn command_of(command_type: CommandType, attributes: Order) -> Command {
    Command {
        command_type: command_type as i32,
        attributes: Some(attributes),
        ..Command::default()
    }
}

async fn run_handler(team: &Team) {
    let handler = &team.writer;
    let poll = api::PollNexusTaskQueueRequest {
        namespace: team.name.into(),
        task_queue: task_queue(),
        ..Default::default()
    };
    loop {
        let task = succeed!(handler, stub.poll_nexus_task_queue, poll.clone());
        let variant = match task.request.and_then(|request| request.variant) {
            None => continue,
            Some(request::Variant::StartOperation(start)) => start_operation(team, start).await,
            Some(request::Variant::CancelOperation(cancel)) => {
                let request = api::RequestCancelWorkflowExecutionRequest {
                    namespace: team.name.into(),
                    workflow_execution: Some(current(&cancel.operation_token)),
                    ..Default::default()
                };
                let _may_have_ended =
                    retry!(handler, stub.request_cancel_workflow_execution, request);
                response::Variant::CancelOperation(Default::default())
            }
        };

        // If the response is lost, the call is made again.
        let request = api::RespondNexusTaskCompletedRequest {
            namespace: team.name.into(),
            task_token: task.task_token,
            response: Some(Response {
                variant: Some(variant),
            }),
            ..Default::default()
        };
        let _may_be_late = once!(handler, stub.respond_nexus_task_completed, request);
    }
}

/// Starts the workflow whose id is the operation's input.
async fn start_operation(team: &Team, start: StartOperationRequest) -> response::Variant {
    let workflow_id = text(start.payload.as_ref());
    let token = start.callback_header[header::CALLBACK_TOKEN].clone();
    lock(&team.completion_tokens).insert(workflow_id.clone(), token.clone());

    let request = api::StartWorkflowExecutionRequest {
        completion_callbacks: vec![completion_callback(start.callback, token, &workflow_id)],
        ..team.start_request(&workflow_id, WAITS, workflow_id.clone())
    };
    team.writer.start(request).await;

    let started = Started::AsyncSuccess(Async {
        operation_token: workflow_id,
        ..Async::default()
    });
    response::Variant::StartOperation(StartOperationResponse {
        variant: Some(started),
    })
}

/// A callback that completes an operation with its workflow's result.
pub(super) fn completion_callback(
    url: String,
    completion_token: String,
    operation_token: &str,
) -> Callback {
    let header = [
        (header::CALLBACK_TOKEN.into(), completion_token),
        (header::OPERATION_TOKEN.into(), operation_token.into()),
    ];
    Callback {
        variant: Some(callback::Variant::Nexus(callback::Nexus {
            url,
            header: header.into(),
        })),
        links: Vec::new(),
    }
}
