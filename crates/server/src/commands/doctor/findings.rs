//! The results of the checks. A fact is only information; a remark says what is wrong and what to do, and makes the
//! command fail.

use std::fmt::Display;

use serde_json::{Value, json};

use crate::output::{printable_json, printable_lines};

/// One fact or remark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The check, in a word.
    pub about: &'static str,
    pub text: String,
}

/// All lines, in the order in which they were found.
#[derive(Debug, Default)]
pub struct Findings {
    pub facts: Vec<Line>,
    pub remarks: Vec<Line>,
}

impl Findings {
    /// Adds a fact.
    pub fn fact(&mut self, about: &'static str, text: impl Display) {
        self.facts.push(Line {
            about,
            text: text.to_string(),
        });
    }

    /// Adds a remark, unless the same one is there already.
    pub fn remark(&mut self, about: &'static str, text: impl Display) {
        let line = Line {
            about,
            text: text.to_string(),
        };

        // Two checks may come upon the same problem.
        if !self.remarks.contains(&line) {
            self.remarks.push(line);
        }
    }

    /// Renders the report for a terminal: the facts, the remarks, and the number of remarks.
    pub fn text(&self) -> String {
        let facts = self
            .facts
            .iter()
            .map(|line| format!("{:<13} {}\n", line.about, printable_lines(&line.text)));
        let remarks = self
            .remarks
            .iter()
            .map(|line| format!("- {}\n", printable_lines(&line.text)));
        let summary = match self.remarks.len() {
            0 => "nothing to do\n".to_owned(),
            1 => "one thing to do\n".to_owned(),
            count => format!("{count} things to do\n"),
        };

        facts
            .chain(["\n".to_owned()])
            .chain(remarks)
            .chain([summary])
            .collect()
    }

    /// Renders the report for `-o json`.
    pub fn json(&self) -> String {
        let lines = |lines: &[Line]| {
            lines
                .iter()
                .map(|line| json!({ "about": line.about, "text": line.text }))
                .collect::<Vec<Value>>()
        };

        printable_json(
            &json!({ "facts": lines(&self.facts), "remarks": lines(&self.remarks) }).to_string(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remark_is_said_once() {
        let mut found = Findings::default();
        found.fact("disk", "is large");
        assert_eq!(found.text(), "disk          is large\n\nnothing to do\n");
        found.remark("disk", "it is full: make room");
        found.remark("disk", "it is full: make room");
        assert!(
            found
                .text()
                .ends_with("\n- it is full: make room\none thing to do\n"),
            "{}",
            found.text()
        );
    }
}
