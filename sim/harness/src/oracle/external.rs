//! A signal or a cancel request from one workflow to another arrives once if the sender's history says so, and never if
//! that says it failed.
//!
//! The evidence is the final histories, in which each signal has a name of its own. A reset may copy the sender's
//! command or the receiver's event. So a name may be there as often as it was initiated, and copies in receivers do not
//! count.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::history::v1::history_event::Attributes as Event;

use super::Run;
use crate::violation::{Invariant, ensure};

/// How often the histories of senders record each stage of one signal.
#[derive(Default)]
struct Sends {
    initiated: usize,
    arrived: usize,
    failed: usize,
}

/// Compares the histories of senders with those of receivers.
///
/// # Panics
/// If they differ.
pub fn check(runs: &[Run]) {
    let sends_by_name = sends_by_name(runs);

    let mut receivers: BTreeMap<&str, Vec<&Run>> = BTreeMap::new();
    for run in runs {
        for event in &run.events {
            if let Some(Event::WorkflowExecutionSignaledEventAttributes(attributes)) =
                event.attributes.as_ref()
                && attributes.signal_name.starts_with("external-")
            {
                receivers
                    .entry(&attributes.signal_name)
                    .or_default()
                    .push(run);
            }
        }
    }

    for (name, sends) in &sends_by_name {
        let holders = receivers.remove(name.as_str()).unwrap_or_default();
        let originals = holders.iter().filter(|run| run.reset.is_none()).count();
        let distinct: BTreeSet<&str> = holders
            .iter()
            .map(|run| run.execution.run_id.as_str())
            .collect();

        must(sends.arrived == 0 || !holders.is_empty(), || {
            format!("{name} is told to have arrived, and is nowhere")
        });
        must(
            originals <= sends.initiated && distinct.len() == holders.len(),
            || {
                format!(
                    "{name} was wished for {} times and is there {} times",
                    sends.initiated,
                    holders.len()
                )
            },
        );
        must(sends.failed < sends.initiated || originals == 0, || {
            format!("{name} is told to have failed, and arrived")
        });
    }

    must(receivers.is_empty(), || {
        format!("nobody sent {:?}", receivers.keys())
    });

    check_cancel_requests(runs);
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::ExternalRequestsArriveOnce, detail);
}

/// Reads the stages of each signal from the histories of senders.
fn sends_by_name(runs: &[Run]) -> BTreeMap<String, Sends> {
    let mut sends_by_name: BTreeMap<String, Sends> = BTreeMap::new();
    for run in runs {
        let mut names: BTreeMap<i64, &str> = BTreeMap::new();
        for event in &run.events {
            match event.attributes.as_ref() {
                Some(Event::SignalExternalWorkflowExecutionInitiatedEventAttributes(
                    attributes,
                )) => {
                    names.insert(event.event_id, &attributes.signal_name);
                    sends_by_name
                        .entry(attributes.signal_name.clone())
                        .or_default()
                        .initiated += 1;
                }
                Some(Event::ExternalWorkflowExecutionSignaledEventAttributes(attributes)) => {
                    let name = names
                        .get(&attributes.initiated_event_id)
                        .copied()
                        .unwrap_or_default();
                    sends_by_name.entry(name.into()).or_default().arrived += 1;
                }
                Some(Event::SignalExternalWorkflowExecutionFailedEventAttributes(attributes)) => {
                    let name = names
                        .get(&attributes.initiated_event_id)
                        .copied()
                        .unwrap_or_default();
                    sends_by_name.entry(name.into()).or_default().failed += 1;
                }
                _ => {}
            }
        }
    }
    sends_by_name
}

/// A cancel request names the run and the event that it comes from, and no run has one twice.
fn check_cancel_requests(runs: &[Run]) {
    let initiated: BTreeSet<(&str, i64)> = runs
        .iter()
        .flat_map(|run| run.events.iter().map(move |event| (run, event)))
        .filter(|(_, event)| {
            matches!(
                event.attributes,
                Some(Event::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(_))
            )
        })
        .map(|(run, event)| (run.execution.run_id.as_str(), event.event_id))
        .collect();

    for run in runs {
        let mut sources = BTreeSet::new();
        for event in &run.events {
            let Some(Event::WorkflowExecutionCancelRequestedEventAttributes(attributes)) =
                event.attributes.as_ref()
            else {
                continue;
            };
            // A parent's close policy also requests a cancellation, but without an initiated event. That is skipped.
            let Some(source) = attributes
                .external_workflow_execution
                .as_ref()
                .filter(|_| attributes.external_initiated_event_id > 0)
            else {
                continue;
            };

            let source = (
                source.run_id.as_str(),
                attributes.external_initiated_event_id,
            );

            must(initiated.contains(&source), || {
                format!("{:?} is cancelled by {source:?}, unasked", run.execution)
            });
            must(sources.insert(source), || {
                format!("{:?} is cancelled twice by {source:?}", run.execution)
            });
        }
    }
}
