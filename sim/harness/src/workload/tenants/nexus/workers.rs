//! The workers of both namespaces: of callers, of Nexus tasks, and of the workflows that handlers start.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::{join_all, join3};
use mainstay_api::temporal::command::v1::{self as command, Command, command::Attributes as Order};
use mainstay_api::temporal::common::v1::link::{Variant as LinkVariant, Workflow as WorkflowLink};
use mainstay_api::temporal::common::v1::{
    Callback, Link, Payload, Payloads, WorkflowExecution, WorkflowType, callback,
};
use mainstay_api::temporal::enums::v1::{
    CommandType, EventType, WorkflowIdConflictPolicy, WorkflowIdReusePolicy,
};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as Event};
use mainstay_api::temporal::nexus::v1::start_operation_response::{
    Async, Sync, Variant as Started,
};
use mainstay_api::temporal::nexus::v1::{
    Response, StartOperationRequest, StartOperationResponse, request, response,
};
use mainstay_api::temporal::workflow::v1::OnConflictOptions;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_nexus::failure::{INTERNAL, handler_error};
use mainstay_nexus::{header, link, system};
use mainstay_sim_runtime::draw;
use tonic::Code;

use super::{Behaviour, CALLERS, Call, Side};
use crate::client::namespace::{Namespace, json, once, retry, succeed};
use crate::client::{TASK_QUEUE, decode, task_queue};
use crate::conventions::nexus::{CALLER, ended, result_of, text};
use crate::coverage;
use crate::worker::progress::Progress;
use crate::worker::updates::Answers;

pub(super) const SERVICE: &str = "service";
const POLLERS: usize = 2;

/// Never returns.
pub(super) async fn run(side: &Side) {
    let workflows = [&side.callers, &side.handlers]
        .repeat(POLLERS)
        .into_iter()
        .map(|it| run_workflows(it.reconnected()));
    let handlers = (0..POLLERS).map(|_| run_handlers(side.handlers.reconnected()));
    join3(
        join_all(workflows),
        join_all(handlers),
        super::operation_kinds::run_activities(side.handlers.reconnected()),
    )
    .await;
}

async fn run_workflows(namespace: Namespace) {
    loop {
        let task = succeed!(
            namespace,
            stub.poll_workflow_task_queue,
            namespace.poll_request(TASK_QUEUE)
        );
        let Some(run) = task.workflow_execution else {
            continue;
        };
        let events = match task.next_page_token.is_empty() {
            true => decode(task.history.as_ref()),
            false => namespace.history(&run).await,
        };
        let kind = task.workflow_type.unwrap_or_default().name;
        let mut answers = Answers::default();
        if kind == Behaviour::Updates.name() {
            answers = Answers::of(&Progress::of(&events), &task.messages);
            if answers
                .messages
                .iter()
                .any(|message| message.id.ends_with("/complete"))
            {
                answers.commands.extend(complete(String::new()));
            }
        } else {
            answers.commands = decide(&run.workflow_id, &kind, &events);
        }
        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token: task.task_token,
            commands: answers.commands,
            messages: answers.messages,
            ..Default::default()
        };
        match retry!(namespace, stub.respond_workflow_task_completed, request) {
            // The task has ended otherwise, or an event came while it ran.
            Err(status)
                if status.code() != Code::NotFound
                    && !status.message().contains("UnhandledCommand") =>
            {
                namespace.refused("respond_workflow_task_completed", &status);
            }
            _ => {}
        }
    }
}

fn of(kind: CommandType, attributes: Order) -> Command {
    coverage::met(kind.as_str_name().trim_start_matches("COMMAND_TYPE_"));
    Command {
        command_type: kind as i32,
        attributes: Some(attributes),
        ..Command::default()
    }
}

fn one(payload: Payload) -> Option<Payloads> {
    Some(Payloads {
        payloads: vec![payload],
    })
}

