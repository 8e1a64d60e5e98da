//! Finds what is wrong in a test run with faults, by comparing it with two runs without faults. Those are called *calm*.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::history::v1::history_event::Attributes as A;
use mainstay_api::temporal::update::v1::outcome::Value;
use mainstay_chaos::{Kind, Mask, family};

use crate::difference::Expected;
use crate::journal::{FailedAttempt, Observation, Workflow};
use crate::payloads::{is_plain, shown};

/// The kinds of findings, the gravest first. Within a family of workflows the gravest one explains the others.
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
    /// An update had another result.
    Update,
    /// The tests did not end, and one of its activities keeps failing.
    EndlessRetries,
    /// It is open and idle, although it closed without faults.
    LeftOpen,
}

impl Symptom {
    /// Whether a healthy workflow can show it for a while, and so also when its tests are stopped early.
    #[must_use]
    pub fn may_be_transient(self) -> bool {
        matches!(self, Self::EndlessRetries | Self::LeftOpen)
    }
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

/// How a workflow has ended, and which calls it got from outside.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    /// None while it is open.
    status: Option<&'static str>,
    /// The result of a completed workflow, or the message of a failed one.
    result: String,
    /// The masked [`calls`]. A fault may let a signal reach another run, or reorder two, and then the workflow may rightly
    /// end differently.
    inputs: Vec<String>,
    /// The name and the result of each completed update, by its number among the accepted ones.
    updates: BTreeMap<usize, (String, String)>,
}

impl Outcome {
    /// Reads how a workflow has ended, and which calls it got from outside. The status is `None` while it is open.
    /// `mask` hides what differs between runs of a test, such as random ids, in the calls.
    fn of(workflow: &Workflow, mask: &Mask) -> Self {
        let (status, result) = match workflow.events().next_back() {
            Some(A::WorkflowExecutionCompletedEventAttributes(a)) => {
                (Some("completed"), shown(a.result.as_ref()))
            }
            Some(A::WorkflowExecutionFailedEventAttributes(a)) => (
                Some("failed"),
                a.failure.clone().unwrap_or_default().message,
            ),
            Some(A::WorkflowExecutionCanceledEventAttributes(_)) => {
                (Some("cancelled"), String::new())
            }
            Some(A::WorkflowExecutionTimedOutEventAttributes(_)) => {
                (Some("timed out"), String::new())
            }
            Some(A::WorkflowExecutionTerminatedEventAttributes(_)) => {
                (Some("terminated"), String::new())
            }
            _ => (None, String::new()),
        };

        let inputs = calls(workflow)
            .iter()
            .map(|call| mask.apply(call))
            .collect();
        Self {
            status,
            result,
            inputs,
            updates: updates(workflow),
        }
    }
}

/// The signals, updates, cancellations and terminations that a workflow got, in order, each as a text.
pub(crate) fn calls(workflow: &Workflow) -> Vec<String> {
    let call = |name: &str, input| {
        // Encrypted arguments differ from run to run.
        let arguments = if is_plain(input) {
            shown(input)
        } else {
            String::new()
        };
        format!("{name} {arguments}")
    };

    let calls = workflow.events().filter_map(|event| match event {
        A::WorkflowExecutionSignaledEventAttributes(a) => {
            Some(call(&a.signal_name, a.input.as_ref()))
        }
        A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => a
            .accepted_request
            .as_ref()?
            .input
            .as_ref()
            .map(|input| call(&input.name, input.args.as_ref())),
        A::WorkflowExecutionCancelRequestedEventAttributes(_) => Some("cancellation".into()),
        A::WorkflowExecutionTerminatedEventAttributes(_) => Some("termination".into()),
        _ => None,
    });
    calls.collect()
}

/// The name and the result of each completed update, by its number among the accepted ones.
fn updates(workflow: &Workflow) -> BTreeMap<usize, (String, String)> {
    let mut accepted = BTreeMap::new();
    let mut count = 0;

    let completed = workflow.events().filter_map(|event| match event {
        A::WorkflowExecutionUpdateAcceptedEventAttributes(a) => {
            count += 1;
            accepted.insert(
                &a.protocol_instance_id,
                (count, &a.accepted_request.as_ref()?.input.as_ref()?.name),
            );
            None
        }
        A::WorkflowExecutionUpdateCompletedEventAttributes(a) => {
            let (number, name) = accepted.remove(&a.meta.as_ref()?.update_id)?;
            let result = match a.outcome.as_ref()?.value.as_ref()? {
                Value::Success(result) => shown(Some(result)),
                Value::Failure(failure) => format!("failed ({})", failure.message),
            };
            Some((number, (name.clone(), result)))
        }
        _ => None,
    });
    completed.collect()
}

