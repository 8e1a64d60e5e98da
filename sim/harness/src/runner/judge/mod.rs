//! `mainstay-sim judge`: applies the oracles to the histories of real servers, as the stress test exports them.
//!
//! Only the oracles that need neither simulated time nor a look inside a node apply. An oracle panics at its first
//! violation. So that one fault does not hide the next, each is called for as few runs at a time as it can judge.

mod export;

use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::path::Path;

use mainstay_api::temporal::enums::v1::{EventType, WorkflowExecutionStatus};
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_base::features;

use super::batch::Code;
use crate::oracle::{self, Run};
use crate::say;
use crate::violation::{Invariant, ensure, violated};
use export::Export;
pub use export::ReadError;

/// The ids of the workflows that run on versioned workers begin with this.
const VERSIONED_PREFIX: &str = "versioned-";

/// Prints a line for each violation in the export in `directory`.
///
/// # Errors
/// If the export cannot be read.
pub fn run(directory: &Path) -> Result<Code, ReadError> {
    let export = export::read(directory)?;

    // The default hook would print each violation a second time.
    let default_hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let violations = judge(export);
    panic::set_hook(default_hook);

    for violation in &violations {
        say!("{violation}");
    }

    if violations.is_empty() {
        Ok(Code::Clean)
    } else {
        Ok(Code::Violation)
    }
}

fn judge(export: Export) -> Vec<String> {
    let Export {
        mut runs,
        ledger,
        signals,
    } = export;
    let mut violations = Violations::default();

    for run in &runs {
        violations.collect(|| check_history(run));
    }

    runs.sort_by(|one, other| family(one).cmp(family(other)));
    for relatives in runs.chunk_by(|one, other| family(one) == family(other)) {
        violations.collect(|| oracle::children::check(relatives, None));
        violations.collect(|| oracle::external::check(relatives));
        violations.collect(|| oracle::chains::check(&ledger, relatives));
        violations.collect(|| check_single_starts(relatives));

        if family(&relatives[0]).starts_with(VERSIONED_PREFIX) {
            violations.collect(|| oracle::versions::check(relatives));
            violations.collect(|| oracle::versions::check_ramps(relatives, &ledger));
        }
    }

    // All nodes share the machine's clock.
    let clocks_apart = std::time::Duration::ZERO;
    violations.collect(|| oracle::schedules::check(&ledger, &runs, clocks_apart));
    violations.collect(|| oracle::updates::check(&ledger, &runs));
    violations.collect(|| {
        oracle::acknowledged_effects::check(&ledger, &signals, &runs, features::NEWEST);
    });

    violations.0
}

/// Workflows that start or signal each other have the same id up to its first dot.
fn family(run: &Run) -> &str {
    let id = run.execution.workflow_id.as_str();
    id.split_once('.').map_or(id, |(family, _)| family)
}

/// The messages of the checks that panicked.
#[derive(Default)]
struct Violations(Vec<String>);

impl Violations {
    fn collect(&mut self, check: impl FnOnce()) {
        let Err(payload) = panic::catch_unwind(AssertUnwindSafe(check)) else {
            return;
        };

        let message = match payload.downcast_ref::<&str>() {
            Some(message) => Some((*message).to_owned()),
            None => payload.downcast_ref::<String>().cloned(),
        };
        self.0
            .push(message.unwrap_or_else(|| "an oracle panicked".into()));
    }
}

/// What must hold of each history by itself.
fn check_history(run: &Run) {
    let execution = &run.execution;

    ensure(
        run.fate.status != WorkflowExecutionStatus::Running,
        Invariant::EverythingCompletes,
        || {
            let last = run.events.last().map(|event| event.event_type());
            let count = run.events.len();
            format!("{execution:?} hangs after {count} events, of which the last is {last:?}")
        },
    );

    if let Err(offence) = oracle::event_grammar::check(&run.events) {
        violated(Invariant::EventGrammar, format!("{execution:?}: {offence}"));
    }
    oracle::timeliness::check_timeouts(run);

    // Every Nexus operation of the load succeeds, and its caller waits for that.
    let count = |kind: EventType| {
        let of_kind = run.events.iter().filter(|event| event.event_type() == kind);
        of_kind.count()
    };
    let scheduled = count(EventType::NexusOperationScheduled);
    let completed = count(EventType::NexusOperationCompleted);
    ensure(scheduled == completed, Invariant::OperationsEndOnce, || {
        format!("{execution:?} scheduled {scheduled} Nexus operations, and {completed} completed")
    });
}

