//! Linearizability: the client operations on one workflow id have an order that explains every answer.
//!
//! The evidence is the journal of calls and the final histories. The order must put an operation after every one that
//! was answered before it was invoked. The model knows the current run of the id and whether it is open; a run that
//! ends by itself may do so at any moment, as its final history says. An unanswered operation may have happened at any
//! later moment, or not at all.
//!
//! The search is depth-first. It tries the operations that change the model in every order. Read-only ones are placed
//! as soon as their answer is right, which never rules out an order.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::enums::v1::{
    WorkflowExecutionStatus as Status, WorkflowIdConflictPolicy as Conflict,
    WorkflowIdReusePolicy as Reuse,
};

use super::Run;
use crate::engine_panic;
use crate::journal::{Call, Entry, Outcome};
use crate::violation::{Invariant, violated};

/// Searches for an order for each workflow id.
///
/// # Panics
/// If there is none.
pub fn check(entries: &[Entry], runs: &[Run]) {
    let mut by_workflow: BTreeMap<&str, Vec<&Entry>> = BTreeMap::new();
    for entry in entries {
        by_workflow
            .entry(&entry.workflow_id)
            .or_default()
            .push(entry);
    }

    for (workflow_id, entries) in by_workflow {
        let runs: Vec<&Run> = runs
            .iter()
            .filter(|run| run.execution.workflow_id == workflow_id)
            .collect();

        let search = Search::new(&entries, &runs);
        if let Err(best) = search.run() {
            let lines = describe_failure(&entries, &runs, &best);
            violated(
                Invariant::Linearizable,
                format!("no order explains {workflow_id}:\n{}", lines.join("\n")),
            );
        }
    }
}

/// Lists the operations, with those that the best partial order has placed, and then the runs.
fn describe_failure(entries: &[&Entry], runs: &[&Run], best: &Placed) -> Vec<String> {
    let mut lines = Vec::new();
    for (place, entry) in entries.iter().enumerate() {
        let state = if best.contains(&place) {
            "placed"
        } else {
            "open  "
        };
        lines.push(format!("  {state} {entry}"));
    }

    for run in runs {
        lines.push(format!(
            "  run {} by {:?} reset {:?}: {:?}",
            run.execution.run_id, run.starter, run.reset, run.fate
        ));
    }
    lines
}

/// Whether two entries are unanswered tries of one operation.
fn is_same_unanswered(one: &Entry, other: &Entry) -> bool {
    one.returned.is_none()
        && other.returned.is_none()
        && one.label == other.label
        && one.call == other.call
}

/// The model of one workflow id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    /// The index of the current run in [`Search::runs`].
    current: Option<usize>,
    /// Whether that run is open.
    open: bool,
}

/// The indexes of the operations that a partial order contains.
type Placed = BTreeSet<usize>;

/// The operations and the runs of one workflow id.
struct Search<'a> {
    entries: &'a [&'a Entry],
    runs: &'a [&'a Run],
    /// The index in `runs` of each run id.
    index: BTreeMap<&'a str, usize>,
}

