//! What ran, how it ended and how long it took: a table at the end of every gate.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::Instant;
use std::{env, fs};

use crate::{Failure, processes};

/// Names a file that keeps the rows, so that the last of several tasks shows the table of all.
const KEPT_IN: &str = "XTASK_REPORT";
/// Begins the line of that file with the seconds that the tasks took.
const ELAPSED: &str = "elapsed\t";

/// What a suite counted, read off what it prints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    passed: u64,
    failed: u64,
    skipped: u64,
    /// Which tests were skipped and which failed, as the suite says it.
    remarks: Vec<Remark>,
}

/// What a suite says of one of its tests.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Remark {
    Skipped(String),
    Failed(String),
}

impl Remark {
    /// How the test ended, and its name or the reason.
    fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Skipped(text) => ("skipped", text),
            Self::Failed(text) => ("failed", text),
        }
    }

    /// The opposite of [`Self::parts`].
    fn of(ended: &str, text: &str) -> Option<Self> {
        match ended {
            "skipped" => Some(Self::Skipped(text.to_owned())),
            "failed" => Some(Self::Failed(text.to_owned())),
            _ => None,
        }
    }
}

impl Counts {
    /// Adds what a line of cargo, pytest, go, node or one of our own programs says of results; other lines say nothing.
    pub fn read(&mut self, line: &str) {
        let line = line.trim_end();
        if let Some(result) = line.strip_prefix("test result: ") {
            // "ok. 12 passed; 0 failed; 1 ignored; …"
            self.add_words(result.split_once(". ").map_or(result, |(_, counts)| counts));
        } else if let Some(name) = line.strip_prefix("--- ") {
            match name.split(':').next() {
                Some("PASS") => self.passed += 1,
                Some("FAIL") => {
                    self.failed += 1;
                    self.remarks.push(Remark::Failed(name.trim_start_matches("FAIL: ").to_owned()));
                }
                Some("SKIP") => self.skipped += 1,
                _ => {}
            }
        } else if let Some(count) = line.strip_prefix("ℹ ").or_else(|| line.strip_prefix("# ")) {
            self.add_of_node(count);
        } else if let Some(reason) = line.strip_prefix("SKIPPED ") {
            self.remarks.push(Remark::Skipped(reason.to_owned()));
        } else if let Some(test) = line.strip_prefix("FAILED ").or_else(|| line.strip_prefix("ERROR ")) {
            self.remarks.push(Remark::Failed(test.to_owned()));
        } else if let Some(test) = line.strip_prefix("test ") {
            match test.split_once(" ... ") {
                Some((name, "FAILED")) => self.remarks.push(Remark::Failed(name.to_owned())),
                Some((_, ended)) if ended.starts_with("ignored") => self.remarks.push(Remark::Skipped(test.to_owned())),
                _ => {}
            }
        } else if line.trim_start_matches(['=', ' ']).starts_with(|c: char| c.is_ascii_digit()) {
            // Pytest's "1 failed, 33 passed, 2 skipped in 12.34s", and our own "33 passed, 0 failed".
            self.add_words(line.trim_matches(['=', ' ']).split(" in ").next().unwrap_or_default());
        }
    }

    /// Says why tests were skipped, where their runner does not.
    pub fn explain_skipped(&mut self, reason: &str) {
        if self.skipped > 0 && !self.remarks.iter().any(|remark| matches!(remark, Remark::Skipped(_))) {
            self.remarks.push(Remark::Skipped(reason.to_owned()));
        }
    }

    fn add_words(&mut self, text: &str) {
        for part in text.split([',', ';']) {
            let mut words = part.split_whitespace();
            let (Some(Ok(count)), Some(what)) = (words.next().map(str::parse::<u64>), words.next()) else { continue };
            match what {
                "passed" => self.passed += count,
                "failed" | "error" | "errors" => self.failed += count,
                "skipped" | "ignored" => self.skipped += count,
                _ => {}
            }
        }
    }

