//! What is wrong in a run with faults, compared with two runs without.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::history::v1::history_event::Attributes as A;
use mainstay_chaos::{family, masked};

use crate::journal::{Observation, Workflow};
use crate::payloads::{is_plain, shown};

/// The kinds of findings. Within a family of workflows the first one explains the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Symptom {
    /// The code does not fit its own history.
    Nondeterminism,
    /// A worker failed a workflow task for another reason.
    FailedTask,
    /// The workflow ended in another way.
    Status,
    /// It ended with another result.
    Result,
    /// It waits, and did not without faults.
    LeftOpen,
}

/// Something that is wrong with a workflow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Its kind.
    pub symptom: Symptom,
    /// The key of the workflow in the [`Observation`].
    pub workflow: (String, usize),
    /// The symptom with its details.
    pub text: String,
}

/// How a workflow has ended, and what it was told from outside.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    /// None while it is open.
    status: Option<&'static str>,
    result: String,
    /// A fault may let a signal reach another run, or change the order of two. Then another end is no mistake.
    inputs: Vec<String>,
}

impl Outcome {
    fn of(workflow: &Workflow) -> Self {
        let events = workflow.runs.iter().flat_map(|run| run.events()).filter_map(|event| event.attributes.as_ref());
        let (status, result) = match events.clone().next_back() {
            Some(A::WorkflowExecutionCompletedEventAttributes(a)) => (Some("completed"), shown(a.result.as_ref())),
            Some(A::WorkflowExecutionFailedEventAttributes(a)) => {
                (Some("failed"), a.failure.clone().unwrap_or_default().message)
            }
            Some(A::WorkflowExecutionCanceledEventAttributes(_)) => (Some("cancelled"), String::new()),
            Some(A::WorkflowExecutionTimedOutEventAttributes(_)) => (Some("timed out"), String::new()),
            Some(A::WorkflowExecutionTerminatedEventAttributes(_)) => (Some("terminated"), String::new()),
            _ => (None, String::new()),
        };
        let call = |name: &str, input| {
            format!("{name} {}", if is_plain(input) { masked(&shown(input)) } else { String::new() })
        };
        let inputs = events.filter_map(|event| match event {
            A::WorkflowExecutionSignaledEventAttributes(a) => Some(call(&a.signal_name, a.input.as_ref())),
            A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
                a.accepted_request.as_ref()?.input.as_ref().map(|input| call(&input.name, input.args.as_ref()))
            }
            A::WorkflowExecutionCancelRequestedEventAttributes(_) => Some("cancellation".into()),
            A::WorkflowExecutionTerminatedEventAttributes(_) => Some("termination".into()),
            _ => None,
        });
        Self { status, result, inputs: inputs.collect() }
    }
}

/// What workflows do without faults, as far as two runs agree on it.
#[derive(Debug, Default)]
pub struct Baseline(BTreeMap<(String, usize), (Outcome, bool)>);

impl Baseline {
    /// `may_differ`: the types whose outcomes are not compared.
    #[must_use]
    pub fn of(first: &Observation, second: &Observation, may_differ: &BTreeSet<String>) -> Self {
        let agreed = first.workflows.iter().filter(|(_, it)| !may_differ.contains(&it.workflow_type)).filter_map(
            |(key, workflow)| {
                let (one, other) = (Outcome::of(workflow), Outcome::of(second.workflows.get(key)?));
                let has_one_result = one.result == other.result;
                (one.status.is_some() && (one.status, &one.inputs) == (other.status, &other.inputs))
                    .then(|| (key.clone(), (one, has_one_result)))
            },
        );
        Self(agreed.collect())
    }

    /// How many workflows have a result to compare with.
    #[must_use]
    pub fn compared(&self) -> usize {
        self.0.values().filter(|(_, has_one_result)| *has_one_result).count()
    }

    /// At most one for each family of workflows, the gravest first.
    #[must_use]
    pub fn findings(&self, run: &Observation) -> Vec<Finding> {
        let found = run.workflows.iter().filter_map(|(key, workflow)| {
            self.symptom(key, workflow).map(|(symptom, text)| Finding { symptom, workflow: key.clone(), text })
        });
        let mut found: Vec<Finding> = found.collect();
        // A child has the longer name, and its result explains its parent's.
        found.sort_by_key(|finding| (finding.symptom, std::cmp::Reverse(finding.workflow.0.len())));
        let mut families = BTreeSet::new();
        found.retain(|finding| families.insert(family(&finding.workflow.0).to_owned()));
        found
    }