impl<'a> Search<'a> {
    fn new(entries: &'a [&'a Entry], runs: &'a [&'a Run]) -> Self {
        let index = runs
            .iter()
            .enumerate()
            .map(|(place, run)| (run.execution.run_id.as_str(), place))
            .collect();
        Self {
            entries,
            runs,
            index,
        }
    }

    /// Searches depth-first for an order of all answered operations that explains their answers. If there is none, it
    /// returns the largest set of operations that it could place in an order.
    fn run(&self) -> Result<(), Placed> {
        let mut stack = vec![(
            Placed::new(),
            State {
                current: None,
                open: false,
            },
        )];
        let mut visited = BTreeSet::new();
        let mut best = Placed::new();

        while let Some((mut placed, state)) = stack.pop() {
            // Operations that change nothing need no branching. Each is placed as soon as it may come next and its
            // answer is right.
            self.place_reads(&mut placed, state);
            let is_complete = self
                .entries
                .iter()
                .enumerate()
                .all(|(place, entry)| entry.returned.is_none() || placed.contains(&place));
            if is_complete {
                return Ok(());
            }

            if !visited.insert((placed.clone(), state)) {
                continue;
            }
            if placed.len() > best.len() {
                best = placed.clone();
            }

            // Either the current run ends by itself, or an operation changes the model.
            stack.extend(self.ends(state).map(|next| (placed.clone(), next)));
            let eligible = self.eligible(&placed);
            for (count, place) in eligible.iter().copied().enumerate() {
                // Unanswered tries of one operation are alike. With each tried by itself, the search would grow
                // exponentially.
                if eligible[..count]
                    .iter()
                    .any(|earlier| is_same_unanswered(self.entries[*earlier], self.entries[place]))
                {
                    continue;
                }
                for next in self.changes(state, self.entries[place]) {
                    let mut more = placed.clone();
                    more.insert(place);
                    stack.push((more, next));
                }
            }
        }
        Err(best)
    }

    /// Returns the operations that may come next: every one that was answered before they were invoked is placed.
    fn eligible(&self, placed: &Placed) -> Vec<usize> {
        let unplaced = || {
            self.entries
                .iter()
                .enumerate()
                .filter(|(place, _)| !placed.contains(place))
        };
        let first_answer = unplaced().filter_map(|(_, entry)| entry.returned).min();
        unplaced()
            .filter(|(_, entry)| {
                first_answer.is_none_or(|first_answer| entry.invoked <= first_answer)
            })
            .map(|(place, _)| place)
            .collect()
    }

    /// Places every operation that changes nothing and whose answer is right in this state.
    fn place_reads(&self, placed: &mut Placed, state: State) {
        loop {
            let right: Vec<usize> = self
                .eligible(placed)
                .into_iter()
                .filter(|place| self.is_right(state, self.entries[*place]))
                .collect();
            if right.is_empty() {
                return;
            }
            placed.extend(right);
        }
    }

    /// Returns the state after the current run has ended by itself, if its history says that it does.
    fn ends(&self, state: State) -> Option<State> {
        let fate = &self.runs[state.current.filter(|_| state.open)?].fate;
        if matches!(fate.status, Status::Terminated | Status::Running) {
            return None;
        }
        let successor = fate
            .successor
            .as_deref()
            .and_then(|run| self.index.get(run).copied());
        Some(State {
            current: successor.or(state.current),
            open: successor.is_some(),
        })
    }

    /// Whether an operation's answer is right in this state, supposing that the operation changes nothing. The state is
    /// the workflow id's current run, and whether that is open. All tries of one operation have the same `label`.
    fn is_right(&self, state: State, entry: &Entry) -> bool {
        let is_current = |run_id: &String| {
            state.current.is_some() && state.current == self.index.get(run_id.as_str()).copied()
        };

        match (&entry.call, &entry.outcome) {
            // The server sets a workflow aside if the engine keeps failing on it, which only an injected panic may
            // cause.
            (_, Outcome::Refused(reason)) if reason.contains("set aside") => {
                engine_panic::has_struck(&entry.workflow_id)
            }
            (
                Call::Start {
                    conflict, reuse, ..
                },
                Outcome::Refused(_),
            ) => (*conflict, *reuse) == (Conflict::TerminateExisting, Reuse::RejectDuplicate),
            // The event is not there yet, or ends no workflow task.
            (Call::Reset, Outcome::Refused(reason)) => {
                state.current.is_some()
                    && reason.starts_with("InvalidArgument")
                    && reason.contains("event ID")
            }
            (
                Call::Start {
                    conflict,
                    reuse,
                    signal,
                },
                outcome,
            ) => match outcome {
                // The same request again finds its run, open or closed; another one uses an open run.
                Outcome::Run { run_id, .. } if is_current(run_id) => {
                    let is_its_starter =
                        state.current.and_then(|run| self.starter(run)) == Some(&entry.label);
                    let uses_existing = *conflict == Conflict::UseExisting || signal.is_some();
                    is_its_starter
                        || (uses_existing && (state.open || self.used_before(entry, run_id)))
                }
                // A retry finds its run also if other runs have followed it.
                Outcome::Run { run_id, .. } => {
                    let uses_existing = *conflict == Conflict::UseExisting || signal.is_some();
                    self.tried_before(entry)
                        && self.follows(state, run_id, |run| {
                            self.starter(run) == Some(&entry.label)
                                || (uses_existing && self.used_before(entry, run_id))
                        })
                }
                Outcome::AlreadyStarted { run_id } => {
                    is_current(run_id) && !self.allows(state, *conflict, *reuse)
                }
                _ => false,
            },
            (Call::Reset, Outcome::Run { run_id, .. }) => {
                is_current(run_id)
                    || self.follows(state, run_id, |run| self.is_reset_by(run, entry))
            }
            (Call::Reset, Outcome::NotFound) => state.current.is_none(),
            // A retry may report the success of an earlier try, even if the run has closed since.
            (Call::Signal { .. }, Outcome::Done) => state.open || self.tried_before(entry),
            // A run that is over needs no cancelling.
            (Call::Cancel, Outcome::Done) => state.current.is_some(),
            (Call::Signal { .. } | Call::Cancel | Call::Terminate, Outcome::NotFound) => {
                !state.open
            }
            (Call::Describe, Outcome::NotFound) => state.current.is_none(),
            (Call::Describe, Outcome::Status { run_id, status }) => {
                let fate = state.current.map(|run| self.runs[run].fate.status);
                is_current(run_id)
                    && if state.open {
                        matches!(status, Status::Running | Status::Paused)
                    } else {
                        fate == Some(*status)
                    }
            }
            _ => false,
        }
    }

    /// Whether the current run came after the run `run_id`, and that one satisfies `begun`.
    fn follows(&self, state: State, run_id: &str, begun: impl Fn(usize) -> bool) -> bool {
        let (Some(current), Some(run)) = (state.current, self.index.get(run_id)) else {
            return false;
        };
        // Run ids begin with their time.
        let time = |run_id: &str| run_id.get(..13).unwrap_or(run_id).to_string();

        current != *run && time(run_id) <= time(&self.runs[current].execution.run_id) && begun(*run)
    }

    /// Whether this operation is the reset that made a run. Its label is in the reset's reason.
    fn is_reset_by(&self, run: usize, entry: &Entry) -> bool {
        self.runs[run]
            .reset
            .as_ref()
            .is_some_and(|(_, reason)| reason.contains(&entry.label))
    }

    /// Returns the label of the operation that started a run. A run that a reset has made inherits that of its base.
    fn starter(&self, run: usize) -> Option<&String> {
        let mut run = self.runs[run];
        while let Some((base, _)) = &run.reset {
            run = self.runs[*self.index.get(base.as_str())?];
        }
        run.starter.as_ref()
    }

    /// Whether another try of the same operation was invoked earlier, whose effect this one may report.
    fn tried_before(&self, entry: &Entry) -> bool {
        self.entries
            .iter()
            .any(|other| other.label == entry.label && other.invoked < entry.invoked)
    }

    /// Whether an earlier try of the same start has used this run, or may have. Then this try gets the same answer,
    /// even if the run has closed since.
    fn used_before(&self, entry: &Entry, run_id: &str) -> bool {
        // A reset copies the requests of its base.
        let base = |run_id: &&str| {
            let run = self.runs[*self.index.get(*run_id)?];
            let (base_run_id, _) = run.reset.as_ref()?;
            Some(base_run_id.as_str())
        };

        let origins: Vec<&str> = std::iter::successors(Some(run_id), base).collect();
        let tries = self
            .entries
            .iter()
            .filter(|other| other.label == entry.label && other.invoked < entry.invoked);
        tries.into_iter().any(|other| match &other.outcome {
            Outcome::Run { run_id: used, .. } => origins.contains(&used.as_str()),
            outcome => *outcome == Outcome::Unknown,
        })
    }

    /// Whether the policies let a new run begin.
    fn allows(&self, state: State, conflict: Conflict, reuse: Reuse) -> bool {
        let Some(run) = state.current.map(|run| self.runs[run]) else {
            return true;
        };
        if state.open {
            return conflict == Conflict::TerminateExisting;
        }
        match reuse {
            Reuse::RejectDuplicate => false,
            Reuse::AllowDuplicateFailedOnly => {
                !matches!(run.fate.status, Status::Completed | Status::ContinuedAsNew)
            }
            _ => true,
        }
    }

    /// Returns the states that an operation may lead to, if it changes something. A state is the workflow id's current
    /// run, and whether that is open. An operation's `label` is shared by its tries, and a run's `starter` is the label
    /// of the start that began it.
    fn changes(&self, state: State, entry: &Entry) -> Vec<State> {
        match (&entry.call, &entry.outcome) {
            (
                Call::Start {
                    conflict, reuse, ..
                },
                outcome,
            ) => {
                let begun = |run: usize| self.runs[run].starter.as_ref() == Some(&entry.label);
                // A new run can replace an open one only if that ends by a termination, whatever its reason (`None`).
                let is_id_freed = !state.open || self.is_terminated(state, None);
                if !is_id_freed || !self.allows(state, *conflict, *reuse) {
                    return Vec::new();
                }
                self.becomes(state, outcome, begun)
            }
            (Call::Reset, outcome) => {
                let begun = |run: usize| self.is_reset_by(run, entry);
                if state.current.is_none() || (state.open && !self.is_terminated(state, None)) {
                    return Vec::new();
                }
                self.becomes(state, outcome, begun)
            }
            // A termination has the operation's label as its reason.
            (Call::Terminate, Outcome::Done | Outcome::Unknown)
                if self.is_terminated(state, Some(&entry.label)) =>
            {
                vec![State {
                    open: false,
                    ..state
                }]
            }
            _ => Vec::new(),
        }
    }

    /// Returns the states in which a new run has begun and is current: the run in the answer, or without an answer any
    /// run. Either way it must satisfy `begun`, which gets its index and says whether this operation began it.
    fn becomes(
        &self,
        state: State,
        outcome: &Outcome,
        begun: impl Fn(usize) -> bool,
    ) -> Vec<State> {
        let candidates: Vec<usize> = match outcome {
            Outcome::Run { run_id, .. } => self
                .index
                .get(run_id.as_str())
                .copied()
                .into_iter()
                .collect(),
            Outcome::Unknown => (0..self.runs.len()).collect(),
            _ => Vec::new(),
        };
        let new = candidates
            .into_iter()
            .filter(|run| state.current != Some(*run) && begun(*run));
        new.map(|run| State {
            current: Some(run),
            open: true,
        })
        .collect()
    }

    /// Whether the current run is open and ends by a termination: with this `label` as its reason, or with any for
    /// `None`.
    fn is_terminated(&self, state: State, label: Option<&str>) -> bool {
        let Some(fate) = state
            .current
            .filter(|_| state.open)
            .map(|run| &self.runs[run].fate)
        else {
            return false;
        };
        fate.status == Status::Terminated && label.is_none_or(|label| fate.reason == label)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::oracle::Fate;
    use mainstay_api::temporal::common::v1::WorkflowExecution;

    fn run(run_id: &str, starter: &str, status: Status, reason: &str) -> Run {
        Run {
            execution: WorkflowExecution {
                workflow_id: "w".into(),
                run_id: run_id.into(),
            },
            raw: Vec::new(),
            events: Vec::new(),
            starter: Some(starter.into()),
            reset: None,
            fate: Fate {
                status,
                reason: reason.into(),
                successor: None,
            },
        }
    }

    fn entry(label: &str, from: u64, to: Option<u64>, call: Call, outcome: Outcome) -> Entry {
        let returned = to.map(Duration::from_secs);
        let (label, workflow_id) = (label.into(), "w".into());
        Entry {
            label,
            workflow_id,
            call,
            invoked: Duration::from_secs(from),
            returned,
            outcome,
        }
    }

    fn start() -> Call {
        Call::Start {
            conflict: Conflict::Fail,
            reuse: Reuse::AllowDuplicate,
            signal: None,
        }
    }

    fn ok(run_id: &str) -> Outcome {
        Outcome::Run {
            run_id: run_id.into(),
            fresh: true,
        }
    }

    fn explains(entries: &[Entry], runs: &[Run]) -> bool {
        let (entries, runs): (Vec<_>, Vec<_>) = (entries.iter().collect(), runs.iter().collect());
        Search::new(&entries, &runs).run().is_ok()
    }

    #[test]
    fn an_unanswered_terminate_may_explain_a_second_start() {
        let runs = [
            run("1", "a", Status::Terminated, "t"),
            run("2", "b", Status::Completed, ""),
        ];
        let first = entry("a", 1, Some(2), start(), ok("1"));
        let unknown = entry("t", 3, None, Call::Terminate, Outcome::Unknown);
        let second = entry("b", 4, Some(5), start(), ok("2"));
        assert!(explains(&[first.clone(), unknown, second.clone()], &runs));
        assert!(
            !explains(&[first, second], &runs),
            "nobody terminated the first run"
        );
    }

    #[test]
    fn a_repeated_start_finds_its_run_behind_others() {
        let runs = [
            run("1", "a", Status::Completed, ""),
            run("2", "b", Status::Running, ""),
        ];
        let first = entry("a", 1, Some(2), start(), ok("1"));
        let second = entry("b", 3, Some(4), start(), ok("2"));
        assert!(explains(
            &[
                first.clone(),
                second.clone(),
                entry("a", 5, Some(6), start(), ok("1"))
            ],
            &runs
        ));
        assert!(
            !explains(
                &[first, second, entry("c", 5, Some(6), start(), ok("1"))],
                &runs
            ),
            "another request"
        );
    }

    #[test]
    fn a_repeated_start_that_used_a_run_is_told_of_it_when_it_is_over() {
        let runs = [
            run("1", "a", Status::Completed, ""),
            run("2", "c", Status::Running, ""),
        ];
        let using = Call::Start {
            conflict: Conflict::UseExisting,
            reuse: Reuse::AllowDuplicate,
            signal: None,
        };
        let used = |run_id: &str| Outcome::Run {
            run_id: run_id.into(),
            fresh: false,
        };
        let begun = entry("a", 1, Some(2), start(), ok("1"));
        let first = entry("b", 1, Some(3), using.clone(), used("1"));
        let next = entry("c", 4, Some(5), start(), ok("2"));
        let again = entry("b", 6, Some(7), using, used("1"));
        assert!(explains(
            &[begun.clone(), first.clone(), again.clone()],
            &runs[..1]
        ));
        assert!(explains(
            &[begun.clone(), first, next.clone(), again.clone()],
            &runs
        ));
        assert!(
            !explains(&[begun, next, again], &runs),
            "it was never asked before"
        );
    }

    #[test]
    fn a_read_of_the_past_is_found() {
        let runs = [run("1", "a", Status::Terminated, "t")];
        let begun = entry("a", 1, Some(2), start(), ok("1"));
        let ended = entry("t", 3, Some(4), Call::Terminate, Outcome::Done);
        let status = |status| Outcome::Status {
            run_id: "1".into(),
            status,
        };
        let read = |from, to, found| entry("d", from, Some(to), Call::Describe, status(found));
        assert!(explains(
            &[begun.clone(), ended.clone(), read(3, 4, Status::Running)],
            &runs
        ));
        assert!(explains(
            &[begun.clone(), ended.clone(), read(5, 6, Status::Terminated)],
            &runs
        ));
        assert!(!explains(
            &[begun, ended, read(5, 6, Status::Running)],
            &runs
        ));
    }

    #[test]
    fn two_starts_cannot_both_find_nothing() {
        let runs = [
            run("1", "a", Status::Running, ""),
            run("2", "b", Status::Running, ""),
        ];
        let first = entry("a", 1, Some(4), start(), ok("1"));
        let second = entry("b", 2, Some(3), start(), ok("2"));
        assert!(!explains(&[first, second], &runs));
    }
}
