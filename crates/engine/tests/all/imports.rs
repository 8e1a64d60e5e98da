//! Histories that no workflow can go on from are refused with the reason, before anything is logged.

use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::log::{self, command::Op};
use mainstay_api::record::{RunDetails, RunRecord};
use mainstay_api::temporal::common::v1::{Payload, Payloads, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    EventType, FastForwardPollingResult, WorkflowExecutionStatus,
};
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_api::temporal::history::v1::{
    ActivityPropertiesModifiedExternallyEventAttributes, ActivityTaskCompletedEventAttributes,
    ActivityTaskStartedEventAttributes, HistoryEvent,
    WorkflowExecutionUpdateCompletedEventAttributes,
};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::limits::{HISTORY_COUNT_CEILING, IMPORT_SIZE_MAX, REPEATED_MAX};
use mainstay_base::{Limits, RunId, Timestamp, features};
use mainstay_engine::{
    Row, Table, check_copy_under, check_past, describe, details_row, fast_forward,
};
use prost::Message;

use crate::support::machine::Machine;
use crate::support::store::MemStore;

/// Started, task scheduled, signalled.
fn history() -> Vec<Bytes> {
    signalled_run().store.events(&Machine::entity("wf"))
}

fn signalled_run() -> Machine {
    let mut machine = Machine::new();
    let request = api::StartWorkflowExecutionRequest {
        workflow_id: "wf".into(),
        workflow_type: Some(WorkflowType { name: "T".into() }),
        task_queue: Some(TaskQueue {
            name: "tq".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    machine
        .apply(
            "wf",
            Op::StartWorkflow(log::StartWorkflow {
                request: Some(request),
            }),
        )
        .0
        .unwrap();
    machine
        .apply(
            "wf",
            Op::SignalWorkflow(api::SignalWorkflowExecutionRequest::default()),
        )
        .0
        .unwrap();
    machine
}

fn changed(event: &Bytes, change: impl FnOnce(&mut HistoryEvent)) -> Bytes {
    let mut event = HistoryEvent::decode(event.clone()).unwrap();
    change(&mut event);
    event.encode_to_vec().into()
}

#[test]
fn the_events_of_a_copy_meet_the_limits_of_a_request() {
    let machine = signalled_run();
    let now = Timestamp::from_nanos(machine.now_ns);
    let description = describe(&machine.store, &Machine::entity("wf"), "", &[], now);
    let description = Bytes::from(description.unwrap().unwrap().encode_to_vec());

    let check = |payload_count: usize, level: u32| {
        let mut events = history();
        events[2] = changed(&events[2], |event| {
            if let Some(Attributes::WorkflowExecutionSignaledEventAttributes(signal)) =
                &mut event.attributes
            {
                let payloads = vec![Payload::default(); payload_count];
                signal.input = Some(Payloads { payloads });
            }
        });
        let copy = log::RunCopy {
            description: description.clone(),
            events,
            is_current: true,
        };
        check_copy_under("wf", &copy, Limits::default(), level).map_err(|error| error.to_string())
    };

    assert_eq!(check(REPEATED_MAX, features::NEWEST), Ok(()));
    let earlier_level = features::LIMITS_ON_EVERY_WAY_IN - 1;
    assert_eq!(check(REPEATED_MAX + 1, earlier_level), Ok(()));

    let refusal = check(REPEATED_MAX + 1, features::NEWEST).unwrap_err();
    assert!(refusal.contains("event 3: "), "{refusal}");
    assert!(
        refusal.contains("payloads has more than 10000"),
        "{refusal}"
    );
}

#[test]
fn each_mistake_is_named() {
    let whole = history();
    assert_eq!((whole.len(), check_past("wf", &whole)), (3, Ok(Vec::new())));
    let [started, scheduled, signalled] = [0, 1, 2].map(|at| whole[at].clone());
    let early = changed(&signalled, |event| event.event_id = 0);
    let unknown = changed(&scheduled, |event| {
        let attributes = ActivityPropertiesModifiedExternallyEventAttributes::default();
        event.attributes =
            Some(Attributes::ActivityPropertiesModifiedExternallyEventAttributes(attributes));
    });
    let nameless = changed(&started, |event| {
        if let Some(Attributes::WorkflowExecutionStartedEventAttributes(a)) = &mut event.attributes
        {
            a.task_queue = None;
        }
    });
    let large = changed(&signalled, |event| event.worker_may_ignore = true);
    let large: Bytes = [large.as_ref(), &vec![0; IMPORT_SIZE_MAX]].concat().into();
    for (workflow_id, events, reason) in [
        ("wf", vec![], "has no events"),
        (
            "other",
            whole.clone(),
            "is of workflow \"wf\", and not of \"other\"",
        ),
        ("wf", vec![started.clone()], "had not begun to work"),
        (
            "wf",
            vec![scheduled.clone()],
            "has event 2 where 1 should be",
        ),
        (
            "wf",
            vec![started.clone(), signalled.clone()],
            "has event 3 where 2 should be",
        ),
        ("wf", vec![early.clone()], "has event 0 where 1 should be"),
        (
            "wf",
            vec![started.clone(), early.clone(), scheduled.clone()],
            "has event 2 behind one that waits",
        ),
        (
            "wf",
            vec![started.clone(), unknown],
            "cannot go on from event 2",
        ),
        (
            "wf",
            vec![nameless],
            "names no workflow type or no task queue",
        ),
        (
            "wf",
            vec![started.clone(), Bytes::from_static(b"\xff")],
            "event 2 of the history cannot be read",
        ),
        ("wf", vec![large], "is too large"),
        (
            "wf",
            vec![started.clone(); HISTORY_COUNT_CEILING as usize + 1],
            "is too long",
        ),
    ] {
        let refusal = check_past(workflow_id, &events).unwrap_err().to_string();
        assert!(refusal.contains(reason), "{refusal}");
    }
    assert_eq!(
        check_past("wf", &[started, scheduled, early]),
        Ok(Vec::new()),
        "an event may wait for the answer of a worker"
    );
}

#[test]
fn an_activity_that_starts_must_end() {
    let mut events = history();
    let event = |id: i64, kind: EventType, attributes: Attributes| -> Bytes {
        let event = HistoryEvent {
            event_id: id,
            event_type: kind as i32,
            attributes: Some(attributes),
            ..Default::default()
        };
        event.encode_to_vec().into()
    };
    let started = |id, scheduled_event_id| {
        let a = ActivityTaskStartedEventAttributes {
            scheduled_event_id,
            ..Default::default()
        };
        event(
            id,
            EventType::ActivityTaskStarted,
            Attributes::ActivityTaskStartedEventAttributes(a),
        )
    };
    let completed = |id, scheduled_event_id| {
        let a = ActivityTaskCompletedEventAttributes {
            scheduled_event_id,
            ..Default::default()
        };
        event(
            id,
            EventType::ActivityTaskCompleted,
            Attributes::ActivityTaskCompletedEventAttributes(a),
        )
    };
    for (next, reason) in [
        (started(4, 1), Some("event 4 starts an activity")),
        (started(5, 2), Some("event 4 starts an activity")),
        (completed(6, 1), Some("event 5 starts an activity")),
        (completed(7, 2), None),
        (started(0, 3), Some("a waiting event starts an activity")),
        (completed(0, 3), None),
    ] {
        events.push(next);
        match (check_past("wf", &events), reason) {
            (Err(refusal), Some(reason)) => {
                assert!(refusal.to_string().contains(reason), "{refusal}")
            }
            (answer, reason) => assert_eq!((answer, reason), (Ok(Vec::new()), None)),
        }
    }
}

/// Ends and answers that never began would be counted all the same.
#[test]
fn what_does_not_fit_together_changes_nothing() {
    let mut events = history();
    let completed = changed(&events[2], |event| {
        let completed = WorkflowExecutionUpdateCompletedEventAttributes::default();
        event.attributes = Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(
            completed,
        ));
        event.set_event_type(EventType::WorkflowExecutionUpdateCompleted);
    });
    events[2] = completed;
    let mut machine = Machine::new();
    let import = log::ImportWorkflow {
        events,
        ..Default::default()
    };
    let (reply, changes) = machine.apply("wf", Op::ImportWorkflow(import));
    assert!(
        reply
            .unwrap_err()
            .to_string()
            .contains("something in it ends that never began")
    );
    assert!(changes.is_empty());
}

/// A migration checks each copy alone, so it accepts two runs that name each other as successors.
#[test]
fn poll_for_a_fast_forward_ends_at_runs_that_follow_each_other() {
    let entity = Machine::entity("wf");
    let first = RunId::from_bytes([1; 16]);
    let second = RunId::from_bytes([2; 16]);

    let mut store = MemStore::default();
    let rows = store.rows.entry(entity.clone()).or_default();
    for (run, successor) in [(first, second), (second, first)] {
        let record = RunRecord {
            run_id: run.to_string(),
            status: WorkflowExecutionStatus::ContinuedAsNew as i32,
            next_event_id: 6,
            close_ns: 1,
            ..Default::default()
        };
        let details = RunDetails {
            successor_run_id: successor.to_string(),
            ..Default::default()
        };
        let record_row = Row {
            table: Table::Run,
            run: Some(run),
            id: Vec::new(),
        };
        rows.insert(record_row, record.encode_to_vec().into());
        rows.insert(details_row(run), details.encode_to_vec().into());
    }

    // In a thread of its own, so that an endless loop fails the test.
    let (sender, receiver) = mpsc::channel();
    #[allow(
        clippy::disallowed_methods,
        reason = "the engine is pure, and its test is not"
    )]
    std::thread::spawn(move || {
        let answer = fast_forward(&store, &entity, &first.to_string(), "ff");
        sender.send(answer).unwrap();
    });

    let answer = receiver.recv_timeout(Duration::from_secs(30)).unwrap();
    let (_, response) = answer.unwrap().unwrap();
    assert_eq!(
        response.fast_forward_polling_result(),
        FastForwardPollingResult::FastForwardFailed
    );
}
