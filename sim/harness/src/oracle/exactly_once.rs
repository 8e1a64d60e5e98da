//! A signal or a completion that is sent once is applied at most once.

use std::collections::BTreeMap;

use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;

use crate::violation::{Invariant, ensure, violated};

/// Each signal is there at most once: once if its sender was told so, and never if it was told of a failure.
pub(crate) fn check(acknowledged: &[String], refused: &[String], histories: &[Vec<HistoryEvent>]) {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut arrived: Vec<&str> = acknowledged.iter().map(String::as_str).collect();
    let mut failed: Vec<&str> = Vec::new();
    for history in histories {
        let mut sent: BTreeMap<i64, &str> = BTreeMap::new();
        for event in history {
            match &event.attributes {
                Some(Event::WorkflowExecutionSignaledEventAttributes(it)) => {
                    *counts.entry(&it.signal_name).or_default() += 1;
                }
                Some(Event::SignalExternalWorkflowExecutionInitiatedEventAttributes(it)) => {
                    ensure(
                        !refused.contains(&it.signal_name),
                        Invariant::Linearizable,
                        || {
                            format!(
                                "the completion that sent {} was answered with NOT_FOUND",
                                it.signal_name
                            )
                        },
                    );
                    sent.insert(event.event_id, &it.signal_name);
                }
                Some(Event::ExternalWorkflowExecutionSignaledEventAttributes(it)) => {
                    arrived.extend(sent.get(&it.initiated_event_id));
                }
                Some(Event::SignalExternalWorkflowExecutionFailedEventAttributes(it)) => {
                    failed.extend(sent.get(&it.initiated_event_id).copied());
                }
                Some(Event::ChildWorkflowExecutionStartedEventAttributes(it)) => {
                    let detail = format!(
                        "{:?} started as a child, and its id was taken",
                        it.workflow_execution
                    );
                    violated(Invariant::ChildrenFollowParents, detail)
                }
                _ => {}
            }
        }
    }
    arrived.retain(|name| !counts.contains_key(name));
    let repeated: Vec<_> = counts.iter().filter(|(_, count)| **count > 1).collect();
    ensure(
        arrived.is_empty() && repeated.is_empty(),
        Invariant::AcknowledgedEffects,
        || {
            format!(
                "of the signals, {arrived:?} are lost, and {repeated:?} are there more than once"
            )
        },
    );
    failed.retain(|name| counts.contains_key(name));
    ensure(
        failed.is_empty(),
        Invariant::ExternalRequestsArriveOnce,
        || format!("{failed:?} are told to have failed, and arrived"),
    );
}
