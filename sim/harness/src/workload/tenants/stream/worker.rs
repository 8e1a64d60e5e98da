//! The workflow of a stream. Its worker replays the run's history for each task.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{
    Command, ContinueAsNewWorkflowExecutionCommandAttributes,
};
use mainstay_api::temporal::enums::v1::{CommandType, WorkflowTaskFailedCause as Cause};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::protocol::v1::Message;
use mainstay_api::temporal::update::v1::outcome::Value;
use mainstay_api::temporal::update::v1::{Acceptance, Meta, Outcome, Rejection, Request, Response};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use prost::Message as _;
use tonic::{Code, Status};

use super::{BAD_COMMAND, CRASH, DRAINING, END, Nodes, items_in};
use crate::client::namespace::{Namespace, retry, succeed};
use crate::client::{TASK_QUEUE, decode};
use crate::conventions::{payloads, text};
use crate::worker::commands::{cancel_timer, command, complete};
use crate::worker::updates::Answers;

/// Each failed attempt lengthens the timeout of the next, so they must not follow each other too fast.
const CRASH_TAKES: Duration = Duration::from_millis(500);

type Task = api::PollWorkflowTaskQueueResponse;

/// What a run's history says.
#[derive(Default)]
struct State {
    log: Vec<String>,
    /// How many items this run has got.
    new_items: u32,
    /// The offsets of the polls that are accepted and not completed, by update id.
    polls: BTreeMap<String, usize>,
    has_ended: bool,
}

impl State {
    fn replay(events: &[HistoryEvent]) -> Self {
        let mut state = Self::default();
        for event in events {
            match &event.attributes {
                Some(Event::WorkflowExecutionStartedEventAttributes(started)) => {
                    state.log = items_in(&text(started.input.as_ref()));
                }
                Some(Event::WorkflowExecutionSignaledEventAttributes(signal)) => {
                    if signal.signal_name == END {
                        state.has_ended = true;
                    } else {
                        state.log.push(signal.signal_name.clone());
                        state.new_items += 1;
                    }
                }
                Some(Event::WorkflowExecutionUpdateAcceptedEventAttributes(accepted)) => {
                    let offset = offset_of(accepted.accepted_request.as_ref());
                    state
                        .polls
                        .insert(accepted.protocol_instance_id.clone(), offset);
                }
                Some(Event::WorkflowExecutionUpdateCompletedEventAttributes(completed)) => {
                    let meta = completed.meta.clone().unwrap_or_default();
                    state.polls.remove(&meta.update_id);
                }
                _ => {}
            }
        }
        state
    }

    /// The answers to the polls that a task carries and to those that wait, and then the command that closes the run.
    fn decide(mut self, sent: &[Message], items_per_run: u32) -> Answers {
        let mut answers = Answers::default();
        let continues = self.new_items >= items_per_run;

        for message in sent {
            let update_id = &message.protocol_instance_id;
            let body = message.body.clone().unwrap_or_default();
            let request = Request::decode(body.value.as_slice()).ok();

            // In an SDK it depends on the order of its coroutines whether a poll meets a run that is draining already.
            if continues && draw(0..2) == 0 {
                let rejection = Rejection {
                    rejected_request: request,
                    failure: Some(Failure {
                        message: DRAINING.into(),
                        ..Failure::default()
                    }),
                    ..Rejection::default()
                };
                answers.say(update_id, "reject", "Rejection", &rejection, false);
            } else {
                self.polls
                    .insert(update_id.clone(), offset_of(request.as_ref()));
                let acceptance = Acceptance {
                    accepted_request: request,
                    ..Acceptance::default()
                };
                answers.say(update_id, "accept", "Acceptance", &acceptance, true);
            }
        }

        // A run that continues as new releases its polls, also those for which it has no item.
        for (update_id, offset) in &self.polls {
            let items = self.log.get(*offset..).unwrap_or_default();
            if continues || !items.is_empty() {
                let response = response(update_id, items);
                answers.say(update_id, "complete", "Response", &response, true);
            }
        }

        if self.has_ended {
            answers.commands.push(complete("ended"));
        } else if continues {
            answers.commands.push(continue_as_new(&self.log));
        }
        answers
    }
}

