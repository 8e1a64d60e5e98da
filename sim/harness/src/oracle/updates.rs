//! An update that a client saw accepted or completed is in the history of the run that the response named, once. A
//! rejected one is not.
//!
//! The evidence is the ledger of responses and the final histories. An update may fail without a completion event,
//! since the end of its workflow cuts it short.

use std::collections::BTreeMap;

use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::update::v1::outcome::Value;

use super::Run;
use crate::conventions::{text, update_result};
use crate::ledger::{Ledger, Told};
use crate::violation::{Invariant, ensure};

/// What a history says of an update.
#[derive(Default)]
struct Recorded {
    /// Whether a reset has reapplied it.
    admitted: bool,
    /// How often it was accepted.
    accepted: usize,
    /// The result or the failure message of each completion.
    completed: Vec<Result<String, String>>,
}

/// Compares every response to an update with the histories.
///
/// # Panics
/// If one was not kept.
pub fn check(ledger: &Ledger, runs: &[Run]) {
    let mut by_run: BTreeMap<&str, BTreeMap<String, Recorded>> = BTreeMap::new();
    for run in runs {
        let updates = updates_in(run);
        for (id, update) in &updates {
            let is_accepted_once = update.accepted == 1 || update.admitted && update.accepted == 0;
            let is_sound = is_accepted_once && update.completed.len() <= update.accepted;
            must(is_sound, || {
                let Recorded {
                    accepted,
                    completed,
                    ..
                } = update;
                format!(
                    "update {id} of {:?} was accepted {accepted} times and completed {completed:?}",
                    run.execution
                )
            });

            let has_own_result = update
                .completed
                .iter()
                .flatten()
                .all(|answered| *answered == update_result(id));
            must(has_own_result, || {
                format!(
                    "update {id} of {:?} answers {:?}",
                    run.execution, update.completed
                )
            });
        }
        by_run.insert(&run.execution.run_id, updates);
    }

    for update in &ledger.promises().updates {
        let recorded = by_run
            .get(update.execution.run_id.as_str())
            .and_then(|run| run.get(&update.id));
        let completed = recorded.and_then(|recorded| recorded.completed.first());
        let holds = match &update.told {
            Told::Accepted => recorded.is_some_and(|recorded| recorded.accepted > 0),
            Told::Completed(answer) => completed == Some(&Ok(answer.clone())),
            // One that its workflow's end cut short has no end of its own.
            Told::Failed(_) => {
                recorded.is_some_and(|recorded| recorded.accepted > 0)
                    && !matches!(completed, Some(Ok(_)))
            }
            Told::Rejected => recorded.is_none_or(|recorded| recorded.accepted == 0),
            // A reset brought the update back, and a worker completed a task without answering it. That happens because
            // scripted workers answer the updates that they are sent, but do not look for any in histories.
            Told::PassedOver => recorded.is_some_and(|recorded| recorded.admitted),
        };
        must(holds, || {
            format!("{update:?} was told, and the history says {completed:?}")
        });
    }

    // An update that was aborted because a workflow task failed needs such a failure in a history.
    check_aborted(ledger, runs);
}

/// Checks that a workflow task has really failed wherever an update was aborted for that reason.
fn check_aborted(ledger: &Ledger, runs: &[Run]) {
    for (workflow_id, id) in &ledger.promises().aborted {
        let mut of_workflow = runs
            .iter()
            .filter(|run| run.execution.workflow_id == *workflow_id)
            .peekable();
        let is_failure = |event: &HistoryEvent| event.event_type() == EventType::WorkflowTaskFailed;
        // Runs may have been deleted.
        let holds = of_workflow.peek().is_none()
            || of_workflow.any(|run| run.events.iter().any(is_failure));
        must(holds, || {
            format!(
                "update {id} of {workflow_id} was aborted for a failed workflow task, and none failed"
            )
        });
    }
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::UpdatesAreKept, detail);
}

/// Returns what a history says of each update, by its id.
fn updates_in(run: &Run) -> BTreeMap<String, Recorded> {
    let mut updates: BTreeMap<String, Recorded> = BTreeMap::new();
    for event in &run.events {
        match event.attributes.as_ref() {
            Some(Event::WorkflowExecutionUpdateAdmittedEventAttributes(attributes)) => {
                let meta = attributes
                    .request
                    .clone()
                    .unwrap_or_default()
                    .meta
                    .unwrap_or_default();
                updates.entry(meta.update_id).or_default().admitted = true;
            }
            Some(Event::WorkflowExecutionUpdateAcceptedEventAttributes(attributes)) => {
                updates
                    .entry(attributes.protocol_instance_id.clone())
                    .or_default()
                    .accepted += 1;
            }
            Some(Event::WorkflowExecutionUpdateCompletedEventAttributes(attributes)) => {
                let id = attributes.meta.clone().unwrap_or_default().update_id;
                let answer = match attributes
                    .outcome
                    .as_ref()
                    .and_then(|outcome| outcome.value.as_ref())
                {
                    Some(Value::Success(answer)) => Ok(text(Some(answer))),
                    Some(Value::Failure(failure)) => Err(failure.message.clone()),
                    None => Err("nothing".into()),
                };
                updates.entry(id).or_default().completed.push(answer);
            }
            _ => {}
        }
    }
    updates
}
