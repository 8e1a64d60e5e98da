//! What the checks have found: facts, which are only told, and remarks, each of which says what is wrong and what to
//! do.

use serde_json::{Value, json};

use crate::output::{printable_json, printable_lines};

/// A line about one thing that was looked at.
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
    pub fn fact(&mut self, about: &'static str, text: impl Into<String>) {
        self.facts.push(Line {
            about,
            text: text.into(),
        });
    }

    pub fn remark(&mut self, about: &'static str, text: impl Into<String>) {
        let line = Line {
            about,
            text: text.into(),
        };
        // Two checks may come upon the same thing.
        if !self.remarks.contains(&line) {
            self.remarks.push(line);
        }
    }

    /// For people.
    pub fn text(&self) -> String {
        let facts = self
            .facts
            .iter()
            .map(|line| format!("{:<13} {}\n", line.about, printable_lines(&line.text)));
        let remarks = self
            .remarks
            .iter()
            .map(|line| format!("- {}\n", printable_lines(&line.text)));
        let end = match self.remarks.len() {
            0 => "nothing to do\n".to_owned(),
            1 => "one thing to do\n".to_owned(),
            count => format!("{count} things to do\n"),
        };
        facts
            .chain(["\n".to_owned()])
            .chain(remarks)
            .chain([end])
            .collect()
    }

    /// For programs.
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
