//! Finds the first failed test in the output of pytest, unittest, go test, Jest, Vitest, Mocha, node --test or Maven.

/// How many lines of an assertion's message are kept.
const LINES_MAX: usize = 4;

/// A test that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedTest {
    /// Its name, as its runner prints it.
    pub name: String,
    /// Its assertion or error; empty if none was found.
    pub assertion: String,
}

impl FailedTest {
    /// Finds the first failed test in a runner's output, which must have no colour codes.
    #[must_use]
    pub fn find(output: &str) -> Option<Self> {
        let lines: Vec<&str> = output
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .collect();

        (0..lines.len())
            .find_map(|index| of_heading(&lines[..index], lines[index], &lines[index + 1..]))
            .or_else(|| of_pytest_traceback(&lines))
    }

    fn new(name: impl Into<String>, assertion: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            assertion: assertion.into(),
        }
    }
}

/// The failed test that `line` announces, if it is a heading of a known runner. `before` and `after` are the lines
/// around it.
fn of_heading(before: &[&str], line: &str, after: &[&str]) -> Option<FailedTest> {
    let pytest_summary = line
        .strip_prefix("FAILED ")
        .or(line.strip_prefix("ERROR "))
        .filter(|summary| summary.contains(".py::"));
    if let Some(summary) = pytest_summary {
        return Some(of_pytest_summary(before, summary));
    }

    // In Go, the heading of a test is followed by that of its failed subtest, which says more.
    let has_failed_subtest = after
        .first()
        .is_some_and(|next| next.starts_with("--- FAIL"));
    if let Some(title) = line.strip_prefix("--- FAIL: ")
        && !has_failed_subtest
    {
        return of_go(before, title, after);
    }

    // Jest marks what a test has logged in the same way as a failure.
    let jest_name = line.strip_prefix("● ");
    let vitest_name = line
        .strip_prefix("FAIL  ")
        .filter(|name| name.contains(" > "));
    if let Some(name) = jest_name.or(vitest_name) {
        return (name != "Console").then(|| FailedTest::new(name, message(after)));
    }

    let is_mocha_count = line
        .strip_suffix(" failing")
        .is_some_and(|count| count.parse::<u32>().is_ok());
    if is_mocha_count {
        return of_mocha(after);
    }

    // `node --test` has two formats: its own, and TAP.
    if line == "✖ failing tests:" {
        return of_node(after);
    }
    if let Some(title) = line.strip_prefix("not ok ") {
        return of_tap(title, after);
    }

    // Python's unittest draws a line above each heading.
    if before
        .last()
        .is_some_and(|previous| previous.starts_with("======"))
        && let Some(("FAIL" | "ERROR", name)) = line.split_once(": ")
    {
        let error = after.iter().find(|line| line.contains("Error:"));
        return Some(FailedTest::new(name, error.copied().unwrap_or_default()));
    }

    if matches!(line, "[ERROR] Failures:" | "[ERROR] Errors:") {
        return of_maven(after);
    }
    None
}

/// Reads a line of pytest's summary, without its first word.
fn of_pytest_summary(before: &[&str], summary: &str) -> FailedTest {
    let (name, shortened) = summary.split_once(" - ").unwrap_or((summary, ""));

    // Pytest cuts the summary at the width of the terminal, but the traceback has the whole assertion.
    let whole = before.iter().find_map(|line| line.strip_prefix("E  "));
    FailedTest::new(name, whole.unwrap_or(shortened).trim())
}

/// Reads a failure of `go test`. Its message follows the heading, or precedes it under `-v`.
fn of_go(before: &[&str], title: &str, after: &[&str]) -> Option<FailedTest> {
    let is_message = |line: &&str| line.contains("_test.go:");
    let lines = if after.first().is_some_and(is_message) {
        after
    } else if let Some(start) = before.iter().rposition(is_message) {
        &before[start..]
    } else {
        after
    };

    Some(FailedTest::new(title.split(' ').next()?, message(lines)))
}

/// Reads the first of Mocha's failures. Its title has a line for each suite, and ends with a colon.
fn of_mocha(lines: &[&str]) -> Option<FailedTest> {
    let title_end = lines.iter().position(|line| line.ends_with(':'))?;
    let (title, rest) = lines.split_at(title_end + 1);

    let title = title.join(" ");
    let name = title.trim_start_matches("1) ").trim_end_matches(':');
    Some(FailedTest::new(name, message(rest)))
}

/// Reads the first of the failures that `node --test` lists at its end.
fn of_node(lines: &[&str]) -> Option<FailedTest> {
    let index = lines.iter().position(|line| line.starts_with("✖ "))?;
    let title = lines[index].trim_start_matches("✖ ");
    let name = title
        .rsplit_once(" (")
        .map_or(title, |(name, _duration)| name);
    Some(FailedTest::new(name, message(&lines[index + 1..])))
}

