//! Counts the verdicts of a replay check, and reports them.

use std::collections::BTreeMap;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use mainstay_chaos::masked;
use mainstay_workflow_testing::junit::Case;
use mainstay_workflow_testing::replay::{Run, Verdict};

use crate::commands::supervised::{counted, first_line};
use crate::output::{Progress, printable, say};

/// Each run may have a task queue of its own.
const NOTES_MAX: usize = 50;
const REDRAW_EVERY: Duration = Duration::from_millis(100);

/// Runs of one type that fail alike.
struct Group {
    count: usize,
    message: String,
    first: String,
    details: String,
}

fn group_of(run: &Run, message: &str) -> (String, String) {
    (
        run.history.workflow_type().to_owned(),
        masked(&first_line(message)).replace(|c: char| c.is_ascii_digit(), ""),
    )
}

pub struct Tally {
    /// What its runs are called.
    noun: &'static str,
    /// Whether its failures are more than warnings.
    is_strict: bool,
    /// How many answers to a query were compared.
    pub answers: usize,
    replayed: usize,
    /// By type, and by message without its numbers.
    failed: BTreeMap<(String, String), Group>,
    other_results: Vec<String>,
    /// For how many runs each label and text holds.
    notes: BTreeMap<(&'static str, String), usize>,
    began: Instant,
    drawn: Option<Instant>,
    progress: Progress,
}

impl Tally {
    pub fn new(noun: &'static str, is_strict: bool) -> Self {
        let (failed, notes) = (BTreeMap::new(), BTreeMap::new());
        Self {
            noun,
            is_strict,
            answers: 0,
            replayed: 0,
            failed,
            other_results: Vec::new(),
            notes,
            began: Instant::now(),
            drawn: None,
            progress: Progress::new(),
        }
    }

    pub fn has_passed(&self) -> bool {
        !self.is_strict || self.failed.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.checked() == 0 && self.notes.is_empty()
    }

    pub fn has_group(&self, run: &Run, message: &str) -> bool {
        self.failed.contains_key(&group_of(run, message))
    }

    fn failures(&self) -> usize {
        self.failed.values().map(|group| group.count).sum()
    }

    pub fn checked(&self) -> usize {
        self.replayed + self.failures()
    }

    pub fn leave_out(&mut self, reason: String) {
        self.note("not checked", reason);
    }

    pub fn note(&mut self, label: &'static str, text: String) {
        let key = (label, text);
        let is_kept = self.notes.len() < NOTES_MAX || self.notes.contains_key(&key);
        *self
            .notes
            .entry(if is_kept {
                key
            } else {
                (label, "for other reasons".into())
            })
            .or_default() += 1;
    }

    pub fn add(&mut self, name: String, run: &Run, verdict: Verdict, details: String) {
        match verdict {
            Verdict::Replays => self.replayed += 1,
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

    fn show_progress(&mut self) {
        let line = format!(
            "{} checked, {} do not replay, {:.0} a second",
            self.checked(),
            self.failures(),
            self.per_second()
        );
        if !std::io::stderr().is_terminal() {
            self.progress.tell(|| line);
        } else if self.drawn.is_none_or(|at| at.elapsed() >= REDRAW_EVERY) {
            self.drawn = Some(Instant::now());
            let _unread = write!(std::io::stderr(), "\r{line}\x1b[K");
        }
    }

    /// Takes the progress line off a terminal.
    pub fn clear_progress(&mut self) {
        if self.drawn.take().is_some() {
            let _unread = write!(std::io::stderr(), "\r\x1b[K");
        }
    }

    fn lines(&self) -> impl Iterator<Item = (&str, String)> {
        let line = |kind: &str, it: &Group| {
            printable(&format!("{} × {kind}: {}", it.count, it.message)).into_owned()
        };
        self.failed.iter().map(move |((kind, _), it)| {
            (
                kind.as_str(),
                format!(
                    "{}\n    first: {}\n    {}",
                    line(kind, it),
                    printable(&it.first),
                    printable(&it.details)
                ),
            )
        })
    }

    pub fn print(&self) {
        let (runs, rate) = (counted(self.checked(), self.noun), self.per_second());
        say(format_args!(
            "{runs}: {} replay, {} do not ({rate:.0} a second)",
            self.replayed,
            self.failures()
        ));
        self.lines()
            .for_each(|(_, line)| say(format_args!("  {line}")));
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

    /// One for the runs that replay, and one for each group of the others.
    pub fn cases(&self) -> Vec<Case> {
        let passed = Case {
            name: format!("{} replay", counted(self.replayed, self.noun)),
            time: self.began.elapsed(),
            failure: None,
        };
        let failed = self
            .lines()
            .filter(|_| self.is_strict)
            .map(|(kind, text)| Case {
                name: kind.into(),
                time: Duration::ZERO,
                failure: Some((first_line(&text), text)),
            });
        [passed].into_iter().chain(failed).collect()
    }
}
