//! What the server acknowledged is in the final histories, once: the events that workers saw, the tasks that they
//! completed, and every signal.
//!
//! The evidence is the ledger of acknowledgements and the journal of calls. A run is excused if a client has tried to
//! delete it. A retried signal may reach several runs, since a request id is known only within one chain of runs.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_base::{features, sometimes};

use super::Run;
use crate::fault::recent;
use crate::journal::{Call, Entry};
use crate::ledger::{Ledger, Promises, as_shown, difference};
use crate::violation::{Invariant, ensure, violated};

/// Compares every acknowledgement with the final histories of a cluster that began at this feature level.
///
/// # Panics
/// At the first promise that was not kept.
pub fn check(ledger: &Ledger, entries: &[Entry], runs: &[Run], level: u32) {
    let promises = ledger.promises();

    check_runs_exist(&promises, runs);
    for run in runs {
        check_history_is_stable(&promises, run);
        check_completions(&promises, run);
    }
    check_signals(&promises, entries, runs, level);
}

/// A run whose deletion was acknowledged is gone. Any other that the server has named exists, unless a deletion was
/// tried.
fn check_runs_exist(promises: &Promises, runs: &[Run]) {
    let by_id = Run::by_id(runs);

    // `doomed` has the runs that a client asked to delete, and whether that was acknowledged.
    for (run, deleted) in &promises.doomed {
        ensure(
            !deleted || !by_id.contains_key(run.as_str()),
            Invariant::AcknowledgedEffects,
            || format!("run {run} was deleted, and is there"),
        );
    }

    let named = promises
        .seen
        .keys()
        .chain(&promises.closed)
        .chain(promises.workflow_tasks.iter().map(|(run, _)| run));
    for run in named.filter(|run| !promises.doomed.contains_key(*run)) {
        ensure(
            by_id.contains_key(run.as_str()),
            Invariant::AcknowledgedEffects,
            || format!("run {run} is gone"),
        );
    }
}

/// The events that workers have seen are a prefix of the final history, byte for byte. `as_shown` clears the fields
/// that may rightly change when an event is written, such as its task id.
fn check_history_is_stable(promises: &Promises, run: &Run) {
    let run_id = &run.execution.run_id;
    let seen = promises
        .seen
        .get(run_id)
        .map(Vec::as_slice)
        .unwrap_or_default();
    let raw = as_shown(&run.raw);

    ensure(
        raw.get(..seen.len()) == Some(seen),
        Invariant::HistoryIsStable,
        || {
            let differs = difference(seen, &raw);
            format!(
                "a worker saw {} events of {:?}, which are others now: {differs}",
                seen.len(),
                run.execution
            )
        },
    );
}

/// Each acknowledged completion of an activity or a workflow task is in the history.
fn check_completions(promises: &Promises, run: &Run) {
    let run_id = &run.execution.run_id;
    let facts = Facts::of(&run.events);

    for (_, activity) in promises
        .activities
        .iter()
        .filter(|(promised_run, _)| promised_run == run_id)
    {
        let times = facts.activities.get(activity).copied().unwrap_or_default();
        ensure(times == 1, Invariant::AcknowledgedEffects, || {
            format!(
                "activity {activity} of {:?} was acknowledged and completed {times} times",
                run.execution
            )
        });
    }

    for (_, started) in promises
        .workflow_tasks
        .iter()
        .filter(|(promised_run, _)| promised_run == run_id)
    {
        ensure(
            facts.workflow_tasks.contains(started),
            Invariant::AcknowledgedEffects,
            || {
                format!(
                    "the completion of task {started} of {:?} was acknowledged and is lost",
                    run.execution
                )
            },
        );
    }
}

