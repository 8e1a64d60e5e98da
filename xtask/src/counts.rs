//! The results of a suite's tests, read off what their runners print.

/// What a suite counted, read off what it prints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub passed: u64,
    pub failed: u64,
    pub skipped: u64,
    /// Which tests were skipped and which failed, as the suite says it.
    pub remarks: Vec<Remark>,
}

/// What a suite says of one of its tests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remark {
    Skipped(String),
    Failed(String),
    /// The command that repeats the failure before it.
    Repeat(String),
    /// The file with the output of a suite that failed.
    Log(String),
}

impl Remark {
    /// How the test ended, and its name or the reason.
    pub fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Skipped(text) => ("skipped", text),
            Self::Failed(text) => ("failed", text),
            Self::Repeat(text) => ("repeat", text),
            Self::Log(text) => ("log", text),
        }
    }

    /// The opposite of [`Self::parts`].
    pub fn of(ended: &str, text: &str) -> Option<Self> {
        match ended {
            "skipped" => Some(Self::Skipped(text.to_owned())),
            "failed" => Some(Self::Failed(text.to_owned())),
            "repeat" => Some(Self::Repeat(text.to_owned())),
            "log" => Some(Self::Log(text.to_owned())),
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
                    self.remarks
                        .push(Remark::Failed(name.trim_start_matches("FAIL: ").to_owned()));
                }
                Some("SKIP") => self.skipped += 1,
                _ => {}
            }
        } else if let Some(count) = line.strip_prefix("ℹ ").or_else(|| line.strip_prefix("# ")) {
            self.add_of_node(count);
        } else if let Some(reason) = line.strip_prefix("SKIPPED ") {
            self.remarks.push(Remark::Skipped(reason.to_owned()));
        } else if let Some(test) = line
            .strip_prefix("FAILED ")
            .or_else(|| line.strip_prefix("ERROR "))
        {
            self.remarks.push(Remark::Failed(test.to_owned()));
        } else if let Some(test) = line.strip_prefix("test ") {
            match test.split_once(" ... ") {
                Some((name, "FAILED")) => self.remarks.push(Remark::Failed(name.to_owned())),
                Some((_, ended)) if ended.starts_with("ignored") => {
                    self.remarks.push(Remark::Skipped(test.to_owned()))
                }
                _ => {}
            }
        } else if line
            .trim_start_matches(['=', ' '])
            .starts_with(|c: char| c.is_ascii_digit())
        {
            // Pytest's "1 failed, 33 passed, 2 skipped in 12.34s", and our own "33 passed, 0 failed".
            self.add_words(
                line.trim_matches(['=', ' '])
                    .split(" in ")
                    .next()
                    .unwrap_or_default(),
            );
        }
    }

    /// Gives each failure that has none the command that repeats it.
    pub fn repeat_with(&mut self, command: impl Fn(&str) -> String) {
        for at in (0..self.remarks.len()).rev() {
            if let Remark::Failed(test) = &self.remarks[at]
                && !matches!(self.remarks.get(at + 1), Some(Remark::Repeat(_)))
            {
                self.remarks.insert(at + 1, Remark::Repeat(command(test)));
            }
        }
    }

    /// Says why tests were skipped, where their runner does not.
    pub fn explain_skipped(&mut self, reason: &str) {
        if self.skipped > 0
            && !self
                .remarks
                .iter()
                .any(|remark| matches!(remark, Remark::Skipped(_)))
        {
            self.remarks.push(Remark::Skipped(reason.to_owned()));
        }
    }

    fn add_words(&mut self, text: &str) {
        for part in text.split([',', ';']) {
            let mut words = part.split_whitespace();
            let (Some(Ok(count)), Some(what)) = (words.next().map(str::parse::<u64>), words.next())
            else {
                continue;
            };
            match what {
                "passed" => self.passed += count,
                "failed" | "error" | "errors" => self.failed += count,
                "skipped" | "ignored" => self.skipped += count,
                _ => {}
            }
        }
    }

    fn add_of_node(&mut self, text: &str) {
        let Some((what, Ok(count))) = text
            .split_once(' ')
            .map(|(what, count)| (what, count.parse::<u64>()))
        else {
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
        assert_eq!(
            counts(&["..F.s", "1 failed, 33 passed, 2 skipped in 12.34s"]),
            (33, 1, 2)
        );
        assert_eq!(
            counts(&["==== 33 passed in 80.00s (0:01:20) ===="]),
            (33, 0, 0)
        );
        assert_eq!(
            counts(&[
                "=== RUN   TestA",
                "--- PASS: TestA (0.1s)",
                "    --- PASS: TestA/b (0.0s)",
                "--- SKIP: B"
            ]),
            (1, 0, 1)
        );
        let mut skipping = Counts::default();
        skipping.read("test seam::cost ... ignored, prints a figure");
        skipping.explain_skipped("another reason");
        assert_eq!(
            skipping.remarks,
            [Remark::Skipped(
                "seam::cost ... ignored, prints a figure".into()
            )]
        );
        assert_eq!(
            counts(&["ℹ tests 4", "ℹ pass 3", "ℹ fail 1", "ℹ skipped 0"]),
            (3, 1, 0)
        );
        assert_eq!(
            counts(&["958 passed, 0 failed, 24 excused", "3 nodes passed by"]),
            (958, 0, 0)
        );
    }
}