/// The part of an [`Outcome`] on which two runs agree.
#[derive(Debug)]
struct Agreement {
    inputs: Vec<String>,
    status: Option<&'static str>,
    result: Option<Expected>,
    updates: BTreeMap<usize, Expected>,
}

impl Agreement {
    /// The parts of a workflow's outcome on which two test runs without faults agree. `None` if the workflow got
    /// different calls in the two runs, so that its outcomes cannot be compared.
    fn of(one: Outcome, other: &Outcome) -> Option<Self> {
        if one.inputs != other.inputs {
            return None;
        }

        let status = one.status.filter(|_| one.status == other.status);
        let result = status.and_then(|_| Expected::of(&one.result, &other.result));
        let updates = one
            .updates
            .iter()
            .filter_map(|(number, (_, result))| {
                let (_, other_result) = other.updates.get(number)?;
                Some((*number, Expected::of(result, other_result)?))
            })
            .collect();

        Some(Self {
            inputs: one.inputs,
            status,
            result,
            updates,
        })
    }

    /// How the end of a workflow differs from the one on which the calm runs, those without faults, agree. `None` if it
    /// does not differ, or if they do not agree.
    fn symptom_of_end(&self, actual: &Outcome, workflow: &Workflow) -> Option<(Symptom, String)> {
        let calm_status = self.status?;
        let result = &actual.result;

        match actual.status {
            // A workflow that still has work to do may only have been slowed down by the faults.
            None => workflow.runs.last()?.is_idle().then(|| {
                (
                    Symptom::LeftOpen,
                    format!("left open; without faults it {calm_status}"),
                )
            }),
            Some(status) if status != calm_status => {
                let details = if result.is_empty() {
                    String::new()
                } else {
                    format!(" ({result})")
                };
                Some((
                    Symptom::Status,
                    format!("differing status: {status}{details}, without faults {calm_status}"),
                ))
            }
            Some(_) => {
                let (actual, calm) = self.result.as_ref()?.difference(result)?;
                Some((
                    Symptom::Result,
                    format!("differing result: {actual}, without faults {calm}"),
                ))
            }
        }
    }

    /// The first update whose result differs from the agreed one, if any does.
    fn symptom_of_updates(&self, actual: &Outcome) -> Option<(Symptom, String)> {
        actual.updates.iter().find_map(|(number, (name, result))| {
            let (actual, calm) = self.updates.get(number)?.difference(result)?;
            Some((
                Symptom::Update,
                format!(
                    "differing result of update {name} #{number}: {actual}, without faults {calm}"
                ),
            ))
        })
    }
}

/// What workflows do without faults, as far as two runs agree on it.
#[derive(Debug, Default)]
pub struct Baseline {
    mask: Mask,
    workflows: BTreeMap<(String, usize), Agreement>,
}

impl Baseline {
    /// The outcomes on which two test runs without faults agree, and against which runs with faults are judged. The
    /// outcomes of the workflow types in `may_differ` are not compared.
    #[must_use]
    pub fn of(
        first: &Observation,
        second: &Observation,
        may_differ: &BTreeSet<String>,
        mask: Mask,
    ) -> Self {
        let compared = first
            .workflows
            .iter()
            .filter(|(_, workflow)| !may_differ.contains(&workflow.workflow_type));
        let agreed = compared.filter_map(|(key, workflow)| {
            let one = Outcome::of(workflow, &mask);
            let other = Outcome::of(second.workflows.get(key)?, &mask);
            Some((key.clone(), Agreement::of(one, &other)?))
        });

        Self {
            workflows: agreed.collect(),
            mask,
        }
    }

    /// How many results of a run are compared: of workflows, and of updates.
    #[must_use]
    pub fn compared(&self, run: &Observation) -> (usize, usize) {
        let mut results = 0;
        let mut updates = 0;

        for (key, workflow) in &run.workflows {
            let Some((calm, actual)) = self.comparable(run, key, workflow) else {
                continue;
            };
            results += usize::from(calm.result.is_some() && actual.status.is_some());
            updates += actual
                .updates
                .keys()
                .filter(|number| calm.updates.contains_key(number))
                .count();
        }
        (results, updates)
    }

