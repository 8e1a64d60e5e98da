//! What the servers of later runs learn from the two runs without faults.

use std::collections::BTreeSet;

use mainstay_api::temporal::history::v1::history_event::Attributes as A;
use mainstay_chaos::{Mask, Profile};
use mainstay_histories::History;

use crate::journal::{Observation, Workflow};
use crate::payloads::is_plain;
use crate::verdict::calls;

/// Hides the words of ids, inputs, signals and updates on which the runs disagree.
#[must_use]
pub fn mask(first: &Observation, second: &Observation) -> Mask {
    let texts = |run: &Observation| -> Vec<String> {
        let of_workflow =
            |it: &Workflow| [vec![it.workflow_id.clone()], it.input.clone(), calls(it)].concat();
        run.workflows.values().flat_map(of_workflow).collect()
    };
    Mask::of(
        texts(first).iter().map(String::as_str),
        texts(second).iter().map(String::as_str),
    )
}

/// Of a run whose workflows have the names that `mask` gives. `unreplayed`: the types that `restart` spares.
#[must_use]
pub fn of(run: &Observation, mask: Mask, unreplayed: &BTreeSet<String>) -> Profile {
    let mut unsignalled: BTreeSet<String> =
        run.workflows.keys().map(|(name, _)| name.clone()).collect();
    for ((name, _), workflow) in &run.workflows {
        if workflow
            .events()
            .any(|event| matches!(event, A::WorkflowExecutionSignaledEventAttributes(_)))
        {
            unsignalled.remove(name);
        }
    }
    let retried = run
        .workflows
        .values()
        .flat_map(|it| &it.runs)
        .flat_map(retried)
        .collect();
    // Two servers may have one name for workflows of different code.
    let replayed = run.workflows.iter().filter(|((name, _), it)| {
        !run.workflows.contains_key(&(name.clone(), 1))
            && !unreplayed.contains(&it.workflow_type)
            && is_readable(it)
    });
    let histories = replayed
        .map(|((name, _), it)| (name.clone(), it.file.clone()))
        .collect();
    Profile {
        mask,
        unsignalled,
        retried,
        mocks: BTreeSet::new(),
        histories,
    }
}

fn retried(history: &History) -> impl Iterator<Item = String> {
    history.events().iter().filter_map(|event| {
        let Some(A::ActivityTaskStartedEventAttributes(started)) = &event.attributes else {
            return None;
        };
        match &history
            .events()
            .get(usize::try_from(started.scheduled_event_id - 1).ok()?)?
            .attributes
        {
            Some(A::ActivityTaskScheduledEventAttributes(a)) if started.attempt > 1 => {
                Some(a.activity_type.clone()?.name)
            }
            _ => None,
        }
    })
}

/// Whether another process can read its payloads: a test may make a new key each time.
fn is_readable(workflow: &Workflow) -> bool {
    workflow.events().all(|event| match event {
        A::WorkflowExecutionStartedEventAttributes(a) => is_plain(a.input.as_ref()),
        A::WorkflowExecutionSignaledEventAttributes(a) => is_plain(a.input.as_ref()),
        A::WorkflowExecutionCompletedEventAttributes(a) => is_plain(a.result.as_ref()),
        A::ActivityTaskCompletedEventAttributes(a) => is_plain(a.result.as_ref()),
        _ => true,
    })
}
