//! The result of `data check`: what was read, and what is wrong, each with what to do next.

use serde_json::{Value, json};

use crate::output::{is_unprintable, printable};

/// How bad a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Nothing is lost, or nothing that a repair could bring back.
    Remark,
    /// The node does not start, or lacks something.
    Damage,
}

/// One thing that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub severity: Severity,
    pub text: String,
    /// What the operator should do about it.
    pub next: String,
}

/// The report on one data directory.
#[derive(Debug, Default)]
pub struct Findings {
    /// The node and its cluster, or the path if those are unknown.
    pub title: String,
    /// A label and a summary for each part that was read.
    pub facts: Vec<(&'static str, String)>,
    pub wrong: Vec<Finding>,
}

impl Findings {
    /// Adds a finding, with what to do `next`.
    pub fn add(&mut self, severity: Severity, text: impl Into<String>, next: impl Into<String>) {
        self.wrong.push(Finding {
            severity,
            text: text.into(),
            next: next.into(),
        });
    }

    /// 0: fine; 1: remarks; 2: damage.
    pub fn exit_code(&self) -> u8 {
        match self.wrong.iter().map(|finding| finding.severity).max() {
            None => 0,
            Some(Severity::Remark) => 1,
            Some(Severity::Damage) => 2,
        }
    }

    /// Renders the report for a terminal. Advice that several findings share is given once.
    pub fn text(&self) -> String {
        let mut text = format!("{}\n", self.title);
        for (about, fact) in &self.facts {
            text += &format!("  {about:<6} {}\n", printable(fact));
        }

        let mut next: Vec<&str> = Vec::new();
        for finding in &self.wrong {
            let word = if finding.severity == Severity::Damage {
                "damage"
            } else {
                "remark"
            };
            text += &format!("{word}: {}\n", printable(&finding.text));
            if !next.contains(&finding.next.as_str()) {
                next.push(&finding.next);
            }
        }

        text += if next.is_empty() {
            "nothing is wrong\n"
        } else {
            "what to do:\n"
        };
        for step in next {
            text += &format!("- {}\n", printable(step));
        }
        text
    }

    /// Renders the report for `-o json`.
    pub fn json(&self) -> String {
        let facts: Vec<Value> = self
            .facts
            .iter()
            .map(|(about, text)| json!({ "about": about, "text": text }))
            .collect();
        let with_severity = |severity| {
            let wrong = self
                .wrong
                .iter()
                .filter(|finding| finding.severity == severity);
            wrong
                .map(|finding| json!({ "text": finding.text, "next": finding.next }))
                .collect::<Vec<Value>>()
        };

        json!({
            "title": self.title,
            "facts": facts,
            "remarks": with_severity(Severity::Remark),
            "damage": with_severity(Severity::Damage),
        })
        .to_string()
    }
}

/// Formats a number with commas between its thousands.
pub fn number(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Quotes a word so that it can be pasted into a shell.
pub fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./:@".contains(letter);

    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else if word.contains(is_unprintable) {
        // Output escapes such characters. Between plain quotes the escapes would name another workflow.
        let escape = |byte: u8| {
            if is_plain(byte.into()) {
                char::from(byte).to_string()
            } else {
                format!("\\x{byte:02x}")
            }
        };
        format!("$'{}'", word.bytes().map(escape).collect::<String>())
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_finding_decides() {
        let mut found = Findings::default();
        assert_eq!(found.exit_code(), 0);
        assert!(found.text().ends_with("nothing is wrong\n"));
        found.add(Severity::Remark, "a", "do x");
        assert_eq!(found.exit_code(), 1);
        found.add(Severity::Damage, "b", "do x");
        found.add(Severity::Remark, "c", "do y");
        assert_eq!(found.exit_code(), 2);
        assert!(
            found
                .text()
                .ends_with("remark: a\ndamage: b\nremark: c\nwhat to do:\n- do x\n- do y\n"),
            "{}",
            found.text()
        );
    }

    #[test]
    fn an_id_can_be_pasted_into_a_shell() {
        assert_eq!(
            ["a-1", "a'b", "a\u{1b}'\n"].map(quoted),
            ["a-1", r"'a'\''b'", r"$'a\x1b\x27\x0a'"]
        );
    }

    #[test]
    fn large_numbers_can_be_read() {
        assert_eq!(
            [0, 999, 1_000, 1_204_331].map(number),
            ["0", "999", "1,000", "1,204,331"]
        );
    }
}