    /// A workflow's agreed outcome and its actual one. `None` if it may rightly end otherwise than without faults.
    fn comparable(
        &self,
        run: &Observation,
        key: &(String, usize),
        workflow: &Workflow,
    ) -> Option<(&Agreement, Outcome)> {
        let calm = self.workflows.get(key)?;
        let actual = Outcome::of(workflow, &self.mask);

        // After the fault `fail` any workflow may end differently, since workflows can share data.
        let has_injected_failure = run.faults.iter().any(|fault| fault.kind == Kind::Fail);
        if has_injected_failure || calm.inputs != actual.inputs {
            return None;
        }
        Some((calm, actual))
    }

    /// What is wrong in a run: at most one finding for each family of workflows, the gravest first.
    #[must_use]
    pub fn findings(&self, run: &Observation) -> Vec<Finding> {
        gravest_findings(run, |key, workflow| self.symptom(run, key, workflow))
    }

    /// As [`Self::findings`], for tests that were stopped because they did not end. An activity that keeps failing may
    /// be the reason.
    #[must_use]
    pub fn findings_of_stopped(&self, run: &Observation) -> Vec<Finding> {
        gravest_findings(run, |key, workflow| {
            self.symptom(run, key, workflow)
                .or_else(|| self.endless_retries(key, workflow))
        })
    }

    /// Describes the activity that an open workflow still retries. Tests do not wait for a workflow that they also leave
    /// open without faults, so such a one does not count.
    fn endless_retries(
        &self,
        key: &(String, usize),
        workflow: &Workflow,
    ) -> Option<(Symptom, String)> {
        let is_open = Outcome::of(workflow, &self.mask).status.is_none();
        let is_open_without_faults = self
            .workflows
            .get(key)
            .is_some_and(|calm| calm.status.is_none());
        if !is_open || is_open_without_faults {
            return None;
        }

        let (activity_type, FailedAttempt { number, message }) = workflow.retried_activity()?;
        Some((
            Symptom::EndlessRetries,
            format!(
                "did not end: activity {activity_type} is still retried; attempt {number} failed with: {message}"
            ),
        ))
    }

    /// The gravest symptom of one workflow in `run`, a run of the tests with faults, with its description: a failed
    /// workflow task, or else an outcome that differs from that of the calm runs, those without faults. `key` is the
    /// workflow's name and the number of earlier servers that had that name.
    ///
    /// `None` if nothing is wrong, or if the outcomes cannot be compared: the calm runs have no agreed outcome for the
    /// workflow, it got other calls than in them, or the run had the fault `fail`.
    fn symptom(
        &self,
        run: &Observation,
        key: &(String, usize),
        workflow: &Workflow,
    ) -> Option<(Symptom, String)> {
        // The flag says whether the task failed for non-determinism.
        match &workflow.failure {
            Some((message, true)) => {
                return Some((
                    Symptom::Nondeterminism,
                    format!("non-determinism: {message}"),
                ));
            }
            Some((message, false)) => {
                return Some((
                    Symptom::FailedTask,
                    format!("failed workflow task: {message}"),
                ));
            }
            None => {}
        }

        let (calm, actual) = self.comparable(run, key, workflow)?;
        calm.symptom_of_end(&actual, workflow)
            .or_else(|| calm.symptom_of_updates(&actual))
    }
}