    fn add_of_node(&mut self, text: &str) {
        let Some((what, Ok(count))) = text.split_once(' ').map(|(what, count)| (what, count.parse::<u64>())) else {
            return;
        };
        match what {
            "pass" => self.passed += count,
            "fail" => self.failed += count,
            "skipped" => self.skipped += count,
            _ => {}
        }
    }
}

/// Why a suite does not run at all.
pub struct Missing(pub String);

/// How a suite ended, if it ran.
pub type Outcome = Result<Result<(), Failure>, Missing>;

#[derive(Debug, PartialEq, Eq)]
struct Row {
    suite: String,
    counts: Counts,
    /// The suite as a whole: a tool that it needs is missing.
    is_missing: bool,
    seconds: u64,
    cpu_seconds: Option<u64>,
}

/// A suite's row, and why it failed if it did.
#[derive(Debug, PartialEq, Eq)]
pub struct SuiteResult {
    row: Row,
    failure: Option<Failure>,
}

impl SuiteResult {
    /// Runs a suite. One that counts nothing is a check, and counts as one test.
    pub fn measure(suite: &str, work: impl FnOnce(&mut Counts) -> Outcome) -> Self {
        eprintln!("\nxtask: ── {suite} ──");
        let (began, cpu_before) = (Instant::now(), processes::cpu_seconds());
        let (mut counts, mut is_missing, mut failure) = (Counts::default(), false, None);
        match work(&mut counts) {
            Ok(Ok(())) if counts == Counts::default() => counts.passed = 1,
            Ok(Ok(())) => {}
            Ok(Err(sentence)) => {
                eprintln!("xtask: {suite}: {sentence}");
                failure = Some(format!("{suite}: {sentence}"));
                // It may have ended without a word, or after all tests had passed.
                counts.failed = counts.failed.max(1);
            }
            Err(Missing(reason)) => {
                eprintln!("xtask: SKIPPED {suite}: {reason}");
                is_missing = true;
                counts.skipped = 1;
                counts.remarks = vec![Remark::Skipped(reason)];
            }
        }
        let seconds = began.elapsed().as_secs();
        let cpu_seconds = processes::cpu_seconds().zip(cpu_before).map(|(now, before)| now.saturating_sub(before));
        Self { row: Row { suite: suite.to_owned(), counts, is_missing, seconds, cpu_seconds }, failure }
    }

    /// One line, for another process.
    pub fn line(&self) -> String {
        format!("{}\t{}", self.failure.as_deref().unwrap_or_default().replace(['\t', '\n'], " "), self.row.line())
    }

    pub fn parse(line: &str) -> Option<Self> {
        let (failure, row) = line.split_once('\t')?;
        Some(Self { row: Row::parse(row)?, failure: (!failure.is_empty()).then(|| failure.to_owned()) })
    }
}

pub struct Report {
    rows: Vec<Row>,
    failures: Vec<Failure>,
    began: Instant,
    /// What the tasks before this one took.
    earlier_seconds: u64,
}

impl Default for Report {
    fn default() -> Self {
        Self { rows: Vec::new(), failures: Vec::new(), began: Instant::now(), earlier_seconds: 0 }
    }
}

impl Report {
    /// One of several tasks goes on with the rows of those before it.
    pub fn begin() -> Self {
        Self::resume(&kept_in().and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default())
    }

    fn resume(kept: &str) -> Self {
        let earlier_seconds = kept.lines().find_map(|line| line.strip_prefix(ELAPSED)?.parse().ok()).unwrap_or(0);
        Self { rows: kept.lines().filter_map(Row::parse).collect(), earlier_seconds, ..Self::default() }
    }

    /// The opposite of [`Self::resume`].
    fn kept(&self) -> String {
        format!("{ELAPSED}{}\n{}", self.seconds(), self.rows.iter().map(Row::line).collect::<String>())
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
        self.add(SuiteResult::measure(suite, work));
    }

    pub fn add(&mut self, SuiteResult { row, failure }: SuiteResult) {
        self.rows.push(row);
        self.failures.extend(failure);
    }