/// A poller. It never returns.
pub(super) async fn work(nodes: &Nodes, items_per_run: u32) {
    loop {
        let namespace = nodes.any();
        let request = namespace.poll_request(TASK_QUEUE);
        let polled = succeed!(namespace, stub.poll_workflow_task_queue, request);

        // A task in the response to a completion has only the events since the last one.
        let mut events: Vec<HistoryEvent> = Vec::new();
        let mut next_task = Some(polled).filter(|task| !task.task_token.is_empty());
        while let Some(task) = next_task {
            events.retain(|event| event.event_id <= task.previous_started_event_id);
            events.extend(events_of(namespace, &task).await);
            next_task = answer(namespace, task, State::replay(&events), items_per_run).await;
        }
    }
}

/// The events of a task, from all its pages.
async fn events_of(namespace: &Namespace, task: &Task) -> Vec<HistoryEvent> {
    let mut events = decode(task.history.as_ref());
    let mut next_page_token = task.next_page_token.clone();
    while !next_page_token.is_empty() {
        let request = api::GetWorkflowExecutionHistoryRequest {
            namespace: namespace.name.into(),
            execution: task.workflow_execution.clone(),
            next_page_token,
            ..Default::default()
        };
        let page = succeed!(namespace, stub.get_workflow_execution_history, request);
        events.extend(decode(page.history.as_ref()));
        next_page_token = page.next_page_token;
    }

    events.retain(|event| event.event_id <= task.started_event_id);
    events
}

/// Completes or fails a task. Returns the next one, if it comes with the response.
async fn answer(
    namespace: &Namespace,
    task: Task,
    state: State,
    items_per_run: u32,
) -> Option<Task> {
    let carries = |update_id: &str| {
        task.messages
            .iter()
            .any(|message| message.protocol_instance_id == update_id)
    };
    if carries(CRASH) {
        crash(namespace, task).await;
        return None;
    }

    let has_bad_command = carries(BAD_COMMAND);
    let Answers { commands, messages } = if has_bad_command {
        Answers {
            commands: vec![cancel_timer("unknown")],
            messages: Vec::new(),
        }
    } else {
        state.decide(&task.messages, items_per_run)
    };

    // The workflow takes its time, so that signals and polls arrive while it has the task.
    SimRuntime::sleep(Duration::from_millis(draw(0..150))).await;

    let request = api::RespondWorkflowTaskCompletedRequest {
        namespace: namespace.name.into(),
        task_token: task.task_token,
        commands,
        messages,
        return_new_workflow_task: draw(0..2) == 0,
        ..Default::default()
    };
    let is_expected = |status: &Status| match status.code() {
        // An earlier try has completed the task, or it has timed out.
        Code::NotFound => true,
        Code::InvalidArgument => has_bad_command || status.message() == "UnhandledCommand",
        _ => false,
    };
    match retry!(namespace, stub.respond_workflow_task_completed, request) {
        Ok(response) => response.workflow_task.map(|task| *task),
        Err(status) if is_expected(&status) => None,
        Err(status) => namespace.refused("respond_workflow_task_completed", &status),
    }
}

async fn crash(namespace: &Namespace, task: Task) {
    SimRuntime::sleep(CRASH_TAKES).await;

    let request = api::RespondWorkflowTaskFailedRequest {
        namespace: namespace.name.into(),
        task_token: task.task_token,
        cause: Cause::WorkflowWorkerUnhandledFailure as i32,
        ..Default::default()
    };
    match retry!(namespace, stub.respond_workflow_task_failed, request) {
        // NOT_FOUND means that an earlier try has failed the task, or that it has timed out.
        Err(status) if status.code() != Code::NotFound => {
            namespace.refused("respond_workflow_task_failed", &status)
        }
        _ => {}
    }
}

/// The offset from which a poll asks for items.
fn offset_of(request: Option<&Request>) -> usize {
    let arguments = request.and_then(|request| request.input.as_ref()?.args.as_ref());
    text(arguments).parse().expect("a poll names its offset")
}

fn response(update_id: &str, items: &[String]) -> Response {
    let result = payloads(&items.join(" ")).unwrap_or_default();
    Response {
        meta: Some(Meta {
            update_id: update_id.into(),
            ..Meta::default()
        }),
        outcome: Some(Outcome {
            value: Some(Value::Success(result)),
        }),
    }
}

fn continue_as_new(log: &[String]) -> Command {
    let attributes = ContinueAsNewWorkflowExecutionCommandAttributes {
        input: payloads(&log.join(" ")),
        ..Default::default()
    };
    command(
        CommandType::ContinueAsNewWorkflowExecution,
        Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(attributes),
    )
}