/// Reads a failure in the Test Anything Protocol, whose title is a number, a dash and the name.
fn of_tap(title: &str, after: &[&str]) -> Option<FailedTest> {
    let (_number, name) = title.split_once(" - ")?;

    let start = after
        .iter()
        .position(|line| line.starts_with("error:"))
        .unwrap_or(after.len());
    let error = message(&after[start..]);
    let assertion = error
        .trim_start_matches("error: ")
        .trim_start_matches("|- ");
    Some(FailedTest::new(name, assertion))
}

/// Reads the first line of Maven's list of failures.
fn of_maven(lines: &[&str]) -> Option<FailedTest> {
    let failure = lines.first()?.strip_prefix("[ERROR]")?.trim();
    let (name, assertion) = failure.split_once(' ')?;
    Some(FailedTest::new(name, assertion))
}

/// Reads pytest's first traceback. Plugins such as pytest-pretty, and `-rN`, remove the summary with its `FAILED` lines.
fn of_pytest_traceback(lines: &[&str]) -> Option<FailedTest> {
    let is_section = |line: &&str| {
        line.starts_with('=') && matches!(line.trim_matches(['=', ' ']), "FAILURES" | "ERRORS")
    };
    let (heading, rest) = lines[lines.iter().position(is_section)? + 1..].split_first()?;

    let title = heading.strip_prefix('_')?.trim_matches('_').trim();
    let title = ["ERROR at setup of ", "ERROR at teardown of "]
        .iter()
        .find_map(|prefix| title.strip_prefix(prefix))
        .unwrap_or(title);

    // The first frame is the test's own.
    let file = rest
        .iter()
        .filter_map(|line| line.split_once(".py:"))
        .find(|(path, _)| !path.contains(' '));
    let name = file.map_or_else(|| title.into(), |(path, _)| format!("{path}.py::{title}"));

    let assertion = rest.iter().find_map(|line| line.strip_prefix("E  "));
    Some(FailedTest::new(name, assertion.unwrap_or_default().trim()))
}

/// Joins the first lines of a message, up to a stack trace, a listing of source or the next heading.
fn message(lines: &[&str]) -> String {
    let ends = ["at ", "--- ", "FAIL", "code:", "+ expected", "Test:", "❯"];
    let is_end = |line: &str| ends.iter().any(|end| line.starts_with(end)) || line.contains(" | ");

    lines
        .iter()
        .take_while(|line| !is_end(line))
        .filter(|line| !line.starts_with("Error Trace:"))
        .take(LINES_MAX)
        .flat_map(|line| line.split_whitespace())
        .collect::<Vec<_>>()
        .join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_knows_each_runner() {
        let outputs = [
            (
                "E       assert 3 == 2\nFAILED a.py::pays - asse...",
                "a.py::pays",
                "assert 3 == 2",
            ),
            (
                "== FAILURES ==\n__ pays __\nE   assert 3 == 2\na.py:7: AssertionError",
                "a.py::pays",
                "assert 3 == 2",
            ),
            (
                "== ERRORS ==\n__ ERROR at setup of pays __\na.py:9: in f\nE   OSError",
                "a.py::pays",
                "OSError",
            ),
            (
                "✖ failing tests:\ntest at a.js:1\n✖ pays (3.6ms)\n Error: 3 == 2\n at x",
                "pays",
                "Error: 3 == 2",
            ),
            (
                "=======\nFAIL: pays (a.B)\nTraceback\nAssertionError: 3 != 2",
                "pays (a.B)",
                "AssertionError: 3 != 2",
            ),
            (
                "--- FAIL: T (1s)\n --- FAIL: T/pays (1s)\n  a_test.go:9: got 3\nFAIL",
                "T/pays",
                "a_test.go:9: got 3",
            ),
            (
                "  a_test.go:9: got 3\n--- FAIL: Pays (1s)\nFAIL",
                "Pays",
                "a_test.go:9: got 3",
            ),
            (
                "● Console\nx\n● shop › pays\n\nExpected: 2\nReceived: 3\n 7 | x",
                "shop › pays",
                "Expected: 2 Received: 3",
            ),
            (
                " FAIL  a.ts > pays\nAssertionError: 3\n ❯ a.ts",
                "a.ts > pays",
                "AssertionError: 3",
            ),
            (
                "1 failing\n\n1) shop\n  pays:\n\nAssertionError: 3 == 2\n at x",
                "shop pays",
                "AssertionError: 3 == 2",
            ),
            (
                "not ok 1 - pays\n---\nerror: |-\n 3 !== 2\ncode: 'E'",
                "pays",
                "3 !== 2",
            ),
            (
                "[ERROR] Failures: \n[ERROR]   Shop.pays:9 expected: <2>",
                "Shop.pays:9",
                "expected: <2>",
            ),
        ];
        for (output, name, assertion) in outputs {
            assert_eq!(
                FailedTest::find(output),
                Some(FailedTest {
                    name: name.into(),
                    assertion: assertion.into()
                })
            );
        }
        assert_eq!(FailedTest::find("ERROR worker stopped\n3 passing"), None);
    }
}