fn complete(result: String) -> Vec<Command> {
    let attributes = command::CompleteWorkflowExecutionCommandAttributes {
        result: one(json(result)),
    };
    vec![of(
        CommandType::CompleteWorkflowExecution,
        Order::CompleteWorkflowExecutionCommandAttributes(attributes),
    )]
}

fn decide(workflow_id: &str, kind: &str, events: &[HistoryEvent]) -> Vec<Command> {
    let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = &events[0].attributes
    else {
        panic!("no start")
    };
    let input = text(
        started
            .input
            .as_ref()
            .and_then(|input| input.payloads.first()),
    );
    if kind == CALLER {
        return decide_caller(
            workflow_id,
            &serde_json::from_str::<Vec<Call>>(&input).expect("a plan is JSON"),
            events,
        );
    }
    let has = |kind| events.iter().any(|event| event.event_type() == kind);
    match Behaviour::named(kind) {
        Behaviour::AwaitsCancellation if !has(EventType::WorkflowExecutionCancelRequested) => {
            Vec::new()
        }
        // Otherwise the completion often overtakes the response to the start.
        _ if !has(EventType::TimerStarted) && draw(0..3) != 0 => {
            let start_to_fire_timeout = Duration::from_millis(draw(1..4_000)).try_into().ok();
            let timer = command::StartTimerCommandAttributes {
                timer_id: "t".into(),
                start_to_fire_timeout,
            };
            vec![of(
                CommandType::StartTimer,
                Order::StartTimerCommandAttributes(timer),
            )]
        }
        _ if has(EventType::TimerStarted) && !has(EventType::TimerFired) => Vec::new(),
        Behaviour::AwaitsCancellation => vec![of(
            CommandType::CancelWorkflowExecution,
            Order::CancelWorkflowExecutionCommandAttributes(Default::default()),
        )],
        Behaviour::ContinuesAsNew if started.continued_execution_run_id.is_empty() => {
            let next = command::ContinueAsNewWorkflowExecutionCommandAttributes {
                input: started.input.clone(),
                ..Default::default()
            };
            vec![of(
                CommandType::ContinueAsNewWorkflowExecution,
                Order::ContinueAsNewWorkflowExecutionCommandAttributes(next),
            )]
        }
        Behaviour::FailsLater => {
            let failure = Some(Failure {
                message: input,
                ..Failure::default()
            });
            let attributes = command::FailWorkflowExecutionCommandAttributes { failure };
            vec![of(
                CommandType::FailWorkflowExecution,
                Order::FailWorkflowExecutionCommandAttributes(attributes),
            )]
        }
        _ => complete(input),
    }
}

fn decide_caller(workflow_id: &str, plan: &[Call], events: &[HistoryEvent]) -> Vec<Command> {
    let (mut scheduled, mut canceled) = (Vec::new(), BTreeSet::new());
    for event in events {
        match &event.attributes {
            Some(Event::NexusOperationScheduledEventAttributes(_)) => {
                scheduled.push(event.event_id)
            }
            Some(Event::NexusOperationCancelRequestedEventAttributes(it)) => {
                canceled.insert(it.scheduled_event_id);
            }
            _ => {}
        }
    }
    if scheduled.is_empty() {
        let operations = plan
            .iter()
            .enumerate()
            .map(|(at, call)| schedule(format!("{workflow_id}/{at}"), *call));
        // Its task cancels, at times before the operation has started.
        let timer = command::StartTimerCommandAttributes {
            timer_id: "t".into(),
            start_to_fire_timeout: Duration::from_millis(1).try_into().ok(),
        };
        return operations
            .chain([of(
                CommandType::StartTimer,
                Order::StartTimerCommandAttributes(timer),
            )])
            .collect();
    }
    let over: BTreeSet<i64> = events
        .iter()
        .filter_map(|event| Some(ended(event)?.0))
        .collect();
    if scheduled.iter().all(|id| over.contains(id)) {
        return complete(String::new());
    }
    let to_cancel = scheduled.into_iter().zip(plan).filter(|(id, call)| {
        call.behaviour == Behaviour::AwaitsCancellation
            && !canceled.contains(id)
            && !over.contains(id)
    });
    let cancel = |(scheduled_event_id, _)| {
        let attributes =
            command::RequestCancelNexusOperationCommandAttributes { scheduled_event_id };
        of(
            CommandType::RequestCancelNexusOperation,
            Order::RequestCancelNexusOperationCommandAttributes(attributes),
        )
    };
    to_cancel.map(cancel).collect()
}

