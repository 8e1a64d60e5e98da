//! Versions of workers: a pinned workflow runs on one version for ever, and no other one goes back to an earlier
//! version.
//!
//! The evidence is the version that completed each workflow task, and the ledger of ramps and drainage reports. A run
//! that inherits its first version may go back, and times are compared with the tolerance of two clocks.

use mainstay_api::temporal::enums::v1::VersioningBehavior;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_base::{Duration, Timestamp};
use mainstay_deployments::place_in_ramp;

use super::Run;
use crate::conventions::BUILDS;
use crate::ledger::Ledger;
use crate::violation::{Invariant, ensure};

/// Checks the sequence of versions in each history.
///
/// # Panics
/// If a run has moved where it must not.
pub fn check(runs: &[Run]) {
    for run in runs {
        let may_go_back = inherits_version(run);
        // The index of the last build that ran the workflow, and whether the workflow is pinned to it.
        let mut last: Option<(usize, bool)> = None;
        for event in &run.events {
            let next = match event.attributes.as_ref() {
                // A child that is not pinned goes where its own id belongs, wherever its parent is.
                Some(Event::WorkflowExecutionStartedEventAttributes(attributes)) => attributes
                    .inherited_pinned_version
                    .as_ref()
                    .map(|version| (build_index(&version.build_id), true)),
                Some(Event::WorkflowTaskCompletedEventAttributes(attributes)) => {
                    let version = attributes.deployment_version.as_ref();
                    let is_pinned = attributes.versioning_behavior() == VersioningBehavior::Pinned;
                    Some((
                        build_index(version.map_or("", |version| &version.build_id)),
                        is_pinned,
                    ))
                }
                _ => continue,
            };

            if let (Some((before, is_pinned)), Some((now, _))) = (last, next) {
                let holds = if is_pinned {
                    now == before
                } else {
                    may_go_back || now >= before
                };
                ensure(holds, Invariant::VersionsHold, || {
                    let how = if is_pinned { "pinned to" } else { "on" };
                    let before = BUILDS[before];
                    let now = BUILDS[now];
                    format!(
                        "{:?} was {how} build {before}, and event {} is of {now}",
                        run.execution, event.event_id
                    )
                });
            }
            last = next;
        }
    }
}

/// Whether a run begins on the version of the run that it comes from. It then goes where its own id belongs.
fn inherits_version(run: &Run) -> bool {
    run.started().is_some_and(|started| {
        started.inherited_auto_upgrade_info.is_some() || started.inherited_pinned_version.is_some()
    })
}

/// Until a version is current, it gets only the workflows within the share of its ramp, and runs that inherit their
/// version.
///
/// # Panics
/// If it got another.
pub fn check_ramps(runs: &[Run], ledger: &Ledger) {
    let apart = clocks_apart(ledger);
    let promotions = ledger.promises().promotions.clone();

    for (run, promotion) in runs
        .iter()
        .flat_map(|run| promotions.iter().map(move |promotion| (run, promotion)))
    {
        // `place` is the percentage that a ramp must reach to include this workflow id. `promotion.percentage` is the
        // largest share that the version's ramp had, and `promotion.at` is when the version became current.
        let place = place_in_ramp(&run.execution.workflow_id);
        if inherits_version(run) || place <= promotion.percentage as f64 {
            continue;
        }

        let is_early = |event: &HistoryEvent| match event.attributes.as_ref() {
            Some(Event::WorkflowTaskCompletedEventAttributes(attributes)) => {
                attributes
                    .deployment_version
                    .as_ref()
                    .is_some_and(|version| version.build_id == promotion.build)
                    && event
                        .event_time
                        .is_some_and(|at| time(at) + apart < promotion.at)
            }
            _ => false,
        };
        ensure(
            !run.events.iter().any(is_early),
            Invariant::VersionsHold,
            || {
                format!(
                    "{:?} is at {place} % of a ramp, and ran on the version before {promotion:?}",
                    run.execution
                )
            },
        );
    }
}

/// Returns the largest skew between two clocks. Runs and deployments are in different groups, each with its leader's
/// clock.
fn clocks_apart(ledger: &Ledger) -> Duration {
    Duration::from_nanos(
        2 * i64::try_from(ledger.promises().tolerance.as_nanos()).unwrap_or(i64::MAX / 2),
    )
}

/// Checks that no run was pinned to a version during all the time in which that was reported as drained.
///
/// # Panics
/// If one was.
pub fn check_drained(runs: &[Run], ledger: &Ledger) {
    let apart = clocks_apart(ledger);
    let drained = ledger.promises().ended.drained.clone();

    for (run, version) in runs
        .iter()
        .flat_map(|run| drained.iter().map(move |version| (run, version)))
    {
        let Some(pinned) = pinned_to(run, version.build) else {
            continue;
        };

        let closed = run
            .events
            .last()
            .and_then(|event| event.event_time)
            .map(time);
        let all_the_time =
            pinned + apart < version.since && closed.is_none_or(|at| at > version.at + apart);
        ensure(!all_the_time, Invariant::VersionsEnd, || {
            format!(
                "{:?} was pinned to build {} while that was said to be drained",
                run.execution, version.build
            )
        });
    }
}

/// Returns since when a run is pinned to a build, if it ever was. A pin that a reset has copied dates from the reset.
fn pinned_to(run: &Run, build: &str) -> Option<Timestamp> {
    let is_reset = |event: &&HistoryEvent| match event.attributes.as_ref() {
        Some(Event::WorkflowTaskFailedEventAttributes(attributes)) => {
            attributes.new_run_id == run.execution.run_id
        }
        _ => false,
    };
    let begun = run
        .events
        .iter()
        .rfind(is_reset)
        .and_then(|event| event.event_time)
        .map(time);

    let pins = |event: &&HistoryEvent| match event.attributes.as_ref() {
        Some(Event::WorkflowTaskCompletedEventAttributes(attributes)) => {
            let version = attributes.deployment_version.as_ref();
            attributes.versioning_behavior() == VersioningBehavior::Pinned
                && version.is_some_and(|version| version.build_id == build)
        }
        _ => false,
    };
    let pinned = run.events.iter().find(pins)?.event_time.map(time);
    pinned.max(begun)
}

fn time(given: prost_types::Timestamp) -> Timestamp {
    Timestamp::from_nanos(given.seconds * 1_000_000_000 + i64::from(given.nanos))
}

/// Returns the index of a build in [`BUILDS`].
fn build_index(build: &str) -> usize {
    BUILDS
        .iter()
        .position(|known| *known == build)
        .expect("all workers have a build")
}
