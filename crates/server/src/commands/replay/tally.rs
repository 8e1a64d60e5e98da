//! Counts the verdicts of a replay check, and reports them.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use mainstay_chaos::masked;
use mainstay_workflow_testing::junit::Case;
use mainstay_workflow_testing::replay::{Run, Verdict};

use crate::commands::supervised::{counted, first_line};
use crate::output::{Progress, printable, say};

/// Bounds the distinct notes, since each run may have a task queue of its own.
const NOTES_MAX: usize = 50;
const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// Runs of one type that fail alike.
struct Group {
    count: usize,
    /// The first line of the first run's failure.
    message: String,
    /// The name of the first run, and where it has failed.
    first: String,
    details: String,
}

/// Returns the key of a failure's [`Group`]: the workflow type, and the message without ids and digits.
fn group_of(run: &Run, message: &str) -> (String, String) {
    (
        run.history.workflow_type().to_owned(),
        masked(&first_line(message)).replace(|c: char| c.is_ascii_digit(), ""),
    )
}

/// The verdicts on one set of runs.
pub struct Tally {
    /// What the report calls its runs.
    noun: &'static str,
    /// Whether its failures are more than warnings.
    is_strict: bool,
    /// How many answers to a query were compared.
    pub answers: usize,
    replayed: usize,
    /// By the key of [`group_of`].
    failed: BTreeMap<(String, String), Group>,
    /// The names of the closed runs that replay, but end with another result.
    other_results: Vec<String>,
    /// For how many runs each label and text holds.
    notes: BTreeMap<(&'static str, String), usize>,
    began: Instant,
    /// When the progress line on a terminal was last drawn. `None` if none is there.
    last_drawn: Option<Instant>,
    progress: Progress,
}

impl Tally {
    pub fn new(noun: &'static str, is_strict: bool) -> Self {
        Self {
            noun,
            is_strict,
            answers: 0,
            replayed: 0,
            failed: BTreeMap::new(),
            other_results: Vec::new(),
            notes: BTreeMap::new(),
            began: Instant::now(),
            last_drawn: None,
            progress: Progress::new(),
        }
    }

    pub fn has_passed(&self) -> bool {
        !self.is_strict || self.failed.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.checked() == 0 && self.notes.is_empty()
    }

    /// Whether a run has already failed in the same way.
    pub fn has_group(&self, run: &Run, message: &str) -> bool {
        self.failed.contains_key(&group_of(run, message))
    }

    fn failures(&self) -> usize {
        self.failed.values().map(|group| group.count).sum()
    }

    /// Counts the runs that have a verdict, without those that were left out.
    pub fn checked(&self) -> usize {
        self.replayed + self.failures()
    }

    /// Notes a run that cannot be checked.
    pub fn leave_out(&mut self, reason: String) {
        self.note("not checked", reason);
    }

    /// Counts a run for a note. Beyond [`NOTES_MAX`], new texts are merged into one.
    pub fn note(&mut self, label: &'static str, text: String) {
        let mut key = (label, text);
        if self.notes.len() >= NOTES_MAX && !self.notes.contains_key(&key) {
            key = (label, "for other reasons".into());
        }
        *self.notes.entry(key).or_default() += 1;
    }

    /// Counts a run's verdict. `name` and `details` of a failure are kept only for the first of its group.
    pub fn add(&mut self, name: String, run: &Run, verdict: Verdict, details: String) {
        match verdict {
            Verdict::Replays => self.replayed += 1,
            // The code fits the history, but would have completed the run with another result.
            Verdict::OtherResult(..) => {
                self.replayed += 1;
                self.other_results.push(name);
            }
            Verdict::Fails(message) => {
                let group = Group {
                    count: 0,
                    message: first_line(&message),
                    first: name,
                    details,
                };
                self.failed
                    .entry(group_of(run, &message))
                    .or_insert(group)
                    .count += 1;
            }
            Verdict::NotBegun => self.leave_out("no workflow task has completed yet".into()),
            Verdict::Pinned => self.leave_out("pinned to another version than the worker's".into()),
        }

        self.show_progress();
    }

    fn per_second(&self) -> f64 {
        self.checked() as f64 / self.began.elapsed().as_secs_f64()
    }

    /// Redraws one line on a terminal, and otherwise prints a line now and then.
    fn show_progress(&mut self) {
        let line = format!(
            "{} checked, {} do not replay, {:.0} a second",
            self.checked(),
            self.failures(),
            self.per_second()
        );

        if !std::io::stderr().is_terminal() {
            self.progress.tell(|| line);
        } else if self
            .last_drawn
            .is_none_or(|at| at.elapsed() >= REDRAW_INTERVAL)
        {
            self.last_drawn = Some(Instant::now());
            let _unread = write!(std::io::stderr(), "\r{line}\x1b[K");
        }
    }

    /// Takes the progress line off a terminal.
    pub fn clear_progress(&mut self) {
        if self.last_drawn.take().is_some() {
            let _unread = write!(std::io::stderr(), "\r\x1b[K");
        }
    }

    /// Returns each group's workflow type and its paragraph of the report.
    fn failure_texts(&self) -> impl Iterator<Item = (&str, String)> {
        self.failed.iter().map(|((workflow_type, _), group)| {
            let headline = format!("{} × {workflow_type}: {}", group.count, group.message);
            let text = format!(
                "{}\n    first: {}\n    {}",
                printable(&headline),
                printable(&group.first),
                printable(&group.details)
            );
            (workflow_type.as_str(), text)
        })
    }

    /// Prints the totals, the groups of failures, and the notes.
    pub fn print(&self) {
        let runs = counted(self.checked(), self.noun);
        let rate = self.per_second();
        say(format_args!(
            "{runs}: {} replay, {} do not ({rate:.0} a second)",
            self.replayed,
            self.failures()
        ));

        for (_, text) in self.failure_texts() {
            say(format_args!("  {text}"));
        }
        if !self.is_strict && !self.failed.is_empty() {
            say(
                "warning: running workflows may yet take these ways; --closed fail makes that a failure",
            );
        }

        if self.answers > 0 {
            say(format_args!("{} compared", counted(self.answers, "answer")));
        }
        if let Some(first) = self.other_results.first() {
            let runs = counted(self.other_results.len(), "closed run");
            say(format_args!(
                "note: the code gives another result for {runs}; first: {}",
                printable(first)
            ));
        }

        for ((label, reason), count) in &self.notes {
            say(format_args!(
                "{label}, {}: {}",
                counted(*count, "run"),
                printable(reason)
            ));
        }
    }

    /// Returns JUnit cases: one for all runs that replay, and one for each group of failures unless those are warnings.
    pub fn cases(&self) -> Vec<Case> {
        let passed = Case {
            name: format!("{} replay", counted(self.replayed, self.noun)),
            time: self.began.elapsed(),
            failure: None,
        };
        let failed =
            self.failure_texts()
                .filter(|_| self.is_strict)
                .map(|(workflow_type, text)| Case {
                    name: workflow_type.into(),
                    time: Duration::ZERO,
                    failure: Some((first_line(&text), text)),
                });

        [passed].into_iter().chain(failed).collect()
    }
}