    /// Prints the table. In continuous integration a suite that lacks a tool is a failure: nobody would notice otherwise.
    pub fn close(self) -> Result<(), Failure> {
        if let Some(path) = kept_in() {
            fs::write(&path, self.kept()).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        println!("\n{}", self.table());
        self.verdict(env::var("CI").is_ok_and(|value| !value.is_empty() && value != "false"))
    }

    /// A failure that names the suites that failed, if any did.
    pub fn verdict(mut self, is_strict: bool) -> Result<(), Failure> {
        if is_strict {
            for row in self.rows.iter().filter(|row| row.is_missing) {
                let reasons =
                    row.counts.remarks.iter().map(|remark| format!("{}: skipped: {}", row.suite, remark.parts().1));
                self.failures.extend(reasons);
            }
        }
        if self.failures.is_empty() { Ok(()) } else { Err(format!("failed:\n  {}", self.failures.join("\n  "))) }
    }

    fn table(&self) -> String {
        let widest = self.rows.iter().map(|row| row.suite.len()).max().unwrap_or_default().max(5);
        let mut text = format!("{:widest$}  passed  failed  skipped  seconds  CPU seconds\n", "suite");
        for Row { suite, counts, seconds, cpu_seconds, .. } in &self.rows {
            let Counts { passed, failed, skipped, .. } = counts;
            let cpu = cpu_seconds.map_or("-".into(), |cpu| cpu.to_string());
            let _ = writeln!(text, "{suite:widest$}  {passed:6}  {failed:6}  {skipped:7}  {seconds:7}  {cpu:>11}");
        }
        for Row { suite, counts, .. } in &self.rows {
            for (ended, what) in counts.remarks.iter().map(Remark::parts) {
                let _ = writeln!(text, "{ended} in {suite}: {what}");
            }
        }
        let sum = |of: fn(&Counts) -> u64| self.rows.iter().map(|row| of(&row.counts)).sum::<u64>();
        let minutes = |seconds: u64| format!("{} min {:02} s", seconds / 60, seconds % 60);
        let cpu: Option<u64> = self.rows.iter().map(|row| row.cpu_seconds).sum();
        let cpu = cpu.map(|cpu| format!(", with {} of CPU time", minutes(cpu))).unwrap_or_default();
        let (passed, failed, skipped) = (sum(|c| c.passed), sum(|c| c.failed), sum(|c| c.skipped));
        let _ = writeln!(text, "in {}{cpu}", minutes(self.seconds()));
        let _ = write!(text, "{passed} passed, {failed} failed, {skipped} skipped");
        text
    }
}

impl Row {
    /// One line; tabs and line ends of remarks become spaces.
    fn line(&self) -> String {
        let Counts { passed, failed, skipped, remarks } = &self.counts;
        let Self { suite, seconds, is_missing, .. } = self;
        let cpu = self.cpu_seconds.map(|cpu| cpu.to_string()).unwrap_or_default();
        let head = format!("{suite}\t{passed}\t{failed}\t{skipped}\t{seconds}\t{cpu}\t{is_missing}");
        let remarks = remarks.iter().map(Remark::parts);
        let remarks = remarks.map(|(ended, text)| format!("\t{ended}: {}", text.replace(['\t', '\n'], " ")));
        format!("{head}{}\n", remarks.collect::<String>())
    }

