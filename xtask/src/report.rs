//! What ran, how it ended and how long it took: a table at the end of every gate.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{env, fs};

use crate::counts::{Counts, Remark};
use crate::{Failure, processes, setup};

/// Names a file that keeps the rows, so that the last of several tasks shows the table of all.
const KEPT_IN: &str = "XTASK_REPORT";
/// Begins the line of that file with the seconds that the tasks took.
const ELAPSED: &str = "elapsed\t";

/// Why a suite does not run at all.
pub struct Missing(pub String);

/// How a suite ended, if it ran.
pub type Outcome = Result<Result<(), Failure>, Missing>;

/// How a suite ended.
#[derive(Debug, PartialEq, Eq)]
pub struct Row {
    suite: String,
    counts: Counts,
    /// The suite as a whole: a tool that it needs is missing.
    is_missing: bool,
    seconds: u64,
    cpu_seconds: Option<u64>,
}

pub struct Report {
    rows: Vec<Row>,
    /// The command of this task, for failures that have no narrower one.
    task: String,
    /// What other tiers have, if this task runs only some suites.
    footnote: String,
    began: Instant,
    /// What the tasks before this one took.
    earlier_seconds: u64,
}

impl Default for Report {
    fn default() -> Self {
        let task = format!(
            "cargo xtask {}",
            env::args()
                .skip(1)
                .map(|word| quoted(&word))
                .collect::<Vec<_>>()
                .join(" ")
        );
        Self {
            rows: Vec::new(),
            task,
            footnote: String::new(),
            began: Instant::now(),
            earlier_seconds: 0,
        }
    }
}

impl Report {
    /// One of several tasks goes on with the rows of those before it.
    pub fn begin() -> Self {
        Self::resume(
            &kept_in()
                .and_then(|path| fs::read_to_string(path).ok())
                .unwrap_or_default(),
        )
    }

    fn resume(kept: &str) -> Self {
        let earlier_seconds = kept
            .lines()
            .find_map(|line| line.strip_prefix(ELAPSED)?.parse().ok())
            .unwrap_or(0);
        Self {
            rows: kept.lines().filter_map(Row::parse).collect(),
            earlier_seconds,
            ..Self::default()
        }
    }

    /// The opposite of [`Self::resume`].
    fn kept(&self) -> String {
        format!(
            "{ELAPSED}{}\n{}",
            self.seconds(),
            self.rows.iter().map(Row::line).collect::<String>()
        )
    }

    /// Less than the sum of the rows, since suites run side by side.
    fn seconds(&self) -> u64 {
        self.earlier_seconds + self.began.elapsed().as_secs()
    }

    /// Whether other tasks follow, as in continuous integration.
    pub fn goes_on() -> bool {
        kept_in().is_some()
    }

    /// Runs a suite, and notes how it ends.
    pub fn run(&mut self, suite: &str, work: impl FnOnce(&mut Counts) -> Outcome) {
        self.add(Row::measure(suite, work));
    }

    /// Notes a result, and shows it at once.
    pub fn add(&mut self, mut row: Row) {
        row.counts.repeat_with(|_| self.task.clone());
        let Counts { passed, failed, .. } = row.counts;
        match (row.is_missing, failed) {
            (true, _) => println!("skipped  {}", row.suite),
            (_, 0) => println!("ok       {} ({passed})", row.suite),
            _ => println!("FAILED   {} ({failed} of {})", row.suite, passed + failed),
        }
        self.rows.push(row);
    }

    pub fn set_footnote(&mut self, line: &str) {
        self.footnote = format!("{line}\n");
    }

    /// Prints the table. In continuous integration a suite that lacks a tool is a failure: nobody would notice otherwise.
    pub fn close(self) -> Result<(), Failure> {
        if let Some(path) = kept_in() {
            fs::write(&path, self.kept())
                .map_err(|error| format!("{}: {error}", path.display()))?;
        }
        println!("\n{}", self.table());
        self.verdict(setup::is_ci())
    }

    /// A failure that lists what failed, also in earlier tasks, with commands and logs.
    pub fn verdict(&self, is_strict: bool) -> Result<(), Failure> {
        let mut text = String::new();
        for Row {
            suite,
            counts,
            is_missing,
            ..
        } in &self.rows
        {
            for remark in &counts.remarks {
                let (label, what) = remark.parts();
                let _ = match remark {
                    Remark::Skipped(_) if !(is_strict && *is_missing) => Ok(()),
                    Remark::Skipped(_) | Remark::Failed(_) => {
                        write!(text, "\n{label} in {suite}: {what}")
                    }
                    Remark::Repeat(_) | Remark::Log(_) => write!(text, "\n  {label}: {what}"),
                };
            }
        }
        if text.is_empty() {
            Ok(())
        } else {
            Err(format!("not all suites passed{text}"))
        }
    }

