//! The report of a failure: what is wrong with which workflow, by which faults, and how to see it again.

use std::fs;
use std::path::Path;

use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_chaos::{Fault, Site, family};
use mainstay_histories::History;
use mainstay_http::Events;
use mainstay_workflow_testing::journal::Workflow;
use mainstay_workflow_testing::verdict::Finding;
use serde::{Deserialize, Serialize};

use super::advice;
use super::flags::TestFlags;
use super::run::Run;
use crate::Failure;
use crate::child::quoted;
use crate::commands::supervised::first_line;
use crate::output::{printable, printable_json};

/// More faults are only in the file.
const FAULTS_SHOWN: usize = 5;
/// Not `.json`, which `replay --files` would take for a history.
pub const INDEX: &str = "report.index";

/// What `mainstay view` reads.
#[derive(Default, Deserialize, Serialize)]
pub struct Index {
    pub headline: String,
    /// Labels and texts.
    pub lines: Vec<(String, String)>,
    pub without_faults: Vec<HistoryFile>,
    pub with_faults: Vec<HistoryFile>,
}

/// A run of the report's workflow.
#[derive(Deserialize, Serialize)]
pub struct HistoryFile {
    pub name: String,
    /// Event ids and explanations.
    pub faults: Vec<(i64, String)>,
}

/// A failure, with the last run in which it showed.
pub struct Report<'a> {
    pub run: &'a Run,
    /// None if only the command has failed.
    pub finding: Option<&'a Finding>,
    pub faults: &'a [Fault],
    /// In how many of how many runs these faults failed again.
    pub repeated: (u16, u16),
    /// Whether the seed's faults passed when they were tried again.
    pub is_flaky: bool,
    /// Whether the time for shrinking ran out.
    pub is_cut_short: bool,
}

impl<'a> Report<'a> {
    /// Of a run without faults.
    pub fn of(run: &'a Run, finding: Option<&'a Finding>) -> Self {
        Self {
            run,
            finding,
            faults: &[],
            repeated: (0, 0),
            is_flaky: false,
            is_cut_short: false,
        }
    }

    /// The workflow and the symptom.
    pub fn headline(&self) -> String {
        let symptom = self
            .finding
            .map(|finding| first_line(&finding.text))
            .or_else(|| self.run.failure())
            .unwrap_or_default();
        let workflow = self
            .workflow()
            .map(|(_, it)| format!("{} {}: ", it.workflow_type, it.workflow_id));
        let flaky = if self.is_flaky {
            "did not repeat: "
        } else {
            ""
        };
        printable(&format!("{flaky}{}{symptom}", workflow.unwrap_or_default())).into_owned()
    }

    /// Without a finding it is the workflow of the faults, if they have one and are to blame.
    fn workflow(&self) -> Option<(&(String, usize), &Workflow)> {
        let workflows = &self.run.seen.workflows;
        if let Some(finding) = self.finding {
            return workflows.get_key_value(&finding.workflow);
        }
        let name = &self.faults.first().filter(|_| !self.is_flaky)?.workflow;
        workflows
            .get_key_value(&(name.clone(), 0))
            .filter(|_| self.faults.iter().all(|it| it.workflow == *name))
    }

    fn diagnosis(&self, flags: &TestFlags) -> Vec<(&'static str, String)> {
        let mut lines = Vec::new();
        if let Some(test) = &self.run.failed_test {
            lines.push((
                "test",
                first_line(format!("{}: {}", test.name, test.assertion).trim_end_matches(": ")),
            ));
        }
        if self.is_flaky {
            let cause = "the same faults passed when they were tried again: it depends on timing, or the tests are flaky";
            lines.push(("cause", cause.into()));
            return lines;
        }
        let name = self.workflow().map_or("", |((name, _), _)| name);
        let mut faults: Vec<&Fault> = self.faults.iter().collect();
        faults.sort_by_key(|fault| family(&fault.workflow) != family(name));
        for fault in faults.iter().take(FAULTS_SHOWN) {
            let of = if fault.workflow == name {
                String::new()
            } else {
                format!(", in {}", fault.workflow)
            };
            lines.push(("fault", fault.explanation() + &of));
        }
        if faults.len() > FAULTS_SHOWN {
            lines.push(("", format!("and {} more", faults.len() - FAULTS_SHOWN)));
        }
        if self.is_cut_short {
            let remedy = "run only the failing test, or raise --shrink-for";
            lines.push((
                "search",
                format!(
                    "cut short after {} s, so fewer faults may do: {remedy}",
                    flags.shrink_for
                ),
            ));
        } else if let Some(struck) = faults
            .first()
            .and_then(|it| self.run.seen.workflows.get(&(it.workflow.clone(), 0)))
        {
            let needed: Vec<_> = struck
                .faults
                .iter()
                .filter(|(fault, _)| self.faults.contains(fault))
                .collect();
            lines.extend(advice::lines(&struck.workflow_type, &needed));
        }
        lines
    }

