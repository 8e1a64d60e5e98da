//! Events name who asked for them, as Temporal's do with `frontend.enablePrincipalPropagation`.

use mainstay_api::RawHistory;
use mainstay_api::log::{self, ReservedPoll, WorkflowTaskStarted, command::Op, started_task};
use mainstay_api::temporal::common::v1::{Principal, WorkflowType};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::features;
use mainstay_engine::Table;
use prost::Message;

use crate::support::machine::Machine;

fn somebody(name: &str) -> Option<Principal> {
    (!name.is_empty()).then(|| Principal {
        r#type: "key".into(),
        name: name.into(),
    })
}

/// Applies a command for somebody; an empty name for what the server does by itself.
fn apply(machine: &mut Machine, name: &str, op: Op) -> log::Reply {
    machine.principal = somebody(name);
    machine.apply("wf", op).0.unwrap()
}

fn signal(name: &str) -> Op {
    Op::SignalWorkflow(api::SignalWorkflowExecutionRequest {
        signal_name: name.into(),
        ..Default::default()
    })
}

fn start(machine: &mut Machine, name: &str) -> WorkflowTaskStarted {
    let request = api::StartWorkflowExecutionRequest {
        workflow_id: "wf".into(),
        workflow_type: Some(WorkflowType { name: "T".into() }),
        task_queue: Some(TaskQueue {
            name: "tq".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    machine.reserved_polls = vec![ReservedPoll {
        task_queue: "tq".into(),
        identity: "worker".into(),
        request_id: "poll".into(),
        principal: somebody("worker"),
        ..Default::default()
    }];
    let start = Op::StartWorkflow(log::StartWorkflow {
        request: Some(request),
    });
    match apply(machine, name, start)
        .started_tasks
        .pop()
        .and_then(|started| started.task)
    {
        Some(started_task::Task::WorkflowTask(task)) => task,
        other => panic!("{other:?}"),
    }
}

/// Who is named in which event.
fn named(machine: &Machine) -> Vec<(EventType, String)> {
    let entity = Machine::entity("wf");
    let run = *machine.store.runs(&entity).first().unwrap();
    let batches: Vec<(Vec<u8>, RawHistory)> = machine.store.records(&entity, Table::History, run);
    let events = batches.into_iter().flat_map(|(_, batch)| batch.events);
    let events = events.map(|event| HistoryEvent::decode(event).unwrap());
    events
        .map(|event| {
            (
                event.event_type(),
                event.principal.map(|by| by.name).unwrap_or_default(),
            )
        })
        .collect()
}

fn history(level: u32) -> Vec<(EventType, String)> {
    let mut machine = Machine::at(level);
    let task = start(&mut machine, "alice");
    // The first two wait until the worker has answered.
    apply(&mut machine, "bob", signal("one"));
    apply(&mut machine, "", signal("two"));
    let request = api::RespondWorkflowTaskCompletedRequest {
        identity: "worker".into(),
        ..Default::default()
    };
    let complete = log::CompleteWorkflowTask {
        token: task.token,
        request: Some(request),
        ..Default::default()
    };
    apply(&mut machine, "worker", Op::CompleteWorkflowTask(complete));
    apply(&mut machine, "", signal("three"));
    named(&machine)
}

#[test]
fn events_name_who_asked_for_them() {
    use EventType as E;
    let expected = [
        (E::WorkflowExecutionStarted, "alice"),
        (E::WorkflowTaskScheduled, "alice"),
        (E::WorkflowTaskStarted, "worker"),
        (E::WorkflowTaskCompleted, "worker"),
        (E::WorkflowExecutionSignaled, "bob"),
        // As Temporal has it: nobody was named when it came.
        (E::WorkflowExecutionSignaled, "worker"),
        (E::WorkflowTaskScheduled, "worker"),
        (E::WorkflowExecutionSignaled, ""),
    ];
    assert_eq!(
        history(features::PRINCIPALS),
        expected.map(|(kind, name)| (kind, name.to_string()))
    );
}

#[test]
fn the_first_release_names_nobody() {
    assert!(
        history(features::FIRST)
            .iter()
            .all(|(_, name)| name.is_empty())
    );
}