/// An acknowledged signal is in some run, and in none twice.
///
/// It is in no more runs than it had tries: without a request id a later try may find a later run. Copies that a reset
/// has made do not count, and neither do tries that were discarded because their entry failed in apply.
///
/// `promises` has what the server acknowledged, and `entries` the calls of clients. `level` is the feature
/// level at which the cluster began.
fn check_signals(promises: &Promises, entries: &[Entry], runs: &[Run], level: u32) {
    let mut tries: BTreeMap<&str, usize> = BTreeMap::new();
    let mut sent_at_level_1 = BTreeSet::new();
    for entry in entries {
        if let Call::Signal { name }
        | Call::Start {
            signal: Some(name), ..
        } = &entry.call
        {
            *tries.entry(name).or_default() += 1;
            if level < features::REQUESTS_PER_WORKFLOW
                && recent::any_since(entry.invoked, |fault| fault == "old-level")
            {
                sent_at_level_1.insert(name.as_str());
            }
        }
    }

    // The runs that have each signal, by workflow id and signal name. A run is listed once for each event.
    let mut places: BTreeMap<(&str, &str), Vec<&Run>> = BTreeMap::new();
    for run in runs {
        for event in &run.events {
            // Signals of other workflows and of batch jobs have oracles of their own.
            if let Some(Event::WorkflowExecutionSignaledEventAttributes(signaled)) =
                event.attributes.as_ref()
                && tries.contains_key(signaled.signal_name.as_str())
            {
                places
                    .entry((&run.execution.workflow_id, &signaled.signal_name))
                    .or_default()
                    .push(run);
            }
        }
    }

    for (workflow, signal) in &promises.signals {
        if !places.contains_key(&(workflow.as_str(), signal.as_str())) {
            violated(
                Invariant::AcknowledgedEffects,
                format!("{signal} to {workflow} was acknowledged and is lost"),
            );
        }
    }

    for ((workflow, signal), runs) in places {
        let originals = runs.iter().filter(|run| run.reset.is_none()).count();
        let discarded = promises
            .discarded_signals
            .get(signal)
            .copied()
            .unwrap_or_default();
        let sent = tries
            .get(signal)
            .copied()
            .unwrap_or_default()
            .saturating_sub(discarded);

        let mut times: BTreeMap<&str, usize> = BTreeMap::new();
        let is_once_per_run = runs.iter().all(|run| {
            let times = times.entry(&run.execution.run_id).or_default();
            *times += 1;
            *times <= 1
        });

        // After a continue-as-new, the new run knows the request ids of the old one and must not take the signal again.
        // The exception is a signal that was sent at feature level 1.
        let continued = runs
            .iter()
            .filter(|run| run.fate.status == WorkflowExecutionStatus::ContinuedAsNew);
        let is_repeated = continued
            .filter_map(|run| run.fate.successor.as_deref())
            .any(|next| times.contains_key(next));
        let is_excused = is_repeated && sent_at_level_1.contains(signal);
        sometimes!(
            is_excused,
            "rare excuse: at level 1 a retried signal reaches the continued run too"
        );
        sometimes!(
            originals > 1,
            "excuse: a retried signal has found another workflow of its id"
        );

        ensure(
            originals <= sent && is_once_per_run && (!is_repeated || is_excused),
            Invariant::AcknowledgedEffects,
            || {
                let places: Vec<_> = runs
                    .iter()
                    .map(|run| (&run.execution.run_id, &run.starter, &run.reset))
                    .collect();
                format!(
                    "{signal} to {workflow} is there {} times, and {discarded} tries were discarded: {places:?}",
                    runs.len()
                )
            },
        );
    }
}

/// The completions in one history.
#[derive(Default)]
struct Facts {
    /// How often each activity was completed, by its id.
    activities: BTreeMap<String, u32>,
    /// The started events of the completed workflow tasks.
    workflow_tasks: BTreeSet<i64>,
}

impl Facts {
    /// Collects the completions in a history: how often each activity id was completed, and the started events of the
    /// completed workflow tasks.
    fn of(events: &[HistoryEvent]) -> Self {
        let mut facts = Self::default();
        let mut scheduled = BTreeMap::new();
        for event in events {
            match event.attributes.as_ref() {
                Some(Event::ActivityTaskScheduledEventAttributes(attributes)) => {
                    scheduled.insert(event.event_id, attributes.activity_id.clone());
                }
                Some(Event::ActivityTaskCompletedEventAttributes(attributes)) => {
                    let id = scheduled
                        .get(&attributes.scheduled_event_id)
                        .cloned()
                        .unwrap_or_default();
                    *facts.activities.entry(id).or_default() += 1;
                }
                Some(Event::WorkflowTaskCompletedEventAttributes(attributes)) => {
                    facts.workflow_tasks.insert(attributes.started_event_id);
                }
                _ => {}
            }
        }
        facts
    }
}