    /// Writes its files into a directory, and answers its text.
    pub fn write(
        &self,
        flags: &TestFlags,
        calm: Option<&Run>,
        directory: &Path,
    ) -> Result<String, Failure> {
        let unwritten = |error: std::io::Error| {
            format!(
                "the report cannot be written to {}: {error}",
                directory.display()
            )
        };
        fs::create_dir_all(directory).map_err(unwritten)?;
        let mut lines = self.diagnosis(flags);
        let shown = lines
            .iter()
            .map(|(label, text)| ((*label).into(), text.clone()))
            .collect();
        let mut index = Index {
            headline: self.headline(),
            lines: shown,
            ..Index::default()
        };
        if let Some((key, workflow)) = self.workflow().filter(|(_, it)| !it.runs.is_empty()) {
            let own = if calm.is_some() {
                &mut index.with_faults
            } else {
                &mut index.without_faults
            };
            *own = write_histories(workflow, directory, "history").map_err(unwritten)?;
            if let Some(workflow) = calm.and_then(|calm| calm.seen.workflows.get(key)) {
                index.without_faults =
                    write_histories(workflow, directory, "without-faults").map_err(unwritten)?;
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
        fs::write(
            directory.join(INDEX),
            printable_json(&serde_json::to_string(&index).unwrap_or_default()).into_bytes(),
        )
        .map_err(unwritten)?;
        fs::copy(self.run.output(), directory.join("output.txt")).map_err(unwritten)?;
        lines.push(("output", directory.join("output.txt").display().to_string()));
        if !self.faults.is_empty() {
            let file = directory.join("faults.txt");
            fs::write(
                &file,
                self.faults
                    .iter()
                    .map(|fault| format!("{fault}\n"))
                    .collect::<String>(),
            )
            .map_err(unwritten)?;
            let (failed, tried) = self.repeated;
            let how_often = if tried == 0 {
                String::new()
            } else {
                format!("    # failed {failed} of {tried} times")
            };
            lines.push(("repeat", flags.repeat_line(&file) + &how_often));
        }
        let lines: String = lines
            .iter()
            .map(|(label, text)| format!("  {label:9}{}\n", printable(text)))
            .collect();
        Ok(format!("  {}\n{lines}", index.headline))
    }
}

fn write_histories(
    workflow: &Workflow,
    directory: &Path,
    stem: &str,
) -> std::io::Result<Vec<HistoryFile>> {
    let write = |(history, number): (&History, usize)| {
        let name = if number == workflow.runs.len() {
            format!("{stem}.json")
        } else {
            format!("{stem}-run-{number}.json")
        };
        fs::write(
            directory.join(&name),
            json(history).map_err(std::io::Error::other)?,
        )?;
        let own = workflow
            .faults
            .iter()
            .filter(|(_, site)| site.run_id == history.run_id());
        Ok(HistoryFile {
            name,
            faults: own
                .map(|(fault, site)| (event_at(history, site), fault.explanation()))
                .collect(),
        })
    };
    workflow.runs.iter().zip(1..).map(write).collect()
}

fn event_at(history: &History, site: &Site) -> i64 {
    let scheduled =
        history
            .events()
            .iter()
            .find(|event| match (&event.attributes, &site.activity) {
                (Some(Attributes::ActivityTaskScheduledEventAttributes(a)), Some((id, _))) => {
                    a.activity_id == *id
                }
                _ => false,
            });
    scheduled.map_or(site.task.max(1), |event| event.event_id)
}

/// As the SDKs' replayers and `mainstay replay --files` read it.
fn json(history: &History) -> Result<Vec<u8>, Failure> {
    let descriptor = Events::new()?;
    let events = history
        .encoded()
        .iter()
        .map(|event| descriptor.json(event.clone()))
        .collect::<Result<Vec<_>, _>>()?;
    Ok([
        &b"{\"events\":[\n"[..],
        &events.join(&b",\n"[..]),
        b"\n]}\n",
    ]
    .concat())
}
