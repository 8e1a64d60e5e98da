//! The report of a failure: what is wrong with which workflow, by which faults, and how to see it again.

use std::fmt::Write;
use std::fs;
use std::path::Path;

use mainstay_chaos::Fault;
use mainstay_histories::History;
use mainstay_http::Events;
use mainstay_workflow_testing::verdict::Finding;

use super::flags::TestFlags;
use super::run::Run;
use crate::Failure;
use crate::commands::supervised::first_line;
use crate::output::printable;

/// More faults are only in the file.
const FAULTS_SHOWN: usize = 5;

/// A failure, with the last run in which it showed.
pub struct Report<'a> {
    pub run: &'a Run,
    /// None if only the command has failed.
    pub finding: Option<&'a Finding>,
    pub faults: &'a [Fault],
    /// In how many of how many runs these faults failed again.
    pub repeated: (u16, u16),
}

impl Report<'_> {
    /// The workflow and the symptom. Without a finding that is the workflow of the faults, if they have one.
    pub fn headline(&self) -> String {
        let symptom =
            self.finding.map(|finding| first_line(&finding.text)).or_else(|| self.run.failure()).unwrap_or_default();
        let workflow = self.workflow().map(|it| format!("{} {}: ", it.workflow_type, it.workflow_id));
        printable(&(workflow.unwrap_or_default() + &symptom)).into_owned()
    }

    fn workflow(&self) -> Option<&mainstay_workflow_testing::journal::Workflow> {
        let of_faults =
            self.faults.first().filter(|first| self.faults.iter().all(|fault| fault.workflow == first.workflow));
        let key =
            self.finding.map(|finding| finding.workflow.clone()).or_else(|| Some((of_faults?.workflow.clone(), 0)))?;
        self.run.seen.workflows.get(&key)
    }

    /// Writes its files into a directory, and answers its text.
    pub fn write(&self, flags: &TestFlags, directory: &Path) -> Result<String, Failure> {
        let unwritten =
            |error: std::io::Error| format!("the report cannot be written to {}: {error}", directory.display());
        fs::create_dir_all(directory).map_err(unwritten)?;
        let mut text = format!("  {}\n", self.headline());
        let mut line = |label: &str, value: &dyn std::fmt::Display| {
            _ = writeln!(text, "  {label:9}{}", printable(&value.to_string()))
        };
        let is_named =
            |fault: &Fault| self.workflow().is_some() && self.finding.is_none_or(|it| it.workflow.0 == fault.workflow);
        for fault in self.faults.iter().take(FAULTS_SHOWN) {
            let of = if is_named(fault) { String::new() } else { format!(", in {}", fault.workflow) };
            line("fault", &(fault.explanation() + &of));
        }
        if self.faults.len() > FAULTS_SHOWN {
            line("", &format_args!("and {} more", self.faults.len() - FAULTS_SHOWN));
        }
        let runs = self.workflow().map_or(&[][..], |workflow| &workflow.runs);
        for (history, number) in runs.iter().zip(1..) {
            let file = directory.join(if number == runs.len() {
                "history.json".into()
            } else {
                format!("history-run-{number}.json")
            });
            fs::write(&file, json(history)?).map_err(unwritten)?;
        }
        if !runs.is_empty() {
            line("history", &directory.join("history.json").display());
        }
        fs::copy(self.run.output(), directory.join("output.txt")).map_err(unwritten)?;
        line("output", &directory.join("output.txt").display());
        if !self.faults.is_empty() {
            let file = directory.join("faults.txt");
            fs::write(&file, self.faults.iter().map(|fault| format!("{fault}\n")).collect::<String>())
                .map_err(unwritten)?;
            let (failed, tried) = self.repeated;
            let how_often = if tried == 0 { String::new() } else { format!("    # failed {failed} of {tried} times") };
            line("repeat", &(flags.repeat_line(&file) + &how_often));
        }
        Ok(text)
    }
}

/// As the SDKs' replayers and `mainstay replay --files` read it.
fn json(history: &History) -> Result<Vec<u8>, Failure> {
    let descriptor = Events::new()?;
    let events = history.encoded().iter().map(|event| descriptor.json(event.clone())).collect::<Result<Vec<_>, _>>()?;
    Ok([&b"{\"events\":[\n"[..], &events.join(&b",\n"[..]), b"\n]}\n"].concat())
}
