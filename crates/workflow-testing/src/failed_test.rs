//! Finds the first failed test in the output of pytest, unittest, go test, Jest, Vitest, Mocha, node --test or Maven.

/// An assertion has at most so many lines.
const LINES_MAX: usize = 4;

/// A test that has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedTest {
    /// As its runner prints it.
    pub name: String,
    /// Its assertion or error; empty if none was found.
    pub assertion: String,
}

impl FailedTest {
    /// `output` has no colours.
    #[must_use]
    pub fn find(output: &str) -> Option<Self> {
        let lines: Vec<&str> = output
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .collect();
        let headed =
            (0..lines.len()).find_map(|at| of_heading(&lines[..at], lines[at], &lines[at + 1..]));
        let (name, assertion) = headed.or_else(|| of_pytest_traceback(&lines))?;
        Some(Self { name, assertion })
    }
}

fn of_heading(before: &[&str], line: &str, after: &[&str]) -> Option<(String, String)> {
    if let Some(rest) = line
        .strip_prefix("FAILED ")
        .or(line.strip_prefix("ERROR "))
        .filter(|it| it.contains(".py::"))
    {
        // Pytest cuts this line at the width of the terminal.
        let (name, short) = rest.split_once(" - ").unwrap_or((rest, ""));
        let whole = before.iter().find_map(|line| line.strip_prefix("E  "));
        return Some((name.into(), whole.unwrap_or(short).trim().into()));
    }
    if let Some(rest) = line
        .strip_prefix("--- FAIL: ")
        .filter(|_| after.first().is_none_or(|it| !it.starts_with("--- FAIL")))
    {
        // With -v the message comes first.
        let is_message = |line: &&str| line.contains("_test.go:");
        let from = after.first().filter(|it| is_message(it)).map(|_| after);
        let from = from.or_else(|| Some(&before[before.iter().rposition(is_message)?..]));
        return Some((
            rest.split(' ').next()?.into(),
            message(from.unwrap_or(after)),
        ));
    }
    if let Some(name) = line
        .strip_prefix("● ")
        .or(line.strip_prefix("FAIL  ").filter(|it| it.contains(" > ")))
    {
        return (name != "Console").then(|| (name.into(), message(after)));
    }
    if line
        .strip_suffix(" failing")
        .is_some_and(|count| count.parse::<u32>().is_ok())
    {
        let (title, rest) = after.split_at(after.iter().position(|line| line.ends_with(':'))? + 1);
        return Some((
            title
                .join(" ")
                .trim_start_matches("1) ")
                .trim_end_matches(':')
                .into(),
            message(rest),
        ));
    }
    if line == "✖ failing tests:" {
        let at = after.iter().position(|line| line.starts_with("✖ "))?;
        let title = after[at].trim_start_matches("✖ ");
        return Some((
            title
                .rsplit_once(" (")
                .map_or(title, |(name, _took)| name)
                .into(),
            message(&after[at + 1..]),
        ));
    }
    if let Some(rest) = line.strip_prefix("not ok ") {
        let error = message(
            &after[after
                .iter()
                .position(|line| line.starts_with("error:"))
                .unwrap_or(after.len())..],
        );
        return Some((
            rest.split_once(" - ")?.1.into(),
            error
                .trim_start_matches("error: ")
                .trim_start_matches("|- ")
                .into(),
        ));
    }
    if before.last().is_some_and(|it| it.starts_with("======"))
        && let Some(("FAIL" | "ERROR", name)) = line.split_once(": ")
    {
        return Some((
            name.into(),
            after
                .iter()
                .find(|line| line.contains("Error:"))
                .copied()
                .unwrap_or_default()
                .into(),
        ));
    }
    if matches!(line, "[ERROR] Failures:" | "[ERROR] Errors:") {
        let (name, assertion) = after
            .first()?
            .strip_prefix("[ERROR]")?
            .trim()
            .split_once(' ')?;
        return Some((name.into(), assertion.into()));
    }
    None
}

/// Plugins such as pytest-pretty, and `-rN`, remove the summary with its `FAILED` lines.
fn of_pytest_traceback(lines: &[&str]) -> Option<(String, String)> {
    let is_section = |line: &&str| {
        line.starts_with('=') && matches!(line.trim_matches(['=', ' ']), "FAILURES" | "ERRORS")
    };
    let (heading, rest) = lines[lines.iter().position(is_section)? + 1..].split_first()?;
    let title = heading.strip_prefix('_')?.trim_matches('_').trim();
    let title = ["ERROR at setup of ", "ERROR at teardown of "]
        .iter()
        .find_map(|it| title.strip_prefix(it))
        .unwrap_or(title);
    // The first frame is the test's own.
    let file = rest
        .iter()
        .filter_map(|line| line.split_once(".py:"))
        .find(|(path, _)| !path.contains(' '));
    let name = file.map_or_else(|| title.into(), |(path, _)| format!("{path}.py::{title}"));
    Some((
        name,
        rest.iter()
            .find_map(|line| line.strip_prefix("E  "))
            .unwrap_or_default()
            .trim()
            .into(),
    ))
}

/// The first lines, up to a stack trace, a listing of source or the next heading.
fn message(lines: &[&str]) -> String {
    let ends = ["at ", "--- ", "FAIL", "code:", "+ expected", "Test:", "❯"];
    let lines = lines
        .iter()
        .take_while(|line| !ends.iter().any(|end| line.starts_with(end)) && !line.contains(" | "));
    let lines = lines
        .filter(|line| !line.starts_with("Error Trace:"))
        .take(LINES_MAX);
    lines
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