    fn parse(line: &str) -> Option<Self> {
        let mut parts = line.split('\t');
        let suite = parts.next()?.to_owned();
        let mut number = || parts.next()?.parse::<u64>().ok();
        let (passed, failed, skipped, seconds) = (number()?, number()?, number()?, number()?);
        let cpu_seconds = number();
        let is_missing = parts.next()? == "true";
        let remarks =
            parts.filter_map(|part| part.split_once(": ")).filter_map(|(ended, text)| Remark::of(ended, text));
        let remarks = remarks.collect();
        Some(Self { suite, counts: Counts { passed, failed, skipped, remarks }, is_missing, seconds, cpu_seconds })
    }
}

fn kept_in() -> Option<PathBuf> {
    env::var_os(KEPT_IN).map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(lines: &[&str]) -> (u64, u64, u64) {
        let mut counts = Counts::default();
        lines.iter().for_each(|line| counts.read(line));
        (counts.passed, counts.failed, counts.skipped)
    }

    #[test]
    fn results_are_read_off_every_runner() {
        let cargo = "test result: ok. 12 passed; 1 failed; 2 ignored; 0 measured; 3 filtered out; finished in 0.01s";
        assert_eq!(counts(&[cargo, cargo]), (24, 2, 4));
        assert_eq!(counts(&["..F.s", "1 failed, 33 passed, 2 skipped in 12.34s"]), (33, 1, 2));
        assert_eq!(counts(&["==== 33 passed in 80.00s (0:01:20) ===="]), (33, 0, 0));
        assert_eq!(
            counts(&["=== RUN   TestA", "--- PASS: TestA (0.1s)", "    --- PASS: TestA/b (0.0s)", "--- SKIP: B"]),
            (1, 0, 1)
        );
        let mut skipping = Counts::default();
        skipping.read("test seam::cost ... ignored, prints a figure");
        skipping.explain_skipped("another reason");
        assert_eq!(skipping.remarks, [Remark::Skipped("seam::cost ... ignored, prints a figure".into())]);
        assert_eq!(counts(&["ℹ tests 4", "ℹ pass 3", "ℹ fail 1", "ℹ skipped 0"]), (3, 1, 0));
        assert_eq!(counts(&["958 passed, 0 failed, 24 excused", "3 nodes passed by"]), (958, 0, 0));
    }

    #[test]
    fn the_table_names_what_failed() {
        let mut report = Report::default();
        report.run("all", |counts| {
            for line in
                ["test a::b ... FAILED", "--- FAIL: TestC (0.10s)", "FAILED d.py::test_e - assert 1 == 2", "ERROR f.py"]
            {
                counts.read(line);
            }
            Ok(Err("it failed".into()))
        });
        let table = report.table();
        let named: Vec<&str> = table.lines().filter_map(|line| line.strip_prefix("failed in all: ")).collect();
        assert_eq!(named, ["a::b", "TestC (0.10s)", "d.py::test_e - assert 1 == 2", "f.py"]);
    }

    #[test]
    fn a_suite_without_its_tool_fails_the_strict_gate_alone() {
        let skipped = || {
            let mut report = Report::default();
            report.run("go", |_| Err(Missing("there is no `go` here".into())));
            report.run("tidy", |_| Ok(Ok(())));
            report
        };
        assert!(skipped().table().ends_with("1 passed, 0 failed, 1 skipped"), "{}", skipped().table());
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
            let result = SuiteResult::measure("go", |_| Ok(ended));
            assert_eq!(SuiteResult::parse(result.line().trim_end()), Some(result));
        }
    }

    #[test]
    fn the_total_is_the_time_that_passed_in_all_tasks() {
        let row = "python\t3\t0\t0\t5000\t70\tfalse\n";
        let first = Report::resume(&format!("{ELAPSED}6000\n{row}{row}"));
        let table = Report::resume(&first.kept()).table();
        assert!(table.contains("\nin 100 min ") && table.contains("with 2 min 20 s of CPU time\n6 passed"), "{table}");
    }

    #[test]
    fn rows_survive_between_tasks() {
        let remarks = vec![Remark::Skipped("no\ttool".into()), Remark::Failed("TestA: (0.1s)".into())];
        let counts = Counts { passed: 3, failed: 1, skipped: 1, remarks };
        let row = Row { suite: "go".into(), counts, is_missing: true, seconds: 7, cpu_seconds: None };
        let read = Row::parse(row.line().trim_end()).expect("a row");
        assert_eq!((read.suite.as_str(), read.seconds, read.is_missing), ("go", 7, true));
        assert_eq!(read.counts.remarks, [Remark::Skipped("no tool".into()), Remark::Failed("TestA: (0.1s)".into())]);
        assert_eq!(Row::parse("nonsense"), None);
    }
}
