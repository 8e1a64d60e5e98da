//! The report of a failure: what is wrong with which workflow, by which faults, and how to see it again.

use std::fs;
use std::io;
use std::path::Path;

use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_chaos::{Fault, Site, family};
use mainstay_histories::History;
use mainstay_http::Events;
use mainstay_workflow_testing::journal::Workflow;
use mainstay_workflow_testing::verdict::Finding;
use serde::{Deserialize, Serialize};

use super::advice;
use super::error::TestError;
use super::flags::TestFlags;
use super::run::Run;
use crate::child::quoted;
use crate::commands::supervised::{counted, first_line};
use crate::output::{printable, printable_json};

/// A report prints at most this many faults. The file of faults has them all.
const FAULTS_SHOWN: usize = 5;
/// The name of the file with the [`Index`]. It is not `.json`, which `replay --files` would take for a history.
pub const INDEX: &str = "report.index";

/// The table of contents of a report's directory, which `mainstay view` reads.
#[derive(Default, Deserialize, Serialize)]
pub struct Index {
    pub headline: String,
    /// The diagnosis, as labels and texts.
    pub lines: Vec<(String, String)>,
    pub without_faults: Vec<HistoryFile>,
    pub with_faults: Vec<HistoryFile>,
}

/// A run of the report's workflow.
#[derive(Deserialize, Serialize)]
pub struct HistoryFile {
    pub name: String,
    /// The faults that struck the run, as event ids and explanations.
    pub faults: Vec<(i64, String)>,
}

/// How reliably a set of faults has reproduced a failure.
#[derive(Clone, Copy, Default)]
pub struct Repeats {
    pub failed: u16,
    pub tried: u16,
}

/// How the search for the fewest faults has gone.
#[derive(Default)]
pub struct SearchSummary {
    pub repeats: Repeats,
    /// Whether the seed's faults passed when they were tried again.
    pub is_flaky: bool,
    /// Whether its time ran out while fewer faults might have done.
    pub is_cut_short: bool,
    /// The number of faults with which it began.
    pub faults_at_first: usize,
    /// The number of trials that did not end, and did not show the failure.
    pub endless_trials: usize,
    /// Why a trial did not end, if that is known.
    pub endless_cause: Option<String>,
}

/// A line of a report: its label and its text.
type Line = (&'static str, String);

/// A failure, with the last run in which it showed.
pub struct Report<'a> {
    pub run: &'a Run,
    /// None if only the command has failed.
    pub finding: Option<&'a Finding>,
    pub faults: &'a [Fault],
    pub search: SearchSummary,
}

impl<'a> Report<'a> {
    /// Returns the report on a run without faults.
    pub fn of(run: &'a Run, finding: Option<&'a Finding>) -> Self {
        Self {
            run,
            finding,
            faults: &[],
            search: SearchSummary::default(),
        }
    }

    /// Names the workflow and the symptom in one line.
    pub fn headline(&self) -> String {
        let symptom = self
            .finding
            .map(|finding| first_line(&finding.text))
            .or_else(|| self.run.failure())
            .unwrap_or_default();
        let workflow = self
            .workflow()
            .map(|(_, workflow)| format!("{} {}: ", workflow.workflow_type, workflow.workflow_id));
        let flaky = if self.search.is_flaky {
            "did not repeat: "
        } else {
            ""
        };

        printable(&format!("{flaky}{}{symptom}", workflow.unwrap_or_default())).into_owned()
    }

    /// Returns the workflow that the report is about, with its key. Without a finding that is the one which all faults
    /// struck, if there is such a workflow and the failure has repeated.
    fn workflow(&self) -> Option<(&(String, usize), &Workflow)> {
        let workflows = &self.run.seen.workflows;
        if let Some(finding) = self.finding {
            return workflows.get_key_value(&finding.workflow);
        }

        let name = &self
            .faults
            .first()
            .filter(|_| !self.search.is_flaky)?
            .workflow;
        workflows
            .get_key_value(&(name.clone(), 0))
            .filter(|_| self.faults.iter().all(|fault| fault.workflow == *name))
    }

    /// Returns the lines that explain the failure: the failed test, the injected faults, and the likely cause. No cause
    /// is guessed if the search for the fewest faults that repeat the failure has run out of time.
    fn diagnosis(&self, flags: &TestFlags) -> Vec<Line> {
        let mut lines = Vec::new();
        if let Some(test) = &self.run.failed_test {
            lines.push((
                "test",
                first_line(format!("{}: {}", test.name, test.assertion).trim_end_matches(": ")),
            ));
        }

        if self.search.is_flaky {
            let cause = "the same faults passed when they were tried again: it depends on timing, or the tests are flaky";
            lines.push(("cause", cause.into()));
            return lines;
        }

        let name = self.workflow().map_or("", |((name, _), _)| name);
        let mut faults: Vec<&Fault> = self.faults.iter().collect();
        // The faults of the reported workflow and its relatives come first.
        faults.sort_by_key(|fault| family(&fault.workflow) != family(name));
        for fault in faults.iter().take(FAULTS_SHOWN) {
            let place = if fault.workflow == name {
                String::new()
            } else {
                format!(", in {}", fault.workflow)
            };
            lines.push(("fault", fault.explanation() + &place));
        }
        if faults.len() > FAULTS_SHOWN {
            lines.push(("", format!("and {} more", faults.len() - FAULTS_SHOWN)));
        }

        if self.search.is_cut_short {
            let remedy = "run only the failing test, or raise --shrink-for";
            lines.push((
                "search",
                format!(
                    "cut short after {} s at {} of {} faults, so fewer may do: {remedy}",
                    flags.shrink_for,
                    faults.len(),
                    self.search.faults_at_first
                ),
            ));
        } else if let Some(struck) = faults
            .first()
            .and_then(|fault| self.run.seen.workflows.get(&(fault.workflow.clone(), 0)))
        {
            let needed: Vec<_> = struck
                .faults
                .iter()
                .filter(|(fault, _)| self.faults.contains(fault))
                .collect();
            lines.extend(advice::lines(&struck.workflow_type, &needed));
        }

        if self.search.endless_trials > 0 {
            let trials = counted(self.search.endless_trials, "trial");
            lines.push(("stopped", format!("{trials} did not end in time")));
            if let Some(cause) = &self.search.endless_cause {
                lines.push(("", cause.clone()));
            }
        }
        lines
    }