fn schedule(label: String, call: Call) -> Command {
    let mut attributes = command::ScheduleNexusOperationCommandAttributes {
        endpoint: call.endpoint(),
        service: SERVICE.into(),
        operation: call.behaviour.name(),
        input: Some(json(label.clone())),
        start_to_close_timeout: Duration::from_secs(3)
            .try_into()
            .ok()
            .filter(|_| call.behaviour == Behaviour::Vanishes),
        ..Default::default()
    };
    if call.behaviour == Behaviour::Signals {
        let request = api::SignalWithStartWorkflowExecutionRequest {
            workflow_id: label,
            workflow_type: Some(WorkflowType {
                name: call.behaviour.name(),
            }),
            task_queue: task_queue(),
            signal_name: "once".into(),
            ..Default::default()
        };
        attributes.endpoint = system::ENDPOINT.into();
        attributes.service = "temporal.api.workflowservice.v1.WorkflowService".into();
        attributes.operation = "SignalWithStartWorkflowExecution".into();
        attributes.input = Some(system::payload_of(&request));
    }
    of(
        CommandType::ScheduleNexusOperation,
        Order::ScheduleNexusOperationCommandAttributes(attributes),
    )
}

async fn run_handlers(namespace: Namespace) {
    let poll = api::PollNexusTaskQueueRequest {
        namespace: namespace.name.into(),
        task_queue: task_queue(),
        ..Default::default()
    };
    loop {
        let task = succeed!(namespace, stub.poll_nexus_task_queue, poll.clone());
        let Some(variant) = task.request.and_then(|request| request.variant) else {
            continue;
        };
        coverage::met("nexus-task");
        let variant = match variant {
            request::Variant::StartOperation(start) => {
                response::Variant::StartOperation(StartOperationResponse {
                    variant: Some(handle_start(&namespace, start).await),
                })
            }
            request::Variant::CancelOperation(cancel) => {
                let workflow_execution = Some(WorkflowExecution {
                    workflow_id: cancel.operation_token,
                    run_id: String::new(),
                });
                let request = api::RequestCancelWorkflowExecutionRequest {
                    namespace: namespace.name.into(),
                    workflow_execution,
                    ..Default::default()
                };
                let _has_ended = retry!(namespace, stub.request_cancel_workflow_execution, request);
                response::Variant::CancelOperation(Default::default())
            }
        };
        // A response may be lost or fail after the handler has done its work. Then the call is made again.
        let (name, task_token) = (namespace.name.into(), task.task_token);
        match draw(0..30) {
            0 => {}
            1..4 => {
                let failure = Some(handler_error(INTERNAL, "try again"));
                let request = api::RespondNexusTaskFailedRequest {
                    namespace: name,
                    task_token,
                    failure,
                    ..Default::default()
                };
                let _late = once!(namespace, stub.respond_nexus_task_failed, request);
            }
            _ => {
                let response = Some(Response {
                    variant: Some(variant),
                });
                let request = api::RespondNexusTaskCompletedRequest {
                    namespace: name,
                    task_token,
                    response,
                    ..Default::default()
                };
                let _late = once!(namespace, stub.respond_nexus_task_completed, request);
            }
        }
    }
}