/// Applies `symptom_of` to each workflow of a run, and keeps the gravest finding of each family, the gravest first.
fn gravest_findings(
    run: &Observation,
    symptom_of: impl Fn(&(String, usize), &Workflow) -> Option<(Symptom, String)>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (key, workflow) in &run.workflows {
        if let Some((symptom, text)) = symptom_of(key, workflow) {
            findings.push(Finding {
                symptom,
                workflow: key.clone(),
                text,
            });
        }
    }

    // A child has the longer name, and its result explains its parent's.
    findings.sort_by_key(|finding| (finding.symptom, std::cmp::Reverse(finding.workflow.0.len())));
    let mut families = BTreeSet::new();
    findings.retain(|finding| families.insert(family(&finding.workflow.0).to_owned()));
    findings
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::common::v1::ActivityType;
    use mainstay_api::temporal::failure::v1::Failure;
    use mainstay_api::temporal::history::v1::{
        ActivityTaskCompletedEventAttributes, ActivityTaskScheduledEventAttributes, HistoryEvent,
        WorkflowExecutionFailedEventAttributes,
    };
    use mainstay_histories::History;
    use prost::Message;

    use super::*;

    fn failed(message: &str) -> A {
        let failure = Some(Failure {
            message: message.into(),
            ..Failure::default()
        });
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
        let all = [A::WorkflowExecutionStartedEventAttributes(
            Default::default(),
        )]
        .into_iter()
        .chain(events.to_vec());
        let all = (1..).zip(all).map(|(event_id, it)| HistoryEvent {
            event_id,
            attributes: Some(it),
            ..Default::default()
        });
        let runs = vec![
            History::new(all.map(|event| event.encode_to_vec().into()).collect())
                .expect("is a history"),
        ];
        let workflow = Workflow {
            workflow_type: "t".into(),
            runs,
            ..Workflow::default()
        };
        Observation {
            workflows: [(("w".into(), 0), workflow)].into(),
            ..Observation::default()
        }
    }

    fn symptoms(baseline: &Baseline, run: &Observation) -> Vec<Symptom> {
        baseline
            .findings(run)
            .into_iter()
            .map(|finding| finding.symptom)
            .collect()
    }

    #[test]
    fn findings_name_another_outcome_unless_the_inputs_differ() {
        let baseline = Baseline::of(
            &run(&[failed("a")]),
            &run(&[failed("a")]),
            &BTreeSet::new(),
            Mask::default(),
        );
        assert_eq!(baseline.compared(&run(&[failed("a")])).0, 1);
        assert_eq!(symptoms(&baseline, &run(&[failed("a")])), []);
        assert_eq!(symptoms(&baseline, &run(&[failed("b")])), [Symptom::Result]);
        assert_eq!(symptoms(&baseline, &run(&[completed()])), [Symptom::Status]);
        let signal = A::WorkflowExecutionSignaledEventAttributes(Default::default());
        assert_eq!(symptoms(&baseline, &run(&[signal, completed()])), []);
    }

    #[test]
    fn baseline_compares_only_the_status_if_results_vary_without_faults() {
        let baseline = Baseline::of(
            &run(&[failed("a")]),
            &run(&[failed("b")]),
            &BTreeSet::new(),
            Mask::default(),
        );
        assert_eq!(
            (
                baseline.compared(&run(&[failed("a")])).0,
                symptoms(&baseline, &run(&[failed("c")]))
            ),
            (0, vec![])
        );
        assert_eq!(symptoms(&baseline, &run(&[completed()])), [Symptom::Status]);
    }

    #[test]
    fn a_failing_activity_explains_a_stopped_run_only_while_it_is_pending() {
        let scheduled =
            A::ActivityTaskScheduledEventAttributes(ActivityTaskScheduledEventAttributes {
                activity_type: Some(ActivityType { name: "pay".into() }),
                ..Default::default()
            });
        let ended = A::ActivityTaskCompletedEventAttributes(ActivityTaskCompletedEventAttributes {
            scheduled_event_id: 2,
            ..Default::default()
        });
        let with_failure = |events: &[A]| {
            let mut run = run(events);
            for workflow in run.workflows.values_mut() {
                let attempt = FailedAttempt {
                    number: 3,
                    message: "declined".into(),
                };
                workflow.failed_attempts.insert(Default::default(), attempt);
            }
            run
        };
        let baseline = Baseline::default();

        let recovered = with_failure(&[scheduled.clone(), ended]);
        assert_eq!(baseline.findings_of_stopped(&recovered), []);
        let closed = with_failure(&[scheduled.clone(), completed()]);
        assert_eq!(baseline.findings_of_stopped(&closed), []);

        let retrying = with_failure(&[scheduled]);
        assert_eq!(baseline.findings(&retrying), []);
        assert_eq!(
            baseline.findings_of_stopped(&retrying)[0].text,
            "did not end: activity pay is still retried; attempt 3 failed with: declined"
        );
    }

    #[test]
    fn may_differ_excuses_an_outcome_but_not_nondeterminism() {
        let baseline = Baseline::of(
            &run(&[failed("a")]),
            &run(&[failed("a")]),
            &["t".into()].into(),
            Mask::default(),
        );
        let mut other = run(&[completed()]);
        assert_eq!(symptoms(&baseline, &other), []);
        other
            .workflows
            .values_mut()
            .for_each(|workflow| workflow.failure = Some(("mismatch".into(), true)));
        assert_eq!(symptoms(&baseline, &other), [Symptom::Nondeterminism]);
    }
}