    /// Writes the report's files into a directory, and returns its text. `baseline_run` is `None` if the report is about
    /// a run without faults.
    pub fn write(
        &self,
        flags: &TestFlags,
        baseline_run: Option<&Run>,
        directory: &Path,
    ) -> Result<String, TestError> {
        self.write_files(flags, baseline_run, directory)
            .map_err(|source| TestError::WriteReport {
                path: directory.into(),
                source,
            })
    }

    /// Writes the workflow's histories, the index for `mainstay view`, the tests' output and the faults into
    /// `directory`, and returns the report's text. `baseline_run` is `None` if the failed run itself had no faults.
    fn write_files(
        &self,
        flags: &TestFlags,
        baseline_run: Option<&Run>,
        directory: &Path,
    ) -> io::Result<String> {
        fs::create_dir_all(directory)?;
        let mut lines = self.diagnosis(flags);
        let mut index = Index {
            headline: self.headline(),
            lines: lines
                .iter()
                .map(|(label, text)| ((*label).into(), text.clone()))
                .collect(),
            ..Index::default()
        };

        if let Some((key, workflow)) = self.workflow()
            && !workflow.runs.is_empty()
        {
            let histories = write_histories(workflow, directory, "history")?;
            if let Some(baseline_run) = baseline_run {
                index.with_faults = histories;
                if let Some(workflow) = baseline_run.seen.workflows.get(key) {
                    index.without_faults = write_histories(workflow, directory, "without-faults")?;
                }
            } else {
                index.without_faults = histories;
            }

            lines.push((
                "view",
                format!("mainstay view {}", quoted(&[directory.into()])),
            ));
            lines.push((
                "history",
                directory.join("history.json").display().to_string(),
            ));
        }

        let index_json = serde_json::to_string(&index).unwrap_or_default();
        fs::write(directory.join(INDEX), printable_json(&index_json))?;

        let output = directory.join("output.txt");
        fs::copy(self.run.output(), &output)?;
        lines.push(("output", output.display().to_string()));

        if !self.faults.is_empty() {
            lines.push(self.write_faults(flags, directory)?);
        }

        let lines: String = lines
            .iter()
            .map(|(label, text)| format!("  {label:9}{}\n", printable(text)))
            .collect();
        Ok(format!("  {}\n{lines}", index.headline))
    }

    /// Writes the file of faults, and returns the line with the command that repeats them.
    fn write_faults(&self, flags: &TestFlags, directory: &Path) -> io::Result<Line> {
        let file = directory.join("faults.txt");
        let text: String = self
            .faults
            .iter()
            .map(|fault| format!("{fault}\n"))
            .collect();
        fs::write(&file, text)?;

        let mut command = flags.repeat_line(&file);
        let Repeats { failed, tried } = self.search.repeats;
        if tried > 0 {
            command += &format!("    # failed {failed} of {tried} times");
        }
        Ok(("repeat", command))
    }
}

/// Writes each run of a workflow as JSON. The last one is `STEM.json`, and the earlier ones are numbered.
fn write_histories(
    workflow: &Workflow,
    directory: &Path,
    stem: &str,
) -> io::Result<Vec<HistoryFile>> {
    let mut files = Vec::new();

    for (history, number) in workflow.runs.iter().zip(1..) {
        let name = if number == workflow.runs.len() {
            format!("{stem}.json")
        } else {
            format!("{stem}-run-{number}.json")
        };
        fs::write(directory.join(&name), json(history)?)?;

        let faults = workflow
            .faults
            .iter()
            .filter(|(_, site)| site.run_id == history.run_id())
            .map(|(fault, site)| (event_at(history, site), fault.explanation()))
            .collect();
        files.push(HistoryFile { name, faults });
    }

    Ok(files)
}

/// Returns the id of the event at which a fault is shown: the one that scheduled its activity, or else that of its
/// workflow task.
fn event_at(history: &History, site: &Site) -> i64 {
    if let Some((activity_id, _)) = &site.activity {
        for event in history.events() {
            if let Some(Attributes::ActivityTaskScheduledEventAttributes(scheduled)) =
                &event.attributes
                && scheduled.activity_id == *activity_id
            {
                return event.event_id;
            }
        }
    }

    site.task.max(1)
}

/// Encodes a history as the SDKs' replayers and `mainstay replay --files` read it.
fn json(history: &History) -> io::Result<Vec<u8>> {
    let descriptor = Events::new().map_err(io::Error::other)?;
    let events = history
        .encoded()
        .iter()
        .map(|event| descriptor.json(event.clone()))
        .collect::<Result<Vec<_>, _>>()
        .map_err(io::Error::other)?;

    Ok([
        &b"{\"events\":[\n"[..],
        &events.join(&b",\n"[..]),
        b"\n]}\n",
    ]
    .concat())
}
