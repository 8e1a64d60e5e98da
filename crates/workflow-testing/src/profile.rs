//! Derives the [`Profile`] from the two test runs without faults. The servers of later runs use it to place faults.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::history::v1::history_event::Attributes as A;
use mainstay_chaos::{Mask, Profile};
use mainstay_histories::History;

use crate::journal::{Observation, Workflow};
use crate::payloads::is_plain;
use crate::verdict::calls;

/// The mask that hides generated values: those words of ids, inputs, signals and updates on which two runs disagree.
#[must_use]
pub fn mask(first: &Observation, second: &Observation) -> Mask {
    Mask::of(
        texts_from_clients(first).iter().map(String::as_str),
        texts_from_clients(second).iter().map(String::as_str),
    )
}

/// The id, the arguments and the calls of every workflow of a run.
fn texts_from_clients(run: &Observation) -> Vec<String> {
    let mut texts = Vec::new();
    for workflow in run.workflows.values() {
        texts.push(workflow.workflow_id.clone());
        texts.extend(workflow.input.iter().cloned());
        texts.extend(calls(workflow));
    }
    texts
}

/// Derives from a test run without faults what later runs need to place their faults. Its workflows must have the names
/// that `mask` gives. The fault `restart`, which replays a recorded history, spares the workflow types in `unreplayed`.
#[must_use]
pub fn of(run: &Observation, mask: Mask, unreplayed: &BTreeSet<String>) -> Profile {
    let mut unsignalled: BTreeSet<String> =
        run.workflows.keys().map(|(name, _)| name.clone()).collect();
    for ((name, _), workflow) in &run.workflows {
        let is_signalled = workflow
            .events()
            .any(|event| matches!(event, A::WorkflowExecutionSignaledEventAttributes(_)));
        if is_signalled {
            unsignalled.remove(name);
        }
    }

    let retried = run
        .workflows
        .values()
        .flat_map(|workflow| &workflow.runs)
        .flat_map(retried_activity_types)
        .collect();

    let mut histories = BTreeMap::new();
    for ((name, _), workflow) in &run.workflows {
        // The key with 1 exists if a second server had a workflow of this name, whose code may be different.
        let is_ambiguous = run.workflows.contains_key(&(name.clone(), 1));
        let is_spared = unreplayed.contains(&workflow.workflow_type);
        // A history with encrypted payloads is not readable, since the test may make a new key in each process.
        if !is_ambiguous && !is_spared && is_readable(workflow) {
            histories.insert(name.clone(), workflow.file.clone());
        }
    }

    // `unsignalled` names the workflows that got no signal, `retried` the activity types that needed more than one
    // attempt, and `histories` the files that `restart` replays. `mocks`, the activity types that the tests replace
    // with mocks, cannot be derived from this run.
    Profile {
        mask,
        unsignalled,
        retried,
        mocks: BTreeSet::new(),
        histories,
    }
}

/// The types of the activities that needed more than one attempt.
fn retried_activity_types(history: &History) -> impl Iterator<Item = String> {
    history.events().iter().filter_map(|event| {
        let Some(A::ActivityTaskStartedEventAttributes(started)) = &event.attributes else {
            return None;
        };

        let scheduled_index = usize::try_from(started.scheduled_event_id - 1).ok()?;
        match &history.events().get(scheduled_index)?.attributes {
            Some(A::ActivityTaskScheduledEventAttributes(a)) if started.attempt > 1 => {
                Some(a.activity_type.clone()?.name)
            }
            _ => None,
        }
    })
}

/// Whether another process can decode a workflow's payloads. A test that encrypts them may make a new key each time.
fn is_readable(workflow: &Workflow) -> bool {
    workflow.events().all(|event| match event {
        A::WorkflowExecutionStartedEventAttributes(a) => is_plain(a.input.as_ref()),
        A::WorkflowExecutionSignaledEventAttributes(a) => is_plain(a.input.as_ref()),
        A::WorkflowExecutionCompletedEventAttributes(a) => is_plain(a.result.as_ref()),
        A::ActivityTaskCompletedEventAttributes(a) => is_plain(a.result.as_ref()),
        _ => true,
    })
}
