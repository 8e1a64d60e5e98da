//! A signal or a completion that is sent once is applied at most once.
//!
//! The evidence is the answers that clients got, and the final histories of senders and receivers. A signal whose
//! sender got no answer may be there or not, since it may have taken effect.

use std::collections::BTreeMap;

use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;

use crate::violation::{Invariant, ensure, violated};

/// Checks that each signal is there at most once: once if it was acknowledged, and never if its sender saw it fail.
///
/// `acknowledged` names the signals of clients. `refused` names those in completions that were answered with NOT_FOUND.
pub(crate) fn check(acknowledged: &[String], refused: &[String], histories: &[Vec<HistoryEvent>]) {
    let mut received: BTreeMap<&str, usize> = BTreeMap::new();
    let mut arrived: Vec<&str> = acknowledged.iter().map(String::as_str).collect();
    let mut failed: Vec<&str> = Vec::new();

    for history in histories {
        // The signals that this workflow has sent, by their initiated events.
        let mut sent: BTreeMap<i64, &str> = BTreeMap::new();
        for event in history {
            match &event.attributes {
                Some(Event::WorkflowExecutionSignaledEventAttributes(attributes)) => {
                    *received.entry(&attributes.signal_name).or_default() += 1;
                }
                Some(Event::SignalExternalWorkflowExecutionInitiatedEventAttributes(
                    attributes,
                )) => {
                    ensure(
                        !refused.contains(&attributes.signal_name),
                        Invariant::Linearizable,
                        || {
                            format!(
                                "the completion that sent {} was answered with NOT_FOUND",
                                attributes.signal_name
                            )
                        },
                    );
                    sent.insert(event.event_id, &attributes.signal_name);
                }
                Some(Event::ExternalWorkflowExecutionSignaledEventAttributes(attributes)) => {
                    arrived.extend(sent.get(&attributes.initiated_event_id));
                }
                Some(Event::SignalExternalWorkflowExecutionFailedEventAttributes(attributes)) => {
                    failed.extend(sent.get(&attributes.initiated_event_id).copied());
                }
                // This workload asks only for children whose workflow id is taken, so none may start.
                Some(Event::ChildWorkflowExecutionStartedEventAttributes(attributes)) => {
                    let detail = format!(
                        "{:?} started as a child, and its id was taken",
                        attributes.workflow_execution
                    );
                    violated(Invariant::ChildrenFollowParents, detail)
                }
                _ => {}
            }
        }
    }

    let mut lost = arrived;
    lost.retain(|name| !received.contains_key(name));
    let repeated: Vec<_> = received.iter().filter(|(_, count)| **count > 1).collect();
    ensure(
        lost.is_empty() && repeated.is_empty(),
        Invariant::AcknowledgedEffects,
        || format!("of the signals, {lost:?} are lost, and {repeated:?} are there more than once"),
    );

    failed.retain(|name| received.contains_key(name));
    ensure(
        failed.is_empty(),
        Invariant::ExternalRequestsArriveOnce,
        || format!("{failed:?} are told to have failed, and arrived"),
    );
}