    fn symptom(&self, key: &(String, usize), workflow: &Workflow) -> Option<(Symptom, String)> {
        match &workflow.failure {
            Some((message, true)) => return Some((Symptom::Nondeterminism, format!("non-determinism: {message}"))),
            Some((message, false)) => return Some((Symptom::FailedTask, format!("failed workflow task: {message}"))),
            None => {}
        }
        let now = Outcome::of(workflow);
        let (calm, has_one_result) = self.0.get(key).filter(|(calm, _)| calm.inputs == now.inputs)?;
        let (result, calm_status) = (&now.result, calm.status?);
        match now.status {
            None => workflow
                .runs
                .last()?
                .is_idle()
                .then(|| (Symptom::LeftOpen, format!("left open; without faults it {calm_status}"))),
            Some(status) if status != calm_status => {
                let how = if result.is_empty() { String::new() } else { format!(" ({result})") };
                Some((Symptom::Status, format!("differing status: {status}{how}, without faults {calm_status}")))
            }
            Some(_) if *has_one_result && *result != calm.result => {
                Some((Symptom::Result, format!("differing result: {result}, without faults {}", calm.result)))
            }
            Some(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::failure::v1::Failure;
    use mainstay_api::temporal::history::v1::{HistoryEvent, WorkflowExecutionFailedEventAttributes};
    use mainstay_histories::History;
    use prost::Message;

    use super::*;

    fn failed(message: &str) -> A {
        let failure = Some(Failure { message: message.into(), ..Failure::default() });
        A::WorkflowExecutionFailedEventAttributes(WorkflowExecutionFailedEventAttributes {
            failure,
            ..Default::default()
        })
    }

    fn completed() -> A {
        A::WorkflowExecutionCompletedEventAttributes(Default::default())
    }

    /// One workflow of type `t` with these events after its start.
    fn run(events: &[A]) -> Observation {
        let all = [A::WorkflowExecutionStartedEventAttributes(Default::default())].into_iter().chain(events.to_vec());
        let all =
            (1..).zip(all).map(|(event_id, it)| HistoryEvent { event_id, attributes: Some(it), ..Default::default() });
        let runs = vec![History::new(all.map(|event| event.encode_to_vec().into()).collect()).expect("is a history")];
        let workflow = Workflow { workflow_type: "t".into(), runs, ..Workflow::default() };
        Observation { workflows: [(("w".into(), 0), workflow)].into(), ..Observation::default() }
    }

    fn symptoms(baseline: &Baseline, run: &Observation) -> Vec<Symptom> {
        baseline.findings(run).into_iter().map(|finding| finding.symptom).collect()
    }

    #[test]
    fn findings_name_another_outcome_unless_the_inputs_differ() {
        let baseline = Baseline::of(&run(&[failed("a")]), &run(&[failed("a")]), &BTreeSet::new());
        assert_eq!(baseline.compared(), 1);
        assert_eq!(symptoms(&baseline, &run(&[failed("a")])), []);
        assert_eq!(symptoms(&baseline, &run(&[failed("b")])), [Symptom::Result]);
        assert_eq!(symptoms(&baseline, &run(&[completed()])), [Symptom::Status]);
        let signal = A::WorkflowExecutionSignaledEventAttributes(Default::default());
        assert_eq!(symptoms(&baseline, &run(&[signal, completed()])), []);
    }

    #[test]
    fn baseline_compares_only_the_status_if_results_vary_without_faults() {
        let baseline = Baseline::of(&run(&[failed("a")]), &run(&[failed("b")]), &BTreeSet::new());
        assert_eq!((baseline.compared(), symptoms(&baseline, &run(&[failed("c")]))), (0, vec![]));
        assert_eq!(symptoms(&baseline, &run(&[completed()])), [Symptom::Status]);
    }

    #[test]
    fn may_differ_excuses_an_outcome_but_not_nondeterminism() {
        let baseline = Baseline::of(&run(&[failed("a")]), &run(&[failed("a")]), &["t".into()].into());
        let mut other = run(&[completed()]);
        assert_eq!(symptoms(&baseline, &other), []);
        other.workflows.values_mut().for_each(|workflow| workflow.failure = Some(("mismatch".into(), true)));
        assert_eq!(symptoms(&baseline, &other), [Symptom::Nondeterminism]);
    }
}
