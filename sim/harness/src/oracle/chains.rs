//! Chains of runs: what retries and cron schedules begin comes in order, not early, and no more often than it may.
//!
//! The evidence is the final histories. A run that a reset has made is not judged, since its start is a copy.

use mainstay_api::temporal::enums::v1::{
    ContinueAsNewInitiator as Initiator, EventType, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::WorkflowExecutionStartedEventAttributes as Started;

use super::Run;
use crate::conventions::TRIES_OF_A_RUN;
use crate::ledger::Ledger;
use crate::violation::{Invariant, ensure};

/// Compares each run with its predecessor.
///
/// # Panics
/// If it does not follow as the policy or schedule says.
pub fn check(ledger: &Ledger, runs: &[Run]) {
    // These are the workflows that updates were sent to. `run.reset` is set for a run that a reset has made.
    let updated = ledger.promises().updated.clone();
    let by_id = Run::by_id(runs);

    for run in runs.iter().filter(|run| run.reset.is_none()) {
        let Some(started) = run.started() else {
            continue;
        };

        // A rejected update also ends the backoff, and leaves no event.
        if !updated.contains(&run.execution.workflow_id) {
            check_backoff(run, started);
        }

        let Some(predecessor) = by_id.get(started.continued_execution_run_id.as_str()) else {
            continue;
        };
        must(
            predecessor.fate.successor.as_deref() == Some(run.execution.run_id.as_str())
                || was_reset(predecessor, runs),
            || {
                format!(
                    "{:?} follows {:?}, which says {:?}",
                    run.execution, predecessor.execution, predecessor.fate
                )
            },
        );

        match started.initiator() {
            Initiator::Retry => check_retry(run, started, predecessor),
            Initiator::CronSchedule => must(predecessor.fate.status != Status::Terminated, || {
                format!(
                    "{:?} follows the terminated {:?}",
                    run.execution, predecessor.execution
                )
            }),
            _ => {}
        }
    }
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::ChainsFollowPolicies, detail);
}

/// Whether a run is the base or the result of a reset. Such a run need not end as the one that it shares events with.
fn was_reset(run: &Run, runs: &[Run]) -> bool {
    run.reset.is_some() || run.is_base_of_reset(runs)
}

/// A retry follows a failure or a timeout, with the next attempt number, up to the policy's limit.
fn check_retry(run: &Run, started: &Started, predecessor: &Run) {
    must(
        matches!(predecessor.fate.status, Status::Failed | Status::TimedOut),
        || {
            format!(
                "{:?} is another try of {:?}, which is {:?}",
                run.execution, predecessor.execution, predecessor.fate
            )
        },
    );

    let last = predecessor.started().map_or(0, |started| started.attempt);
    must(
        started.attempt == last + 1 && started.attempt <= TRIES_OF_A_RUN,
        || {
            format!(
                "{:?} is try {} after try {last}",
                run.execution, started.attempt
            )
        },
    );
}

/// The first task waits for the retry's pause or the schedule's time, unless a signal with a start, an update or a
/// cancel request wants it sooner.
fn check_backoff(run: &Run, started: &Started) {
    let hurries = |event: &HistoryEvent| {
        use EventType as E;
        let kind = event.event_type();
        matches!(
            kind,
            E::WorkflowExecutionSignaled
                | E::WorkflowExecutionUpdateAccepted
                | E::WorkflowExecutionCancelRequested
        )
    };
    if run.events.iter().any(hurries) {
        return;
    }

    let nanos = |seconds: i64, nanos: i32| i128::from(seconds) * 1_000_000_000 + i128::from(nanos);
    let pause = started
        .first_workflow_task_backoff
        .as_ref()
        .map_or(0, |pause| nanos(pause.seconds, pause.nanos));
    let time = |at: usize| {
        run.events[at]
            .event_time
            .as_ref()
            .map_or(0, |time| nanos(time.seconds, time.nanos))
    };

    let first = run
        .events
        .iter()
        .position(|event| event.event_type() == EventType::WorkflowTaskScheduled);
    if let Some(first) = first {
        must(time(first) >= time(0) + pause, || {
            let before: Vec<EventType> = run.events[..=first]
                .iter()
                .map(HistoryEvent::event_type)
                .collect();
            format!(
                "the first task of {:?} is {} ns early: {before:?}",
                run.execution,
                time(0) + pause - time(first)
            )
        });
    }
}