/// As SDKs do it: the workflow is started with the task's request id, so a repeated task finds the same one. The
/// answer links to what was started.
async fn handle_start(namespace: &Namespace, start: StartOperationRequest) -> Started {
    let (behaviour, label) = (
        Behaviour::named(&start.operation),
        text(start.payload.as_ref()),
    );
    let result = result_of(behaviour, &label);
    let answer = || {
        Started::SyncSuccess(Sync {
            payload: Some(json(result.clone())),
            links: Vec::new(),
        })
    };
    // Callers of both clusters have the same names, and the same result for one name.
    let workflow_id = if behaviour == Behaviour::Shares {
        result.clone()
    } else {
        start.request_id.clone()
    };
    let started = |work: Option<Link>| {
        Started::AsyncSuccess(Async {
            operation_token: workflow_id.clone(),
            links: work.iter().filter_map(link::to_url).collect(),
            ..Async::default()
        })
    };
    match behaviour {
        Behaviour::Answers => return answer(),
        Behaviour::Fails => {
            return Started::Failure(Failure {
                message: result,
                ..Failure::default()
            });
        }
        Behaviour::Vanishes => return started(start_without_callback(namespace, &start).await),
        _ => {}
    }
    let mut target = callback::Nexus {
        url: start.callback,
        header: start.callback_header,
    };
    target
        .header
        .insert(header::OPERATION_TOKEN.into(), workflow_id.clone());
    let completion_callbacks = vec![Callback {
        variant: Some(callback::Variant::Nexus(target)),
        links: Vec::new(),
    }];
    match behaviour {
        Behaviour::Updates => {
            let updated = super::operation_kinds::update(
                namespace,
                &workflow_id,
                label,
                completion_callbacks,
            )
            .await;
            return match updated.outcome {
                Some(_) => answer(),
                None => started(updated.link),
            };
        }
        Behaviour::RunsActivity => {
            let activity = super::operation_kinds::start_activity(
                namespace,
                workflow_id.clone(),
                result,
                completion_callbacks,
            )
            .await;
            return started(activity);
        }
        _ => {}
    }
    let request = api::StartWorkflowExecutionRequest {
        workflow_type: Some(WorkflowType {
            name: start.operation,
        }),
        input: one(json(result.clone())),
        request_id: start.request_id,
        completion_callbacks,
        workflow_id_conflict_policy: WorkflowIdConflictPolicy::UseExisting as i32,
        workflow_id_reuse_policy: WorkflowIdReusePolicy::AllowDuplicate as i32,
        on_conflict_options: Some(OnConflictOptions {
            attach_request_id: true,
            attach_completion_callbacks: true,
            attach_links: true,
        }),
        ..namespace.start_request(&workflow_id)
    };
    started(succeed!(namespace, stub.start_workflow_execution, request).link)
}

/// A handler that completes its operations by other means may link to a workflow too, also in another namespace.
async fn start_without_callback(
    handlers: &Namespace,
    start: &StartOperationRequest,
) -> Option<Link> {
    // A repeated task must make the same choice.
    let choice = start.request_id.bytes().last().unwrap_or_default() % 4;
    let namespace = match choice {
        0 => return None,
        1 => handlers.sibling(CALLERS),
        _ => handlers.clone(),
    };

    let request = api::StartWorkflowExecutionRequest {
        workflow_type: Some(WorkflowType {
            name: start.operation.clone(),
        }),
        request_id: start.request_id.clone(),
        ..namespace.start_request(&start.request_id)
    };
    let started = succeed!(namespace, stub.start_workflow_execution, request);
    if choice < 3 {
        return started.link;
    }

    // This kind of link does not say what the handler has done to the workflow.
    let workflow = WorkflowLink {
        namespace: namespace.name.into(),
        workflow_id: start.request_id.clone(),
        run_id: started.run_id,
        ..Default::default()
    };
    Some(Link {
        variant: Some(LinkVariant::Workflow(workflow)),
    })
}
