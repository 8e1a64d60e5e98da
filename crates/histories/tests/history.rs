//! Reading and cutting histories.

#![allow(clippy::unwrap_used)]

use mainstay_api::temporal::enums::v1::EventType as E;
use mainstay_api::temporal::history::v1::{
    self as history, HistoryEvent, history_event::Attributes as A,
};
use mainstay_histories::History;
use prost::Message;

const ONE_ACTIVITY: [E; 11] = [
    E::WorkflowExecutionStarted,
    E::WorkflowTaskScheduled,
    E::WorkflowTaskStarted,
    E::WorkflowTaskCompleted,
    E::ActivityTaskScheduled,
    E::ActivityTaskStarted,
    E::ActivityTaskCompleted,
    E::WorkflowTaskScheduled,
    E::WorkflowTaskStarted,
    E::WorkflowTaskCompleted,
    E::WorkflowExecutionCompleted,
];

fn event(event_id: i64, kind: E) -> bytes::Bytes {
    let attributes = match kind {
        E::WorkflowExecutionStarted => Some(A::WorkflowExecutionStartedEventAttributes(
            Default::default(),
        )),
        E::WorkflowTaskCompleted => Some(A::WorkflowTaskCompletedEventAttributes(
            history::WorkflowTaskCompletedEventAttributes {
                started_event_id: event_id - 1,
                ..Default::default()
            },
        )),
        E::ActivityTaskScheduled => {
            Some(A::ActivityTaskScheduledEventAttributes(Default::default()))
        }
        E::ActivityTaskStarted => Some(A::ActivityTaskStartedEventAttributes(
            history::ActivityTaskStartedEventAttributes {
                scheduled_event_id: 5,
                ..Default::default()
            },
        )),
        E::ActivityTaskCompleted => Some(A::ActivityTaskCompletedEventAttributes(
            history::ActivityTaskCompletedEventAttributes {
                scheduled_event_id: 5,
                ..Default::default()
            },
        )),
        _ => None,
    };
    HistoryEvent {
        event_id,
        event_type: kind as i32,
        attributes,
        ..Default::default()
    }
    .encode_to_vec()
    .into()
}

fn first(count: usize) -> History {
    History::new(
        (1..)
            .zip(ONE_ACTIVITY)
            .take(count)
            .map(|(id, kind)| event(id, kind))
            .collect(),
    )
    .unwrap()
}

#[test]
fn new_drops_buffered_events_and_refuses_gaps_and_a_missing_start() {
    let after_start = |id| {
        History::new(vec![
            event(1, E::WorkflowExecutionStarted),
            event(id, E::TimerFired),
        ])
    };
    assert_eq!(after_start(0).unwrap().encoded().len(), 1);
    assert!(after_start(3).unwrap_err().message().contains("event 3"));
    assert!(
        History::new(vec![event(1, E::TimerFired)])
            .unwrap_err()
            .message()
            .contains("does not begin")
    );
}

#[test]
fn cut_moves_to_the_nearest_event_from_which_a_copy_can_go_on() {
    for (wanted, expected) in (1..).zip([2, 2, 3, 3, 5, 5, 7, 8, 9, 9, 9]) {
        let cut = first(11).cut(wanted).unwrap();
        assert_eq!(
            (cut.event, cut.reason.is_some()),
            (expected, expected != wanted),
            "at {wanted}"
        );
    }
    assert_eq!(first(1).cut(1), None);
}

#[test]
fn is_idle_only_after_a_task_that_leaves_nothing_open() {
    assert_eq!(
        (1..=11)
            .filter(|count| first(*count).is_idle())
            .collect::<Vec<_>>(),
        [4, 10]
    );
}