/// The load never reuses a workflow id. So a second chain of runs is a start that was executed twice, such as that of a
/// Nexus handler's workflow.
fn check_single_starts(runs: &[Run]) {
    let mut chains: BTreeMap<&str, usize> = BTreeMap::new();
    for run in runs {
        let first = run
            .events
            .first()
            .and_then(|event| event.attributes.as_ref());
        if let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = first
            && started.continued_execution_run_id.is_empty()
        {
            *chains.entry(&run.execution.workflow_id).or_default() += 1;
        }
    }

    for (workflow_id, count) in chains {
        ensure(count == 1, Invariant::AcknowledgedEffects, || {
            format!("{workflow_id} was started {count} times")
        });
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::common::v1::WorkflowExecution;
    use mainstay_api::temporal::history::v1::{
        HistoryEvent, WorkflowExecutionSignaledEventAttributes,
    };
    use prost::Message;

    use super::*;
    use crate::ledger::Ledger;
    use crate::violation::kind;

    fn started() -> (EventType, Event) {
        let attributes = Event::WorkflowExecutionStartedEventAttributes(Default::default());
        (EventType::WorkflowExecutionStarted, attributes)
    }

    fn signaled(name: &str) -> (EventType, Event) {
        let signal = WorkflowExecutionSignaledEventAttributes {
            signal_name: name.into(),
            ..Default::default()
        };
        let attributes = Event::WorkflowExecutionSignaledEventAttributes(signal);
        (EventType::WorkflowExecutionSignaled, attributes)
    }

    fn terminated() -> (EventType, Event) {
        let attributes = Event::WorkflowExecutionTerminatedEventAttributes(Default::default());
        (EventType::WorkflowExecutionTerminated, attributes)
    }

    fn run_of(workflow_id: &str, run_id: &str, events: Vec<(EventType, Event)>) -> Run {
        let encode = |(event_id, (kind, attributes)): (i64, (EventType, Event))| {
            let event = HistoryEvent {
                event_id,
                event_type: kind.into(),
                attributes: Some(attributes),
                ..Default::default()
            };
            event.encode_to_vec().into()
        };
        let execution = WorkflowExecution {
            workflow_id: workflow_id.into(),
            run_id: run_id.into(),
        };
        Run::of(execution, (1..).zip(events).map(encode).collect())
    }

    fn violated_invariants(runs: Vec<Run>, ledger: Ledger) -> Vec<String> {
        let export = Export {
            runs,
            ledger,
            signals: Vec::new(),
        };
        let violations = judge(export);
        violations.iter().map(|text| kind(text).into()).collect()
    }

    #[test]
    fn closed_histories_are_clean() {
        let runs = vec![
            run_of("a.1", "1", vec![started(), terminated()]),
            run_of("a.2", "2", vec![started(), terminated()]),
        ];

        assert!(violated_invariants(runs, Ledger::default()).is_empty());
    }

    #[test]
    fn one_violation_does_not_hide_the_next() {
        let unsent = vec![started(), signaled("external-1"), terminated()];
        let runs = vec![
            run_of("hanging", "1", vec![started()]),
            run_of("receiver", "2", unsent),
            run_of("twice", "3", vec![started(), terminated()]),
            run_of("twice", "4", vec![started(), terminated()]),
        ];
        let ledger = Ledger::default();
        ledger.signaled("receiver", "lost");

        assert_eq!(
            violated_invariants(runs, ledger),
            [
                "everything-completes",
                "external-requests-arrive-once",
                "acknowledged-effects",
                "acknowledged-effects",
            ]
        );
    }
}