    fn table(&self) -> String {
        let widest = self
            .rows
            .iter()
            .map(|row| row.suite.len())
            .max()
            .unwrap_or_default()
            .max(5);
        let mut text = format!(
            "{:widest$}  result   passed  failed  skipped  seconds  CPU seconds\n",
            "suite"
        );
        for row in &self.rows {
            let Row {
                suite,
                counts,
                seconds,
                cpu_seconds,
                ..
            } = row;
            let Counts {
                passed,
                failed,
                skipped,
                ..
            } = counts;
            let result = row.result();
            let cpu = cpu_seconds.map_or("-".into(), |cpu| cpu.to_string());
            let _ = writeln!(
                text,
                "{suite:widest$}  {result:7}  {passed:6}  {failed:6}  {skipped:7}  {seconds:7}  {cpu:>11}"
            );
        }
        // The reasons of single tests are in the logs.
        for Row { suite, counts, .. } in self.rows.iter().filter(|row| row.is_missing) {
            for (ended, what) in counts.remarks.iter().map(Remark::parts) {
                let _ = writeln!(text, "{ended} in {suite}: {what}");
            }
        }
        text += &self.footnote;
        let sum = |of: fn(&Counts) -> u64| self.rows.iter().map(|row| of(&row.counts)).sum::<u64>();
        let minutes = |seconds: u64| format!("{} min {:02} s", seconds / 60, seconds % 60);
        let cpu: Option<u64> = self.rows.iter().map(|row| row.cpu_seconds).sum();
        let cpu = cpu
            .map(|cpu| format!(", with {} of CPU time", minutes(cpu)))
            .unwrap_or_default();
        let (passed, failed, skipped) = (sum(|c| c.passed), sum(|c| c.failed), sum(|c| c.skipped));
        let _ = writeln!(text, "in {}{cpu}", minutes(self.seconds()));
        let _ = write!(text, "{passed} passed, {failed} failed, {skipped} skipped");
        text
    }
}

impl Row {
    /// Runs a suite. One that counts nothing is a check, and counts as one test.
    pub fn measure(suite: &str, work: impl FnOnce(&mut Counts) -> Outcome) -> Self {
        let (began, cpu_before) = (Instant::now(), processes::cpu_seconds());
        let (mut counts, mut is_missing) = (Counts::default(), false);
        match work(&mut counts) {
            Ok(Ok(())) if counts == Counts::default() => counts.passed = 1,
            // The exit code decides: a line of a log may look like a failed test.
            Ok(Ok(())) => counts
                .remarks
                .retain(|remark| matches!(remark, Remark::Skipped(_))),
            Ok(Err(sentence)) => {
                eprintln!("xtask: {suite}: {sentence}");
                // It may have ended without a word, or after all tests had passed.
                counts.failed = counts.failed.max(1);
                if !counts
                    .remarks
                    .iter()
                    .any(|remark| matches!(remark, Remark::Failed(_)))
                {
                    counts.remarks.push(Remark::Failed(sentence));
                }
            }
            Err(Missing(reason)) => {
                is_missing = true;
                counts.skipped = 1;
                counts.remarks = vec![Remark::Skipped(reason)];
            }
        }
        let seconds = began.elapsed().as_secs();
        let cpu_seconds = processes::cpu_seconds()
            .zip(cpu_before)
            .map(|(now, before)| now.saturating_sub(before));
        Self {
            suite: suite.to_owned(),
            counts,
            is_missing,
            seconds,
            cpu_seconds,
        }
    }

    pub fn has_failed(&self) -> bool {
        self.counts.failed > 0
    }

    fn result(&self) -> &'static str {
        if self.is_missing {
            "skipped"
        } else if self.has_failed() {
            "FAILED"
        } else {
            "ok"
        }
    }

    /// Says how a suite that failed is run again, and where its output is.
    pub fn explain(&mut self, command: &str, log: &Path) {
        self.counts.repeat_with(|_| command.to_owned());
        self.counts
            .remarks
            .push(Remark::Log(log.display().to_string()));
    }

    /// One line; tabs and line ends of remarks become spaces.
    pub fn line(&self) -> String {
        let Counts {
            passed,
            failed,
            skipped,
            remarks,
        } = &self.counts;
        let Self {
            suite,
            seconds,
            is_missing,
            ..
        } = self;
        let cpu = self
            .cpu_seconds
            .map(|cpu| cpu.to_string())
            .unwrap_or_default();
        let head =
            format!("{suite}\t{passed}\t{failed}\t{skipped}\t{seconds}\t{cpu}\t{is_missing}");
        let remarks = remarks.iter().map(Remark::parts);
        let remarks =
            remarks.map(|(ended, text)| format!("\t{ended}: {}", text.replace(['\t', '\n'], " ")));
        format!("{head}{}\n", remarks.collect::<String>())
    }

    pub fn parse(line: &str) -> Option<Self> {
        let mut parts = line.split('\t');
        let suite = parts.next()?.to_owned();
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (passed, failed, skipped, seconds) = (number()?, number()?, number()?, number()?);
        let cpu_seconds = number();
        let is_missing = parts.next()? == "true";
        let remarks = parts
            .filter_map(|part| part.split_once(": "))
            .filter_map(|(ended, text)| Remark::of(ended, text));
        let remarks = remarks.collect();
        Some(Self {
            suite,
            counts: Counts {
                passed,
                failed,
                skipped,
                remarks,
            },
            is_missing,
            seconds,
            cpu_seconds,
        })
    }
}

