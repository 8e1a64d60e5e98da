//! Batch jobs: each ends, signals a run at most once, and leaves out none that was open from its beginning to its end.
//!
//! The evidence is each job's description and the final histories. A job may fail on the runs for which the engine
//! panics, and it may leave out a run that was paused or reset.

use std::collections::BTreeMap;

use mainstay_api::temporal::enums::v1::{BatchOperationState, EventType};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1 as api;

use super::Run;
use super::server_time::{earliest, latest};
use crate::conventions::signal_name;
use crate::engine_panic::has_struck;
use crate::ledger::BegunJob;
use crate::violation::{Invariant, ensure};

/// A batch job at its end.
pub struct Job {
    /// The request that began it.
    pub begun: BegunJob,
    /// Its final description.
    pub described: api::DescribeBatchOperationResponse,
}

/// Allows for the delay between an event's time, which is that of its proposal, and its commit.
const MARGIN: std::time::Duration = std::time::Duration::from_millis(100);

/// Checks that each batch job has completed, and compares its counts and signals with the histories. That no run is
/// left out is checked only with `has_clock_readings`, which says that the simulator has watched this cluster's clocks.
///
/// # Panics
/// If they differ.
pub fn check(jobs: &BTreeMap<String, Job>, runs: &[Run], has_clock_readings: bool) {
    for (id, job) in jobs {
        let state = job.described.state();
        let total = job.described.total_operation_count;
        let complete = job.described.complete_operation_count;
        let failed = job.described.failure_operation_count;

        must(state == BatchOperationState::Completed, || {
            format!("job {id} is {state:?}")
        });

        // The simulator may make the engine panic on one workflow. A job may fail on the runs of that one, and no
        // others.
        let struck = runs
            .iter()
            .filter(|run| has_struck(&run.execution.workflow_id))
            .count();
        must(failed <= struck as i64, || {
            format!("job {id} did {complete} and failed {failed} of {total}")
        });

        if !job.begun.cancels {
            check_signals(id, job, runs, has_clock_readings);
        }
    }
}

/// Checks that a job which signals has reached no run twice, and each run that it must have found. Runs that a reset
/// has made are excused from both.
fn check_signals(id: &str, job: &Job, runs: &[Run], has_clock_readings: bool) {
    let name = signal_name(id);
    let is_of_job = |event: &&HistoryEvent| match &event.attributes {
        Some(Event::WorkflowExecutionSignaledEventAttributes(signaled)) => {
            signaled.signal_name == name
        }
        _ => false,
    };
    let count_signals = |run: &Run| run.events.iter().filter(is_of_job).count();
    let nanos = |time: Option<prost_types::Timestamp>| {
        time.map_or(0, |time| {
            time.seconds * 1_000_000_000 + i64::from(time.nanos)
        })
    };
    let from = nanos(job.described.start_time);
    let to = nanos(job.described.close_time);

    for run in runs {
        let times = count_signals(run);
        must(times <= 1 || run.reset.is_some(), || {
            format!("job {id} signaled {:?} {times} times", run.execution)
        });

        let concerns = job
            .begun
            .workflow_id
            .as_ref()
            .is_none_or(|id| *id == run.execution.workflow_id);
        let time = |event: Option<&HistoryEvent>| nanos(event.and_then(|event| event.event_time));

        // A run's first event has the time of its proposal. Only by its first task does it certainly exist.
        let first_task = run
            .events
            .iter()
            .find(|event| event.event_type() == EventType::WorkflowTaskStarted);
        let was_open_throughout = first_task.is_some()
            && latest(time(first_task)) + MARGIN < earliest(from)
            && earliest(time(run.events.last())) > latest(to) + MARGIN;

        // A paused run does not count as running, so the job's query may miss it.
        let was_paused = run
            .events
            .iter()
            .any(|event| event.event_type() == EventType::WorkflowExecutionPaused);
        let is_reported =
            job.described.failure_operation_count > 0 && has_struck(&run.execution.workflow_id);

        // A run that a reset has made is younger than its first events.
        let is_excused = is_reported || was_paused || run.reset.is_some();
        if has_clock_readings && concerns && was_open_throughout && !is_excused {
            must(times == 1, || {
                format!(
                    "job {id} left out {:?}, which was open all the time",
                    run.execution
                )
            });
        }
    }
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::JobsEnd, detail);
}