/// A word as a shell reads it.
pub fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty()
        && word
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./:=".contains(c));
    if is_plain {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

fn kept_in() -> Option<PathBuf> {
    env::var_os(KEPT_IN).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_names_what_failed() {
        let mut report = Report::default();
        report.run("all", |counts| {
            for line in [
                "test a::b ... FAILED",
                "--- FAIL: TestC (0.10s)",
                "FAILED d.py::test_e - assert 1 == 2",
                "ERROR f.py",
            ] {
                counts.read(line);
            }
            Ok(Err("it failed".into()))
        });
        let verdict = report.verdict(false).expect_err("it failed");
        let named: Vec<&str> = verdict
            .lines()
            .filter_map(|line| line.strip_prefix("failed in all: "))
            .collect();
        assert_eq!(
            named,
            [
                "a::b",
                "TestC (0.10s)",
                "d.py::test_e - assert 1 == 2",
                "f.py"
            ]
        );
    }

    #[test]
    fn failures_of_an_earlier_task_come_last_with_command_and_log() {
        let mut row = Row::measure("python", |counts| {
            ["SKIPPED [1] no root", "FAILED a.py::b[it's]"]
                .iter()
                .for_each(|line| counts.read(line));
            counts.repeat_with(|test| format!("pytest {}", quoted(test)));
            counts.read("FAILED c");
            Ok(Err("it failed".into()))
        });
        row.explain("cargo xtask test python", Path::new("python.log"));
        let later = Report::resume(&row.line());
        assert!(!later.table().contains("no root"));
        let expected = [
            "not all suites passed",
            "failed in python: a.py::b[it's]",
            r"  repeat: pytest 'a.py::b[it'\''s]'",
            "failed in python: c",
            "  repeat: cargo xtask test python",
            "  log: python.log",
        ];
        assert_eq!(later.verdict(true), Err(expected.join("\n")));
    }

    #[test]
    fn a_suite_without_its_tool_fails_the_strict_gate_alone() {
        let skipped = || {
            let mut report = Report::default();
            report.run("go", |_| Err(Missing("there is no `go` here".into())));
            report.run("tidy", |_| Ok(Ok(())));
            report
        };
        assert!(
            skipped().table().ends_with("1 passed, 0 failed, 1 skipped"),
            "{}",
            skipped().table()
        );
        assert!(skipped().verdict(false).is_ok());
        let sentence = skipped().verdict(true).expect_err("strict");
        assert!(sentence.contains("there is no `go` here"), "{sentence}");
    }

    #[test]
    fn a_suite_that_fails_after_its_tests_fails() {
        let mut report = Report::default();
        report.run("python", |counts| {
            counts.read("3 passed in 1.00s");
            Ok(Err("it left a server behind".into()))
        });
        assert!(report.table().ends_with("3 passed, 1 failed, 0 skipped"));
        assert!(report.verdict(false).is_err());
    }

    #[test]
    fn a_result_survives_between_processes() {
        for ended in [Ok(()), Err("it failed".to_owned())] {
            let result = Row::measure("go", |_| Ok(ended));
            assert_eq!(Row::parse(result.line().trim_end()), Some(result));
        }
    }

    #[test]
    fn the_total_is_the_time_that_passed_in_all_tasks() {
        let row = "python\t3\t0\t0\t5000\t70\tfalse\n";
        let first = Report::resume(&format!("{ELAPSED}6000\n{row}{row}"));
        let table = Report::resume(&first.kept()).table();
        assert!(
            table.contains("\nin 100 min ")
                && table.contains("with 2 min 20 s of CPU time\n6 passed"),
            "{table}"
        );
    }

    #[test]
    fn rows_survive_between_tasks() {
        let remarks = vec![
            Remark::Skipped("no\ttool".into()),
            Remark::Failed("TestA: (0.1s)".into()),
        ];
        let counts = Counts {
            passed: 3,
            failed: 1,
            skipped: 1,
            remarks,
        };
        let row = Row {
            suite: "go".into(),
            counts,
            is_missing: true,
            seconds: 7,
            cpu_seconds: None,
        };
        let read = Row::parse(row.line().trim_end()).expect("a row");
        assert_eq!(
            (read.suite.as_str(), read.seconds, read.is_missing),
            ("go", 7, true)
        );
        assert_eq!(
            read.counts.remarks,
            [
                Remark::Skipped("no tool".into()),
                Remark::Failed("TestA: (0.1s)".into())
            ]
        );
        assert_eq!(Row::parse("nonsense"), None);
    }
}
